mod files;

use dfs_proto::SetAttr;
use dfs_proto::msg::protection::ProtectionChange::{self, Hold, HoldForMirror, Lock, Release, Schedule, Unlock};
use dfs_proto::msg::protection::RetentionEnd::{AfterSeconds, At};
use dfs_proto::msg::protection::RetentionMode::{Compliance, Governance};
use dfs_proto::msg::protection::{ProtectionReply, ProtectionRequest, ScheduleLock, SnapshotRef};

use super::*;
use crate::machine::domain::settings::RestoreSettings;
use crate::machine::history::protection::Protect;
use crate::state::rows::protection::{ScheduleLockRow, lock_clock};

const INVALID: Option<ErrorKind> = Some(ErrorKind::InvalidArgument);
const FAR_FUTURE_S: i64 = 1 << 40;

fn protect(rig: &mut Rig, key: NodeId, change: ProtectionChange) -> Option<ErrorKind> {
    let command = Protect { key, is_admin: key == HOLDER, caller: rig.caller.clone(), agreed: rig.now(), change };
    kind_of(rig.apply(Command::Protect(command)))
}

fn locked(rig: &mut Rig, directory: InodeId, text: &str) -> SnapshotRef {
    let snapshot = (directory, take(rig, HOLDER, directory, text).unwrap());
    assert_eq!(protect(rig, HOLDER, Lock { snapshot, end: AfterSeconds(100), mode: Some(Compliance) }), None);
    snapshot
}

fn remove(rig: &mut Rig, (directory, snapshot): SnapshotRef) -> Option<ErrorKind> {
    kind_of(change(rig, HOLDER, directory, SnapshotChange::Remove { snapshot }))
}

/// Each tick claims far more time than the ten seconds that it gets.
fn tick(rig: &mut Rig, secs: i64, count: usize) {
    for _ in 0..count {
        apply_at(rig, secs, Command::TickLocks { to_ms: u64::MAX });
    }
}

#[test]
fn a_lock_ends_only_when_both_its_date_and_its_period_have_passed() {
    let (mut rig, ours, _) = tenants();
    let (snapshot, _) = (locked(&mut rig, ours, "a"), locked(&mut rig, ROOT, "whole"));
    // Under a wrong date, a short lock looks like an extension.
    let short = Lock { snapshot, end: AfterSeconds(1), mode: None };
    let agreed = Timestamp { secs: FAR_FUTURE_S - 1, nanos: 0 };
    let command = Protect { key: HOLDER, is_admin: true, caller: Caller::ROOT, agreed, change: short };
    rig.apply(Command::Protect(command)).unwrap();
    for (secs, ticks, refusal) in [(FAR_FUTURE_S, 12, REFUSED), (0, 5, REFUSED), (FAR_FUTURE_S, 1, None)] {
        tick(&mut rig, secs, ticks);
        let rename = SnapshotChange::Rename { snapshot: snapshot.1, name: name("b") };
        assert_eq!(kind_of(change(&mut rig, HOLDER, ours, rename)), refusal);
        assert_eq!(remove(&mut rig, snapshot), refusal);
        assert_eq!(kind_of(rig.apply(Command::RemoveSnapshot { name: name("whole") })), refusal);
    }
    assert_eq!(lock_clock(&rig.state).unwrap().locks, 0);
}

#[test]
fn only_a_governance_lock_can_be_lifted_and_no_lock_can_be_shortened() {
    let (mut rig, ours, _) = tenants();
    let snapshot = (ours, take(&mut rig, KEY, ours, "a").unwrap());
    let lock = |secs, mode| Lock { snapshot, end: AfterSeconds(secs), mode };
    for (key, change, refusal) in [
        (KEY, lock(500, None), REFUSED),
        (HOLDER, Lock { snapshot, end: At(Timestamp { secs: i64::MIN, nanos: 0 }), mode: None }, INVALID),
        (HOLDER, lock(u64::MAX, None), INVALID),
        (HOLDER, Unlock { snapshot: (ROOT, snapshot.1) }, Some(ErrorKind::NotFound)),
        (HOLDER, lock(500, None), None),
        (HOLDER, lock(100, None), REFUSED),
        (KEY, Unlock { snapshot }, REFUSED),
        (HOLDER, Unlock { snapshot }, None),
        (HOLDER, lock(100, Some(Compliance)), None),
        (HOLDER, lock(500, None), None),
        (HOLDER, lock(100, Some(Compliance)), REFUSED),
        (HOLDER, lock(900, Some(Governance)), REFUSED),
        (HOLDER, Unlock { snapshot }, REFUSED),
    ] {
        assert_eq!(protect(&mut rig, key, change.clone()), refusal, "{change:?}");
    }
}

#[test]
fn a_key_cannot_release_the_hold_of_a_stronger_key() {
    let (mut rig, ours, theirs) = tenants();
    let snapshot = (ours, take(&mut rig, KEY, ours, "a").unwrap());
    let foreign = (theirs, take(&mut rig, HOLDER, theirs, "a").unwrap());
    let hold = |name: &str| Hold { snapshot, name: name.into() };
    let release = |name: &str| Release { snapshot, name: name.into() };
    set(&mut rig, Setting::MirrorHolds, 1);
    for (key, change, refusal) in [
        (KEY, hold("audit"), None),
        (KEY, hold("a b"), INVALID),
        (KEY, Hold { snapshot: foreign, name: "audit".into() }, DENIED),
        (HOLDER, hold("audit"), None),
        (KEY, hold("audit"), None),
        (KEY, release("audit"), REFUSED),
        (HOLDER, HoldForMirror { snapshot }, None),
        (HOLDER, release("audit"), None),
    ] {
        assert_eq!(protect(&mut rig, key, change.clone()), refusal, "{change:?}");
        assert_eq!(remove(&mut rig, snapshot), REFUSED);
    }
    assert_eq!(protect(&mut rig, KEY, release("mirror")), None);
    set(&mut rig, Setting::MirrorHolds, 0);
    assert_eq!(protect(&mut rig, KEY, HoldForMirror { snapshot }), None);
    assert_eq!(remove(&mut rig, snapshot), None);
}

