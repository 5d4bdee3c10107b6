//! What snapshots and the trash retain under a quota.

use dfs_proto::msg::history::{Retention, SnapshotChange};
use dfs_proto::msg::meta::Hold;
use dfs_proto::msg::owners::Subject;
use dfs_proto::settings::Setting;
use dfs_proto::{Extent, SnapshotId};

use super::owners::{chown, configure, shared};
use super::*;
use crate::inspect::purge::owners::beyond_owner_limits;
use crate::inspect::purge::quotas::beyond_quota;
use crate::machine::history::{Flush, schedules};
use crate::machine::pre_images::sweep::{Swept, needless};
use crate::state::rows::retained::{self as retained_rows, next_recount};
use crate::testing::HOLDER;

fn rig_with(quota_history: u64) -> Rig {
    let mut rig = Rig::new();
    for (setting, value) in [(Setting::UserSnapshots, 1), (Setting::QuotaHistory, quota_history)] {
        rig.apply(Command::SetSetting { setting, value }).unwrap();
    }
    rig
}

fn request(rig: &mut Rig, is_admin: bool, directory: InodeId, change: SnapshotChange) -> Result<(), WireError> {
    let (key, caller, flush) = (HOLDER, rig.caller.clone(), Flush::default());
    rig.apply(Command::ChangeSnapshot { key, is_admin, caller, directory, change, flush, call: None }).map(drop)
}

fn take_as(rig: &mut Rig, is_admin: bool, directory: InodeId) -> Result<SnapshotId, WireError> {
    let change = SnapshotChange::Take { name: name(&rig.now().secs.to_string()), mark: 1 };
    request(rig, is_admin, directory, change)?;
    Ok(rows::snapshots_row(&rig.state).unwrap().unwrap().last)
}

fn take(rig: &mut Rig, directory: InodeId) -> SnapshotId {
    take_as(rig, false, directory).unwrap()
}

/// Also does the work of the leader's workers.
fn remove(rig: &mut Rig, directory: InodeId, snapshot: SnapshotId) {
    request(rig, true, directory, SnapshotChange::Remove { snapshot }).unwrap();
    let (keys, _) = needless(&rig.state, 1000, &mut Swept::default()).unwrap();
    let swept = rows::snapshots_row(&rig.state).unwrap().map(|row| row.removed);
    rig.apply(Command::ForgetPreImages { keys, swept }).unwrap();
    while next_recount(&rig.state).unwrap().is_some() {
        rig.apply(Command::RecountSnapshots).unwrap();
    }
}

/// The bytes that the quota reports as used.
fn charged(rig: &Rig, directory: InodeId) -> u64 {
    effective_policy(&rig.state, directory).unwrap().directories[0].usage.bytes
}

fn overwrite(rig: &mut Rig, file: InodeId, file_offset: u64, len: u32) {
    let chunk = rig.allocate(1)[0];
    rig.commit(file, vec![Extent { file_offset, chunk, chunk_offset: 0, len }], chunk, len, true).unwrap();
}

fn clone(rig: &mut Rig, source: InodeId, inode: InodeId, len: u64) -> Option<ErrorKind> {
    let (source_grant, grant) = (rig.grant(source), rig.grant(inode));
    kind_of(rig.op(Op::CloneRange { source, source_grant, source_offset: 0, inode, grant, offset: 0, len }))
}

#[test]
fn a_users_snapshot_keeps_its_data_charged_until_it_is_removed() {
    for (is_on, is_admin, expected) in [(1, false, 36), (1, true, 0), (0, false, 0)] {
        let mut rig = rig_with(is_on);
        let team = limited(&mut rig, ROOT, "team", 40);
        let file = rig.write_new(team, "f", 36);
        let snapshot = take_as(&mut rig, is_admin, team).unwrap();
        assert_eq!(snapshots::retains_overwrites(&rig.state, file), Ok(expected > 0));
        rig.unlink(team, "f", None).unwrap();
        assert_eq!(
            (charged(&rig, team), allowance(&rig.state, team).unwrap().bytes),
            (expected, Some((team, 40 - expected)))
        );
        rig.write_new(ROOT, "next", 36);
        assert_eq!(kind_of(rename(&mut rig, (ROOT, "next"), (team, "next"))), EXCEEDED.filter(|_| expected > 0));
        remove(&mut rig, team, snapshot);
        assert_eq!(charged(&rig, team), 36 - expected);
        assert_eq!(retained_rows::totals(&rig.state), Ok(Vec::new()));
    }
}

