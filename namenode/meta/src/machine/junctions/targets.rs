//! The other group's side of adding, attaching and removing a junction.

use dfs_proto::msg::junctions::{JUNCTIONS_MAX, JunctionId, TargetState};
use dfs_proto::msg::policy::Policy;
use dfs_proto::{ErrorKind, InodeId, Name, XattrValue};
use serde::{Deserialize, Serialize};

use crate::machine::domain::{self, Check, DomainCommand};
use crate::machine::history::{snapshottable, tombstones};
use crate::machine::ops::rmdir;
use crate::machine::tx::{Failure, Tx, refuse, settle};
use crate::machine::{delegated, groups, transactions, tree, xattrs};
use crate::state::acl::Acl;
use crate::state::rows::junctions::{GatesRow, TargetRow, TransactionId};
use crate::state::rows::{self, InodeRow};
use crate::state::view::Fault;

/// The targets of one group, including the removed ones.
const TARGETS_MAX: usize = 8 * JUNCTIONS_MAX;

/// A removed target stays at least this long, so that its row refuses the delayed messages of its transactions.
const KEPT_MIN_S: u64 = 120;

#[derive(Clone, PartialEq, Serialize, Deserialize, Debug)]
pub struct Prepare {
    pub junction: JunctionId,
    pub path: Vec<u8>,
    /// The stub's directory and name.
    pub place: (InodeId, Name),
    pub change: TargetChange,
}

#[derive(Clone, PartialEq, Serialize, Deserialize, Debug)]
pub enum TargetChange {
    Create(NewTarget),
    Reopen,
    /// In a sticky directory, the target must belong to `owner`.
    Close {
        owner: Option<u32>,
    },
}

/// The default ACL and the policy are those of the stub's directory.
#[derive(Clone, PartialEq, Serialize, Deserialize, Debug)]
pub struct NewTarget {
    pub uid: u32,
    pub gid: u32,
    pub mode: u16,
    pub umask: u16,
    pub default_acl: Option<XattrValue>,
    pub policy: Policy,
}

impl Prepare {
    /// The directory that must not be delegated.
    pub fn directory(&self) -> InodeId {
        if matches!(self.change, TargetChange::Create(_)) { InodeId::ROOT } else { self.junction.target() }
    }

    /// A later transaction replaces an earlier one that is still prepared, because the stub alone decides the outcome.
    pub(crate) fn apply(&self, tx: &mut Tx<'_>, transaction: TransactionId) -> Result<(), Failure> {
        let (junction, target) = (self.junction, self.junction.target());
        if junction.group().is_first() || junction.group() != groups::group_of(&tx.totals) {
            return Err(refuse(ErrorKind::InvalidArgument, format!("junction {junction} belongs to another group")));
        }
        let old = tx.get(&TargetRow::key(junction))?;
        match &old {
            Some(old) if old.transaction == transaction && old.is_prepared() => return Ok(()),
            Some(old) if old.transaction >= transaction => return Err(transactions::overtaken()),
            _ => delegated::require_undelegated(tx.view(), self.directory())?,
        }
        let (own_policy, inherited) = old.clone().map(|old| (old.own_policy, old.inherited)).unwrap_or_default();
        let state = match (&self.change, old) {
            (TargetChange::Create(new), None) => create(tx, junction, new).map(|()| TargetState::Opening)?,
            (TargetChange::Create(_), Some(_)) => return Err(transactions::overtaken()),
            (TargetChange::Reopen, None) => return Err(missing(junction)),
            (TargetChange::Reopen, Some(_)) => {
                // A kernel that has seen the removal needs another generation number, which mounts derive from this time.
                let mut row = tree::existing(tx.view(), target)?;
                row.crtime.nanos = (row.crtime.nanos + 1) % 1_000_000_000;
                tx.put(InodeRow::key(target), &row)?;
                TargetState::Opening
            }
            // A restore has dropped the target.
            (TargetChange::Close { owner: None }, None) => return Ok(()),
            (TargetChange::Close { .. }, None) => return Err(missing(junction)),
            (TargetChange::Close { owner }, Some(_)) => {
                require_removable(tx, target, *owner).map(|()| TargetState::Closing)?
            }
        };
        let (path, place) = (self.path.clone(), self.place.clone());
        let row = TargetRow { state, transaction, path, place, own_policy, inherited };
        tx.put(TargetRow::key(junction), &row)?;
        if let TargetChange::Create(new) = &self.change { inherit(tx, junction, &new.policy) } else { Ok(()) }
    }
}

