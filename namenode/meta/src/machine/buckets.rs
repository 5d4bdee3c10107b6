//! The qualifiers that depend on the S3 gateway's attributes. See CONSISTENCY.md, section 7.4.

use dfs_proto::msg::meta::OpReply;
use dfs_proto::{Caller, ErrorKind, FileKind, InodeId, XattrName};

use crate::machine::apply::Client;
use crate::machine::ops::xattr;
use crate::machine::permission::{self, WRITE};
use crate::machine::reserved::{S3_ACL, S3_VERSIONING, attribute};
use crate::machine::scope::Guard;
use crate::machine::tx::{Failure, Tx, refuse};
use crate::machine::{pre_images, tree};

/// `Qualifier::Unversioned`. The setting is `null` while a gateway prepares it.
pub(crate) fn require_unversioned(tx: &Tx<'_>, client: &Client<'_>, bucket: InodeId) -> Result<(), Failure> {
    Guard::require_reach(tx, client.session, bucket)?;
    match attribute(tx.view(), bucket, S3_VERSIONING)? {
        Some(setting) if setting.as_bytes() != b"null" => {
            Err(refuse(ErrorKind::Stale, "the bucket has versioning now"))
        }
        _ => Ok(()),
    }
}

/// `Qualifier::Unshare`.
pub(crate) fn unshare(
    tx: &mut Tx<'_>,
    client: &Client<'_>,
    (inode, name): (InodeId, &XattrName),
    source: InodeId,
) -> Result<OpReply, Failure> {
    let row = tree::live_inode(tx.view(), inode)?;
    if name.as_bytes() != S3_ACL.as_bytes() || row.kind() != FileKind::File {
        return Err(refuse(ErrorKind::Malformed, "the qualifier applies only to the S3 ACL of a file"));
    }
    Guard::require_reach(tx, client.session, source)?;
    let wanted = match pre_images::seen(tx.view(), source)? {
        Some((snapshot_view, source)) => attribute(&snapshot_view, source, S3_ACL)?,
        None => None,
    };
    if attribute(tx.view(), inode, S3_ACL)?.is_none_or(|acl| Some(acl) == wanted) {
        return Ok(OpReply::Attr(row.attr(inode)));
    }
    if !permission::owns(&row, client.caller) && !permission::allows(tx.view(), inode, &row, client.caller, WRITE)? {
        return Err(refuse(ErrorKind::NotPermitted, "the file has a later S3 ACL, which this user may not remove"));
    }
    xattr::remove(tx, &Client { caller: &Caller::ROOT, ..*client }, inode, name)
}
