//! What operations may do at a junction. `consistency/groups.md`, section 18.7.

pub mod gates;
pub mod spans;
pub mod stubs;
pub mod targets;

use dfs_proto::msg::junctions::{JunctionId, TargetState};
use dfs_proto::msg::meta::{Op, RenameMode};
use dfs_proto::msg::policy::Policy;
use dfs_proto::{ErrorKind, FileKind, InodeId, Name};

use crate::machine::delegated::Touched;
use crate::machine::domain::Pending;
use crate::machine::tx::{Failure, Tx, refuse};
use crate::machine::{links, removal, tree};
use crate::state::rows::junctions::{is_stub, target};
use crate::state::rows::{self, InodeRow};
use crate::state::view::{Fault, View};

/// The junctions at or below a directory of the present tree, in order.
pub fn below(view: &dyn View, directory: InodeId) -> Result<Vec<JunctionId>, Fault> {
    select_below(view, directory, rows::junctions::stubs(view)?)
}

pub(crate) fn select_below(view: &dyn View, top: InodeId, all: Vec<JunctionId>) -> Result<Vec<JunctionId>, Fault> {
    let mut found = Vec::new();
    for junction in all {
        if top == InodeId::ROOT || removal::lies_in(view, junction.stub(), &[top])? {
            found.push(junction);
        }
    }
    Ok(found)
}

/// A client that does not continue in the target gets an error, and not an empty directory.
pub(crate) fn require_no_stub(view: &dyn View, inode: InodeId) -> Result<(), Failure> {
    match is_stub(view, inode)? {
        true => Err(refuse(ErrorKind::CrossQuota, "the directory is a junction to another metadata group")),
        false => Ok(()),
    }
}

pub(crate) fn require_none_below(view: &dyn View, top: InodeId, kind: ErrorKind, reason: &str) -> Result<(), Failure> {
    let Some(first) = below(view, top)?.into_iter().next() else { return Ok(()) };
    Err(refuse(kind, format!("the tree contains a junction to metadata group {}, and {reason}", first.group())))
}

/// Whether the directory is a stub, or the target of a junction that is being removed or has been.
pub(crate) fn is_closed(view: &dyn View, directory: InodeId) -> Result<bool, Fault> {
    Ok(is_stub(view, directory)? || target(view, directory)?.is_some_and(|row| !row.takes_entries()))
}

/// Whether the directory is the target of a removed junction.
pub(crate) fn is_removed(view: &dyn View, directory: InodeId) -> Result<bool, Fault> {
    Ok(target(view, directory)?.is_some_and(|row| matches!(row.state, TargetState::Removed(_))))
}

/// Precedes every new name in a directory.
pub(crate) fn require_open(view: &dyn View, directory: InodeId) -> Result<(), Failure> {
    match target(view, directory)?.map(|row| row.state) {
        Some(TargetState::Closing) => Err(refuse(ErrorKind::WouldBlock, "the junction is being removed")),
        Some(TargetState::Removed(_)) => Err(refuse(ErrorKind::Stale, "the junction was removed")),
        _ => require_no_stub(view, directory),
    }
}

/// Precedes every operation, including each step of a batch.
pub(crate) fn admit(tx: &Tx<'_>, op: &Op, touched: &Touched<'_>) -> Result<(), Failure> {
    if !tx.has_transactions {
        return Ok(());
    }
    let view = tx.view();
    for inode in touched.inodes.iter().chain(touched.names.iter().map(|(parent, _)| parent)) {
        require_no_stub(view, *inode)?;
    }
    let removed = match op {
        Op::Rmdir { parent, name } | Op::Rename { to_parent: parent, to_name: name, mode: RenameMode::Replace, .. } => {
            directory_named(view, *parent, name)?
        }
        Op::Rename { .. } | Op::RemoveTree { .. } => None,
        _ => return Ok(()),
    };
    for (parent, name) in touched.names.iter().filter(|(parent, _)| *parent == InodeId::ROOT) {
        if directory_named(view, *parent, name)?.and_then(JunctionId::of_target).is_some() {
            return Err(refuse(ErrorKind::NotPermitted, "this is a junction's target; rename or remove the junction"));
        }
    }
    let keeps_name = matches!(&touched.names[..], [from, to] if from == to);
    removed.filter(|_| !keeps_name).map_or(Ok(()), |directory| require_no_stub(view, directory))
}

fn directory_named(view: &dyn View, parent: InodeId, name: &Name) -> Result<Option<InodeId>, Fault> {
    Ok(rows::dentry(view, parent, name)?.filter(|entry| entry.kind == FileKind::Directory).map(|entry| entry.inode))
}

/// Refuses to move a junction below a quota. A client never makes such a move under a delegation.
pub(crate) fn admit_move(tx: &Tx<'_>, op: &Op) -> Result<(), Failure> {
    let Op::Rename { from_parent, from_name, to_parent, to_name, mode, .. } = op else { return Ok(()) };
    if !tx.has_transactions || !tx.has_domains || from_parent == to_parent {
        return Ok(());
    }
    let back = (*mode == RenameMode::Exchange).then_some((to_parent, to_name, from_parent));
    for (parent, name, destination) in [(from_parent, from_name, to_parent)].into_iter().chain(back) {
        if let Some(moved) = directory_named(tx.view(), *parent, name)?
            && is_under_quota(tx.view(), *destination)?
        {
            require_countable(tx.view(), moved)?;
        }
    }
    Ok(())
}

pub(crate) fn require_countable(view: &dyn View, top: InodeId) -> Result<(), Failure> {
    require_none_below(view, top, ErrorKind::NotSupported, "a quota cannot count the files of another group")
}

/// It follows the names, because the members of a new quota are not all recorded yet.
pub(crate) fn is_under_quota(view: &dyn View, directory: InodeId) -> Result<bool, Fault> {
    for above in links::path(view, directory)?.into_iter().flatten().map(|(above, _)| above).chain([directory]) {
        if rows::domain(view, above)?.is_some_and(|row| row.quota.is_set()) || rows::owners::counts_owners(view, above)?
        {
            return Ok(true);
        }
    }
    Ok(false)
}

/// The policy that applies in a directory. It follows the names too, and so does not wait for the walk of a large tree.
pub(crate) fn policy_at(view: &dyn View, directory: InodeId) -> Result<Policy, Fault> {
    let mut policy = Policy::default();
    for above in links::path(view, directory)?.into_iter().flatten().map(|(above, _)| above).chain([directory]) {
        policy = rows::domain(view, above)?.unwrap_or_default().policy.or(&policy);
    }
    Ok(policy)
}

/// Stores a new stub or target under a free name.
fn insert(tx: &mut Tx<'_>, (parent, name): (InodeId, &Name), inode: InodeId, row: &InodeRow) -> Result<(), Fault> {
    tx.totals.counts.directories += 1;
    if tx.has_domains {
        tx.pending.push(Pending::Created { inode, parent });
    }
    tx.put(InodeRow::key(inode), row)?;
    tree::insert(tx, parent, name, inode, FileKind::Directory, tx.now)
}
