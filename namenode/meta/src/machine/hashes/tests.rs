use dfs_proto::content_hash::Span;
use dfs_proto::limits::HASH_BLOCK;
use dfs_proto::msg::admin::{ProblemKind, Trash};
use dfs_proto::msg::meta::{Answer, ChunkCommit, Op, OpReply, Query};
use dfs_proto::{Epoch, Extent, SetAttr, WireError};
use proptest::prelude::*;

use super::*;
use crate::inspect::fsck;
use crate::inspect::health::Known;
use crate::machine::command::Command;
use crate::state::view::{self, Table};
use crate::testing::{NODES, Rig, kind_of, name};

const ROOT: InodeId = InodeId::ROOT;

fn block(index: u64, fill: u8) -> Subtree {
    Subtree { span: Span { offset: index * HASH_BLOCK, len: HASH_BLOCK, is_root: false }, value: [fill; 32] }
}

fn query(rig: &Rig, inode: InodeId) -> Result<FileHashes, WireError> {
    match rig.query(Query::Hashes { inode })? {
        Answer::Hashes(hashes) => Ok(hashes),
        other => panic!("{other:?}"),
    }
}

fn subtrees(rig: &Rig, inode: InodeId) -> Vec<Subtree> {
    query(rig, inode).unwrap().subtrees
}

/// Commits `range` from a new chunk.
fn commit(rig: &mut Rig, inode: InodeId, range: Range<u64>, hashes: FileHashes) -> Result<OpReply, WireError> {
    let (chunk, len) = (rig.allocate(1)[0], (range.end - range.start) as u32);
    let files = vec![rig.file_commit(inode, vec![Extent { file_offset: range.start, chunk, chunk_offset: 0, len }])];
    let chunks = vec![ChunkCommit { chunk, epoch: Epoch::FIRST, len, replicas: NODES[..3].to_vec(), seal: true }];
    rig.op(Op::Commit { chunks, files, hashes: Some(vec![Some(hashes)]) })
}

fn write(rig: &mut Rig, inode: InodeId, range: Range<u64>, subtrees: Vec<Subtree>) {
    let attr = rig.attr(inode);
    commit(rig, inode, range, FileHashes { version: attr.version, size_bytes: attr.size_bytes, subtrees }).unwrap();
}

fn four_blocks(rig: &mut Rig, text: &str) -> (InodeId, Vec<Subtree>) {
    let inode = rig.create(ROOT, text).inode;
    let blocks: Vec<_> = (0..4).map(|index| block(index, 1)).collect();
    write(rig, inode, 0..4 * HASH_BLOCK, blocks.clone());
    (inode, blocks)
}

#[test]
fn values_for_another_version_or_size_are_ignored_and_invalid_ones_refused() {
    let mut rig = Rig::new();
    let (inode, blocks) = four_blocks(&mut rig, "a");
    for (behind, size_bytes) in [(1, 4 * HASH_BLOCK), (0, 7)] {
        let hashes = FileHashes { version: rig.attr(inode).version - behind, size_bytes, subtrees: vec![block(0, 2)] };
        commit(&mut rig, inode, 0..1, hashes).unwrap();
        assert_eq!(subtrees(&rig, inode), blocks[1..]);
    }
    let unordered = FileHashes { subtrees: vec![block(1, 2), block(0, 2)], ..query(&rig, inode).unwrap() };
    assert_eq!(kind_of(commit(&mut rig, inode, 0..1, unordered)), Some(ErrorKind::Malformed));
    assert_eq!(subtrees(&rig, inode), blocks[1..]);
}

#[test]
fn hashes_need_read_permission_and_a_regular_file() {
    let mut rig = Rig::new();
    let (inode, _) = four_blocks(&mut rig, "a");
    assert_eq!(kind_of(query(&rig, ROOT)), Some(ErrorKind::IsADirectory));
    rig.set_attr(inode, SetAttr { mode: Some(0o622), ..SetAttr::default() }).unwrap();
    rig.become_user(5, 5);
    assert_eq!(kind_of(query(&rig, inode)), Some(ErrorKind::AccessDenied));
}

