use dfs_meta::machine::command::Command;
use dfs_meta::machine::domain::DomainCommand;
use dfs_meta::machine::lifecycle;
use dfs_proto::erasure::Scheme;
use dfs_proto::msg::meta::Op;

use super::*;
use crate::compaction::testing::{all_well, carry_out};
use crate::testing::Rig;

const ROOT: InodeId = InodeId::ROOT;
const SCHEME: Scheme = Scheme { data: 2, parity: 2 };
const LEN: u32 = 100;

fn directory_with(rig: &mut Rig, text: &str, policy: Policy) -> InodeId {
    let directory = rig.mkdir(ROOT, text).inode;
    rig.apply(Command::Domain(DomainCommand::SetPolicy { directory, policy })).unwrap();
    directory
}

fn coded() -> Policy {
    Policy { coding: Some(Coding::Erasure { scheme: SCHEME, after_s: 0 }), ..Policy::default() }
}

/// Writes a file in each of the directories, all into one chunk.
fn write_together<const N: usize>(rig: &mut Rig, directories: [InodeId; N]) -> [InodeId; N] {
    let chunk = rig.allocate(1)[0];
    std::array::from_fn(|number| {
        let (file, chunk_offset) = (rig.create(directories[number], &number.to_string()).inode, number as u32 * LEN);
        let extent = Extent { file_offset: 0, chunk, chunk_offset, len: LEN };
        rig.commit(file, vec![extent], chunk, chunk_offset + LEN, number + 1 == N).unwrap();
        file
    })
}

fn clone_into(rig: &mut Rig, source: InodeId, directory: InodeId) -> InodeId {
    let inode = rig.create(directory, "clone").inode;
    let (source_grant, grant, len) = (rig.grant(source), rig.grant(inode), LEN.into());
    rig.op(Op::CloneRange { source, source_grant, source_offset: 0, inode, grant, offset: 0, len }).unwrap();
    inode
}

/// Walks over the chunks several times, and returns the length of each chunk that it has written.
fn separate(rig: &mut Rig) -> Vec<u32> {
    let (mut walk, mut written) = (Walk::default(), Vec::new());
    for minute in 0..20 {
        let now = Duration::from_secs(60 * minute);
        if let Some(plan) = walk.plan(&rig.state, &all_well(&BTreeSet::new()), now).unwrap() {
            written.push(plan.pieces.iter().map(|piece| piece.len).sum());
            carry_out(rig, plan);
        }
    }
    written
}

fn chunk_of(rig: &Rig, file: InodeId) -> ChunkId {
    rig.extents(file)[0].chunk
}

/// The chunks for which the next review requests erasure coding.
fn to_encode(rig: &Rig) -> Vec<ChunkId> {
    let mut batch = lifecycle::review(&rig.state, 0, lifecycle::seconds(rig.now()) + 100).unwrap();
    batch.schemes.remove(&Some(SCHEME)).unwrap_or_default()
}

#[test]
fn files_with_different_policies_get_chunks_of_their_own() {
    let mut rig = Rig::new();
    let cold = directory_with(&mut rig, "cold", coded());
    let storage = Some(Storage { class: Some("ssd".parse().unwrap()), then: None });
    let fast = directory_with(&mut rig, "fast", Policy { storage, ..Policy::default() });
    let files = write_together(&mut rig, [ROOT, cold, ROOT, fast, cold, ROOT]);
    rig.snapshot_root("before");
    assert!(to_encode(&rig).is_empty());

    assert_eq!(separate(&mut rig), [LEN, 2 * LEN]);
    let [a, b, c, d, e, f] = files.map(|file| chunk_of(&rig, file));
    assert_eq!(([c, f], e, BTreeSet::from([a, b, d]).len()), ([a, a], b, 3));
    assert_eq!(to_encode(&rig), [b]);
}

#[test]
fn clones_with_different_policies_go_on_sharing_their_bytes_and_move_once() {
    let mut rig = Rig::new();
    let cold = directory_with(&mut rig, "cold", coded());
    let [original, other, _] = write_together(&mut rig, [cold; 3]);
    let clone = clone_into(&mut rig, original, ROOT);
    assert_eq!(separate(&mut rig), [LEN]);
    assert_eq!(rig.extents(original), rig.extents(clone));
    assert_eq!(to_encode(&rig), [chunk_of(&rig, other)]);
}

#[test]
fn files_that_differ_only_in_their_replication_stay_together() {
    let mut rig = Rig::new();
    let policy = Policy { replication: Some(2), coding: Some(Coding::Replicated), storage: None };
    let scratch = directory_with(&mut rig, "scratch", policy);
    write_together(&mut rig, [ROOT, scratch]);
    assert!(separate(&mut rig).is_empty());
}

#[test]
fn a_chunk_that_cannot_be_copied_now_is_found_again_after_a_pause() {
    let mut rig = Rig::new();
    let cold = directory_with(&mut rig, "cold", coded());
    let [file, _] = write_together(&mut rig, [ROOT, cold]);
    let (mut walk, busy, idle) = (Walk::default(), BTreeSet::from([chunk_of(&rig, file)]), BTreeSet::new());
    let found = [(&busy, 0), (&idle, 1), (&idle, 3)]
        .map(|(busy, secs)| walk.plan(&rig.state, &all_well(busy), Duration::from_secs(secs)).unwrap().is_some());
    assert_eq!(found, [false, false, true]);
}
