//! Locks and holds on snapshots and files, and the clock that ends locks. See CONSISTENCY.md, section 15.7.

pub mod files;
pub(crate) mod versions;

use dfs_proto::msg::history::Retention;
use dfs_proto::msg::protection::{
    MIRROR_HOLD, ProtectionChange, RetentionEnd, RetentionMode, ScheduleLock, SnapshotRef,
};
use dfs_proto::settings::Setting;
use dfs_proto::{Caller, ErrorKind, InodeId, Name, NodeId, Timestamp};
use serde::{Deserialize, Serialize};

use super::places::{self, Viewer};
use super::{may_remove, require_may_remove, require_owner, schedules};
use crate::machine::domain::settings;
use crate::machine::tx::{Failure, Tx, refuse};
use crate::machine::{links, scope};
use crate::state::rows::history::{Creator, PartialRow, RootRow, ScheduleRow};
use crate::state::rows::protection::{
    Lock, LockClockRow, LockEndRow, ProtectionRow, ScheduleLockRow, Subject, due_before, lock_clock,
};
use crate::state::rows::{self, KeyStartRow};
use crate::state::view::{Fault, View};

/// The most that one command advances the lock clock, even if the leader's monotonic clock has jumped.
pub const TICK_MAX_MS: u64 = 10_000;

/// The first two ticks after a lock was set can include time from before it.
pub(crate) const MARGIN_MS: u64 = 2 * TICK_MAX_MS;

/// Locks that one tick ends: as many as all schedules can set at once.
pub const ENDED_MAX: usize = 1024;

/// These keep a page of the list within one reply.
const HOLDS_MAX: usize = 16;
const HOLD_NAME_MAX: usize = 64;

const DAY_S: u64 = 86_400;

/// A client's request. `is_admin` is the role of its key.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct Protect {
    pub key: NodeId,
    pub is_admin: bool,
    pub caller: Caller,
    /// The time on which the machines' clocks agree. The cluster time can be ahead of it, and would shorten a period.
    pub agreed: Timestamp,
    pub change: ProtectionChange,
}

impl Protect {
    pub(crate) fn apply(&self, tx: &mut Tx<'_>) -> Result<(), Failure> {
        let scope = scope::of_key(tx.view(), self.key)??;
        if scope.read_only {
            return Err(refuse(ErrorKind::ReadOnly, "this key is read-only"));
        }
        let mapped = scope::mapped_caller(tx.view(), self.key, scope.users, &self.caller)?;
        let viewer = Viewer { root: scope::root_of(tx.view(), scope)?, caller: &mapped };
        let actor = Creator { key: self.key, uid: viewer.caller.uid, is_admin: self.is_admin };
        match self.change {
            ProtectionChange::Lock { .. } | ProtectionChange::Unlock { .. } | ProtectionChange::Schedule { .. }
                if !self.is_admin =>
            {
                Err(refuse(ErrorKind::NotPermitted, "locks on snapshots need an administrator's key"))
            }
            ProtectionChange::Lock { snapshot, end, mode } => {
                creator_of(tx, viewer, actor, snapshot)?;
                check_period(tx.view(), period_s(self.agreed, end))?;
                lock(tx, Subject::Snapshot(snapshot), self.agreed, end, mode)
            }
            ProtectionChange::File { file, ref change } => files::change(tx, actor, self.agreed, file, change),
            ProtectionChange::Unlock { snapshot } => {
                creator_of(tx, viewer, actor, snapshot)?;
                update(tx, Subject::Snapshot(snapshot), unlock)
            }
            ProtectionChange::Hold { snapshot, ref name } => {
                require_may_remove(actor, creator_of(tx, viewer, actor, snapshot)?, "snapshot")?;
                update(tx, Subject::Snapshot(snapshot), |row| hold(row, name, actor))
            }
            ProtectionChange::HoldForMirror { snapshot } => {
                let creator = creator_of(tx, viewer, actor, snapshot)?;
                // A service can continue an administrator's pass, and an administrator that of a service.
                match may_remove(actor, creator) && rows::setting(tx.view(), Setting::MirrorHolds)? != 0 {
                    true => update(tx, Subject::Snapshot(snapshot), |row| hold(row, MIRROR_HOLD, creator)),
                    false => Ok(()),
                }
            }
            ProtectionChange::Release { snapshot, ref name } => {
                creator_of(tx, viewer, actor, snapshot)?;
                update(tx, Subject::Snapshot(snapshot), |row| release(row, name, actor))
            }
            ProtectionChange::Schedule { directory, retention, lock } => {
                links::require_complete(tx.view())?;
                require_owner(tx, viewer, actor, directory)?;
                settings::save(tx, directory)?;
                match lock {
                    Some(_) if retention == Retention::default() => {
                        return Err(refuse(ErrorKind::InvalidArgument, "the directory has no schedule to lock"));
                    }
                    Some(lock) => {
                        check_period(tx.view(), lock.period_s)?;
                        tx.put(ScheduleLockRow::key(directory), &ScheduleLockRow(lock))?;
                    }
                    None => tx.delete(ScheduleLockRow::key(directory)),
                }
                schedules::set(tx, actor, directory, retention)
            }
        }
    }
}

