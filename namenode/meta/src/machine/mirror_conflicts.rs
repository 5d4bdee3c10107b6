//! Keeps a mirror from undoing another client's change of attributes. The leader records such changes during a pass, and
//! refuses the mirror's own changes of those inodes. See `client/MIRROR.md`, section 3.8.

use std::collections::BTreeSet;

use dfs_proto::msg::meta::{Op, OpReply};
use dfs_proto::msg::qualifier::Tracking;
use dfs_proto::{ErrorKind, InodeId, NodeId, SessionId, SetAttr, SetTime, XattrName};

use crate::machine::apply::Client;
use crate::machine::reserved::{HDFS_SNAPSHOTTABLE, HDFS_TOKENS, S3_ARRIVAL};
use crate::machine::scope::screen::{is_bucket_xattr, is_secret_xattr};
use crate::machine::tx::{Failure, Tx, refuse};
use crate::machine::{links, rules, tree};
use crate::state::rows::mirror::{TrackedCountRow, TrackedRow};
use crate::state::rows::{self, InodeRow};
use crate::state::view::{Fault, View};

/// Bounds a row. With this many changed inodes, every inode below the directory counts as changed.
const CHANGED_MAX: usize = 256;

/// `Qualifier::TrackConflicts`.
pub(super) fn track(
    tx: &mut Tx<'_>,
    client: &Client<'_>,
    directory: InodeId,
    tracking: Tracking,
) -> Result<OpReply, Failure> {
    rules::require(tx, 8)?;
    if client.caller.uid != 0 {
        return Err(refuse(ErrorKind::NotPermitted, "only root may run a mirror"));
    }
    let attr = tree::directory(tx.view(), directory)?.attr(directory);
    let earlier = tx.get(&TrackedRow::key(directory))?.filter(|_| tracking == Tracking::Resume);
    forget(tx, directory)?;
    if tracking != Tracking::End {
        let (session, changed) = (client.session, earlier.map(|row| row.changed).unwrap_or_default());
        let (process, others) = (process(tx.view(), session)?, count(tx)?);
        tx.put(TrackedRow::key(directory), &TrackedRow { session, process, changed })?;
        tx.put(TrackedCountRow::key(), &TrackedCountRow(others + 1))?;
    }
    Ok(OpReply::Attr(attr))
}

/// Ends the tracking below a directory, if there is any.
pub(super) fn forget(tx: &mut Tx<'_>, directory: InodeId) -> Result<(), Fault> {
    let count = count(tx)?;
    if count > 0 && tx.delete_if_present(TrackedRow::key(directory))? {
        tx.put_or_delete(TrackedCountRow::key(), (count > 1).then_some(&TrackedCountRow(count - 1)))?;
    }
    Ok(())
}

/// Precedes every operation, including each step of a batch. It never refuses any client but the mirror.
pub(super) fn admit(tx: &mut Tx<'_>, session: SessionId, op: &Op) -> Result<(), Failure> {
    let sets = matches!(op, Op::SetAttr { .. } | Op::SetXattr { .. } | Op::RemoveXattr { .. });
    if !(sets || matches!(op, Op::UnlinkIf { .. } | Op::Rmdir { .. })) || count(tx)? == 0 {
        return Ok(());
    }
    let Some(inode) = subject(tx.view(), op)? else { return Ok(()) };
    for directory in possible_targets(tx.view(), inode)? {
        let Some(mut row) = tx.get(&TrackedRow::key(directory))? else { continue };
        let is_changed = row.changed.len() >= CHANGED_MAX || row.changed.contains(&inode);
        if is_mirror(tx.view(), &row, session)? {
            if is_changed {
                return Err(refuse(ErrorKind::Exists, "another client has changed attributes in the target"));
            }
        } else if sets && !is_changed {
            row.changed.insert(inode);
            tx.put(TrackedRow::key(directory), &row)?;
        }
    }
    Ok(())
}

fn count(tx: &Tx<'_>) -> Result<u64, Fault> {
    Ok(tx.get(&TrackedCountRow::key())?.map_or(0, |row| row.0))
}

fn process(view: &dyn View, session: SessionId) -> Result<Option<(NodeId, String)>, Fault> {
    Ok(rows::session(view, session)?.map(|row| (row.holder, row.description)))
}

/// Whether the session belongs to a mirror's pass or rollback with this directory as its target, or as a junction in it.
pub(super) fn is_mirroring(view: &dyn View, session: SessionId, directory: InodeId) -> Result<bool, Fault> {
    rows::get(view, &TrackedRow::key(directory))?.map_or(Ok(false), |row| is_mirror(view, &row, session))
}

/// A pass continues in a new session if its session with a junction's group expires.
fn is_mirror(view: &dyn View, row: &TrackedRow, session: SessionId) -> Result<bool, Fault> {
    Ok(session == row.session || (process(view, row.session)?.is_none() && process(view, session)? == row.process))
}

/// The inode that an operation removes, or to which it gives a new value of an attribute that mirrors compare.
fn subject(view: &dyn View, op: &Op) -> Result<Option<InodeId>, Fault> {
    Ok(match op {
        Op::SetAttr { inode, set, .. } => rows::inode(view, *inode)?.filter(|row| alters(set, row)).map(|_| *inode),
        Op::SetXattr { inode, name, value, .. } if is_compared(name) => {
            rows::xattr(view, *inode, name)?.is_none_or(|row| row.value != *value).then_some(*inode)
        }
        Op::RemoveXattr { inode, name } if is_compared(name) => rows::xattr(view, *inode, name)?.map(|_| *inode),
        Op::UnlinkIf { parent, name, .. } | Op::Rmdir { parent, name } => {
            rows::dentry(view, *parent, name)?.map(|entry| entry.inode)
        }
        _ => None,
    })
}

fn alters(set: &SetAttr, row: &InodeRow) -> bool {
    set.mode.is_some_and(|mode| mode != row.mode)
        || set.uid.is_some_and(|uid| uid != row.uid)
        || set.gid.is_some_and(|gid| gid != row.gid)
        || set.mtime.is_some_and(|mtime| mtime != SetTime::At(row.mtime))
}

/// The target's gateways keep state of their own in the other attributes.
fn is_compared(name: &XattrName) -> bool {
    let name = name.as_bytes();
    !is_secret_xattr(name) || (is_bucket_xattr(name) && name != S3_ARRIVAL.as_bytes())
}

/// The inode and the directories above its names. No mirror covers the trash or the state of the HDFS gateways.
fn possible_targets(view: &dyn View, inode: InodeId) -> Result<BTreeSet<InodeId>, Fault> {
    let mut found = BTreeSet::from([inode]);
    for parent in links::parents(view, inode, usize::MAX)? {
        let Some(path) = links::path(view, parent)? else { continue };
        let begins_with = |top: &str| path.first().is_some_and(|(_, name)| name.as_bytes() == top.as_bytes());
        if !begins_with(HDFS_TOKENS) && !begins_with(HDFS_SNAPSHOTTABLE) {
            found.extend(path.iter().map(|(directory, _)| *directory).chain([parent]));
        }
    }
    Ok(found)
}
