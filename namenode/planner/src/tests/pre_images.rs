//! Compaction of the data that only snapshots have.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use dfs_meta::machine::command::Command;
use dfs_meta::machine::compactable::Purpose;
use dfs_meta::machine::domain::DomainCommand;
use dfs_meta::machine::domain::retained::snapshot_bytes;
use dfs_meta::machine::history::Flush;
use dfs_meta::machine::pre_images::{SnapshotView, Swept, needless};
use dfs_meta::state::rows::{self, FileSpan};
use dfs_meta::state::view::View;
use dfs_proto::msg::history::SnapshotChange;
use dfs_proto::msg::node::Piece;
use dfs_proto::msg::policy::Quota;
use dfs_proto::settings::Setting;
use dfs_proto::{ChunkId, ErrorKind, Extent, InodeId, SetAttr, SnapshotId};

use crate::compaction::testing::{all_well, carry_out, finish};
use crate::compaction::{Backlog, CompactionPlan, Index, pre_images_left};
use crate::testing::{HOLDER, NODES, Rig, Watched, kind_of, name};

const ROOT: InodeId = InodeId::ROOT;
const MIB: u32 = 1 << 20;

fn last_snapshot(rig: &Rig) -> SnapshotId {
    rows::snapshots_row(&rig.state).unwrap().unwrap().last
}

fn take(rig: &mut Rig, text: &str) -> SnapshotId {
    rig.snapshot_root(text);
    last_snapshot(rig)
}

fn sweep(rig: &mut Rig) {
    let (keys, _) = needless(&rig.state, 1000, &mut Swept::default()).unwrap();
    let swept = rows::snapshots_row(&rig.state).unwrap().map(|row| row.removed);
    rig.apply(Command::ForgetPreImages { keys, swept }).unwrap();
}

fn extents_in(rig: &Rig, snapshot: SnapshotId, inode: InodeId) -> Vec<Extent> {
    let view = SnapshotView::at(&rig.state, snapshot).unwrap();
    rows::extents_touching(&view, FileSpan { inode, size_bytes: u64::MAX - 1 }, 0, u64::MAX).unwrap()
}

fn truncate(rig: &mut Rig, file: InodeId, size: u32) {
    rig.set_attr(file, SetAttr { size_bytes: Some(size.into()), ..SetAttr::default() }).unwrap();
}

fn overwrite(rig: &mut Rig, file: InodeId, offset: u32, len: u32) {
    let chunk = rig.allocate(1)[0];
    let extent = Extent { file_offset: offset.into(), chunk, chunk_offset: 0, len };
    rig.commit(file, vec![extent], chunk, len, true).unwrap();
}

/// The compaction that a new leader would begin.
fn next_plan(view: &dyn View) -> Option<CompactionPlan> {
    let mut backlog = Backlog::new(Purpose::Reclaim);
    backlog.scan(view, &Index::of(view), Duration::ZERO).unwrap();
    backlog.find_shared(view, Duration::ZERO).unwrap();
    backlog.plan(view, &all_well(&BTreeSet::new()), Duration::ZERO).unwrap()
}

/// Begins to copy these ranges of a chunk, each given by its offset and length. Returns the new chunk.
fn begin(rig: &mut Rig, source: ChunkId, ranges: &[(u32, u32)]) -> ChunkId {
    let sources = vec![(source, rows::chunk(&rig.state, source).unwrap().unwrap().epoch)];
    let pieces = ranges.iter().map(|&(offset, len)| Piece { source: 0, offset, len }).collect();
    let chunk = rig.totals().next_chunk;
    rig.apply(Command::BeginCompaction { sources, pieces, nodes: NODES[..3].to_vec() }).unwrap();
    chunk
}

fn left(view: &dyn View, chunk: ChunkId) -> Vec<rows::ExtentPreImage> {
    pre_images_left(view, chunk, &rows::compaction(view, chunk).unwrap().unwrap(), 99).unwrap()
}

fn stored_bytes(rig: &Rig) -> u32 {
    let mut bytes = 0;
    rows::chunks(&rig.state, &mut |_, row| bytes += row.len).unwrap();
    bytes
}

#[test]
fn a_mostly_dead_chunk_that_only_a_snapshot_uses_is_compacted() {
    let mut rig = Rig::new();
    let file = rig.write_new(ROOT, "f", 8 * MIB);
    truncate(&mut rig, file, MIB);
    let snapshot = take(&mut rig, "s");
    rig.unlink(ROOT, "f", None).unwrap();
    let (plan, chunk) = (next_plan(&rig.state).unwrap(), rig.totals().next_chunk);
    carry_out(&mut rig, plan);
    assert_eq!(extents_in(&rig, snapshot, file), [Extent { file_offset: 0, chunk, chunk_offset: 0, len: MIB }]);
    assert_eq!((stored_bytes(&rig), rows::kept(&rig.state).unwrap()), (MIB, vec![(chunk, u64::from(MIB))]));

    rig.apply(Command::RemoveSnapshot { name: name("s") }).unwrap();
    sweep(&mut rig);
    assert_eq!(stored_bytes(&rig), 0);
}

