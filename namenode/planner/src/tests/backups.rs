use dfs_meta::inspect::health::Known;
use dfs_meta::machine::backup::*;
use dfs_meta::machine::chunk_keys::ChunkKeys;
use dfs_meta::machine::command::Command;
use dfs_meta::state::rows::{self, BackupsRow, ChunkRow, ChunkState, NamenodeIds};
use dfs_meta::state::view::MemoryView;
use dfs_proto::msg::meta::Op;
use dfs_proto::msg::node::ReplicaReport;
use dfs_proto::{CapabilityKey, ChunkId, Epoch, ErrorKind, InodeId, NodeId, Timestamp};

use crate::compaction::{self, Candidate, CompactionPlan};
use crate::reconcile::{self, Verdict};
use crate::testing::{NODES, Rig, Watched, kind_of, name};

const ROOT: InodeId = InodeId::ROOT;
const NOW: Timestamp = Timestamp { secs: 1_800_000_000, nanos: 0 };

fn run(rig: &mut Rig, command: BackupCommand) -> Option<ErrorKind> {
    kind_of(rig.apply(Command::Backup(command)))
}

fn begin(rig: &mut Rig, name: &str) -> Option<ErrorKind> {
    run(rig, BackupCommand::Pin { name: name.into(), location: "here".into() })
}

/// Takes a backup, and returns its rows.
fn back_up(rig: &mut Rig, name: &str) -> MemoryView {
    assert_eq!(begin(rig, name), None);
    let (rows, next_chunk) = (rig.state.clone(), rig.totals().next_chunk);
    assert_eq!(run(rig, BackupCommand::Complete { name: name.into(), next_chunk }), None);
    rows
}

/// Removes a backup, and releases chunks as the leader does.
fn remove(rig: &mut Rig, name: &str) {
    run(rig, BackupCommand::Unpin { name: name.into(), only_incomplete: false });
    let mut next = Some(ChunkId(0));
    while let Some(first) = next {
        let chunks;
        (chunks, next) = releasable(&rig.state, first).unwrap();
        assert_eq!(run(rig, BackupCommand::Release { chunks }), None);
    }
}

fn write(rig: &mut Rig, name: &str) -> ChunkId {
    let file = rig.write_new(ROOT, name, 100);
    rig.extents(file)[0].chunk
}

fn row(rig: &Rig, chunk: ChunkId) -> Option<ChunkRow> {
    rows::chunk(&rig.state, chunk).unwrap()
}

fn restored(backup: &MemoryView, name: &str, now: Timestamp) -> Rig {
    let taken = Timestamp { secs: NOW.secs - 3600, nanos: 0 };
    let wanted = Restore { name, taken, now, namenodes: &[NodeId(1)], secret: [1; 32] };
    let mut rig = Rig::empty();
    rig.state = backup.clone();
    rig.state.write(restore(backup, &wanted).unwrap());
    rig.recount();
    rig
}

fn begin_compaction(rig: &mut Rig, source: ChunkId) -> ChunkId {
    let ChunkRow { epoch, len, live_bytes, target, .. } = row(rig, source).unwrap();
    let live_bytes = live_bytes as u32;
    let candidate = Candidate { chunk: source, epoch, len, live_bytes, target, replicas: 3, short: false };
    let CompactionPlan { sources, pieces, .. } = compaction::plan(&rig.state, &[candidate]).unwrap().unwrap();
    let chunk = rig.totals().next_chunk;
    rig.apply(Command::BeginCompaction { sources, pieces, nodes: NODES[..3].to_vec() }).unwrap();
    chunk
}

