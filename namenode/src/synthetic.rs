//! Writes the metadata of full chunks that have no data into a stopped namenode, for `cargo xtask bench scale`.
//!
//! It bypasses Raft, so it accepts only a cluster that has one namenode and has never had a chunk.

pub mod files;

use std::collections::BTreeMap;

use anyhow::{Context, anyhow, ensure};
use dfs_meta::Change;
use dfs_meta::state::rows::{
    self, ChunkFileRow, ChunkRow, ChunkState, Content, ExtentRow, InodeRow, Key, NodeChunkRow, NodeDigestRow, Row,
    Totals,
};
use dfs_proto::chunk::{digest_shard, replica_digest};
use dfs_proto::limits::{CHUNK_MAX, DIGEST_SHARDS};
use dfs_proto::{ChunkId, Epoch, InodeId, NodeId, codec};

use crate::config::Config;
use crate::recover::own_folder;
use crate::store::state::StateStore;

/// The epoch of a chunk after its first seal.
const EPOCH: Epoch = Epoch(2);
const LEN: u64 = CHUNK_MAX as u64;

/// Creates one chunk for each element of `holders`, numbered from 1, and divides the chunks among the existing files.
///
/// # Errors
/// If the namenode is running or has peers, if the cluster has ever had a chunk, or if it has no file.
pub fn synthesize(config: &Config, holders: &[[u32; 3]]) -> anyhow::Result<()> {
    let data_dir = own_folder(config)?;
    ensure!(config.peers.iter().all(|peer| peer.id == config.node), "the cluster must have only one namenode");
    let state = StateStore::open(&data_dir.contents().join("state"))?;
    let mut totals = state.read(rows::totals)?;
    ensure!(totals.next_chunk == ChunkId(1), "the cluster has stored data; use a new one");
    let mut files = Vec::new();
    state.read(|view| rows::inodes(view, &mut |inode, row| files.push((inode, row))))?;
    files.retain(|(_, row)| matches!(row.content, Content::File { .. }));
    ensure!(!files.is_empty(), "the cluster has no file to hold the chunks");
    let (count, per_file) = (holders.len() as u64, holders.len().div_ceil(files.len()).max(1));
    let inodes: Vec<InodeId> = files.iter().map(|(inode, _)| *inode).collect();

    let (loaded, digests) = std::thread::scope(|scope| {
        let lists = scope.spawn(|| load_lists(&state, holders));
        (load_chunks(&state, holders, &inodes, per_file), lists.join())
    });
    loaded?;
    let mut changes = digests.map_err(|_| anyhow!("the thread that lists the replicas panicked"))??;
    for ((inode, row), chunks) in files.into_iter().zip(holders.chunks(per_file)) {
        let size_bytes = chunks.len() as u64 * LEN;
        let content = Content::File { size_bytes, mapped_bytes: size_bytes, replication: 3 };
        changes.push(change(InodeRow::key(inode), &InodeRow { content, ..row }));
    }
    (totals.counts.chunks, totals.counts.mapped_bytes, totals.next_chunk) = (count, count * LEN, ChunkId(count + 1));
    changes.push(change(Totals::key(), &totals));
    state.latest().write(&changes, &state.mark()?.context("the namenode has no metadata")?, None)?;
    Ok(state.sync()?)
}

fn encoded<R: Row>(key: Key<R>, row: &R) -> (Vec<u8>, Vec<u8>) {
    (key.into_bytes(), codec::encode(row).expect("a row of a few numbers can be encoded"))
}

fn change<R: Row>(key: Key<R>, row: &R) -> Change {
    let (key, value) = encoded(key, row);
    Change { table: R::TABLE, key, value: Some(value) }
}

fn load<R: Row>(state: &StateStore, rows: impl Iterator<Item = (Key<R>, R)>) -> anyhow::Result<()> {
    Ok(state.load(R::TABLE, rows.map(|(key, row)| encoded(key, &row)))?)
}

fn chunk_at(index: usize) -> ChunkId {
    ChunkId(index as u64 + 1)
}

fn load_chunks(state: &StateStore, holders: &[[u32; 3]], files: &[InodeId], per_file: usize) -> anyhow::Result<()> {
    let chunk = |at: usize| {
        let replicas = holders[at].iter().map(|node| NodeId((*node).into())).collect();
        let row =
            ChunkRow { state: ChunkState::Sealed, epoch: EPOCH, len: CHUNK_MAX, live_bytes: LEN, target: 3, replicas };
        (ChunkRow::key(chunk_at(at)), row)
    };
    let user = |at: usize| (ChunkFileRow::key(chunk_at(at), files[at / per_file]), ChunkFileRow { bytes: LEN });
    let extent = |at: usize| {
        let key = ExtentRow::key_at(files[at / per_file], (at % per_file + 1) as u64 * LEN);
        (key, ExtentRow { chunk: chunk_at(at), chunk_offset: 0, len: CHUNK_MAX })
    };
    load(state, (0..holders.len()).map(chunk))?;
    load(state, (0..holders.len()).map(user))?;
    load(state, (0..holders.len()).map(extent))
}

/// Loads each datanode's list of replicas, and returns the rows of their digests.
fn load_lists(state: &StateStore, holders: &[[u32; 3]]) -> anyhow::Result<Vec<Change>> {
    let mut lists: BTreeMap<NodeId, (Vec<ChunkId>, Vec<u64>)> = BTreeMap::new();
    // The keys are ordered by shard first.
    let mut firsts: Vec<usize> = (0..DIGEST_SHARDS).collect();
    firsts.sort_by_key(|at| digest_shard(chunk_at(*at)));
    for at in firsts.into_iter().flat_map(|first| (first..holders.len()).step_by(DIGEST_SHARDS)) {
        let (chunk, digest) = (chunk_at(at), replica_digest(chunk_at(at), EPOCH, CHUNK_MAX));
        for node in holders[at] {
            let (list, digests) =
                lists.entry(NodeId(node.into())).or_insert_with(|| (Vec::new(), vec![0; DIGEST_SHARDS]));
            list.push(chunk);
            digests[digest_shard(chunk)] ^= digest;
        }
    }
    let keys = lists.iter().flat_map(|(node, (list, _))| list.iter().map(|chunk| NodeChunkRow::key(*node, *chunk)));
    load(state, keys.map(|key| (key, NodeChunkRow)))?;
    let mut changes = Vec::new();
    for (node, (_, digests)) in lists {
        for (shard, digest) in digests.into_iter().enumerate().filter(|(_, digest)| *digest != 0) {
            changes.push(change(NodeDigestRow::key(node, shard), &NodeDigestRow { digest }));
        }
    }
    Ok(changes)
}
