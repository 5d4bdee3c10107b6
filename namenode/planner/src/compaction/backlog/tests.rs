use std::collections::BTreeSet;

use dfs_meta::machine::command::{Command, Event};
use dfs_meta::state::rows::{self, ChunkRow};
use dfs_meta::state::view::{Change, Table};
use dfs_proto::{Extent, InodeId, SetAttr};

use super::*;
use crate::compaction::testing::{all_well, carry_out};
use crate::testing::{Rig, Watched, name};

const ROOT: InodeId = InodeId::ROOT;
const NOW: Duration = Duration::ZERO;
const MIB: u32 = 1 << 20;

fn scanned(view: &dyn View, purpose: Purpose) -> Backlog {
    let mut backlog = Backlog::new(purpose);
    while backlog.wants_scan() {
        backlog.scan(view, &Index::of(view), NOW).unwrap();
    }
    backlog
}

/// Updates the backlog from events, as the leader does.
fn follow(backlog: &mut Backlog, view: &dyn View, events: &[Event]) {
    for event in events {
        if let Event::Compactable(chunk) | Event::ChunkDeleted { chunk, .. } = event {
            backlog.update(*chunk, source(view, *chunk).unwrap(), NOW);
        }
    }
}

fn next(backlog: &mut Backlog, view: &dyn View) -> Option<CompactionPlan> {
    backlog.plan(view, &all_well(&BTreeSet::new()), NOW).unwrap()
}

fn truncate(rig: &mut Rig, file: InodeId, size: u64) {
    rig.set_attr(file, SetAttr { size_bytes: Some(size), ..SetAttr::default() }).unwrap();
}

/// Appends `len` bytes in a sealed chunk of their own.
fn append(rig: &mut Rig, file: InodeId, len: u32) {
    let chunk = rig.allocate(1)[0];
    let extent = Extent { file_offset: rig.attr(file).size_bytes, chunk, chunk_offset: 0, len };
    rig.commit(file, vec![extent], chunk, len, true).unwrap();
}

/// Writes copies of a chunk's row under other IDs, and nothing else.
fn multiply(rig: &mut Rig, chunk: ChunkId, ids: std::ops::Range<u64>) {
    let value = rig.state.get(Table::Chunks, ChunkRow::key(chunk).bytes()).unwrap();
    let copy = |id| Change { table: Table::Chunks, key: ChunkRow::key(ChunkId(id)).into_bytes(), value: value.clone() };
    rig.state.write(ids.map(copy).collect());
}

#[test]
fn the_rows_read_for_a_compaction_do_not_depend_on_the_number_of_chunks() {
    let rows_read = |others: u64| {
        let mut rig = Rig::new();
        let (full, file) = (rig.write_new(ROOT, "full", 8 * MIB), rig.write_new(ROOT, "cut", 8 * MIB));
        let mut backlog = scanned(&rig.state, Purpose::Reclaim);
        assert_eq!(next(&mut backlog, &rig.state), None);
        truncate(&mut rig, file, 100);
        let chunk = rig.extents(full)[0].chunk;
        multiply(&mut rig, chunk, 1000..1000 + others);
        let view = Watched::new(&rig.state);
        follow(&mut backlog, &view, &rig.events);
        backlog.scan(&view, &Index::of(&rig.state), NOW).unwrap();
        assert_eq!(next(&mut backlog, &view).unwrap().sources[0].0, rig.extents(file)[0].chunk);
        view.rows.get()
    };
    assert_eq!(rows_read(0), rows_read(5000));
    assert!(rows_read(0) <= 40);
}

#[test]
fn a_new_leader_reads_only_the_rows_of_the_candidates() {
    let rows_read = |others: u64| {
        let mut rig = Rig::new();
        let (full, file) = (rig.write_new(ROOT, "full", 8 * MIB), rig.write_new(ROOT, "cut", 8 * MIB));
        truncate(&mut rig, file, 100);
        let chunk = rig.extents(full)[0].chunk;
        multiply(&mut rig, chunk, 1000..1000 + others);
        let (view, mut backlog) = (Watched::new(&rig.state), Backlog::new(Purpose::Reclaim));
        backlog.scan(&view, &Index::of(&rig.state), NOW).unwrap();
        assert_eq!((backlog.entries.len(), backlog.wants_scan()), (1, false));
        view.rows.get()
    };
    assert_eq!(rows_read(0), rows_read(5000));
}

#[test]
fn a_backlog_stays_within_its_limit_and_finds_the_rest_later() {
    let mut rig = Rig::new();
    let file = rig.write_new(ROOT, "small", 10);
    let (chunk, count) = (rig.extents(file)[0].chunk, 3 * ENTRIES_MAX as u64);
    let mut backlog = scanned(&rig.state, Purpose::Merge);
    multiply(&mut rig, chunk, 1000..1000 + count);
    let events: Vec<_> = (1000..1000 + count).rev().map(|id| Event::Compactable(ChunkId(id))).collect();
    follow(&mut backlog, &rig.state, &events);
    let mut seen = BTreeSet::new();
    while !backlog.entries.is_empty() {
        assert!(backlog.entries.len() <= ENTRIES_MAX);
        seen.append(&mut std::mem::take(&mut backlog.entries).into_keys().collect());
        while backlog.wants_scan() {
            backlog.scan(&rig.state, &Index::of(&rig.state), NOW).unwrap();
        }
    }
    assert_eq!(seen.len() as u64, count + 1);
}