/// Fails unless the snapshot exists and the actor can reach it. All snapshots of the whole tree are the administrators'.
fn creator_of(
    tx: &Tx<'_>,
    viewer: Viewer<'_>,
    actor: Creator,
    (directory, id): SnapshotRef,
) -> Result<Creator, Failure> {
    let missing = || refuse(ErrorKind::NotFound, "the directory has no such snapshot");
    if directory == InodeId::ROOT {
        let exists = rows::snapshot(tx.view(), id)?.is_some() && tx.get(&PartialRow::key(id))?.is_none();
        return exists.then_some(Creator { is_admin: true, ..actor }).ok_or_else(missing);
    }
    let root = tx.get(&RootRow::key(directory, id))?.ok_or_else(missing)?;
    let is_visible = id >= KeyStartRow::of(tx.view(), actor.key)?.first_snapshot
        && viewer.path_of_root(tx.view(), directory, id)?.is_some();
    is_visible.then_some(root.creator).ok_or_else(|| places::denied(directory))
}

fn period_s(from: Timestamp, end: RetentionEnd) -> u64 {
    match end {
        RetentionEnd::At(until) => until.secs.saturating_sub(from.secs).max(0) as u64,
        RetentionEnd::AfterSeconds(period_s) => period_s,
    }
}

fn check_period(view: &dyn View, period_s: u64) -> Result<(), Failure> {
    let days = rows::setting(view, Setting::RetentionMaxDays)?;
    let text = match period_s {
        0 => "the end of a lock must be in the future".to_owned(),
        _ if period_s > days * DAY_S => format!("the lock is longer than the setting `retention-max-days` ({days})"),
        _ => return Ok(()),
    };
    Err(refuse(ErrorKind::InvalidArgument, text))
}

fn only_extended() -> Failure {
    refuse(ErrorKind::NotPermitted, "a compliance lock can only be extended")
}

fn lock(
    tx: &mut Tx<'_>,
    subject: Subject,
    from: Timestamp,
    end: RetentionEnd,
    mode: Option<RetentionMode>,
) -> Result<(), Failure> {
    let period_s = period_s(from, end);
    let nanos = if let RetentionEnd::At(until) = end { until.nanos.min(999_999_999) } else { 0 };
    let until = Timestamp { secs: from.secs.saturating_add_unsigned(period_s), nanos };
    let due_ms = lock_clock(tx.view())?.elapsed_ms + MARGIN_MS + period_s * 1000;
    update(tx, subject, |row| {
        let mode = mode.or(row.lock.map(|old| old.mode)).unwrap_or(RetentionMode::Governance);
        let new = Lock { mode, until, due_ms };
        row.lock = Some(row.lock.map_or(Ok(new), |old| extended(old, new))?);
        Ok(())
    })
}

/// A wrong date or downtime can make the new lock look shorter on one of the clocks. Its `due_ms` never decreases.
fn extended(old: Lock, new: Lock) -> Result<Lock, Failure> {
    let is_shorter = new.until < old.until && new.due_ms < old.due_ms;
    match old.mode {
        RetentionMode::Compliance if is_shorter || new.mode != old.mode => Err(only_extended()),
        _ if is_shorter => Err(refuse(ErrorKind::NotPermitted, "it has a longer lock; unlock it first")),
        _ => Ok(Lock { due_ms: old.due_ms.max(new.due_ms), ..new }),
    }
}

fn hold(row: &mut ProtectionRow, name: &str, actor: Creator) -> Result<(), Failure> {
    let is_plain = name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"._-".contains(&byte));
    if !is_plain || !(1..=HOLD_NAME_MAX).contains(&name.len()) {
        let text = format!("the name of a hold has 1 to {HOLD_NAME_MAX} letters, digits, dots, dashes or underscores");
        return Err(refuse(ErrorKind::InvalidArgument, text));
    }
    match row.holds.iter().position(|(other, _)| other == name) {
        // Otherwise a user who had taken the name first could release an administrator's hold.
        Some(position) if may_remove(actor, row.holds[position].1) => row.holds[position].1 = actor,
        Some(_) => {}
        None if row.holds.len() < HOLDS_MAX => row.holds.push((name.to_owned(), actor)),
        None => {
            return Err(refuse(ErrorKind::TooBig, format!("a snapshot or a file can have at most {HOLDS_MAX} holds")));
        }
    }
    Ok(())
}

fn release(row: &mut ProtectionRow, name: &str, actor: Creator) -> Result<(), Failure> {
    match row.holds.iter().position(|(other, _)| other == name) {
        Some(position) => require_may_remove(actor, row.holds.remove(position).1, "hold"),
        None => Ok(()),
    }
}

fn unlock(row: &mut ProtectionRow) -> Result<(), Failure> {
    match row.lock.take().map(|lock| lock.mode) {
        Some(RetentionMode::Compliance) => Err(only_extended()),
        _ => Ok(()),
    }
}