#[test]
fn only_the_bytes_that_a_snapshot_has_and_the_file_has_lost_count() {
    let mut rig = rig_with(1);
    let team = limited(&mut rig, ROOT, "team", 1000);
    let file = rig.write_new(team, "f", 100);
    let first = take(&mut rig, team);
    overwrite(&mut rig, file, 40, 10);
    overwrite(&mut rig, file, 45, 10);
    rig.write_new(team, "temporary", 500);
    rig.unlink(team, "temporary", None).unwrap();
    assert_eq!(charged(&rig, team), 115);
    let second = take(&mut rig, team);
    rig.set_attr(file, SetAttr { size_bytes: Some(50), ..SetAttr::default() }).unwrap();
    assert_eq!(charged(&rig, team), 115);
    remove(&mut rig, team, second);
    assert_eq!(charged(&rig, team), 110);
    remove(&mut rig, team, first);
    assert_eq!(charged(&rig, team), 50);
}

#[test]
fn a_full_quota_allows_removals_and_restores_but_no_further_snapshot_beyond_the_limit() {
    let mut rig = rig_with(1);
    let team = limited(&mut rig, ROOT, "team", 40);
    let file = rig.write_new(team, "f", 36);
    let snapshot = take(&mut rig, team);
    assert_eq!(clone(&mut rig, file.in_snapshot(snapshot), file, 36), None);
    assert_eq!(charged(&rig, team), 36);
    rig.unlink(team, "f", None).unwrap();
    let [restored, copy] = ["restored", "copy"].map(|text| rig.create(team, text).inode);
    assert_eq!([restored, copy].map(|to| clone(&mut rig, file.in_snapshot(snapshot), to, 36)), [None, EXCEEDED]);
    let later = take(&mut rig, team);
    rig.unlink(team, "restored", None).unwrap();
    assert_eq!(kind_of(take_as(&mut rig, false, team)), EXCEEDED);
    request(&mut rig, false, team, SnapshotChange::Schedule(Retention { hourly: 1, daily: 0, weekly: 0 })).unwrap();
    let due = |rig: &Rig| schedules::due(&rig.state, dfs_proto::Timestamp { secs: 1 << 20, nanos: 0 }).unwrap().len();
    assert_eq!(due(&rig), 0);
    remove(&mut rig, team, later);
    assert_eq!((due(&rig), charged(&rig, team)), (1, 36));
}

#[test]
fn moves_and_removals_of_directories_do_not_shed_the_charge() {
    let mut rig = rig_with(1);
    let [team, small] = [("team", 100), ("small", 5)].map(|(text, bytes)| limited(&mut rig, ROOT, text, bytes));
    let sub = rig.mkdir(team, "sub").inode;
    rig.write_new(sub, "f", 30);
    let snapshot = take(&mut rig, sub);
    rename(&mut rig, (sub, "f"), (ROOT, "f")).unwrap();
    rig.unlink(ROOT, "f", None).unwrap();
    assert_eq!(kind_of(rename(&mut rig, (team, "sub"), (small, "sub"))), EXCEEDED);
    limit(&mut rig, sub, Some(50), None);
    assert_eq!(kind_of(rename(&mut rig, (team, "sub"), (small, "sub"))), EXCEEDED);
    rig.rmdir(team, "sub").unwrap();
    assert_eq!([team, small].map(|directory| charged(&rig, directory)), [30, 0]);
    remove(&mut rig, sub, snapshot);
    assert_eq!((charged(&rig, team), rows::domain(&rig.state, sub)), (0, Ok(None)));
}

