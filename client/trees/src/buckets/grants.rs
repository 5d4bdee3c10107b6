//! Keeps a restore from widening what a bucket's present policy and S3 ACLs allow.
//!
//! A bucket keeps its present settings, but their effect depends on the POSIX ACL of its directory: the guest's entry
//! admits granted requests, and an entry without rights carries out a `Deny` for other protocols.

use dfs_client::files::grants::limited;
use dfs_client::files::keep::Access;
use dfs_client::files::reserved::S3_ACL;
use dfs_client::{Dfs, Result, Tolerate};
use dfs_meta::state::acl::guest::S3_GUEST_ID;
use dfs_proto::msg::history::present;
use dfs_proto::msg::meta::Op;
use dfs_proto::msg::qualifier::Qualifier;
use dfs_proto::{Attr, Caller, ErrorKind, FileKind, XattrKinds, XattrName};

/// The permissions that a restore gives the existing directory `have` in place of those of `want`. `None` unless it
/// is a bucket that has had grants.
pub(crate) async fn restored_access(dfs: &Dfs, caller: &Caller, have: &Attr, want: &Attr) -> Result<Option<Access>> {
    if want.kind != FileKind::Directory || [have, want].iter().all(|it| !it.xattrs.contains(XattrKinds::ACCESS_ACL)) {
        return Ok(None);
    }
    let (have, want) = (Access::read(dfs, caller, have).await?, Access::read(dfs, caller, want).await?);
    let is_bucket = [&have, &want].iter().any(|it| it.acl.user(S3_GUEST_ID).is_some());
    Ok(is_bucket.then(|| Access { acl: limited(&want.acl, &have.acl), ..want }))
}

/// Removes the S3 ACL of the file `have` unless `want` has the same. The leader decides, because only root sees it.
pub(crate) async fn end_later_acl(dfs: &Dfs, caller: &Caller, have: &Attr, want: &Attr) -> Result<()> {
    let op = Op::RemoveXattr { inode: present(have.inode), name: XattrName::new(S3_ACL)? };
    let ended = dfs.at(have.inode).await?.mutate_qualified(caller, op, Qualifier::Unshare { source: want.inode }).await;
    ended.tolerate(&[ErrorKind::Stale]).map(drop)
}