#[test]
fn a_chunk_stays_exactly_as_long_as_a_backup_names_it() {
    let mut rig = Rig::new();
    let [first_only, both] = ["a", "b"].map(|name| write(&mut rig, name));
    back_up(&mut rig, "first");
    let [neither, second_only] = ["c", "d"].map(|name| write(&mut rig, name));
    rig.unlink(ROOT, "a", None).unwrap();
    rig.unlink(ROOT, "c", None).unwrap();
    back_up(&mut rig, "second");
    rig.unlink(ROOT, "b", None).unwrap();
    rig.unlink(ROOT, "d", None).unwrap();
    let exist = |rig: &Rig| [first_only, both, second_only, neither].map(|chunk| row(rig, chunk).is_some());
    assert_eq!(exist(&rig), [true, true, true, false]);
    let listed = list(&rig.state).unwrap();
    assert_eq!((listed.list.len(), listed.retained_chunks, listed.retained_bytes), (2, 3, 300));
    assert_eq!(compaction::testing::candidates(&rig.state, Known::ALL_WELL, 4, 9).unwrap().len(), 0);

    run(&mut rig, BackupCommand::Release { chunks: vec![first_only, both] });
    assert_eq!(exist(&rig), [true, true, true, false], "a release of needed chunks does nothing");
    let both_backups = rig.state.clone();
    remove(&mut rig, "first");
    assert_eq!(exist(&rig), [false, true, true, false]);
    rig.state = both_backups;
    remove(&mut rig, "second");
    assert_eq!(exist(&rig), [true, true, false, false]);
    remove(&mut rig, "first");
    assert_eq!((exist(&rig), rig.totals().counts.chunks), ([false; 4], 0));
}

#[test]
fn a_backup_that_is_being_written_keeps_new_chunks_but_not_empty_ones() {
    let mut rig = Rig::new();
    assert_eq!([begin(&mut rig, "b"), begin(&mut rig, "b")], [None, None]);
    let file = rig.create(ROOT, "a").inode;
    let chunks = rig.allocate(2);
    rig.commit_at(file, chunks[0], 0, 100, false).unwrap();
    rig.unlink(ROOT, "a", None).unwrap();
    rig.op(Op::CloseSession).unwrap();
    assert!(row(&rig, chunks[0]).unwrap().is_sealed() && row(&rig, chunks[1]).is_none());

    run(&mut rig, BackupCommand::Complete { name: "b".into(), next_chunk: chunks[0] });
    assert_eq!(releasable(&rig.state, ChunkId(0)).unwrap(), (vec![chunks[0]], None));
    run(&mut rig, BackupCommand::Unpin { name: "b".into(), only_incomplete: true });
    assert_eq!(begin(&mut rig, "b"), Some(ErrorKind::Exists));
    assert_eq!(begin(&mut rig, ""), Some(ErrorKind::InvalidArgument));
    let unknown = BackupCommand::Complete { name: "c".into(), next_chunk: chunks[0] };
    assert_eq!(run(&mut rig, unknown), Some(ErrorKind::Stale));
}

#[test]
fn compaction_and_the_removal_of_a_snapshot_leave_a_pinned_chunk_with_all_its_replicas() {
    let mut rig = Rig::new();
    let [source, in_snapshot] = ["a", "b"].map(|name| write(&mut rig, name));
    back_up(&mut rig, "b");
    let chunk = begin_compaction(&mut rig, source);
    let compaction = rows::compaction(&rig.state, chunk).unwrap().unwrap();
    let extents = compaction::left(&rig.state, chunk, &compaction, 9).unwrap();
    rig.apply(Command::Relocate { chunk, extents }).unwrap();
    rig.apply(Command::EndCompaction { chunk }).unwrap();

    rig.apply(Command::TakeSnapshot { name: name("s"), mark: 1, late: 0, anyway: false }).unwrap();
    rig.unlink(ROOT, "b", None).unwrap();
    rig.apply(Command::RemoveSnapshot { name: name("s") }).unwrap();
    let (keys, _) = dfs_meta::machine::pre_images::needless(&rig.state, 99, &mut Default::default()).unwrap();
    rig.apply(Command::ForgetPreImages { keys, swept: None }).unwrap();
    for chunk in [source, in_snapshot] {
        assert_eq!(row(&rig, chunk).map(|row| (row.live_bytes, row.target)), Some((0, 3)));
    }
}

