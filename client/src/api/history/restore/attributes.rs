//! Gives an inode the attributes of another, as far as the caller may, and never gives other users more access.

use dfs_proto::{Attr, Caller, ErrorKind, FileKind, SetAttr, SetTime, XattrKinds, XattrMode};

use crate::api::dfs::Dfs;
use crate::error::Result;

/// Returns whether the result is exact. The time of another user's directory does not count.
/// `want` is an inode of `source`, and `current` one of `dfs`.
pub async fn copy(source: &Dfs, dfs: &Dfs, caller: &Caller, want: &Attr, current: &Attr) -> Result<bool> {
    let (inode, is_root) = (current.inode, caller.uid == 0);
    if !is_root && caller.uid != current.uid {
        let is_directory = want.kind == FileKind::Directory;
        return Ok(
            is_directory && source.readable_xattrs(caller, want).await? == dfs.readable_xattrs(caller, current).await?
        );
    }
    let uid = if is_root { want.uid } else { current.uid };
    let gid = if is_root || caller.in_group(want.gid) { want.gid } else { current.gid };
    if (uid, gid) != (current.uid, current.gid) {
        dfs.setattr(caller, inode, SetAttr { uid: Some(uid), gid: Some(gid), ..SetAttr::default() }, None).await?;
    }
    let (old, mut new) = (dfs.readable_xattrs(caller, current).await?, source.readable_xattrs(caller, want).await?);
    new.retain(|name, _| gid == want.gid || name.kind() != XattrKinds::ACCESS_ACL);
    let mut changes: Vec<_> = old.keys().filter(|name| !new.contains_key(*name)).map(|name| (name, None)).collect();
    changes.extend(
        new.iter().filter(|(name, value)| old.get(*name) != Some(*value)).map(|(name, value)| (name, Some(value))),
    );
    // The ACL can take away the write permission that the other attributes need.
    changes.sort_by_key(|(name, _)| name.kind() == XattrKinds::ACCESS_ACL);
    let mut is_exact = (uid, gid) == (want.uid, want.gid);
    for (name, value) in changes {
        let changed = match value {
            Some(value) => dfs.set_xattr(caller, inode, name, value.clone(), XattrMode::Set).await,
            None => dfs.remove_xattr(caller, inode, name).await,
        };
        match changed {
            Err(error) if error.kind == ErrorKind::NotPermitted && name.as_bytes().starts_with(b"security.") => {
                is_exact = false
            }
            changed => changed.map(drop)?,
        }
    }
    // Setting even the same mode clears the set-group-ID bit for a caller outside the group.
    let is_unchanged = (current.mode, current.uid, current.gid) == (want.mode, want.uid, want.gid) && old == new;
    let mode = (!is_unchanged).then(|| safe_mode(want, uid, gid));
    let set = SetAttr {
        mode,
        atime: Some(SetTime::At(want.atime)),
        mtime: Some(SetTime::At(want.mtime)),
        ..SetAttr::default()
    };
    Ok(dfs.setattr(caller, inode, set, None).await?.mode == want.mode && is_exact)
}

/// The mode for a copy with this owner and group. Under another group, a user can fall into either of the last two classes.
fn safe_mode(want: &Attr, uid: u32, gid: u32) -> u16 {
    let set_id = if want.kind == FileKind::Directory { 0 } else { 0o6000 };
    let mode = if uid == want.uid { want.mode } else { want.mode & !set_id };
    if gid == want.gid {
        return mode;
    }
    let common = if want.xattrs.contains(XattrKinds::ACCESS_ACL) { 0 } else { mode & (mode >> 3) & 0o7 };
    (mode & 0o1700) | (common << 3) | common
}