#[test]
fn bytes_that_a_file_shares_with_its_pre_image_count_once_and_stay_shared() {
    let mut rig = Rig::new();
    let file = rig.write_new(ROOT, "f", 20 * MIB);
    truncate(&mut rig, file, 8 * MIB);
    let snapshot = take(&mut rig, "s");
    overwrite(&mut rig, file, 2 * MIB, MIB);
    let before = rig.attr(file);
    let (plan, chunk) = (next_plan(&rig.state).unwrap(), rig.totals().next_chunk);
    carry_out(&mut rig, plan);

    let whole = Extent { file_offset: 0, chunk, chunk_offset: 0, len: 8 * MIB };
    assert_eq!(extents_in(&rig, snapshot, file), [whole]);
    let extents = rig.extents(file);
    assert_eq!(Some(extents[0]), whole.clip(0, u64::from(2 * MIB)));
    assert_eq!(Some(extents[2]), whole.clip(u64::from(3 * MIB), u64::MAX));
    assert_eq!((stored_bytes(&rig), rig.attr(file)), (9 * MIB, before));
    assert_eq!(next_plan(&rig.state), None);
}

#[test]
fn a_pre_image_stays_where_it_is_if_the_new_chunk_would_split_it() {
    let mut rig = Rig::new();
    let file = rig.write_new(ROOT, "f", 100);
    let (before, snapshot) = (rig.extents(file), take(&mut rig, "s"));
    rig.unlink(ROOT, "f", None).unwrap();
    let chunk = begin(&mut rig, before[0].chunk, &[(50, 50), (0, 50)]);
    assert_eq!(left(&rig.state, chunk), []);
    let pre_images = vec![rows::ExtentPreImage { inode: file, end: 100, snapshot }];
    assert_eq!(kind_of(rig.apply(Command::RelocatePreImages { chunk, pre_images })), Some(ErrorKind::Stale));
    assert_eq!(extents_in(&rig, snapshot, file), before);
}

#[test]
fn the_new_chunk_gets_the_replication_that_a_removed_file_had() {
    let mut rig = Rig::new();
    let file = rig.write_new(ROOT, "f", 100);
    let source = rig.extents(file)[0].chunk;
    let chunk = begin(&mut rig, source, &[(0, 100)]);
    rig.set_attr(file, SetAttr { replication: Some(4), ..SetAttr::default() }).unwrap();
    take(&mut rig, "s");
    rig.unlink(ROOT, "f", None).unwrap();
    finish(&mut rig, chunk);
    assert_eq!(rows::chunk(&rig.state, source).unwrap(), None);
    assert_eq!(rows::chunk(&rig.state, chunk).unwrap().unwrap().target, 4);
    assert_eq!(rows::attention(&rig.state, 9).unwrap(), [chunk]);
}

#[test]
fn the_search_for_overwritten_extents_reads_no_pre_images_of_other_files() {
    let rows_read = |other_extents: u32| {
        let mut rig = Rig::new();
        let (other, file) = (rig.write_scattered(ROOT, "other", other_extents), rig.write_new(ROOT, "f", 100));
        let source = rig.extents(file)[0].chunk;
        take(&mut rig, "s");
        truncate(&mut rig, other, 0);
        overwrite(&mut rig, file, 0, 10);
        let chunk = begin(&mut rig, source, &[(0, 100)]);
        let view = Watched::new(&rig.state);
        assert_eq!(left(&view, chunk).len(), 1);
        view.rows.get()
    };
    assert_eq!(rows_read(2), rows_read(50));
}