fn dice(seed: u64) -> impl FnMut(usize) -> usize {
    let mut state = seed.wrapping_mul(0x9e37_79b9_7f4a_7c15);
    move |bound| {
        state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (state >> 33) as usize % bound
    }
}

/// Every byte below a directory, as a chunk and an offset.
fn bytes_below(view: &dyn View, directory: InodeId) -> std::collections::BTreeSet<(ChunkId, u32)> {
    let mut found = std::collections::BTreeSet::new();
    for (_, entry) in rows::list_dir(view, directory, 0, 99).unwrap() {
        let span = rows::inode(view, entry.inode).unwrap().unwrap().span(entry.inode);
        let extents = rows::extents_touching(view, span, 0, u64::MAX).unwrap();
        found.extend(extents.iter().flat_map(|it| (it.chunk_offset..it.chunk_end()).map(|offset| (it.chunk, offset))));
        found.extend(bytes_below(view, entry.inode));
    }
    found
}

#[test]
fn the_usage_is_the_number_of_distinct_bytes_in_the_tree_and_its_snapshots() {
    for seed in 1..=8 {
        let (mut rig, mut below, mut taken) = (rig_with(1), dice(seed), Vec::new());
        let team = limited(&mut rig, ROOT, "team", 1 << 30);
        let directories = [team, rig.mkdir(team, "a").inode, limited(&mut rig, team, "b", 1 << 30)];
        for step in 0..70 {
            let ([from, to], text) = ([0; 2].map(|_| directories[below(3)]), ["x", "y"][below(2)]);
            match (below(10), rig.lookup(from, text)) {
                (0 | 1, _) if taken.len() < 4 => taken.push((from, take(&mut rig, from))),
                (0..=2, _) if !taken.is_empty() => {
                    let (directory, snapshot) = taken.remove(below(taken.len()));
                    remove(&mut rig, directory, snapshot);
                }
                (_, Err(_)) => _ = rig.write_scattered(from, text, 1 + below(12) as u32),
                (3, _) => _ = rig.unlink(from, text, None).unwrap(),
                (4 | 5, _) => _ = rename(&mut rig, (from, text), (to, ["x", "y"][below(2)])).unwrap(),
                (6, Ok(file)) => {
                    let size_bytes = Some(file.size_bytes.saturating_sub(below(30) as u64));
                    rig.set_attr(file.inode, SetAttr { size_bytes, ..SetAttr::default() }).unwrap();
                }
                (_, Ok(file)) => overwrite(&mut rig, file.inode, below(100) as u64, 1 + below(40) as u32),
            }
            let mut bytes = bytes_below(&rig.state, team);
            for (directory, snapshot) in &taken {
                bytes.extend(bytes_below(
                    &crate::machine::pre_images::SnapshotView::at(&rig.state, *snapshot).unwrap(),
                    *directory,
                ));
            }
            assert_eq!(charged(&rig, team), bytes.len() as u64, "seed {seed}, step {step}");
        }
    }
}

