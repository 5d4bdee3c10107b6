//! Ends S3 grants: a bucket's when its permissions change, and an object's when its content does.
//!
//! A bucket records the end, so that no later change revives its grants.
//! The guest's entry in the ACL is not enough, because the owner can remove or replace it.

use dfs_proto::{Caller, InodeId, XattrKinds, XattrName, XattrValue};

use crate::machine::permission::{self, EXECUTE, READ};
use crate::machine::reserved::{S3_ACL, S3_ENDED, S3_GRANTS, attribute};
use crate::machine::tx::{Failure, Tx};
use crate::machine::{rules, xattrs};
use crate::state::acl::guest::S3_GUEST_ID;
use crate::state::rows::InodeRow;
use crate::state::view::{Fault, View};

/// The rights in a value of [`S3_ENDED`]. An invalid value ends all.
pub fn ended_rights(value: Option<&[u8]>) -> u8 {
    match value {
        None => 0,
        Some(b"4") => READ,
        Some(_) => READ | EXECUTE,
    }
}

/// Runs a change of the mode or of an ACL. The caller writes the inode's row.
pub(crate) fn track(
    tx: &mut Tx<'_>,
    inode: InodeId,
    row: &mut InodeRow,
    change: impl FnOnce(&mut Tx<'_>, &mut InodeRow) -> Result<(), Failure>,
) -> Result<(), Failure> {
    if !has_grants(tx.view(), inode, row)? {
        return change(tx, row);
    }
    let before = guest_rights(tx.view(), inode, row)?;
    change(tx, row)?;
    let lost = before & !guest_rights(tx.view(), inode, row)?;
    if lost == 0 {
        return Ok(());
    }
    let ended = lost | ended_rights(attribute(tx.view(), inode, S3_ENDED)?.as_ref().map(XattrValue::as_bytes));
    let value = XattrValue::new([b'0' + ended]).map_err(|bad| Fault(bad.to_string()))?;
    let name = XattrName::new(S3_ENDED).map_err(|bad| Fault(bad.to_string()))?;
    xattrs::require_room(tx.view(), inode, row, &name, &value)?;
    Ok(xattrs::put(tx, inode, row, &name, value)?)
}

/// An S3 ACL covers only the content for which it was set. An upload sets it first, on a file that has no name yet.
/// The caller writes the inode's row.
pub(crate) fn content_changed(tx: &mut Tx<'_>, inode: InodeId, row: &mut InodeRow) -> Result<(), Fault> {
    if row.nlink == 0
        || !row.xattrs.contains(XattrKinds::OTHER)
        || attribute(tx.view(), inode, S3_ACL)?.is_none()
        || !rules::hold(tx.view(), 8)?
    {
        return Ok(());
    }
    xattrs::remove(tx, inode, row, &XattrName::new(S3_ACL).map_err(|bad| Fault(bad.to_string()))?)
}

fn has_grants(view: &dyn View, inode: InodeId, row: &InodeRow) -> Result<bool, Fault> {
    if row.is_directory() && row.xattrs.contains(XattrKinds::OTHER) && rules::hold(view, 7)? {
        for name in S3_GRANTS {
            if attribute(view, inode, name)?.is_some() {
                return Ok(true);
            }
        }
    }
    Ok(false)
}

fn guest_rights(view: &dyn View, inode: InodeId, row: &InodeRow) -> Result<u8, Fault> {
    let guest = Caller::new(S3_GUEST_ID, S3_GUEST_ID, Vec::new());
    [READ, EXECUTE].into_iter().try_fold(0, |rights, right| {
        Ok(if permission::allows(view, inode, row, &guest, right)? { rights | right } else { rights })
    })
}
