use dfs_meta::machine::pre_images::SnapshotView;
use dfs_proto::msg::meta::Op;
use dfs_proto::{SetAttr, SnapshotId};

use super::*;
use crate::compaction::testing::{all_well, carry_out};
use crate::testing::Rig;

const ROOT: InodeId = InodeId::ROOT;
const ALL: Range<u64> = 0..64 << 20;

/// A file of `2 * count` extents of 10 bytes, which alternate between two chunks.
fn overwritten(rig: &mut Rig, text: &str, count: u32) -> InodeId {
    let (file, chunk) = (rig.write_new(ROOT, text, 20 * count), rig.allocate(1)[0]);
    let extent = |i: u32| Extent { file_offset: u64::from(i) * 20, chunk, chunk_offset: i * 10, len: 10 };
    rig.commit(file, (0..count).map(extent).collect(), chunk, count * 10, true).unwrap();
    file
}

/// Defragments the file, and returns the bytes copied.
fn defragment(rig: &mut Rig, file: InodeId) -> u32 {
    let (mut range, mut copied) = (ALL, 0);
    while !range.is_empty() {
        let step = step(&rig.state, file, range.clone(), &all_well(&BTreeSet::new())).unwrap();
        let Step::Advance { plan, next } = step else { panic!("nothing is busy") };
        assert!(next > range.start);
        range.start = next;
        if let Some(plan) = plan {
            copied += plan.pieces.iter().map(|piece| piece.len).sum::<u32>();
            carry_out(rig, plan);
        }
    }
    copied
}

fn clone_range(rig: &mut Rig, source: InodeId, source_offset: u64, len: u64) -> InodeId {
    let inode = rig.create(ROOT, "clone").inode;
    let (source_grant, grant) = (rig.grant(source), rig.grant(inode));
    rig.op(Op::CloneRange { source, source_grant, source_offset, inode, grant, offset: 0, len }).unwrap();
    inode
}

#[test]
fn a_fragmented_file_becomes_few_extents_and_its_old_chunks_go() {
    let mut rig = Rig::new();
    let file = overwritten(&mut rig, "f", PIECES_MAX as u32);
    let before = rig.attr(file);
    assert_eq!(rig.extents(file).len(), 2 * PIECES_MAX);
    assert_eq!(u64::from(defragment(&mut rig, file)), before.size_bytes);
    assert_eq!((rig.extents(file).len(), rig.totals().counts.chunks), (2, 2));
    assert_eq!(rig.attr(file), before);
    assert_eq!(defragment(&mut rig, file), 0);
}

#[test]
fn bytes_that_a_clone_shares_stay_where_they_are() {
    let mut rig = Rig::new();
    let file = overwritten(&mut rig, "f", 6);
    let before = rig.extents(file);
    // Half of the fifth extent and all of the sixth.
    let clone = clone_range(&mut rig, file, 45, 15);
    let cloned = rig.extents(clone);
    assert_eq!(defragment(&mut rig, file), 100);
    assert_eq!(rig.extents(clone), cloned);
    let after = rig.extents(file);
    assert_eq!((after.len(), &after[1..3]), (4, &before[4..6]));
}

#[test]
fn a_snapshot_goes_on_sharing_the_moved_bytes() {
    let mut rig = Rig::new();
    let file = overwritten(&mut rig, "f", 5);
    rig.snapshot_root("s");
    assert_eq!(defragment(&mut rig, file), 100);
    assert_eq!((rig.totals().counts.chunks, rows::kept(&rig.state).unwrap().len()), (1, 0));
    let snapshot_view = SnapshotView::open(&rig.state, SnapshotId(1)).map_err(|_| "gone").unwrap();
    let span = rows::inode(&snapshot_view, file).unwrap().unwrap().span(file);
    assert_eq!(rows::extents_touching(&snapshot_view, span, 0, 100).unwrap(), rig.extents(file));
    assert_eq!(dfs_meta::state::extents::coalesce(rig.extents(file)).len(), 1);
    assert_eq!(defragment(&mut rig, file), 0);
}

#[test]
fn chunks_that_only_a_snapshot_needs_in_part_are_not_copied() {
    let mut rig = Rig::new();
    let file = overwritten(&mut rig, "f", 5);
    rig.snapshot_root("s");
    rig.set_attr(file, SetAttr { size_bytes: Some(80), ..SetAttr::default() }).unwrap();
    assert_eq!(defragment(&mut rig, file), 0);
}

#[test]
fn a_range_waits_while_another_compaction_uses_its_chunks() {
    let mut rig = Rig::new();
    let file = overwritten(&mut rig, "f", 5);
    let busy = BTreeSet::from([rig.extents(file)[0].chunk]);
    assert_eq!(step(&rig.state, file, ALL, &all_well(&busy)).unwrap(), Step::Wait);
}

#[test]
fn a_plan_fits_the_free_space_and_the_rest_follows() {
    let mut rig = Rig::new();
    let (file, busy) = (overwritten(&mut rig, "f", 5), BTreeSet::new());
    let with_space =
        |space: u32| step(&rig.state, file, ALL, &Conditions { space: &|_| space, ..all_well(&busy) }).unwrap();
    let Step::Advance { plan: Some(plan), next } = with_space(45) else { panic!("no plan") };
    assert_eq!((plan.pieces.len(), next), (4, 40));
    assert_eq!(with_space(0), Step::Advance { plan: None, next: 10 });
}

#[test]
fn long_extents_and_sparse_files_in_chunk_order_are_not_fragmented() {
    let extent =
        |file_offset: u64, chunk, chunk_offset, len| Extent { file_offset, chunk: ChunkId(chunk), chunk_offset, len };
    let long: Vec<_> = (0..20).map(|i| extent(i << 18, i, 0, 1 << 18)).collect();
    let sparse: Vec<_> = (0..20).map(|i| extent(i << 18, 1, i as u32 * 10, 10)).collect();
    let short: Vec<_> = (0..20).map(|i| extent(i << 17, i, 0, 1 << 17)).collect();
    assert_eq!([long, sparse, short].map(|extents| fragmented(&extents, |_| true).len()), [0, 0, 20]);
}
