//! Chunks, their replicas, and the files that use them.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use dfs_proto::chunk::digest_shard;
use dfs_proto::limits::DIGEST_SHARDS;
use dfs_proto::{ChunkId, Epoch, InodeId, NodeId, SessionId};
use serde::{Deserialize, Serialize};

use super::{Key, Row, collect_from, collect_rows, for_each, get, number_at, row, scan_prefix};
use crate::state::view::{Change, Fault, Table, View};

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct ChunkRow {
    pub state: ChunkState,
    pub epoch: Epoch,
    /// The committed length. It never shrinks, except that `CutChunk` shortens a sealed chunk whose end is on no disk.
    /// The chunk's [`LostEndRow`] then records the committed bytes that were lost.
    pub len: u32,
    /// The total length of the extents that refer to the chunk. It can exceed `len` if files share bytes.
    pub live_bytes: u64,
    /// The wanted number of replicas: at least the highest replication among the files that use the chunk.
    pub target: u8,
    /// The replicas that count. Each has every byte below `len`, unless its disk lost it.
    pub replicas: Vec<NodeId>,
}

#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub enum ChunkState {
    /// Only this session may append.
    Open { session: SessionId },
    /// Immutable.
    Sealed,
    /// A compaction is writing the chunk from pieces of other chunks, which its [`CompactionRow`](super::CompactionRow)
    /// lists. It takes no appends, and no extent refers to it. Its length is that of the pieces from the start.
    Compacting,
}

row!(ChunkRow in Chunks, key(chunk: ChunkId) = [chunk]);

impl ChunkRow {
    pub fn is_sealed(&self) -> bool {
        self.state == ChunkState::Sealed
    }

    /// Whether the chunk needs repair even if every datanode is healthy.
    pub fn needs_attention(&self) -> bool {
        self.is_sealed() && self.replicas.len() != usize::from(self.target) && !self.is_written_off()
    }

    /// Whether an administrator has accepted the loss of all its bytes. The row stays while extents refer to it.
    pub fn is_written_off(&self) -> bool {
        self.is_sealed() && self.len == 0 && self.replicas.is_empty()
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct ChunkFileRow {
    /// The bytes of the chunk that the file uses. The row is deleted at 0.
    pub bytes: u64,
}

row!(ChunkFileRow in ChunkFiles, key(chunk: ChunkId, inode: InodeId) = [chunk, inode]);

/// A sealed chunk whose end no disk had.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct LostEndRow {
    /// The committed bytes beyond `ChunkRow::len`. Extents may refer to them, but they cannot be read. The row is
    /// deleted at 0.
    pub lost: u32,
}

row!(LostEndRow in LostEnds, key(chunk: ChunkId) = [chunk]);

/// The node has a replica, open or sealed, that counts.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct NodeChunkRow;

impl Row for NodeChunkRow {
    const TABLE: Table = Table::NodeChunks;
}

impl NodeChunkRow {
    pub fn key(node: NodeId, chunk: ChunkId) -> Key<NodeChunkRow> {
        let mut key = node_shard(node, digest_shard(chunk));
        key.extend_from_slice(&chunk.0.to_be_bytes());
        Key::new(key)
    }
}

/// The XOR of `replica_digest` over the datanode's sealed replicas in one shard. The row is deleted at 0.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct NodeDigestRow {
    pub digest: u64,
}

impl Row for NodeDigestRow {
    const TABLE: Table = Table::NodeDigests;
}