/// The rig's `fsck` recounts the totals after each command, while walks and recounts are pending.
#[test]
fn totals_stay_right_while_directories_with_snapshots_move_and_lose_their_quotas() {
    for seed in 1..=10 {
        let (mut rig, mut below) = (rig_with(1), dice(seed));
        become_mount(&mut rig);
        rig.apply(Command::SetTrash(Trash { keep_s: 1000 * (seed % 2), min_age_s: 0 })).unwrap();
        let (mut directories, mut taken) = (vec![ROOT], Vec::new());
        for _ in 0..150 {
            let ([from, to], [text, other]) =
                ([0; 2].map(|_| directories[below(directories.len())]), [0; 2].map(|_| ["a", "b"][below(2)]));
            // Many of these are refused, which must change nothing.
            match below(14) {
                0 | 1 => {
                    if let Ok(OpReply::Made { attr, .. }) = rig.op(mkdir(from, text)) {
                        directories.push(attr.inode);
                    }
                }
                2 | 3 => {
                    rig.write_scattered(ROOT, "new", 3);
                    drop(rename(&mut rig, (ROOT, "new"), (to, other)).or_else(|_| rig.unlink(ROOT, "new", None)));
                }
                4 => drop(rename(&mut rig, (from, text), (to, other))),
                5..=7 => drop(rig.unlink(from, text, None).or_else(|_| rig.rmdir(from, text))),
                8 | 9 => {
                    let quota = Quota { bytes: [None, Some(50), Some(1000)][below(3)], files: None };
                    drop(rig.apply(Command::Domain(DomainCommand::SetQuota { directory: from, quota })));
                }
                10 | 11 => taken.extend(take_as(&mut rig, false, from).ok().map(|snapshot| (from, snapshot))),
                12 if !taken.is_empty() => {
                    let (directory, snapshot) = taken.remove(below(taken.len()));
                    request(&mut rig, true, directory, SnapshotChange::Remove { snapshot }).unwrap();
                }
                _ => _ = purge(&mut rig, []),
            }
        }
        taken.into_iter().for_each(|(directory, snapshot)| remove(&mut rig, directory, snapshot));
        rig.apply(Command::RecountSnapshots).unwrap();
        finish_walks(&mut rig);
        assert_eq!(retained_rows::counted_roots(&rig.state, 1), Ok(Vec::new()), "seed {seed}");
    }
}

fn with_trash(mut rig: Rig) -> Rig {
    rig.apply(Command::SetTrash(Trash { keep_s: 1000, min_age_s: 0 })).unwrap();
    rig
}

fn discard(rig: &mut Rig, directory: InodeId, len: u32) -> InodeId {
    let file = rig.write_new(directory, "f", len);
    rig.unlink(directory, "f", None).unwrap();
    file
}

/// Purges as the leader does, and returns which of the files remain in the trash.
fn purge<const N: usize>(rig: &mut Rig, files: [InodeId; N]) -> [bool; N] {
    while let Some(found) = beyond_quota(&rig.state, rig.now(), InodeId(0)).unwrap() {
        rig.apply(Command::EmptyTrash { entries: found.entries }).unwrap();
    }
    while let entries @ [_, ..] = &beyond_owner_limits(&rig.state, rig.now()).unwrap()[..] {
        rig.apply(Command::EmptyTrash { entries: entries.to_vec() }).unwrap();
    }
    files.map(|file| rig.try_attr(file).is_ok_and(|attr| attr.nlink > 0))
}

#[test]
fn the_trash_keeps_the_newest_entries_that_fit_in_the_quota() {
    for is_on in [0, 1] {
        let mut rig = with_trash(rig_with(is_on));
        let [team, other] = ["team", "other"].map(|text| limited(&mut rig, ROOT, text, 40));
        let nested = limited(&mut rig, team, "nested", 100);
        let files = [other, nested, team, nested, team].map(|directory| discard(&mut rig, directory, 15));
        assert_eq!(purge(&mut rig, files), [true, is_on == 0, is_on == 0, true, true]);
        let few = rig.mkdir(ROOT, "few").inode;
        limit(&mut rig, few, None, Some(2));
        let files = [0; 3].map(|_| discard(&mut rig, few, 1));
        assert_eq!(purge(&mut rig, files), [is_on == 0, true, true]);
    }
}