#[test]
fn snapshots_and_the_trash_keep_the_values_and_deletion_removes_them() {
    let mut rig = Rig::new();
    let (inode, blocks) = four_blocks(&mut rig, "a");
    rig.apply(Command::TakeSnapshot { name: name("s"), mark: 1, late: 0, anyway: false }).unwrap();
    let snapshot = rig.lookup(rig.lookup(ROOT, ".snapshots").unwrap().inode, "s").unwrap().inode;
    let old = rig.lookup(snapshot, "a").unwrap().inode;
    write(&mut rig, inode, 0..HASH_BLOCK, vec![block(0, 2)]);
    assert_eq!(subtrees(&rig, inode), [&[block(0, 2)], &blocks[1..]].concat());
    assert_eq!(subtrees(&rig, old), blocks);
    rig.unlink(ROOT, "a", None).unwrap();
    assert!(rig.state.rows().all(|(table, ..)| table != Table::Hashes));
    assert_eq!(subtrees(&rig, old), blocks);

    rig.apply(Command::SetTrash(Trash { keep_s: 3600, min_age_s: 0 })).unwrap();
    let (inode, blocks) = four_blocks(&mut rig, "b");
    rig.unlink(ROOT, "b", None).unwrap();
    assert_eq!(subtrees(&rig, inode), blocks);
}

#[test]
fn a_row_stays_within_its_limits() {
    let applied = |subtrees: Vec<Subtree>| {
        Change { inode: ROOT, version_before: 1, version_after: 2, ranges: &[], subtrees: &subtrees }
            .applied_to(Vec::new())
    };
    let dense = applied((0..4000).map(|index| block(index, 1)).collect());
    assert_eq!(dense.len(), SUBTREES_TARGET);
    assert!(content_hash::file_hash(4000 * HASH_BLOCK, &dense).is_some());
    assert_eq!(applied((0..4000).map(|index| block(2 * index, 1)).collect()).len(), SUBTREES_MAX);
    let small = HashesRow { version: 2, subtrees: vec![Subtree { span: Span::root(5), value: [1; 32] }] };
    assert_eq!(rows::encode(&small).unwrap().len(), 65);
}

#[test]
fn fsck_finds_a_stale_invalid_or_orphaned_row() {
    let mut rig = Rig::new();
    let (inode, subtrees) = four_blocks(&mut rig, "a");
    let version = rig.attr(inode).version;
    for (inode, row) in [
        (inode, HashesRow { version: version - 1, subtrees: subtrees.clone() }),
        (inode, HashesRow { version, subtrees: vec![block(1, 1), block(1, 1)] }),
        (InodeId(999), HashesRow { version, subtrees }),
    ] {
        let mut state = rig.state.clone();
        let (key, value) = (HashesRow::key(inode).into_bytes(), Some(rows::encode(&row).unwrap()));
        state.write(vec![view::Change { table: Table::Hashes, key, value }]);
        let report = fsck::check(&state, ROOT, Known::ALL_WELL).unwrap();
        let found: Vec<_> = report.problems.iter().map(|problem| (problem.kind, problem.inode)).collect();
        assert_eq!(found, [(ProblemKind::Inconsistent, Some(inode))]);
    }
}

/// The model's files consist of half blocks, each filled with one byte.
const CELL: u64 = HASH_BLOCK / 2;

/// Stands in for the hash of a block: its two cells.
fn value_of(cells: &[u8], index: u64) -> Subtree {
    let mut subtree = block(index, 0);
    for (half, value) in subtree.value.iter_mut().enumerate().take(2) {
        *value = cells.get(2 * index as usize + half).copied().unwrap_or(0);
    }
    subtree
}

