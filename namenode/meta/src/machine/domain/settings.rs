//! Saves the quotas, policies and schedules of directories for snapshots, and gives them to restored directories. See
//! CONSISTENCY.md, section 14.2.

use dfs_proto::msg::owners::Subject;
use dfs_proto::msg::policy::{Coding, Policy, QUOTA_DOMAINS_MAX, Quota};
use dfs_proto::msg::protection::ScheduleLock;
use dfs_proto::{Caller, ErrorKind, InodeId, NodeId};
use serde::{Deserialize, Serialize};

use super::{change, owner_limits, reconfigure, require_can_be_domain};
use crate::machine::history::schedules;
use crate::machine::pre_images::{self, SnapshotView};
use crate::machine::scope::{self, Guard};
use crate::machine::tx::{Failure, Tx, refuse, settle};
use crate::machine::{permission, rules, tree};
use crate::state::rows::history::{Creator, ScheduleRow};
use crate::state::rows::protection::ScheduleLockRow;
use crate::state::rows::{self, PreImageRow};
use crate::state::view::{Fault, Table, View};

/// A directory's own settings. A pre-image holds them in this encoding.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug, Default)]
pub(crate) struct Settings {
    pub quota: Quota,
    pub policy: Policy,
    pub schedule: Option<ScheduleRow>,
    /// Empty unless the directory counts by owner. The pre-image then holds a `WithOwners`.
    #[serde(skip)]
    pub owners: Vec<(Subject, Quota)>,
    /// The lock period of the schedule. With one, the pre-image holds a `WithLock`.
    #[serde(skip)]
    pub lock: Option<ScheduleLock>,
}

#[derive(Serialize, Deserialize)]
struct WithLock(WithOwners, ScheduleLock);

impl rows::Row for WithLock {
    const TABLE: Table = Table::PreImages;
}

#[derive(Serialize, Deserialize)]
struct WithOwners(Settings, Vec<(Subject, Quota)>);

impl rows::Row for WithOwners {
    const TABLE: Table = Table::PreImages;
}

impl rows::Row for Settings {
    const TABLE: Table = Table::PreImages;
}

impl Settings {
    pub fn of(view: &dyn View, directory: InodeId) -> Result<Settings, Fault> {
        let (quota, policy) = rows::domain(view, directory)?.map(|row| (row.quota, row.policy)).unwrap_or_default();
        let policy = rows::junctions::target(view, directory)?.map_or(policy, |row| row.own_policy);
        let owners = rows::owners::all_limits(view, directory)?;
        let lock = rows::get(view, &ScheduleLockRow::key(directory))?.map(|row| row.0);
        Ok(Settings { quota, policy, schedule: rows::get(view, &ScheduleRow::key(directory))?, owners, lock })
    }

    /// Leaves out what changes when the schedule runs.
    pub fn without_progress(self) -> Settings {
        let schedule =
            self.schedule.map(|row| ScheduleRow { last: None, waits_since: None, needs_expiry: false, ..row });
        Settings { schedule, ..self }
    }

    pub fn encode(mut self) -> Result<Vec<u8>, Fault> {
        let owners = std::mem::take(&mut self.owners);
        match self.lock {
            Some(lock) => rows::encode(&WithLock(WithOwners(self, owners), lock)),
            None if owners.is_empty() => rows::encode(&self),
            None => rows::encode(&WithOwners(self, owners)),
        }
    }

    fn decode(key: &[u8], saved: &[u8]) -> Result<Settings, Fault> {
        if let Ok(WithLock(WithOwners(settings, owners), lock)) = rows::decode(key, saved) {
            return Ok(Settings { owners, lock: Some(lock), ..settings });
        }
        let longer = rows::decode(key, saved).map(|WithOwners(settings, owners)| Settings { owners, ..settings });
        longer.or_else(|_| rows::decode(key, saved))
    }
}

