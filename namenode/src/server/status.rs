//! What `dfs status` shows.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use dfs_meta::state::rows;
use dfs_meta::{Fault, View};
use dfs_planner::admin_state;
use dfs_proto::limits::STATUS_PAGE_DATANODES;
use dfs_proto::msg::admin::{AdminState, Counts, DatanodeStatus, Liveness, NamenodeStatus, RepairStatus, Status};
use dfs_proto::msg::node::SyncLatency;
use dfs_proto::msg::pages::StatusCursor;
use dfs_proto::{NodeId, SessionId, WireError};
use tokio::time::Instant;

use crate::namenode::Namenode;
use crate::raft::RaftStatus;

/// Any namenode answers from what it knows. On a follower, the parts that only the leader knows are empty.
pub async fn status(namenode: &Arc<Namenode>) -> Result<Status, WireError> {
    collect(namenode, StatusCursor::default(), usize::MAX).await
}

/// The page of the status that begins at `from`, and where the next one begins.
pub async fn page(namenode: &Arc<Namenode>, from: StatusCursor) -> Result<(Status, Option<StatusCursor>), WireError> {
    let mut status = collect(namenode, from, STATUS_PAGE_DATANODES + 1).await?;
    let next = status.cut_to_page(from);
    Ok((status, next))
}

/// The status with at most `limit` datanodes, from `from` on.
async fn collect(namenode: &Arc<Namenode>, from: StatusCursor, limit: usize) -> Result<Status, WireError> {
    let leader = namenode.known_leader().await;
    let raft_status = namenode.consensus.raft_status();
    let leading = leader == Some(namenode.process.config.node) && namenode.leading().is_ok();
    let silent = namenode.sessions.silent(Instant::now());
    let (config, trash, snapshots, counts, (datanodes, removed), unattended) = namenode
        .read_long_with(move |me, view| {
            let datanodes = if leading { datanodes(me, view, from, limit)? } else { Default::default() };
            let counts = if leading { rows::totals(view)?.counts } else { Counts::default() };
            let unattended = if leading { open_chunks(view, &silent)? } else { 0 };
            let trash = rows::trash(view)?.map(|row| row.wanted);
            Ok((rows::config(view)?, trash, rows::snapshots_row(view)?, counts, datanodes, unattended))
        })
        .await?;
    let now = Instant::now();
    let (chunks, repair, balance) = match leading {
        true => {
            let repair = RepairStatus { unattended, ..namenode.term.repair_state.status(now) };
            let is_live = |node| namenode.nodes.liveness(node, now) == Liveness::Live;
            let stripes = namenode.read(rows::stripe_counts)?;
            (
                namenode.term.repair_state.health(&stripes, &is_live, now),
                repair,
                namenode.term.repair_state.balance_status(now),
            )
        }
        false => Default::default(),
    };
    Ok(Status {
        cluster: config.map(|config| config.cluster),
        from: NodeId(namenode.process.config.node),
        leader: leader.map(NodeId),
        term: raft_status.term,
        namenodes: namenodes(namenode, &raft_status),
        datanodes,
        counts,
        chunks,
        repair,
        compaction: namenode.term.compactions.status(),
        balance,
        trash,
        trash_is_short: namenode.trash_is_short.load(Ordering::Relaxed),
        snapshots: snapshots.map_or(0, |row| row.count),
        kept_bytes: snapshots.map_or(0, |row| row.kept_bytes),
        default_replication: config.map_or(0, |config| config.default_replication),
        min_copies: config.map_or(0, |config| config.min_copies),
        removed,
    })
}

/// The number of non-empty chunks that these sessions have open.
fn open_chunks(view: &dyn View, sessions: &[SessionId]) -> Result<u64, Fault> {
    let mut open = 0;
    for session in sessions {
        for chunk in rows::session_chunks(view, *session)? {
            open += u64::from(rows::chunk(view, chunk)?.is_some_and(|row| row.len > 0));
        }
    }
    Ok(open)
}

fn namenodes(namenode: &Namenode, raft_status: &RaftStatus) -> Vec<NamenodeStatus> {
    let me = namenode.process.config.node;
    let one = |(id, member): (&u64, &crate::raft::Member)| {
        let own = *id == me;
        let configured = namenode.process.config.peers.iter().find(|peer| peer.id == *id);
        NamenodeStatus {
            node: NodeId(*id),
            addr: configured.map_or(member.addr, |peer| peer.addr),
            reachable: own || namenode.consensus.reachable(*id),
            matched_index: if own { Some(raft_status.last_log_index) } else { raft_status.matched.get(id).copied() },
            last_log_index: if own { raft_status.last_log_index } else { 0 },
            applied_index: if own { raft_status.applied_index } else { 0 },
            snapshot_index: if own { raft_status.snapshot_index } else { 0 },
        }
    };
    raft_status.members.iter().map(one).collect()
}

/// The registered datanodes, and the removed ones.
fn datanodes(
    namenode: &Namenode,
    view: &dyn View,
    from: StatusCursor,
    limit: usize,
) -> Result<(Vec<DatanodeStatus>, Vec<NodeId>), Fault> {
    let now = Instant::now();
    let admin_states = rows::admin_states(view)?;
    let mut found = Vec::new();
    for (node, row) in rows::datanodes(view)?.into_iter().filter(|(node, _)| from.includes(*node)).take(limit) {
        let seen = namenode.nodes.seen(node);
        let counted = namenode.state.node_digests(node)?;
        let admin_state = admin_states.get(&node).copied().unwrap_or_default();
        // Use the last counts, because a datanode may have a million replicas and a user is waiting.
        let last = namenode.term.repair_state.held(node);
        let held = admin_state::held(view, node, last.unwrap_or_default())?;
        let empties = matches!(admin_state, AdminState::Decommissioning { .. } | AdminState::Removing { .. });
        found.push(DatanodeStatus {
            node,
            addr: row.addr,
            liveness: namenode.nodes.liveness(node, now),
            silent_ms: namenode.nodes.silent(node, now).as_millis() as u64,
            replicas: held.chunks,
            digest_agrees: seen.as_ref().is_some_and(|seen| seen.scanned && seen.digests == counted),
            skew_ms: seen.as_ref().map_or(0, |seen| seen.skew_ms),
            admin_state,
            drain: last.filter(|_| empties).map(|_| held),
            scrub: seen.as_ref().map(|seen| seen.scrub),
            sync_latency: seen.as_ref().map_or_else(SyncLatency::default, |seen| seen.sync_latency),
            rack: seen.as_ref().map_or_else(String::new, |seen| seen.place.rack.to_string()),
            slow: namenode.nodes.stays_slow(node, now),
            volumes: seen.map_or_else(Vec::new, |seen| seen.volumes),
        });
    }
    let removed = admin_states.iter().filter(|(_, admin_state)| matches!(admin_state, AdminState::Removed { .. }));
    Ok((found, removed.map(|(node, _)| *node).collect()))
}