impl NodeDigestRow {
    pub fn key(node: NodeId, shard: usize) -> Key<NodeDigestRow> {
        Key::new(node_shard(node, shard))
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct DatanodeRow {
    /// The address of its data plane.
    pub addr: SocketAddr,
}

row!(DatanodeRow in Datanodes, key(node: NodeId) = [node]);

#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct AttentionRow;

row!(AttentionRow in Attention, key(chunk: ChunkId) = [chunk]);

pub fn chunk(view: &dyn View, chunk: ChunkId) -> Result<Option<ChunkRow>, Fault> {
    get(view, &ChunkRow::key(chunk))
}

/// Visits every chunk in order of ids.
pub fn chunks(view: &dyn View, visit: &mut dyn FnMut(ChunkId, ChunkRow)) -> Result<(), Fault> {
    for_each(view, &[], ChunkId, |chunk, row| {
        visit(chunk, row);
        Ok(())
    })
}

/// Chunks by id, and the id at which the next page begins.
pub type ChunkPage = (Vec<(ChunkId, ChunkRow)>, Option<ChunkId>);

/// At most `limit` chunks from the id `first` on.
pub fn chunks_from(view: &dyn View, first: ChunkId, limit: usize) -> Result<ChunkPage, Fault> {
    let mut found = collect_from(view, &[], first.0, limit.saturating_add(1), |chunk, row| (ChunkId(chunk), row))?;
    let next = found.get(limit).map(|(chunk, _)| *chunk);
    found.truncate(limit);
    Ok((found, next))
}

/// At most `limit` of the files that use a chunk, from the inode `first` on.
pub fn chunk_files_from(view: &dyn View, chunk: ChunkId, first: InodeId, limit: usize) -> Result<Vec<InodeId>, Fault> {
    collect_from(view, &chunk.0.to_be_bytes(), first.0, limit, |inode, _: ChunkFileRow| InodeId(inode))
}

/// The number of committed bytes that were lost from the chunk's end. It is 0 for nearly every chunk.
pub fn lost_end(view: &dyn View, chunk: ChunkId) -> Result<u32, Fault> {
    Ok(get(view, &LostEndRow::key(chunk))?.map_or(0, |row| row.lost))
}

/// The chunks that have lost their end, with the number of lost bytes.
pub fn lost_ends(view: &dyn View) -> Result<BTreeMap<ChunkId, u32>, Fault> {
    collect_rows(view, &[], usize::MAX, |chunk, row: LostEndRow| (ChunkId(chunk), row.lost))
}

/// Visits the files that use a chunk, each with the bytes that it uses, until `visit` returns false.
pub fn chunk_files(view: &dyn View, chunk: ChunkId, visit: &mut dyn FnMut(InodeId, u64) -> bool) -> Result<(), Fault> {
    scan_prefix::<ChunkFileRow>(view, &chunk.0.to_be_bytes(), |key, row| {
        Ok(visit(InodeId(number_at(Table::ChunkFiles, key, 8)?), row.bytes))
    })
}

/// Chunks with a replica on `node`, at most `limit`, by shard and id.
pub fn node_chunks(view: &dyn View, node: NodeId, limit: usize) -> Result<Vec<ChunkId>, Fault> {
    super::node_chunks_from(view, node, None, limit)
}

/// Chunks of one digest shard with a replica on `node`, by id.
pub fn node_chunks_of_shard(view: &dyn View, node: NodeId, shard: usize) -> Result<Vec<ChunkId>, Fault> {
    collect_rows(view, &node_shard(node, shard), usize::MAX, |chunk, NodeChunkRow| ChunkId(chunk))
}

/// The expected digest of the datanode's sealed replicas, for each of the `DIGEST_SHARDS` shards.
pub fn node_digests(view: &dyn View, node: NodeId) -> Result<Vec<u64>, Fault> {
    let mut digests = vec![0; DIGEST_SHARDS];
    scan_prefix::<NodeDigestRow>(view, &node.0.to_be_bytes(), |key, row| {
        if let Some(digest) = digests.get_mut(shard_of_key(key)) {
            *digest = row.digest;
        }
        Ok(true)
    })?;
    Ok(digests)
}

/// The node, the shard and the new digest, if the change is to a digest row.
pub fn written_digest(change: &Change) -> Option<(NodeId, usize, u64)> {
    let node = number_at(change.table, (change.table == Table::NodeDigests).then_some(&change.key)?, 0).ok()?;
    let row = change.value.as_ref().map(|value| super::decode::<NodeDigestRow>(&change.key, value)).transpose().ok()?;
    Some((NodeId(node), shard_of_key(&change.key), row.map_or(0, |row| row.digest)))
}

pub fn datanode(view: &dyn View, node: NodeId) -> Result<Option<DatanodeRow>, Fault> {
    get(view, &DatanodeRow::key(node))
}

/// Every datanode that was ever registered, by id.
pub fn datanodes(view: &dyn View) -> Result<Vec<(NodeId, DatanodeRow)>, Fault> {
    collect_rows(view, &[], usize::MAX, |node, row: DatanodeRow| (NodeId(node), row))
}

/// At most `limit` sealed chunks whose number of replicas differs from their target, by ID.
pub fn attention(view: &dyn View, limit: usize) -> Result<Vec<ChunkId>, Fault> {
    collect_rows(view, &[], limit, |chunk, AttentionRow| ChunkId(chunk))
}

/// As [`attention`], from the id `first` on.
pub fn attention_from(view: &dyn View, first: ChunkId, limit: usize) -> Result<Vec<ChunkId>, Fault> {
    collect_from(view, &[], first.0, limit, |chunk, AttentionRow| ChunkId(chunk))
}

fn node_shard(node: NodeId, shard: usize) -> Vec<u8> {
    let mut key = node.0.to_be_bytes().to_vec();
    key.extend_from_slice(&(shard as u16).to_be_bytes());
    key
}

fn shard_of_key(key: &[u8]) -> usize {
    match key.get(8..10) {
        Some(&[high, low]) => usize::from(u16::from_be_bytes([high, low])),
        _ => usize::MAX,
    }
}