#[test]
fn a_schedule_expires_its_snapshots_only_after_their_locks() {
    let (mut rig, ours, _) = tenants();
    let retention = Retention { hourly: 1, ..Retention::default() };
    for directory in [ROOT, ours] {
        for (period_s, refusal) in [(513 * 3600, INVALID), (10, None)] {
            let lock = Some(ScheduleLock { period_s, mode: Compliance });
            assert_eq!(protect(&mut rig, HOLDER, Schedule { directory, retention, lock }), refusal);
        }
    }
    assert_eq!(kind_of(change(&mut rig, KEY, ours, SnapshotChange::Schedule(Retention::default()))), REFUSED);
    for hour in 1..=3 {
        let take = Command::TakeScheduled { name: name(&format!("auto-{hour}")), flush: Flush::default() };
        apply_at(&mut rig, hour * 3600, take);
    }
    for (ticks, left) in [(1, 6), (3, 2)] {
        tick(&mut rig, FAR_FUTURE_S, ticks);
        for directory in schedules::expiring(&rig.state).unwrap() {
            rig.apply(Command::ExpireSnapshots { directory }).unwrap();
        }
        assert_eq!(list(&rig, HOLDER).len(), left);
    }
}

#[test]
fn a_compliance_lock_keeps_two_replicas_and_the_certificates_of_their_datanodes() {
    let (mut rig, ours, _) = tenants();
    let file = rig.write_new(ours, "file", 100);
    let chunk = rig.extents(file)[0].chunk;
    locked(&mut rig, ours, "a");
    rig.set_attr(file, SetAttr { replication: Some(1), ..SetAttr::default() }).unwrap();
    let row = rows::chunk(&rig.state, chunk).unwrap().unwrap();
    assert_eq!(row.target, 2);
    assert_eq!(kind_of(rig.apply(Command::RevokeKey { client: row.replicas[0] })), REFUSED);
    rig.apply(Command::RevokeKey { client: KEY }).unwrap();
    tick(&mut rig, FAR_FUTURE_S, 13);
    rig.apply(Command::RevokeKey { client: row.replicas[0] }).unwrap();
}

#[test]
fn a_subtree_key_sees_only_the_locks_of_its_tree() {
    let (mut rig, ours, theirs) = tenants();
    for (directory, text) in [(ROOT, "a"), (ROOT, "b"), (ours, "a"), (ours, "b"), (theirs, "a")] {
        locked(&mut rig, directory, text);
    }
    for (key, expected) in [(HOLDER, 5), (KEY, 2)] {
        let (mut count, mut position) = (0, Some(SnapshotRef::default()));
        while let Some(from) = position {
            let request = ProtectionRequest::Snapshots { from };
            let reply = history::protection::answer(&rig.state, (key, &rig.caller), rig.now(), &request).unwrap();
            let Ok(ProtectionReply::Snapshots { list, next }) = reply else { panic!("{reply:?}") };
            (count, position) = (count + list.len(), next);
        }
        assert_eq!(count, expected);
    }
}

#[test]
fn an_administrator_restores_a_schedule_with_the_lock_period_of_the_snapshot() {
    let (mut rig, ..) = tenants();
    let (directory, retention) = (rig.mkdir(ROOT, "team").inode, Retention { hourly: 1, ..Retention::default() });
    let lock = Some(ScheduleLock { period_s: 10, mode: Compliance });
    assert_eq!(protect(&mut rig, HOLDER, Schedule { directory, retention, lock }), None);
    let source = directory.in_snapshot(take(&mut rig, HOLDER, directory, "s").unwrap());
    assert_eq!(protect(&mut rig, HOLDER, Schedule { directory, retention, lock: None }), None);
    rig.rmdir(ROOT, "team").unwrap();
    for (is_admin, expected) in [(false, None), (true, lock)] {
        let target = rig.mkdir(ROOT, &is_admin.to_string()).inode;
        let restore = RestoreSettings { key: HOLDER, is_admin, caller: Caller::ROOT, source, target, with_quota: true };
        assert_eq!(restore.plan(&rig.state).unwrap().unwrap().is_incomplete, !is_admin);
        rig.apply(Command::RestoreSettings(restore)).unwrap();
        assert_eq!(rows::get(&rig.state, &ScheduleLockRow::key(target)).unwrap().map(|row| row.0), expected);
    }
}

#[test]
fn only_root_learns_the_closed_parents_and_only_of_a_directory_in_its_reach() {
    let (mut rig, ours, theirs) = tenants();
    rig.chmod(ROOT, 0o750).unwrap();
    let ask = |uid, directory| {
        let (caller, request) = (Caller { uid, ..Caller::ROOT }, ProtectionRequest::ClosedParents(directory));
        crate::inspect::history::protection::answer(&rig.state, (KEY, &caller), rig.now(), &request).unwrap()
    };
    assert!(
        matches!(ask(0, ours), Ok(ProtectionReply::ClosedParents(list)) if list.len() == 1 && list[0].mode == 0o750)
    );
    assert_eq!([ask(0, theirs), ask(5, ours)].map(kind_of), [Some(ErrorKind::AccessDenied); 2]);
}
