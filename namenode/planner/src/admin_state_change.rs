//! What a change of a datanode's admin state would mean, and whether it may be made. `CONSISTENCY.md`, section 9.1.

use std::collections::{BTreeMap, BTreeSet};

use dfs_meta::inspect::fsck;
use dfs_meta::inspect::health::Known;
use dfs_meta::machine::admin_state::{check_step, leaves, name};
use dfs_meta::machine::backup::retention::Pins;
use dfs_meta::state::rows::{self, ChunkRow, NodeChunkRow};
use dfs_meta::state::view::{Fault, View};
use dfs_proto::msg::admin::{AdminState, AdminStateChange, AdminStatePlan, Liveness};
use dfs_proto::{ChunkId, ErrorKind, NodeId, Timestamp, WireError};

use crate::erasure::Siblings;
use crate::repair::NodeView;

/// The longest maintenance. For a longer absence, the administrator decommissions the datanode.
pub const MAINTENANCE_MAX_MS: u64 = 7 * 24 * 3600 * 1000;

/// The most files that a plan names.
const FILES_MAX: usize = 10;

/// Chunks in which a plan looks for those files.
const LOST_CHUNKS_MAX: usize = 4096;

/// Names that a plan searches for the paths of those files: some seconds of work. Other files are named by inode.
const NAMES_MAX: usize = if cfg!(test) { 50 } else { 8 << 20 };

/// What a change would mean, and whether it may be made. `nodes` are all registered datanodes with their current admin
/// states, and `bad` says which replicas are known to be damaged.
///
/// # Errors
/// A refusal for an unknown datanode, an invalid transition, or data that would be lost.
pub fn plan(
    view: &dyn View,
    node: NodeId,
    change: AdminStateChange,
    nodes: &[NodeView],
    bad: &dyn Fn(ChunkId, NodeId) -> bool,
    now: Timestamp,
) -> Result<Result<AdminStatePlan, WireError>, Fault> {
    let before = rows::admin_state(view, node)?;
    if let AdminState::Removed { .. } = before {
        return Ok(Err(WireError::new(ErrorKind::NotFound, format!("node {node} was removed"))));
    }
    let Some(own) = nodes.iter().find(|view| view.node == node) else {
        return Ok(Err(WireError::new(ErrorKind::NotFound, format!("no such datanode: {node}"))));
    };
    let weighed = weigh(view, node, nodes, bad)?;
    let Weighed { chunks, bytes, .. } = weighed;
    let after = match change {
        AdminStateChange::Recommission => AdminState::Serving,
        AdminStateChange::Maintenance { for_ms } => {
            if for_ms == 0 || for_ms > MAINTENANCE_MAX_MS {
                let message = "maintenance can last at most 7 days; for a longer outage, decommission the node";
                return Ok(Err(WireError::new(ErrorKind::InvalidArgument, message)));
            }
            AdminState::Maintenance { until: later(now, for_ms) }
        }
        // A repeated request leaves the state unchanged.
        AdminStateChange::Decommission
            if matches!(before, AdminState::Decommissioning { .. } | AdminState::Decommissioned { .. }) =>
        {
            before
        }
        AdminStateChange::Decommission => AdminState::Decommissioning { since: now, chunks, bytes },
        AdminStateChange::Remove if matches!(before, AdminState::Removing { .. }) => before,
        AdminStateChange::Remove if chunks == 0 && matches!(before, AdminState::Decommissioned { .. }) => {
            AdminState::Removed { since: now }
        }
        AdminStateChange::Remove if own.liveness == Liveness::Dead => {
            AdminState::Removing { since: now, chunks, bytes }
        }
        AdminStateChange::Remove => {
            let message = format!(
                "node {node} is {} and is not dead; only a decommissioned or dead node can be removed",
                name(&before)
            );
            return Ok(Err(WireError::new(ErrorKind::InvalidArgument, message)));
        }
    };
    if after != before
        && let Err(refused) = check_step(node, before, after)
    {
        return Ok(Err(refused));
    }
    let inodes: Vec<_> = weighed.lost_in.iter().copied().collect();
    let paths = fsck::paths(view, &inodes, NAMES_MAX)?.into_iter().zip(inodes);
    let lost_files = paths.map(|(path, inode)| path.unwrap_or_else(|| format!("inode {inode}"))).collect();
    Ok(Ok(AdminStatePlan {
        before,
        after,
        chunks,
        bytes,
        open: weighed.open,
        space_bytes: receivers(node, nodes).map(|view| view.free_bytes).sum(),
        stuck: weighed.stuck,
        lost: weighed.lost,
        lost_files,
        one_copy: weighed.one_copy,
    }))
}

/// The data that depends on one datanode.
#[derive(Default)]
struct Weighed {
    chunks: u64,
    bytes: u64,
    open: u64,
    stuck: u64,
    lost: u64,
    lost_in: BTreeSet<dfs_proto::InodeId>,
    one_copy: u64,
}