#[test]
fn a_restore_and_a_recovery_disable_s3_keys_and_expire_delegation_tokens() {
    let mut rig = Rig::new();
    for name in ["trusted.dfs.s3-key.A", "trusted.dfs.s3-off.B", "user.other"] {
        rig.set_xattr(ROOT, name, name.as_bytes()).unwrap();
    }
    let tokens = rig.mkdir(ROOT, ".hdfs-tokens").inode;
    let [token, other] = [tokens, ROOT].map(|directory| rig.create(directory, "file"));
    let from_backup = restored(&back_up(&mut rig, "b"), "b", NOW);
    rig.apply(Command::Recover { survivor: NodeId(1), others: Vec::new() }).unwrap();
    for mut rig in [from_backup, rig] {
        rig.open_session();
        assert_eq!(rig.xattr_names(ROOT), ["trusted.dfs.s3-off.A", "trusted.dfs.s3-off.B", "user.other"]);
        assert_eq!(rig.xattr(ROOT, "trusted.dfs.s3-off.A").unwrap(), b"trusted.dfs.s3-key.A");
        assert_ne!(token.mtime, Timestamp::default());
        assert_eq!([token.inode, other.inode].map(|file| rig.attr(file).mtime), [Timestamp::default(), other.mtime]);
    }
}

#[test]
fn a_restore_replaces_the_key_of_block_tokens() {
    let (mut rig, name) = (Rig::new(), "trusted.dfs.block-token-key");
    rig.set_xattr(ROOT, name, &[7; 32]).unwrap();
    let mut rig = restored(&back_up(&mut rig, "b"), "b", NOW);
    rig.open_session();
    let key: [u8; 32] = rig.xattr(ROOT, name).unwrap().try_into().unwrap();
    assert_ne!(key, [7; 32]);
    assert_ne!(key, [1; 32], "the key reveals the secret of capabilities");
}

#[test]
fn a_restore_ends_what_was_in_progress_and_keeps_the_older_backups() {
    let mut rig = Rig::new();
    [1, 2].into_iter().for_each(|id| drop(rig.apply(Command::AdmitNamenode { node: NodeId(id), disk: id })));
    let [old, source] = ["old", "source"].map(|name| write(&mut rig, name));
    back_up(&mut rig, "older");
    rig.unlink(ROOT, "old", None).unwrap();
    let compacting = begin_compaction(&mut rig, source);
    // A journal of a session that has ended, and one of a session that has not.
    let mut journals = Vec::new();
    for (file, ends) in [("left", true), ("held", false)] {
        let (inode, chunk) = (rig.create(ROOT, file).inode, rig.allocate(1)[0]);
        rig.op(Op::BeginJournal { inode, grant: rig.grant(inode), chunk: Some(chunk) }).unwrap();
        rig.commit_at(inode, chunk, 0, 70, false).unwrap();
        journals.push(chunk);
        if ends {
            rig.apply(Command::ExpireSessions { sessions: vec![rig.session] }).unwrap();
            rig.open_session();
        }
    }
    rig.apply(Command::RotateChunkKey { key: CapabilityKey { number: 2, secret: [2; 32] } }).unwrap();
    let backup = back_up(&mut rig, "b");

    let after = restored(&backup, "b", NOW);
    assert_eq!([old, compacting].map(|chunk| row(&after, chunk)), [row(&rig, old), None]);
    assert_eq!(row(&after, source), row(&rig, source));
    for chunk in journals {
        let row = row(&after, chunk).unwrap();
        assert!(row.is_sealed() && row.len == 70 && row.epoch.0 > time_floor(NOW), "{row:?}");
    }
    assert!(rows::sessions(&after.state).unwrap().is_empty() && rows::journals(&after.state).unwrap().is_empty());
    let pins = rows::backups(&after.state).unwrap().pins;
    assert_eq!(pins, rows::backups(&rig.state).unwrap().pins);
    let NamenodeIds(ids) = rows::namenode_ids(&after.state).unwrap();
    assert_eq!(ids.iter().map(|row| (row.node.0, row.retired)).collect::<Vec<_>>(), [(2, true)]);
    assert!(after.keys().iter().all(|key| key.secret == [1; 32] && key.number > 2));
    let shared = ChunkKeys::read(&after.state).unwrap().accepted(NOW);
    assert!(shared.iter().all(|key| ![[1; 32], [2; 32], [7; 32]].contains(&key.secret) && key.number > 2));
    assert_eq!(rows::safe_mode(&after.state).unwrap().unwrap().backup, "b");
}

