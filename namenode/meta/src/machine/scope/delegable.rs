//! Which existing inodes a restricted key can have delegated. A delegation reveals an inode's entries and attributes
//! without permission checks, and makes other clients wait for its holder.

use dfs_proto::InodeId;
use dfs_proto::msg::keys::Scope;

use super::reach::may_act_as;
use super::screen::is_secret_xattr;
use crate::state::rows::{self, InodeRow};
use crate::state::view::{Fault, View};

/// The key must be able to act as the owner, who could allow or deny any access anyway, and to see every extended
/// attribute. `scope` is `None` for an unrestricted key.
pub(crate) fn allows(view: &dyn View, scope: Option<Scope>, inode: InodeId, row: &InodeRow) -> Result<bool, Fault> {
    let Some(Scope { users, .. }) = scope else { return Ok(true) };
    let mut is_allowed = inode != InodeId::ROOT && may_act_as(users, row.uid);
    if is_allowed && !row.xattrs.is_empty() {
        rows::xattrs(view, inode, &mut |name, _| {
            let name = name.as_bytes();
            is_allowed = !is_secret_xattr(name) && (may_act_as(users, 0) || !name.starts_with(b"trusted."));
            is_allowed
        })?;
    }
    Ok(is_allowed)
}
