//! Which directories keep users away from the entries below them. An ACL may deny any user, so it counts as closing.

use dfs_proto::{Attr, XattrKinds};

fn has_acl(directory: &Attr) -> bool {
    directory.xattrs.contains(XattrKinds::ACCESS_ACL)
}

pub(crate) fn is_closed(directory: &Attr) -> bool {
    directory.mode & 0o011 != 0o011 || has_acl(directory)
}

/// Whether a change of a closed directory's permissions may let another user in.
pub(crate) fn may_open(before: &Attr, after: &Attr) -> bool {
    let has_other_owners = (before.uid, before.gid) != (after.uid, after.gid);
    after.mode & !before.mode & 0o011 != 0 || has_other_owners || has_acl(before) || has_acl(after)
}