#[test]
fn chunks_that_cannot_be_compacted_make_space_for_one_that_can() {
    let mut rig = Rig::new();
    // Mostly dead, but all of them together free too little.
    let tiny = rig.write_new(ROOT, "tiny", 100);
    truncate(&mut rig, tiny, 1);
    let totals = rows::Totals { next_chunk: ChunkId(5000), ..rig.totals() };
    let (key, value) = (rows::Totals::key().into_bytes(), dfs_proto::codec::encode(&totals).ok());
    rig.state.write(vec![Change { table: Table::Counters, key, value }]);
    let large = rig.write_new(ROOT, "large", 8 * MIB);
    truncate(&mut rig, large, 100);
    let chunk = rig.extents(tiny)[0].chunk;
    multiply(&mut rig, chunk, 1000..1000 + 2 * ENTRIES_MAX as u64);

    let (mut backlog, mut rounds) = (scanned(&rig.state, Purpose::Reclaim), Vec::new());
    for round in 1..=3 {
        rounds.push(next(&mut backlog, &rig.state).is_some());
        let (view, now) = (Watched::new(&rig.state), Duration::from_secs(round));
        backlog.evict(now - Duration::from_secs(1));
        while backlog.wants_scan() {
            backlog.scan(&view, &Index::of(&rig.state), now).unwrap();
        }
        assert!(backlog.entries.len() <= ENTRIES_MAX && view.rows.get() <= 10 * ENTRIES_MAX, "{}", view.rows.get());
    }
    assert_eq!(rounds, [false, false, true]);
}

#[test]
fn a_backlog_evicts_only_old_chunks_and_only_for_a_waiting_scan() {
    let mut rig = Rig::new();
    let file = rig.write_new(ROOT, "small", 10);
    let (chunk, later) = (rig.extents(file)[0].chunk, Duration::from_secs(9));
    let mut backlog = scanned(&rig.state, Purpose::Merge);
    multiply(&mut rig, chunk, 1000..1000 + ENTRIES_MAX as u64);
    for id in (1000..1000 + ENTRIES_MAX as u64).map(ChunkId) {
        backlog.evict(later);
        backlog.update(id, source(&rig.state, id).unwrap(), later);
    }
    assert_eq!(backlog.entries.len(), ENTRIES_MAX);
    backlog.evict(NOW);
    assert_eq!((backlog.entries.len(), backlog.missed), (ENTRIES_MAX - 1, Some(chunk)));
}

#[test]
fn a_chunk_enters_the_backlog_when_no_snapshot_needs_most_of_it_any_more() {
    let mut rig = Rig::new();
    let file = rig.write_new(ROOT, "f", 8 * MIB);
    rig.snapshot_root("s");
    let mut backlog = scanned(&rig.state, Purpose::Reclaim);
    truncate(&mut rig, file, 100);
    follow(&mut backlog, &rig.state, &rig.events);
    assert_eq!(next(&mut backlog, &rig.state), None);
    rig.apply(Command::RemoveSnapshot { name: name("s") }).unwrap();
    let (keys, _) = dfs_meta::machine::pre_images::needless(&rig.state, 99, &mut Default::default()).unwrap();
    rig.apply(Command::ForgetPreImages { keys, swept: Some(1) }).unwrap();
    follow(&mut backlog, &rig.state, &rig.events);
    assert!(next(&mut backlog, &rig.state).is_some());
}

#[test]
fn a_chunk_that_changed_unnoticed_is_not_planned() {
    let mut rig = Rig::new();
    let file = rig.write_new(ROOT, "f", 8 * MIB);
    truncate(&mut rig, file, 100);
    let mut backlog = scanned(&rig.state, Purpose::Reclaim);
    truncate(&mut rig, file, 0);
    assert_eq!((next(&mut backlog, &rig.state), backlog.entries.len()), (None, 0));
}

#[test]
fn a_log_leaves_few_chunks_and_each_byte_is_copied_a_few_times() {
    let mut rig = Rig::new();
    let (file, lines, line) = (rig.create(ROOT, "log").inode, 100, 3000);
    let (mut backlog, mut copied) = (scanned(&rig.state, Purpose::Merge), 0);
    for _ in 0..lines {
        append(&mut rig, file, line);
        follow(&mut backlog, &rig.state, &rig.events);
        let before = rig.attr(file);
        while let Some(plan) = next(&mut backlog, &rig.state) {
            copied += plan.pieces.iter().map(|piece| piece.len).sum::<u32>();
            let events = carry_out(&mut rig, plan);
            follow(&mut backlog, &rig.state, &events);
        }
        assert_eq!(rig.attr(file), before);
        assert!(rig.totals().counts.chunks < 3 * merge::SOURCES_MIN as u64);
    }
    assert_eq!(rig.extents(file).len() as u64, rig.totals().counts.chunks);
    assert!(copied <= 4 * lines * line, "{copied} bytes were copied");
}