#[test]
fn a_quota_counts_the_same_bytes_during_and_after_a_relocation() {
    let mut rig = Rig::new();
    for setting in [Setting::UserSnapshots, Setting::QuotaHistory] {
        rig.apply(Command::SetSetting { setting, value: 1 }).unwrap();
    }
    let directory = rig.mkdir(ROOT, "team").inode;
    let quota = Quota { bytes: Some(1000), files: None };
    rig.apply(Command::Domain(DomainCommand::SetQuota { directory, quota })).unwrap();
    let request = |rig: &mut Rig, change| {
        let (key, caller, flush) = (HOLDER, rig.caller.clone(), Flush::default());
        rig.apply(Command::ChangeSnapshot { key, is_admin: false, caller, directory, change, flush, call: None })
            .unwrap();
        last_snapshot(rig)
    };
    let charged = |rig: &Rig| snapshot_bytes(&rig.state, directory).unwrap();
    let file = rig.write_new(directory, "f", 100);
    let source = rig.extents(file)[0].chunk;
    let [older, newer] = ["a", "b"].map(|text| request(&mut rig, SnapshotChange::Take { name: name(text), mark: 1 }));
    overwrite(&mut rig, file, 0, 10);

    let chunk = begin(&mut rig, source, &[(0, 100)]);
    let pre_images = left(&rig.state, chunk);
    rig.apply(Command::RelocatePreImages { chunk, pre_images }).unwrap();
    assert_eq!(charged(&rig), 10);
    // The file and the snapshots have these bytes in different chunks.
    overwrite(&mut rig, file, 5, 15);
    finish(&mut rig, chunk);
    assert_eq!((charged(&rig), rows::chunk(&rig.state, source).unwrap()), (20, None));

    for (snapshot, expected) in [(newer, 20), (older, 0)] {
        request(&mut rig, SnapshotChange::Remove { snapshot });
        sweep(&mut rig);
        assert_eq!(charged(&rig), expected);
    }
}

/// A page has 1 MiB. Its content is a number that no other write has used.
#[test]
fn overwrites_under_rolling_snapshots_store_at_most_twice_the_data() {
    const PAGES: u32 = 24;
    let mut rig = Rig::new();
    let file = rig.write_new(ROOT, "f", PAGES * MIB);
    let mut content: Vec<u32> = (0..PAGES).collect();
    let mut chunks = BTreeMap::from([(rig.extents(file)[0].chunk, content.clone())]);
    let (mut snapshots, mut random, mut with_pre_images) = (VecDeque::new(), 1_u32, 0);
    let pages_of = |chunks: &BTreeMap<ChunkId, Vec<u32>>, chunk: ChunkId, offset: u32, len: u32| {
        chunks[&chunk][(offset / MIB) as usize..((offset + len) / MIB) as usize].to_vec()
    };
    for round in 1..=60_u32 {
        let mut pages = BTreeSet::new();
        while pages.len() < 3 {
            random = random.wrapping_mul(1_664_525).wrapping_add(1_013_904_223);
            pages.insert((random >> 16) % PAGES);
        }
        let (chunk, mut extents) = (rig.allocate(1)[0], Vec::new());
        for (position, page) in (0..).zip(pages) {
            content[page as usize] = round * PAGES + page;
            chunks.entry(chunk).or_default().push(content[page as usize]);
            extents.push(Extent { file_offset: u64::from(page * MIB), chunk, chunk_offset: position * MIB, len: MIB });
        }
        rig.commit(file, extents, chunk, 3 * MIB, true).unwrap();
        snapshots.push_back((take(&mut rig, &round.to_string()), content.clone()));
        if snapshots.len() > 3 {
            snapshots.pop_front();
            rig.apply(Command::RemoveSnapshot { name: name(&(round - 3).to_string()) }).unwrap();
            sweep(&mut rig);
        }

        while let Some(plan) = next_plan(&rig.state) {
            let source = |piece: &Piece| plan.sources[usize::from(piece.source)].0;
            let copy = plan.pieces.iter().flat_map(|piece| pages_of(&chunks, source(piece), piece.offset, piece.len));
            let copy: Vec<u32> = copy.collect();
            chunks.insert(rig.totals().next_chunk, copy);
            let has_pre_images = |chunk| rows::kept_of(&rig.state, chunk).unwrap().is_some();
            with_pre_images += plan.sources.iter().filter(|(chunk, _)| has_pre_images(*chunk)).count();
            carry_out(&mut rig, plan);
        }

        let read = |extents: Vec<Extent>| -> Vec<u32> {
            extents.iter().flat_map(|extent| pages_of(&chunks, extent.chunk, extent.chunk_offset, extent.len)).collect()
        };
        assert_eq!(read(rig.extents(file)), content, "round {round}");
        for (snapshot, content) in &snapshots {
            assert_eq!(&read(extents_in(&rig, *snapshot, file)), content, "round {round}");
        }
        let needed: BTreeSet<_> = snapshots.iter().flat_map(|(_, content)| content).collect();
        let stored = (stored_bytes(&rig) / MIB) as usize;
        assert!(stored <= 2 * needed.len(), "round {round} stores {stored} pages for {}", needed.len());
    }
    assert!(with_pre_images > 0, "no source had pre-images");
}
