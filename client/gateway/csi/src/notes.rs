//! The extended attributes of a volume's outer directory.

use dfs_client::{Caller, Dfs, ErrorKind, InodeId, Tolerate, XattrMode, XattrName, XattrValue};

use crate::status::{Result, of_cluster};

pub const SOURCE: &str = "trusted.csi.source";
pub const SIZE: &str = "trusted.csi.size";
pub const CLAIM: &str = "trusted.csi.claim";
pub const INHERITED_GROUP: &str = "trusted.csi.inherited-group";
pub const DELETED: &str = "trusted.csi.deleted";
pub const NO_TRASH: &str = dfs_client::NO_TRASH_XATTR;

pub async fn read(dfs: &Dfs, outer: InodeId, name: &'static str) -> Result<Option<String>> {
    let value = dfs.get_xattr(&Caller::ROOT, outer, &XattrName::new(name).expect("the name is valid")).await;
    let value = value.tolerate(&[ErrorKind::NoAttribute]).map_err(of_cluster)?;
    Ok(value.map(|value| String::from_utf8_lossy(value.as_bytes()).into_owned()))
}

pub async fn write(dfs: &Dfs, outer: InodeId, name: &'static str, text: String) -> Result {
    let name = XattrName::new(name).expect("the name is valid");
    let value = XattrValue::new(text.into_bytes()).map_err(|error| of_cluster(error.into()))?;
    dfs.set_xattr(&Caller::ROOT, outer, &name, value, XattrMode::Set).await.map(drop).map_err(of_cluster)
}

pub async fn remove(dfs: &Dfs, outer: InodeId, name: &'static str) -> Result {
    let removed = dfs.remove_xattr(&Caller::ROOT, outer, &XattrName::new(name).expect("the name is valid")).await;
    removed.tolerate(&[ErrorKind::NoAttribute]).map(drop).map_err(of_cluster)
}
