//! Reads the claims that the CSI driver records on its volumes. See `client/gateway/csi/DRIVER.md`.

use dfs_console::{Claims, VOLUMES_DIRECTORY};
use dfs_meta::state::rows;
use dfs_meta::{Fault, View};
use dfs_proto::{InodeId, Name, XattrName};

/// Only root can set it. It is the only extended attribute that the console reads.
const CLAIM: &str = "trusted.csi.claim";
/// Bounds the rows that the console reads every few seconds.
const VOLUMES_MAX: usize = 16_384;

pub fn read(view: &dyn View) -> Result<Claims, Fault> {
    let top = Name::new(VOLUMES_DIRECTORY).expect("the name is valid");
    let (attribute, mut claims) = (XattrName::new(CLAIM).expect("the name is valid"), Claims::default());
    let Some(top) = rows::dentry(view, InodeId::ROOT, &top)? else { return Ok(claims) };
    for (_, volume) in rows::list_dir(view, top.inode, 0, VOLUMES_MAX)? {
        if let Some(row) = rows::xattr(view, volume.inode, &attribute)? {
            claims.insert(volume.name.to_string(), row.value.as_bytes());
        }
    }
    Ok(claims)
}