/// Gives a target the policy of its stub's directory.
pub(crate) fn inherit(tx: &mut Tx<'_>, junction: JunctionId, policy: &Policy) -> Result<(), Failure> {
    let mut row = tx.get(&TargetRow::key(junction))?.ok_or_else(|| missing(junction))?;
    row.inherited.policy = policy.clone();
    tx.put(TargetRow::key(junction), &row)?;
    domain::apply(tx, &DomainCommand::SetPolicy { directory: junction.target(), policy: row.own_policy })
}

pub(super) fn missing(junction: JunctionId) -> Failure {
    refuse(ErrorKind::NotFound, format!("group {} has no target for junction {junction}", junction.group()))
}

fn create(tx: &mut Tx<'_>, junction: JunctionId, new: &NewTarget) -> Result<(), Failure> {
    let (directory, name) = (junction.target(), junction.target_name());
    if rows::dentry(tx.view(), InodeId::ROOT, &name)?.is_some() {
        return Err(transactions::overtaken());
    }
    if rows::junctions::targets(tx.view())?.len() >= TARGETS_MAX {
        let text = format!("the group has {TARGETS_MAX} junctions, including removed ones with trash or snapshots");
        return Err(refuse(ErrorKind::TooBig, text));
    }
    let mode = new.mode & !(new.umask & 0o777);
    let mut row = InodeRow { gid: new.gid, ..InodeRow::empty_directory(InodeId::ROOT, mode, new.uid, tx.now) };
    if let Some(default) = new.default_acl.as_ref().map_or(Ok(None), |value| Acl::parse(value.as_bytes()))? {
        xattrs::inherit_acl(tx, directory, &mut row, new.mode, &default)?;
    }
    super::insert(tx, (InodeId::ROOT, &name), directory, &row)?;
    domain::settle(tx, Check::Never)
}

fn require_removable(tx: &Tx<'_>, target: InodeId, owner: Option<u32>) -> Result<(), Failure> {
    let row = tree::existing(tx.view(), target)?;
    if owner.is_some_and(|owner| owner != row.uid) {
        return Err(refuse(
            ErrorKind::NotPermitted,
            "the directory is sticky and the junction belongs to another user",
        ));
    }
    if rows::has_entries(tx.view(), target)? {
        return Err(refuse(ErrorKind::NotEmpty, "the junction is not empty"));
    }
    snapshottable::require_removable(tx, target, &row)
}

/// Applies a decision. A target that may have entries stays open, even without a stub.
pub(crate) fn finish(tx: &mut Tx<'_>, junction: JunctionId, id: TransactionId, has_stub: bool) -> Result<(), Fault> {
    let prepared = tx.get(&TargetRow::key(junction))?.filter(|row| row.transaction == id && row.is_prepared());
    let Some(row) = prepared else { return Ok(()) };
    let state =
        if has_stub || is_in_use(tx, junction.target())? { TargetState::Open } else { TargetState::Removed(tx.now) };
    tx.put(TargetRow::key(junction), &TargetRow { state, ..row })
}

fn is_in_use(tx: &Tx<'_>, target: InodeId) -> Result<bool, Fault> {
    Ok(rows::has_entries(tx.view(), target)? || settle(delegated::require_undelegated(tx.view(), target))?.is_err())
}

/// Deletes a removed target once neither the trash nor a snapshot of its own needs it.
pub(crate) fn purge(tx: &mut Tx<'_>, junction: JunctionId, row: &TargetRow) -> Result<(), Failure> {
    let (TargetState::Removed(since), target) = (row.state, junction.target()) else { return Ok(()) };
    let trash_s = tx.trash.map_or(0, |row| row.wanted.keep_s);
    if tx.now.secs < since.secs.saturating_add_unsigned(KEPT_MIN_S + trash_s)
        || tombstones::is_needed(tx.view(), target)?
        || is_in_use(tx, target)?
        || settle(delegated::require_undelegated(tx.view(), InodeId::ROOT))?.is_err()
    {
        return Ok(());
    }
    let name = junction.target_name();
    let (entry, inode) = (tree::entry(tx.view(), InodeId::ROOT, &name)?, tree::existing(tx.view(), target)?);
    tree::remove(tx, InodeId::ROOT, &name, &entry, tx.now)?;
    tx.delete(TargetRow::key(junction));
    tx.delete(GatesRow::key(junction));
    Ok(rmdir::forget_directory(tx, target, &inode)?)
}