#[test]
fn a_merge_reads_only_the_end_of_a_long_file() {
    let rows_read = |earlier_extents| {
        let mut rig = Rig::new();
        let file = rig.write_scattered(ROOT, "log", earlier_extents);
        let mut backlog = Backlog::new(Purpose::Merge);
        for _ in 0..merge::SOURCES_MIN {
            append(&mut rig, file, 10);
            follow(&mut backlog, &rig.state, &rig.events);
        }
        let view = Watched::new(&rig.state);
        assert_eq!(next(&mut backlog, &view).unwrap().sources.len(), merge::SOURCES_MIN);
        view.rows.get()
    };
    assert_eq!(rows_read(1), rows_read(500));
}

#[test]
fn chunks_with_different_replication_are_not_merged() {
    let mut rig = Rig::new();
    let files: Vec<_> = (0..merge::SOURCES_MIN).map(|number| rig.write_new(ROOT, &number.to_string(), 10)).collect();
    assert!(next(&mut scanned(&rig.state, Purpose::Merge), &rig.state).is_some());
    rig.set_attr(files[0], SetAttr { replication: Some(4), ..SetAttr::default() }).unwrap();
    assert_eq!(next(&mut scanned(&rig.state, Purpose::Merge), &rig.state), None);
}

#[test]
fn chunks_with_too_many_extents_to_combine_are_left_alone() {
    let mut rig = Rig::new();
    for number in 0..merge::SOURCES_MIN {
        rig.write_scattered(ROOT, &number.to_string(), 10);
    }
    assert_eq!(next(&mut scanned(&rig.state, Purpose::Merge), &rig.state), None);
}

#[test]
fn chunks_with_different_erasure_schemes_are_not_merged() {
    let mut rig = Rig::new();
    let files: Vec<_> = (0..merge::SOURCES_MIN).map(|number| rig.write_new(ROOT, &number.to_string(), 10)).collect();
    let mut backlog = scanned(&rig.state, Purpose::Merge);
    let scheme = Some(dfs_proto::erasure::Scheme { data: 2, parity: 1 });
    rig.apply(Command::SetCoding { chunks: vec![rig.extents(files[0])[0].chunk], scheme }).unwrap();
    assert_eq!(next(&mut backlog, &rig.state), None);
}

#[test]
fn chunks_with_different_storage_classes_are_not_merged() {
    let mut rig = Rig::new();
    let files: Vec<_> = (0..merge::SOURCES_MIN).map(|number| rig.write_new(ROOT, &number.to_string(), 10)).collect();
    let mut backlog = scanned(&rig.state, Purpose::Merge);
    rig.apply(Command::SetClass { chunks: vec![rig.extents(files[0])[0].chunk], class: "ssd".parse().ok() }).unwrap();
    assert_eq!(next(&mut backlog, &rig.state), None);
}

#[test]
fn chunks_with_different_classes_are_not_merged() {
    let mut rig = Rig::new();
    let files: Vec<_> = (0..merge::SOURCES_MIN).map(|number| rig.write_new(ROOT, &number.to_string(), 10)).collect();
    let class = Some("ssd".parse().unwrap());
    rig.apply(Command::SetClass { chunks: vec![rig.extents(files[0])[0].chunk], class }).unwrap();
    assert_eq!(next(&mut scanned(&rig.state, Purpose::Merge), &rig.state), None);
}

#[test]
fn data_that_will_be_encoded_later_is_merged_only_with_its_like() {
    use dfs_proto::msg::policy::{Coding, Policy};

    let mut rig = Rig::new();
    let directory = rig.mkdir(ROOT, "cold").inode;
    let scheme = dfs_proto::erasure::Scheme { data: 2, parity: 1 };
    let policy = Policy { coding: Some(Coding::Erasure { scheme, after_s: 86_400 }), ..Policy::default() };
    rig.apply(Command::Domain(dfs_meta::machine::domain::DomainCommand::SetPolicy { directory, policy })).unwrap();
    rig.write_new(ROOT, "hot", 10);
    let files: Vec<_> =
        (0..merge::SOURCES_MIN).map(|number| rig.write_new(directory, &number.to_string(), 10)).collect();
    let plan = next(&mut scanned(&rig.state, Purpose::Merge), &rig.state).unwrap();
    let sources: Vec<_> = plan.sources.iter().map(|(chunk, _)| *chunk).collect();
    assert_eq!(sources, files.iter().map(|file| rig.extents(*file)[0].chunk).collect::<Vec<_>>());
}
