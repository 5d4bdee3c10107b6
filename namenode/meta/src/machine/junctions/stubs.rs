//! Group 0's side of adding, attaching and removing a junction.

use dfs_proto::limits::PATH_MAX;
use dfs_proto::msg::groups::GroupId;
use dfs_proto::msg::junctions::{JUNCTIONS_MAX, JunctionId};
use dfs_proto::{Caller, ErrorKind, InodeId, Name, SnapshotId, Timestamp, WireError};
use serde::{Deserialize, Serialize};

use super::targets::{NewTarget, Prepare, TargetChange};
use crate::machine::history::places::joined;
use crate::machine::ops::{rmdir, trash};
use crate::machine::tx::{Failure, Tx, refuse, settle};
use crate::machine::{delegated, links, permission, removal, reserved, transactions, tree};
use crate::state::acl::Which;
use crate::state::rows::junctions::{FormerGatesRow, MarksRow};
use crate::state::rows::{self, InodeRow};
use crate::state::view::{Fault, View};

/// A request that is repeated after this many other junctions were added fails with `Exists`.
const MARKS_MAX: usize = 256;

#[derive(Clone, PartialEq, Serialize, Deserialize, Debug)]
pub struct JunctionChange {
    pub junction: JunctionId,
    pub caller: Caller,
    pub action: Action,
}

#[derive(Clone, PartialEq, Serialize, Deserialize, Debug)]
pub enum Action {
    Add { parent: InodeId, name: Name, mode: u16, umask: u16, mark: u64 },
    Attach { parent: InodeId, name: Name },
    Remove,
}

/// The junction that an earlier attempt has added, or else an unused ID. The time keeps IDs unique after a restore.
pub fn id_for(view: &dyn View, group: GroupId, mark: u64, now: Timestamp) -> Result<JunctionId, Fault> {
    let last = rows::junctions::transactions(view)?.unwrap_or_default().serial;
    Ok(marked(view, mark)?.unwrap_or(JunctionId::new(group, last.wrapping_add(1).max(now.secs as u32))))
}

fn marked(view: &dyn View, mark: u64) -> Result<Option<JunctionId>, Fault> {
    let MarksRow(marks) = rows::get(view, &MarksRow::key())?.unwrap_or_default();
    Ok(marks.into_iter().find(|(other, _)| *other == mark).map(|(_, junction)| junction))
}

pub(crate) fn remove(tx: &mut Tx<'_>, junction: JunctionId, parent: InodeId, name: &Name) -> Result<(), Failure> {
    let (entry, row) = (tree::entry(tx.view(), parent, name)?, tree::existing(tx.view(), junction.stub())?);
    tree::remove(tx, parent, name, &entry, tx.now)?;
    tx.delete(FormerGatesRow::key(junction));
    Ok(rmdir::forget_directory(tx, junction.stub(), &row)?)
}

impl JunctionChange {
    /// The stub's directory and name. `None` if the change has been made.
    pub fn place(&self, view: &dyn View) -> Result<Option<(InodeId, Name)>, Fault> {
        let present = links::first_name(view, self.junction.stub())?;
        Ok(match &self.action {
            Action::Add { parent, name, mark, .. } => marked(view, *mark)?.is_none().then(|| (*parent, name.clone())),
            Action::Attach { parent, name } => {
                Some((*parent, name.clone())).filter(|new| Some(new) != present.as_ref())
            }
            Action::Remove => present,
        })
    }

    /// Checks the change, and returns what the target's group must prepare.
    pub fn plan(&self, view: &dyn View) -> Result<Result<Prepare, WireError>, Fault> {
        settle(self.check(&Tx::open(view)?).and_then(|prepare| {
            // Only the leader checks this, so it also holds while the previous release applies the log.
            if self.action != Action::Remove {
                reserved::require_mirrors_accept_junction(view, prepare.place.0)?;
            }
            Ok(prepare)
        }))
    }