/// Changes a subject's row, and keeps the index and the counts in step.
fn update(
    tx: &mut Tx<'_>,
    subject: Subject,
    change: impl FnOnce(&mut ProtectionRow) -> Result<(), Failure>,
) -> Result<(), Failure> {
    let old = tx.get(&subject.key())?.unwrap_or_default();
    let mut new = old.clone();
    change(&mut new)?;
    if new == old {
        return Ok(());
    }
    if new.lock != old.lock {
        let mut clock = lock_clock(tx.view())?;
        if let Some(lock) = old.lock {
            tx.delete(LockEndRow::key(lock.due_ms, subject));
            clock.locks -= 1;
            clock.compliance -= u64::from(lock.mode == RetentionMode::Compliance);
        }
        if let Some(lock) = new.lock {
            tx.put(LockEndRow::key(lock.due_ms, subject), &LockEndRow(subject))?;
            clock.locks += 1;
            clock.compliance += u64::from(lock.mode == RetentionMode::Compliance);
        }
        tx.put(LockClockRow::key(), &clock)?;
    }
    if let Subject::File(file) = subject {
        versions::remember(tx, file, &old, &new)?;
    }
    let [was_protected, is_protected] = [&old, &new].map(|row| *row != ProtectionRow::default());
    if let Subject::File(file) = subject
        && was_protected != is_protected
    {
        files::count_above(tx, file, is_protected)?;
    }
    if is_protected {
        return Ok(tx.put(subject.key(), &new)?);
    }
    tx.delete(subject.key());
    // The schedule may have skipped this snapshot.
    if let Subject::Snapshot(snapshot) = subject
        && let Some(schedule) = tx.get(&ScheduleRow::key(snapshot.0))?
    {
        tx.put(ScheduleRow::key(snapshot.0), &ScheduleRow { needs_expiry: true, ..schedule })?;
    }
    Ok(())
}

/// Gives a snapshot that a schedule has just taken the lock of that schedule.
pub(super) fn lock_scheduled(tx: &mut Tx<'_>, snapshot: SnapshotRef) -> Result<(), Failure> {
    match tx.get(&ScheduleLockRow::key(snapshot.0))? {
        Some(ScheduleLockRow(ScheduleLock { period_s, mode })) => {
            lock(tx, Subject::Snapshot(snapshot), tx.now, RetentionEnd::AfterSeconds(period_s), Some(mode))
        }
        None => Ok(()),
    }
}

/// Advances the lock clock, and ends the locks that are due. Repeating the command does not count the time twice.
pub(crate) fn tick(tx: &mut Tx<'_>, to_ms: u64) -> Result<(), Failure> {
    let (clock, now) = (lock_clock(tx.view())?, tx.now);
    let elapsed_ms = to_ms.clamp(clock.elapsed_ms, clock.elapsed_ms + TICK_MAX_MS);
    tx.put(LockClockRow::key(), &LockClockRow { elapsed_ms, ..clock })?;
    for subject in due_before(tx.view(), elapsed_ms, ENDED_MAX)? {
        update(tx, subject, |row| {
            row.lock = row.lock.filter(|lock| now < lock.until);
            Ok(())
        })?;
    }
    Ok(())
}

/// Must precede the removal and the renaming of a snapshot.
pub(crate) fn require_unprotected(view: &dyn View, snapshot: SnapshotRef, name: &Name) -> Result<(), Failure> {
    let ProtectionRow { lock, holds } = rows::get(view, &ProtectionRow::key(snapshot))?.unwrap_or_default();
    let text = match (lock, holds.first()) {
        (Some(lock), _) => format!("a {} lock; `dfs snapshot list` shows its end", lock.mode.name()),
        (None, Some((hold, _))) => format!("the hold `{hold}`; `dfs snapshot release` ends it"),
        (None, None) => return Ok(()),
    };
    Err(refuse(ErrorKind::NotPermitted, format!("snapshot `{name}` has {text}")))
}

/// A revocation is permanent, so revoking all datanodes of a chunk would lose it. Safe mode must be able to repeat the
/// revocations that a restore has undone.
pub(crate) fn require_revocable(view: &dyn View, node: NodeId) -> Result<(), Failure> {
    if !has_compliance_locks(view)? || rows::node_chunks(view, node, 1)?.is_empty() || rows::safe_mode(view)?.is_some()
    {
        return Ok(());
    }
    let text = format!("datanode {node} has replicas, and compliance locks exist; decommission or remove it first");
    Err(refuse(ErrorKind::NotPermitted, text))
}

/// The replication below which no existing chunk is lowered. A snapshot shares its chunks with files, whose replication
/// their owners and policies can change.
pub(crate) fn replication_floor(view: &dyn View) -> Result<u8, Fault> {
    Ok(if has_compliance_locks(view)? { 2 } else { 1 })
}

/// Group 0 has the locks of the snapshots that span groups.
fn has_compliance_locks(view: &dyn View) -> Result<bool, Fault> {
    Ok(lock_clock(view)?.compliance > 0
        || rows::junctions::transactions(view)?.is_some_and(|row| row.has_compliance_locks))
}
