//! The virtual extended attributes through which commands query a mount.

use std::ffi::OsStr;

use dfs_client::discovery::ORIGIN_XATTR;
use dfs_proto::InodeId;

use crate::fs::Fs;
use crate::fs::caller::Requester;
use crate::fs::errno::Errno;
use crate::fs::guard::Effect;

/// The value of a virtual attribute, or else that of the stored one.
pub async fn value(fs: &Fs, who: Requester, inode: InodeId, name: &OsStr) -> Result<Vec<u8>, Errno> {
    match name {
        _ if name == ORIGIN_XATTR => Ok(fs.options.origin.clone()),
        _ if name == crate::losses::LOSSES_ATTRIBUTE => Ok(fs.loss_summary().into_bytes()),
        _ if name == dfs_client::api::disk_cache::STATUS_XATTR => Ok(fs.cache_status()),
        _ if name == crate::losses::CLEAN_ATTRIBUTE => Ok(fs.clean_flag().await),
        _ if name == crate::options::OPTIONS_ATTRIBUTE => fs.options_attribute().await,
        _ => Ok(Vec::from(fs.guarded(Effect::Reads, inode, fs.get_xattr(who, inode, name)).await?)),
    }
}