#[test]
fn neither_a_lower_limit_nor_an_overshoot_purges_the_trash_at_once() {
    let mut rig = with_trash(rig_with(1));
    become_mount(&mut rig);
    let [lowered, over] = ["lowered", "over"].map(|text| limited(&mut rig, ROOT, text, 40));
    let old = discard(&mut rig, lowered, 30);
    limit(&mut rig, lowered, Some(1), None);
    let [a, b] = ["a", "b"].map(|text| rig.write_new(over, text, 30));
    ["a", "b"].into_iter().for_each(|text| _ = rig.unlink(over, text, None).unwrap());
    assert_eq!(purge(&mut rig, [old, a, b]), [true; 3]);
    let newest = discard(&mut rig, over, 30);
    assert_eq!(purge(&mut rig, [old, a, b, newest]), [true, false, true, true]);
}

#[test]
fn an_open_file_counts_again_once_it_has_left_the_trash() {
    let mut rig = with_trash(rig_with(1));
    let team = limited(&mut rig, ROOT, "team", 40);
    let file = discard(&mut rig, team, 30);
    let (bin, listed) = crate::machine::links::first_name(&rig.state, file).unwrap().unwrap();
    rig.op(Op::Unlink { parent: bin, name: listed, hold: Some(Hold::Inode(file)) }).unwrap();
    assert_eq!(charged(&rig, team), 30);
    rig.release(file);
    assert_eq!(charged(&rig, team), 0);
}

#[test]
fn fsck_finds_a_wrong_total_of_retained_data() {
    let mut rig = with_trash(rig_with(1));
    let team = limited(&mut rig, ROOT, "team", 40);
    discard(&mut rig, team, 30);
    rig.state.write(vec![Change {
        table: Table::Domains,
        key: retained_rows::TotalRow::key(team).into_bytes(),
        value: None,
    }]);
    let report = crate::inspect::fsck::check(&rig.state, ROOT, crate::inspect::health::Known::ALL_WELL).unwrap();
    assert!(report.problems.iter().any(|found| found.kind == ProblemKind::Inconsistent && found.inode == Some(team)));
}

/// A file of 30 bytes in group 7.
fn file_of(rig: &mut Rig, directory: InodeId, text: &str, uid: u32) -> InodeId {
    let file = rig.write_new(directory, text, 30);
    assert_eq!(chown(rig, file, uid, 7), None);
    file
}

#[test]
fn the_trash_keeps_one_limit_of_each_user_and_group_and_a_lower_limit_purges_nothing() {
    let mut rig = with_trash(rig_with(1));
    let top = shared(&mut rig, 40);
    let limit_groups = |rig: &mut Rig, bytes| {
        configure(rig, top, OwnerChange::Set(Subject::EachGroup, Quota { bytes: Some(bytes), files: None }));
    };
    let discard = |rig: &mut Rig, uid| {
        let file = file_of(rig, top, "f", uid);
        rig.unlink(top, "f", None).unwrap();
        file
    };
    limit_groups(&mut rig, 60);
    let files = [2, 1, 1, 1].map(|uid| discard(&mut rig, uid));
    assert_eq!(purge(&mut rig, files), [true, false, false, true]);
    let third = discard(&mut rig, 3);
    assert_eq!(purge(&mut rig, [files[0], files[3], third]), [false, true, true]);
    let over = file_of(&mut rig, top, "over", 4);
    limit_groups(&mut rig, 1);
    rig.unlink(top, "over", None).unwrap();
    assert_eq!(purge(&mut rig, [files[3], third, over]), [true; 3]);
}

#[test]
fn a_user_whose_snapshots_exceed_the_limit_can_take_no_more() {
    let mut rig = rig_with(1);
    let top = shared(&mut rig, 40);
    let outcomes = [("a", 1), ("b", 1), ("c", 1), ("d", 2)].map(|(text, uid)| {
        let directory = rig.mkdir(top, text).inode;
        chown(&mut rig, directory, uid, 7);
        file_of(&mut rig, directory, "f", uid);
        let taken = kind_of(take_as(&mut rig, false, directory));
        rig.unlink(directory, "f", None).unwrap();
        if text == "a" {
            rig.rmdir(top, text).unwrap();
        }
        taken
    });
    assert_eq!(outcomes, [None, None, EXCEEDED, None]);
}
