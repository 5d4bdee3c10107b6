//! Keeps a removal from opening a file to its owner. See CONSISTENCY.md, section 7.1.
//!
//! The leader does not know the groups of an owner who is not the caller. An entry that its owner may have been unable to
//! reach therefore goes into a bin of root's. The owner gets it from there with a request that has those groups.
//! The same holds for an owner whose mount begins below a closed directory, as that of a Kubernetes volume does.

use dfs_proto::trash::Removed;
use dfs_proto::{InodeId, Name};

use crate::machine::apply::Client;
use crate::machine::history::places::Viewer;
use crate::machine::parents::{DEPTH_MAX, above};
use crate::machine::permission::EXECUTE;
use crate::machine::scope::Guard;
use crate::machine::tx::{Failure, Tx};
use crate::machine::{links, rules, tree};
use crate::state::acl::Which;
use crate::state::acl::access::AccessAcl;
use crate::state::rows::migration::MountRootRow;
use crate::state::rows::{self, InodeRow};
use crate::state::view::{Fault, View};

/// The name of that bin in `/.trash`.
const NAME: &str = "restricted";

pub(super) fn bin_name() -> Result<Name, Fault> {
    Name::new(NAME).map_err(|error| Fault(format!("invalid name for a trash directory: {error}")))
}

pub(crate) fn bin(view: &dyn View) -> Result<Option<InodeId>, Fault> {
    let Some(trash) = rows::trash(view)?.and_then(|row| row.directory) else { return Ok(None) };
    Ok(rows::dentry(view, trash, &bin_name()?)?.map(|entry| entry.inode))
}

/// Whether the owner of an entry that is being removed from `directory` may have been unable to reach it.
pub(super) fn is_needed(tx: &Tx<'_>, mut directory: InodeId, owner: u32) -> Result<bool, Fault> {
    // An owner who removes an entry has passed the directories above it, but only from the top of the mount on.
    let mut has_passed = owner == tx.uid;
    if owner == 0 || !rules::hold(tx.view(), if has_passed { 8 } else { 7 })? {
        return Ok(false);
    }
    let mut top = None;
    if let Some(session) = tx.session.filter(|_| has_passed) {
        top = tx.get(&MountRootRow::key(session))?.map(|row| row.0);
        // The leader no longer knows the top of an ended session whose journal it replays.
        has_passed = rows::session(tx.view(), session)?.is_some();
    }
    for _ in 0..DEPTH_MAX {
        let Some(row) = rows::inode(tx.view(), directory)? else { break };
        let admits = match has_passed {
            // A client with a subtree key declares no top unless it is a mount, and a declaration can be late.
            true => row.uid == owner || row.mode & 0o011 != 0,
            false => admits_in_any_group(tx.view(), directory, &row, owner)?,
        };
        if !admits {
            return Ok(true);
        }
        // Only group 0 knows the directories above a junction.
        if rows::junctions::target(tx.view(), directory)?.is_some() {
            break;
        }
        has_passed &= Some(directory) != top;
        match above(tx.view(), directory, Some(row))? {
            _ if directory == InodeId::ROOT => return Ok(false),
            Some(parent) => directory = parent,
            None => break,
        }
    }
    Ok(!has_passed || top.is_some())
}

/// Whether a user may search a directory, or could allow that, whatever groups the user is in.
fn admits_in_any_group(view: &dyn View, directory: InodeId, row: &InodeRow, uid: u32) -> Result<bool, Fault> {
    if row.uid == uid {
        return Ok(true);
    }
    let stored = rows::xattr(view, directory, &Which::Access.name()?)?;
    let Ok(acl) = AccessAcl::new(row.mode, stored.as_ref().map(|row| &row.value)) else { return Ok(false) };
    let mask_admits = row.mode & (u16::from(EXECUTE) << 3) != 0;
    Ok(mask_admits && acl.user(uid).map_or(acl.permits_all(EXECUTE), |rights| rights & EXECUTE != 0))
}

/// The owner of an entry, if it is in the restricted bin.
pub(crate) fn owner(view: &dyn View, parent: InodeId, name: &Name) -> Result<Option<u32>, Fault> {
    if bin(view)? != Some(parent) {
        return Ok(None);
    }
    let Some(entry) = rows::dentry(view, parent, name)? else { return Ok(None) };
    Ok(rows::inode(view, entry.inode)?.map(|row| row.uid))
}

/// Whether this entry of the restricted bin is the caller's, and the caller could reach it if it had not been removed.
pub(crate) fn is_open_to(view: &dyn View, viewer: Viewer<'_>, parent: InodeId, name: &Name) -> Result<bool, Fault> {
    let Some(Removed { parent: mut directory, .. }) = Removed::parse(name) else { return Ok(false) };
    if owner(view, parent, name)? != Some(viewer.caller.uid) {
        return Ok(false);
    }
    for _ in 0..DEPTH_MAX {
        match links::first_name(view, directory)? {
            Some((bin, listed)) if links::is_bin(view, bin)? => match Removed::parse(&listed) {
                Some(removed) if viewer.may(view, directory, EXECUTE)? => directory = removed.parent,
                _ => break,
            },
            _ => return Ok(viewer.path(view, directory)?.is_some()),
        }
    }
    Ok(false)
}

/// The directory out of which an operation takes `name`, for its checks of permissions. The restricted bin counts as the
/// caller's own if the entry is open to the caller.
pub(crate) fn source_directory(
    tx: &Tx<'_>,
    client: &Client<'_>,
    parent: InodeId,
    name: &Name,
) -> Result<InodeRow, Failure> {
    let (mut row, uid) = (tree::directory(tx.view(), parent)?, client.caller.uid);
    if uid != 0 && row.uid == 0 && super::is_any_bin(tx, parent)? {
        let viewer =
            Viewer { root: Guard::root(Guard::of_session(tx, client.session)?.as_ref()), caller: client.caller };
        if is_open_to(tx.view(), viewer, parent, name)? {
            row.uid = uid;
        }
    }
    Ok(row)
}

#[cfg(test)]
mod tests;