#[test]
fn a_second_restore_of_one_backup_repeats_no_number_of_the_first() {
    let mut rig = Rig::new();
    let backup = back_up(&mut rig, "b");
    let numbers = |rig: &Rig| {
        let fencing = rows::get(&rig.state, &rows::FencingRow::key()).unwrap().unwrap_or_default().0;
        [rig.totals().next_inode.0, rig.totals().next_chunk.0, rig.totals().next_session.0, fencing]
    };
    let [first, second] = [0, 100].map(|later| restored(&backup, "b", Timestamp { secs: NOW.secs + later, ..NOW }));
    for (earlier, later) in [(&rig, &first), (&first, &second)] {
        assert!(numbers(earlier).into_iter().zip(numbers(later)).all(|(earlier, later)| later > earlier + 1_000_000));
    }
    // A clock that is far behind still skips what a recovery does.
    assert!(numbers(&restored(&backup, "b", Timestamp::default())).iter().all(|number| *number >= 1 << 28));
}

#[test]
fn restores_of_a_backup_from_a_restored_cluster_repeat_no_number() {
    let numbers = |rig: &Rig| {
        let fencing = rows::get(&rig.state, &rows::FencingRow::key()).unwrap().unwrap().0;
        [rig.totals().next_chunk.0, rig.totals().next_session.0, fencing]
    };
    let at = |later: i64| Timestamp { secs: NOW.secs + later, ..NOW };
    // The clock of the earlier restore was right, or a day ahead.
    for earlier_restore in [-3600, 86_400] {
        let rig = restored(&back_up(&mut Rig::new(), "b"), "b", at(earlier_restore));
        let [first, second] = [0, 100].map(|later| numbers(&restored(&rig.state, "b", at(later))));
        for (earlier, later) in [(numbers(&rig), first), (first, second)] {
            assert!(earlier.into_iter().zip(later).all(|(earlier, later)| later > earlier + 1_000_000));
        }
    }
}

#[test]
fn a_chunk_that_was_shortened_after_the_backup_is_shortened_only_in_safe_mode() {
    let mut rig = Rig::new();
    let chunk = write(&mut rig, "a");
    let mut rig = restored(&back_up(&mut rig, "b"), "b", NOW);
    let shorten = |epoch, len| BackupCommand::Shorten { chunk, epoch: Epoch(epoch), len };
    assert_eq!(run(&mut rig, shorten(2, 60)), Some(ErrorKind::Stale));
    assert_eq!(run(&mut rig, shorten(4, 60)), None);
    assert_eq!(row(&rig, chunk).map(|row| (row.epoch, row.len)), Some((Epoch(4), 60)));
    assert_eq!(rows::lost_end(&rig.state, chunk).unwrap(), 40);
    run(&mut rig, BackupCommand::LeaveSafeMode);
    assert_eq!(run(&mut rig, shorten(5, 10)), Some(ErrorKind::Stale));
}

#[test]
fn replicas_that_moved_or_grew_after_the_backup_are_adopted() {
    let (counted, other) = (NODES[0], NODES[3]);
    let row = |epoch| ChunkRow {
        state: ChunkState::Sealed,
        epoch: Epoch(epoch),
        len: 100,
        live_bytes: 100,
        target: 3,
        replicas: vec![counted],
    };
    let report = |epoch, len, sealed| ReplicaReport { chunk: ChunkId(1), epoch: Epoch(epoch), len, sealed };
    let (was_sealed, was_open) = (row(2), row(time_floor(NOW)));
    for (row, node, report, finding) in [
        (&was_sealed, counted, report(2, 100, true), Finding::Nothing),
        (&was_sealed, other, report(2, 100, true), Finding::Adopt),
        (&was_sealed, other, report(1, 100, false), Finding::Nothing),
        (&was_sealed, other, report(3, 60, true), Finding::Shortened),
        (&was_sealed, counted, report(2, 60, true), Finding::Short),
        (&was_open, counted, report(1, 500, false), Finding::Nothing),
        (&was_open, other, report(2, 500, true), Finding::Adopt),
        (&was_open, other, report(2, 60, true), Finding::Nothing),
    ] {
        assert_eq!(judge(row, node, &report), finding, "{report:?}");
    }
    // A datanode may return only after safe mode.
    let later = |row, report| reconcile::judge(Some(row), ChunkId(9), other, &report, &|_| false);
    assert_eq!(later(&was_open, report(2, 500, true)), Verdict::Adopt);
    assert_eq!(later(&was_open, report(2, 60, true)), Verdict::Ignore);
    assert_eq!(later(&row(3), report(2, 500, true)), Verdict::Ignore, "the chunk was shortened, not restored");
}

