//! The chunk lists, digests and admin states of the datanodes, and the repair queue, match the chunk rows.

use std::collections::{BTreeMap, BTreeSet};

use dfs_proto::chunk::{digest_shard, replica_digest};
use dfs_proto::msg::admin::AdminState;
use dfs_proto::{ChunkId, NodeId};

use super::tally::{self, Mismatch};
use super::tree::number_at;
use super::{Findings, each_chunk};
use crate::state::rows::{self, AttentionRow, NodeChunkRow, NodeDigestRow};
use crate::state::view::{Fault, View};

/// Rows that must exist exactly where the chunk rows call for them.
#[derive(PartialEq, Eq, PartialOrd, Ord, Hash)]
enum Entry {
    /// A key of `NodeChunks`.
    Replica(Vec<u8>),
    Attention(ChunkId),
}

pub(super) fn check(view: &dyn View, found: &mut Findings) -> Result<(), Fault> {
    let registered: BTreeSet<NodeId> = rows::datanodes(view)?.into_iter().map(|(node, _)| node).collect();
    let mut holders: BTreeSet<NodeId> = BTreeSet::new();
    let wrong = tally::compare::<Entry>(found, &mut |tally, found| {
        let mut digests: BTreeMap<(NodeId, usize), u64> = BTreeMap::new();
        each_chunk(view, &mut |chunk, row| {
            for node in &row.replicas {
                if !registered.contains(node) {
                    found.broken_chunk(chunk, format!("chunk {chunk} is on node {node}, which is not registered"));
                }
                if found.is_partial() {
                    continue;
                }
                holders.insert(*node);
                tally.counted(Entry::Replica(NodeChunkRow::key(*node, chunk).into_bytes()), 1);
                if row.is_sealed() {
                    *digests.entry((*node, digest_shard(chunk))).or_default() ^=
                        replica_digest(chunk, row.epoch, row.len);
                }
            }
            if row.needs_attention() {
                tally.counted(Entry::Attention(chunk), 1);
            }
            Ok(())
        })?;
        if !found.is_partial() {
            check_digests(view, digests, found)?;
            rows::scan_all::<NodeChunkRow>(view, &mut |key, _| tally.stored(Entry::Replica(key.to_vec()), 1))?;
        }
        rows::scan_all::<AttentionRow>(view, &mut |key, _| {
            tally.stored(Entry::Attention(ChunkId(number_at(key, 0).unwrap_or(0))), 1);
        })
    })?;
    for Mismatch { key, stored, counted } in wrong {
        match key {
            Entry::Replica(key) if stored > counted => {
                found.broken(format!("a node's chunk list has an extra entry: {key:02x?}"));
            }
            Entry::Replica(key) => found.broken(format!("a node's chunk list is missing an entry: {key:02x?}")),
            Entry::Attention(chunk) => {
                found
                    .broken_chunk(chunk, format!("the repair queue does not match the replica count of chunk {chunk}"));
            }
        }
    }
    for (node, admin_state) in rows::admin_states(view)? {
        if matches!(admin_state, AdminState::Decommissioned { .. } | AdminState::Removed { .. })
            && holders.contains(&node)
        {
            found.broken(format!("node {node} is {admin_state:?} but still holds replicas"));
        }
        if registered.contains(&node) == matches!(admin_state, AdminState::Removed { .. }) {
            found.broken(format!("node {node} is {admin_state:?}, which contradicts the list of registered datanodes"));
        }
    }
    Ok(())
}

fn check_digests(
    view: &dyn View,
    recounted: BTreeMap<(NodeId, usize), u64>,
    found: &mut Findings,
) -> Result<(), Fault> {
    let by_key = |((node, shard), digest)| (NodeDigestRow::key(node, shard).into_bytes(), digest);
    let mut digests: BTreeMap<Vec<u8>, u64> = recounted.into_iter().map(by_key).collect();
    digests.retain(|_, digest| *digest != 0);
    rows::scan_all::<NodeDigestRow>(view, &mut |key, row| {
        let recounted = digests.remove(key).unwrap_or(0);
        if recounted != row.digest {
            found.broken(format!("digest {key:02x?} is {:x} but should be {recounted:x}", row.digest));
        }
    })?;
    for key in digests.keys() {
        found.broken(format!("digest {key:02x?} is missing"));
    }
    Ok(())
}

pub(super) fn list(nodes: &[NodeId]) -> String {
    nodes.iter().map(|node| node.to_string()).collect::<Vec<_>>().join(", ")
}