    fn check(&self, tx: &Tx<'_>) -> Result<Prepare, Failure> {
        let (view, caller) = (tx.view(), &self.caller);
        links::require_complete(view)?;
        let (parent, name) = self.place(view)?.ok_or_else(transactions::overtaken)?;
        if parent.snapshot().is_some() || tx.snapshots.is_some_and(|row| row.directory == parent) {
            return Err(refuse(ErrorKind::ReadOnly, "snapshots are read-only"));
        }
        if !GroupId::of_inode(parent).is_first() {
            return Err(refuse(ErrorKind::NotSupported, "a junction cannot lie inside another junction"));
        }
        delegated::require_undelegated(view, parent)?;
        let directory = tree::directory(view, parent)?;
        permission::require_add(view, parent, &directory, caller)?;
        if self.action != Action::Remove {
            self.require_free(tx, (parent, &name), &directory)?;
        }
        let change = match self.action {
            Action::Add { mode, umask, .. } => {
                let (gid, mode) = permission::of_new(&directory, caller, mode, true);
                let default_acl = rows::xattr(view, parent, &Which::Default.name()?)?.map(|row| row.value);
                let policy = super::policy_at(view, parent)?;
                TargetChange::Create(NewTarget { uid: caller.uid, gid, mode, umask, default_acl, policy })
            }
            Action::Attach { .. } => TargetChange::Reopen,
            Action::Remove => {
                let must_own = directory.mode & permission::STICKY != 0 && !permission::owns(&directory, caller);
                TargetChange::Close { owner: must_own.then_some(caller.uid) }
            }
        };
        let above = links::path(view, parent)?.unwrap_or_default();
        let relative = joined(above.iter().map(|(_, name)| name).chain([&name]));
        let path = std::iter::once(b'/').chain(relative).take(PATH_MAX).collect();
        Ok(Prepare { junction: self.junction, path, place: (parent, name), change })
    }

    fn require_free(&self, tx: &Tx<'_>, (parent, name): (InodeId, &Name), row: &InodeRow) -> Result<(), Failure> {
        let view = tx.view();
        removal::require_attached(view, [parent])?;
        trash::require_outside(tx, parent, row)?;
        let is_reserved =
            [SnapshotId::DIRECTORY, dfs_proto::trash::DIRECTORY].map(str::as_bytes).contains(&name.as_bytes());
        Err(if rows::dentry(view, parent, name)?.is_some() {
            refuse(ErrorKind::Exists, format!("`{name}` already exists"))
        } else if is_reserved {
            refuse(ErrorKind::InvalidArgument, format!("the name `{name}` is reserved"))
        } else if rows::inode(view, self.junction.stub())?.is_some() {
            refuse(ErrorKind::Exists, format!("junction {} is already attached", self.junction))
        } else if super::is_under_quota(view, parent)? {
            refuse(ErrorKind::NotSupported, "a junction cannot lie below a quota, which would not count its files")
        } else if rows::junctions::stubs(view)?.len() >= JUNCTIONS_MAX {
            refuse(ErrorKind::TooBig, format!("the cluster has reached its limit of {JUNCTIONS_MAX} junctions"))
        } else {
            return Ok(());
        })
    }

    /// The name is not locked during the vote, so the checks run again. `owner` is the target's.
    pub(crate) fn commit(&self, tx: &mut Tx<'_>, prepared: &Prepare, owner: u32) -> Result<(), Failure> {
        let ((parent, name), stub) = (prepared.place.clone(), self.junction.stub());
        if self.check(tx)? != *prepared {
            return Err(transactions::overtaken());
        }
        tx.uid = self.caller.uid;
        match self.action {
            Action::Remove => {
                remove(tx, self.junction, parent, &name)?;
                return Ok(trash::record_kept(tx, parent, owner, tx.now)?);
            }
            Action::Add { mark, .. } => {
                let MarksRow(mut marks) = tx.get(&MarksRow::key())?.unwrap_or_default();
                marks.drain(..marks.len().saturating_sub(MARKS_MAX - 1));
                marks.push((mark, self.junction));
                tx.put(MarksRow::key(), &MarksRow(marks))?;
            }
            Action::Attach { .. } => {}
        }
        Ok(super::insert(tx, (parent, &name), stub, &InodeRow::empty_directory(parent, 0o777, owner, tx.now))?)
    }
}