/// Repeats a range operation until `len` bytes are done. Returns the number of commands.
fn in_steps(rig: &mut Rig, len: u64, op: impl Fn(u64) -> Op) -> usize {
    let (mut done, mut commands) = (0, 0);
    while done < len {
        let Ok(OpReply::Ranged { done_bytes, .. }) = rig.op(op(done)) else { panic!("refused") };
        (done, commands) = (done + done_bytes, commands + 1);
    }
    commands
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(32))]

    #[test]
    fn a_value_is_kept_while_its_block_is_untouched_and_is_never_stale(
        steps in prop::collection::vec((0u8..7, 0usize..2, 0usize..10, 1usize..6, any::<bool>()), 1..30),
    ) {
        let mut rig = Rig::new();
        let inodes = [rig.create(ROOT, "a").inode, rig.create(ROOT, "b").inode];
        let mut files = [Vec::<u8>::new(), Vec::new()];
        for (fill, (kind, file, start, len, flag)) in (1u8..).zip(steps) {
            let (inode, source) = (inodes[file], files[1 - file].clone());
            let (before, cells) = (subtrees(&rig, inode), &mut files[file]);
            let (offset, grant) = (start as u64 * CELL, rig.grant(inode));
            let mut touched = start..start + len;
            let mut sent = Vec::new();
            match kind {
                0..=2 => {
                    cells.resize(cells.len().max(touched.end), 0);
                    cells[touched.clone()].fill(fill);
                    if kind > 0 {
                        sent = (start / 2..touched.end.div_ceil(2)).map(|index| value_of(cells, index as u64)).collect();
                    }
                    write(&mut rig, inode, offset..touched.end as u64 * CELL, sent.clone());
                }
                3 => {
                    touched.end = cells.len();
                    cells.resize(start, 0);
                    let set = SetAttr { size_bytes: Some(offset), ..SetAttr::default() };
                    while rig.set_attr(inode, set.clone()).unwrap().size_bytes > offset {}
                }
                4 => {
                    cells.resize(cells.len().max(touched.end), 0);
                    if flag { cells[touched.clone()].fill(0) } else { touched = 0..0 }
                    let len = len as u64 * CELL;
                    in_steps(&mut rig, len, |done| Op::Fallocate {
                        inode,
                        grant: grant.clone(),
                        offset: offset + done,
                        len: len - done,
                        zero: flag,
                        keep_size: false,
                    });
                }
                _ => {
                    let from = if flag { start } else { 1 };
                    let Some(len) = source.len().checked_sub(from).filter(|left| *left > 0).map(|left| left.min(len)) else { continue };
                    touched.end = start + len;
                    cells.resize(cells.len().max(touched.end), 0);
                    cells[touched.clone()].copy_from_slice(&source[from..from + len]);
                    let (source, source_offset, len) = (inodes[1 - file], from as u64 * CELL, len as u64 * CELL);
                    if flag {
                        sent = subtrees(&rig, source);
                        sent.retain(|subtree| offset <= subtree.span.offset && subtree.span.end() <= offset + len);
                    }
                    let source_grant = rig.grant(source);
                    let commands = in_steps(&mut rig, len, |done| Op::CloneRange {
                        source,
                        source_grant: source_grant.clone(),
                        source_offset: source_offset + done,
                        inode,
                        grant: grant.clone(),
                        offset: offset + done,
                        len: len - done,
                    });
                    // A block that two commands share gets no value.
                    sent.retain(|_| commands == 1);
                }
            }
            let after = subtrees(&rig, inode);
            for subtree in &after {
                prop_assert_eq!(*subtree, value_of(cells, subtree.span.offset / HASH_BLOCK));
            }
            let untouched = |old: &&Subtree| touched.clone().all(|cell| cell as u64 / 2 != old.span.offset / HASH_BLOCK);
            prop_assert!(before.iter().filter(untouched).chain(&sent).all(|kept| after.contains(kept)));
        }
    }
}