/// Must precede each change of a directory's settings, and the directory's deletion.
pub(crate) fn save(tx: &mut Tx<'_>, directory: InodeId) -> Result<(), Fault> {
    let Some(snapshots) = tx.snapshots.filter(|row| row.count > 0) else { return Ok(()) };
    if !rules::hold(tx.view(), 7)? {
        return Ok(());
    }
    let newest = SnapshotView::at(tx.view(), snapshots.newest)?;
    if newest.predates(directory)? || newest.saved_settings(directory)?.is_some() {
        return Ok(());
    }
    let settings = Settings::of(tx.view(), directory)?.encode()?;
    let key = PreImageRow::settings_key(directory, snapshots.newest);
    pre_images::index::insert(tx, snapshots.newest, key.bytes())?;
    tx.put_without_pre_image(key, &PreImageRow(Some(settings)))
}

/// The settings that a directory has in a snapshot.
pub(crate) fn in_snapshot(view: &dyn View, source: InodeId) -> Result<Settings, Failure> {
    let Some((snapshot_view, directory)) = pre_images::seen(view, source)? else { return Ok(Settings::default()) };
    Ok(match snapshot_view.saved_settings(directory)? {
        Some(PreImageRow(Some(saved))) => Settings::decode(&directory.0.to_be_bytes(), &saved)?,
        _ => Settings::of(view, directory)?,
    })
}

/// Gives `target` the settings of `source`, a directory in a snapshot for which it stands.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct RestoreSettings {
    pub key: NodeId,
    pub is_admin: bool,
    pub caller: Caller,
    pub source: InodeId,
    pub target: InodeId,
    pub with_quota: bool,
}

/// What a [`RestoreSettings`] would do.
#[derive(Default)]
pub struct SettingsPlan {
    /// `None` if the target stays as it is.
    new: Option<Settings>,
    /// The source has a quota that the target lacks.
    pub lacks_quota: bool,
    /// The caller may not restore all of the settings.
    pub is_incomplete: bool,
}

impl SettingsPlan {
    pub fn changes_target(&self) -> bool {
        self.new.is_some()
    }
}

impl RestoreSettings {
    pub fn plan(&self, view: &dyn View) -> Result<Result<SettingsPlan, dfs_proto::WireError>, Fault> {
        settle(self.decide(view))
    }

    fn decide(&self, view: &dyn View) -> Result<SettingsPlan, Failure> {
        for inode in [self.source, self.target] {
            scope::check_inode(view, self.key, inode)??;
        }
        let (saved, present) = (in_snapshot(view, self.source)?, Settings::of(view, self.target)?);
        // A directory that is older than the snapshot keeps what an administrator has set or cleared since.
        let is_new = pre_images::seen(view, self.source)?
            .map_or(Ok(false), |(snapshot_view, _)| snapshot_view.predates(self.target))?;
        let lacks_quota = saved.quota.is_set() && !present.quota.is_set();
        let lacks_owners = !saved.owners.is_empty() && present.owners.is_empty();
        let lacks_policy = saved.policy.is_set() && !present.policy.is_set();
        let schedule = saved.schedule.filter(|_| present.schedule.is_none());
        if !is_new || !lacks_quota && !lacks_policy && !lacks_owners && schedule.is_none() {
            return Ok(SettingsPlan::default());
        }
        if !self.is_admin && !self.may_restore(view)? {
            return Ok(SettingsPlan { is_incomplete: true, ..SettingsPlan::default() });
        }
        let (mut new, mut is_incomplete) = (present.clone(), false);
        if lacks_quota && self.with_quota {
            new.quota = saved.quota;
        }
        if lacks_policy {
            let inherited = rows::member(view, self.target)?.policy;
            new.policy = if self.is_admin { saved.policy.clone() } else { for_owner(&saved.policy, &inherited) };
            is_incomplete = new.policy != saved.policy;
        }
        if let Some(schedule) = schedule {
            let uid = scope::of_key(view, self.key)??.users.map(&self.caller).uid;
            new.schedule =
                schedules::restored(view, Creator { key: self.key, uid, is_admin: self.is_admin }, schedule)?;
            new.lock = saved.lock.filter(|_| self.is_admin && new.schedule.is_some());
            is_incomplete |= new.schedule.is_none() || new.lock != saved.lock;
        }
        let restores_owners =
            lacks_owners && self.is_admin && settle(owner_limits::require_countable(view, self.target))?.is_ok();
        is_incomplete |= lacks_owners && !restores_owners;
        if restores_owners && self.with_quota {
            new.owners = saved.owners;
        }
        let lacks_quota = lacks_quota || restores_owners;
        Ok(SettingsPlan { new: (new != present).then_some(new), lacks_quota, is_incomplete })
    }