fn weigh(
    view: &dyn View,
    node: NodeId,
    nodes: &[NodeView],
    bad: &dyn Fn(ChunkId, NodeId) -> bool,
) -> Result<Weighed, Fault> {
    let (admin_states, pins) = (rows::admin_states(view)?, Pins::read(view)?);
    let stays = |other: NodeId| other != node && !admin_states.get(&other).is_some_and(leaves);
    let live: BTreeSet<NodeId> =
        nodes.iter().filter(|view| view.is_live() && stays(view.node)).map(|view| view.node).collect();
    let receivers: BTreeSet<NodeId> = receivers(node, nodes).map(|view| view.node).collect();
    let mut weighed = Weighed::default();
    let mut lost = Vec::new();
    let journals = rows::journals(view)?.into_iter();
    let mut journals: BTreeMap<_, _> =
        journals.filter_map(|(inode, journal)| Some((journal.chunk?, (Some(inode), journal.session)))).collect();
    for (session, journal) in rows::session_journals::session_journals(view)? {
        journals.insert(journal.chunk, (None, session));
    }
    each_replica(view, node, &mut |chunk, row| {
        weighed.chunks += 1;
        weighed.bytes += u64::from(row.len);
        weighed.open += u64::from(!row.is_sealed());
        let others = row.replicas.iter().filter(|other| live.contains(other) && !bad(chunk, **other)).count();
        let possible =
            others + receivers.len() - row.replicas.iter().filter(|holder| receivers.contains(holder)).count();
        let known = Known { live: &|other| live.contains(&other), bad };
        let stripe = Siblings::load(view, chunk, known, &|_| Vec::new())?;
        let has_machine = stripe.as_ref().is_none_or(|stripe| stripe.leaves_machine(node, nodes));
        weighed.stuck += u64::from(possible < usize::from(row.target) || !has_machine);
        // A journal's records lie beyond its committed length, and only the replicas that a write needs must have them.
        if let Some((inode, session)) = journals.get(&chunk).filter(|_| !row.is_sealed())
            && row.replicas.len() - others >= usize::from(rows::min_copies_of(view, *session)?).min(row.replicas.len())
        {
            weighed.lost += 1;
            weighed.lost_in.extend(inode.filter(|_| weighed.lost_in.len() < FILES_MAX));
            return Ok(());
        }
        let margin = stripe.as_ref().and_then(|stripe| stripe.margin);
        match others {
            0 if margin.is_some() => weighed.one_copy += u64::from(margin == Some(0)),
            0 if row.len > 0 => {
                // A member without data of its own may be the last chance of decoding the lost ones.
                let mut with_data = Vec::new();
                for chunk in stripe.map_or(vec![chunk], |stripe| stripe.lost) {
                    let Some(row) = rows::chunk(view, chunk)? else { continue };
                    with_data.extend(pins.need(view, chunk, &row)?.holds_data().then_some(chunk));
                }
                weighed.lost += u64::from(!with_data.is_empty());
                // A chunk that only backups need belongs to no file.
                for chunk in with_data {
                    if lost.len() < LOST_CHUNKS_MAX && rows::chunk(view, chunk)?.is_some_and(|row| row.live_bytes > 0) {
                        lost.push(chunk);
                    }
                }
            }
            1 => weighed.one_copy += u64::from(row.target > 1),
            _ => {}
        }
        Ok(())
    })?;
    for chunk in lost {
        if weighed.lost_in.len() >= FILES_MAX {
            break;
        }
        rows::chunk_files(view, chunk, &mut |inode, _| {
            weighed.lost_in.insert(inode);
            weighed.lost_in.len() < FILES_MAX
        })?;
    }
    Ok(weighed)
}

/// The other nodes that take copies.
fn receivers(node: NodeId, nodes: &[NodeView]) -> impl Iterator<Item = &NodeView> {
    nodes.iter().filter(move |view| view.node != node && view.takes_copies())
}

/// Visits the chunks of a node, one at a time.
fn each_replica(
    view: &dyn View,
    node: NodeId,
    visit: &mut dyn FnMut(ChunkId, ChunkRow) -> Result<(), Fault>,
) -> Result<(), Fault> {
    rows::try_scan_prefix::<NodeChunkRow>(view, &node.0.to_be_bytes(), &mut |key, _| {
        let chunk = ChunkId(rows::key_number::<NodeChunkRow>(key, 10)?);
        let row = rows::chunk(view, chunk)?.ok_or_else(|| {
            Fault(format!("node {node} is listed as a replica of chunk {chunk}, which does not exist"))
        })?;
        visit(chunk, row)
    })
}

fn later(now: Timestamp, ms: u64) -> Timestamp {
    let nanos = now.nanos + (ms % 1000) as u32 * 1_000_000;
    let carry = nanos / 1_000_000_000;
    Timestamp { secs: now.secs + (ms / 1000) as i64 + i64::from(carry), nanos: nanos % 1_000_000_000 }
}

#[cfg(test)]
mod tests;
