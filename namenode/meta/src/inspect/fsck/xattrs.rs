//! Extended attributes belong to existing inodes, match the kinds in their rows and stay within their limits, and ACLs
//! are valid.

use dfs_proto::{InodeId, XattrKinds};

use super::{Findings, each_inode};
use crate::machine::xattrs::{Namespace, Size};
use crate::state::acl;
use crate::state::rows::{self, InodeRow, RECLAIM_QUEUE, XattrRow};
use crate::state::view::{Fault, View};

pub(super) fn check(view: &dyn View, found: &mut Findings) -> Result<(), Fault> {
    let mut previous = None;
    rows::try_scan_all::<XattrRow>(view, &mut |key, _| {
        let Some((inode, name)) = rows::xattr_key(key) else {
            found.broken(format!("extended attribute key {key:02x?} is malformed"));
            return Ok(());
        };
        if previous.replace(inode) == Some(inode) {
            return Ok(());
        }
        match rows::inode(view, inode)? {
            None => {
                found.broken_inode(inode, format!("attribute `{name}` belongs to inode {inode}, which does not exist"));
            }
            Some(row) if row.xattrs == XattrKinds::NONE => check_inode(view, inode, &row, found)?,
            Some(_) => {}
        }
        Ok(())
    })?;
    each_inode(view, &mut |inode, row| match row.xattrs == XattrKinds::NONE {
        true => Ok(()),
        false => check_inode(view, inode, &row, found),
    })
}

fn check_inode(view: &dyn View, inode: InodeId, row: &InodeRow, found: &mut Findings) -> Result<(), Fault> {
    let (mut kinds, mut size) = (XattrKinds::NONE, Size::default());
    rows::try_scan_prefix::<XattrRow>(view, &inode.0.to_be_bytes(), &mut |key, attribute| {
        let Some((_, name)) = rows::xattr_key(key) else { return Ok(()) };
        match Namespace::of(&name) {
            Ok(Namespace::Acl(which)) => {
                if let Some(problem) = acl::problem(row, which, &attribute.value) {
                    found.broken_inode(inode, problem);
                }
            }
            Ok(_) => {}
            Err(_) => found.broken_inode(inode, format!("attribute `{name}` has an unsupported namespace")),
        }
        kinds = kinds.with(name.kind());
        size.add(&name, &attribute.value);
        Ok(())
    })?;
    // An inode that is being reclaimed may have lost some of its attributes.
    let agree = match row.orphan {
        Some(RECLAIM_QUEUE) => row.xattrs.contains(kinds),
        _ => row.xattrs == kinds,
    };
    if !agree {
        found.broken_inode(inode, format!("inode {inode} records attribute kinds {:?} but has {kinds:?}", row.xattrs));
    }
    if !size.fits() {
        found.broken_inode(inode, format!("inode {inode} exceeds the limit on extended attributes"));
    }
    Ok(())
}