    /// Owners cannot use up the directories that an administrator may give a quota.
    fn may_restore(&self, view: &dyn View) -> Result<bool, Failure> {
        let caller = Guard::caller(Guard::of_key(view, self.key, rows::RECLAIM_QUEUE)?.as_ref(), &self.caller);
        Ok(!scope::of_key(view, self.key)??.read_only
            && permission::owns(&tree::directory(view, self.target)?, &caller)
            && rows::quota_domains(view)?.is_none_or(|row| row.domains < QUOTA_DOMAINS_MAX / 2))
    }

    pub(crate) fn apply(&self, tx: &mut Tx<'_>) -> Result<(), Failure> {
        self.decide(tx.view())?.new.map_or(Ok(()), |new| set(tx, self.target, new))
    }
}

/// Gives the copy of a directory the encoded settings from another group. Empty ones clear its settings.
pub(crate) fn replace(tx: &mut Tx<'_>, directory: InodeId, encoded: &[u8], only_policy: bool) -> Result<(), Failure> {
    let new = if encoded.is_empty() { Ok(Settings::default()) } else { Settings::decode(&[], encoded) };
    let new = new.map_err(|_| refuse(ErrorKind::Malformed, "cannot decode the settings of a directory"))?;
    let new = if only_policy { Settings { policy: new.policy, ..Settings::default() } } else { new };
    require_can_be_domain(tx.view(), directory)?;
    if let Some(row) = new.schedule
        && schedules::restored(tx.view(), Creator { is_admin: true, ..row.creator }, row)?.is_none()
    {
        return Err(refuse(ErrorKind::TooBig, "the metadata group has reached its limit of snapshot schedules"));
    }
    set(tx, directory, new)
}

fn set(
    tx: &mut Tx<'_>,
    directory: InodeId,
    Settings { quota, policy, schedule, owners, lock }: Settings,
) -> Result<(), Failure> {
    let present = Settings::of(tx.view(), directory)?;
    if (schedule, lock) != (present.schedule, present.lock) {
        save(tx, directory)?;
        // It begins in the next period, because the directory is not complete yet.
        let schedule = schedule.map(|row| ScheduleRow { last: None, waits_since: Some(tx.now), ..row });
        tx.put_or_delete(ScheduleRow::key(directory), schedule.as_ref())?;
        if lock.or(present.lock).is_some() {
            tx.put_or_delete(ScheduleLockRow::key(directory), lock.map(ScheduleLockRow).as_ref())?;
        }
    }
    if owners != present.owners {
        require_can_be_domain(tx.view(), directory)?;
        reconfigure(tx, directory, |tx, _| {
            owner_limits::remove_all(tx, directory)?;
            owners.iter().try_for_each(|(subject, quota)| owner_limits::edit(tx, directory, *subject, |_| *quota))
        })?;
    }
    if (&quota, &policy) == (&present.quota, &present.policy) {
        return Ok(());
    }
    change(tx, directory, |row| (row.quota, row.policy) = (quota, policy))
}

/// The parts of a policy that an owner may restore. One directory can be restored many times, so these exclude another
/// storage class, and replicas in place of erasure coding.
fn for_owner(saved: &Policy, inherited: &Policy) -> Policy {
    let is_coded = |coding: Option<Coding>| matches!(coding, Some(Coding::Erasure { .. }));
    Policy {
        replication: saved.replication,
        coding: saved.coding.filter(|_| is_coded(saved.coding) || !is_coded(inherited.coding)),
        storage: saved.storage.clone().filter(|_| saved.storage == inherited.storage),
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;

    #[test]
    fn past_settings_keep_their_bytes() {
        let mut golden = dfs_golden::Golden::default();
        golden.ungated::<Settings>().ungated::<WithOwners>().ungated::<WithLock>();
        golden.check(&Path::new(env!("CARGO_MANIFEST_DIR")).join("src/machine/domain/settings.golden"));
    }
}