#[test]
fn a_restore_leaves_no_review_of_a_chunk_that_it_releases() {
    let mut rig = Rig::new();
    let policy = dfs_proto::msg::policy::Policy { replication: Some(3), ..Default::default() };
    rig.apply(Command::Domain(dfs_meta::machine::domain::DomainCommand::SetPolicy { directory: ROOT, policy }))
        .unwrap();
    let chunk = write(&mut rig, "a");
    back_up(&mut rig, "first");
    rig.unlink(ROOT, "a", None).unwrap();
    run(&mut rig, BackupCommand::Unpin { name: "first".into(), only_incomplete: false });
    let backup = back_up(&mut rig, "second");
    let lifecycle = |view: &MemoryView| rows::get(view, &rows::LifecycleRow::key(chunk)).unwrap();
    assert!(lifecycle(&backup).is_some());
    let rig = restored(&backup, "second", NOW);
    assert_eq!((row(&rig, chunk), lifecycle(&rig.state)), (None, None));
}

#[test]
fn only_the_removal_of_a_backup_reads_all_retained_chunks() {
    // Returns the chunks that the leader finds after the pins have changed, and the rows that it reads.
    fn sweep(rig: &Rig, swept: &mut BackupsRow) -> (Vec<ChunkId>, usize) {
        let (view, pins, mut found) = (Watched::new(&rig.state), rows::backups(&rig.state).unwrap(), Vec::new());
        let mut next = first_releasable(swept, &pins);
        while let Some(first) = next {
            let chunks;
            (chunks, next) = releasable(&view, first).unwrap();
            found.extend(chunks);
        }
        *swept = pins;
        (found, view.rows.get())
    }
    let (mut rig, mut swept) = (Rig::new(), BackupsRow::default());
    let old: Vec<ChunkId> = (0..10).map(|number| write(&mut rig, &number.to_string())).collect();
    back_up(&mut rig, "first");
    for number in 0..10 {
        rig.unlink(ROOT, &number.to_string(), None).unwrap();
    }
    assert!(matches!(sweep(&rig, &mut swept), (found, ..10) if found.is_empty()));

    assert_eq!(begin(&mut rig, "second"), None);
    assert_eq!(sweep(&rig, &mut swept), (vec![], 0));
    let new = write(&mut rig, "new");
    rig.unlink(ROOT, "new", None).unwrap();
    run(&mut rig, BackupCommand::Complete { name: "second".into(), next_chunk: new });
    assert!(matches!(sweep(&rig, &mut swept), (found, ..10) if found == [new]));
    run(&mut rig, BackupCommand::Release { chunks: vec![new] });

    // A backup that comes and goes between two sweeps.
    assert_eq!(begin(&mut rig, "brief"), None);
    let brief = write(&mut rig, "brief");
    rig.unlink(ROOT, "brief", None).unwrap();
    run(&mut rig, BackupCommand::Unpin { name: "brief".into(), only_incomplete: true });
    assert_eq!(sweep(&rig, &mut swept).0, [brief]);
    run(&mut rig, BackupCommand::Release { chunks: vec![brief] });

    run(&mut rig, BackupCommand::Unpin { name: "first".into(), only_incomplete: false });
    assert_eq!(sweep(&rig, &mut swept).0, old);
    assert_eq!(sweep(&rig, &mut BackupsRow::default()).0, old, "a new leader finds them too");
}
