//! What follows from the datanodes' admin states, and when the next state is due. `CONSISTENCY.md`, section 9.1.

use std::collections::{BTreeMap, BTreeSet};

use dfs_meta::machine::command::Command;
use dfs_meta::state::rows::{self, ChunkRow};
use dfs_meta::state::view::{Fault, View};
use dfs_proto::msg::admin::{AdminState, Drain};
use dfs_proto::{ChunkId, NodeId, Timestamp};

/// What a datanode holds, based on an earlier count. That count may predate the order to empty it, so the result is
/// zero only if the rows show no replica now. The cost does not depend on the number of replicas.
pub fn held(view: &dyn View, node: NodeId, counted: Drain) -> Result<Drain, Fault> {
    Ok(match rows::node_chunks(view, node, 1)?.is_empty() {
        true => Drain::default(),
        false => Drain { chunks: counted.chunks.max(1), ..counted },
    })
}

/// The automatic transitions that are due: the end of a maintenance, and the completion of a datanode that is now
/// empty.
pub fn due(view: &dyn View, now: Timestamp) -> Result<Vec<Command>, Fault> {
    let mut due = Vec::new();
    for (node, before) in rows::admin_states(view)? {
        let after = match before {
            AdminState::Maintenance { until } if until <= now => AdminState::Serving,
            AdminState::Decommissioning { .. } if rows::node_chunks(view, node, 1)?.is_empty() => {
                AdminState::Decommissioned { since: now }
            }
            AdminState::Removing { .. } if rows::node_chunks(view, node, 1)?.is_empty() => {
                AdminState::Removed { since: now }
            }
            _ => continue,
        };
        due.push(Command::SetAdminState { node, before, after });
    }
    Ok(due)
}

/// The datanodes that are being emptied. One that is already empty has no open chunk either.
pub fn leaving(admin_states: &BTreeMap<NodeId, AdminState>) -> BTreeSet<NodeId> {
    let is_emptying = |admin_state: &AdminState| {
        matches!(admin_state, AdminState::Decommissioning { .. } | AdminState::Removing { .. })
    };
    admin_states.iter().filter(|(_, admin_state)| is_emptying(admin_state)).map(|(node, _)| *node).collect()
}

/// At most `limit` open chunks with a replica on one of these datanodes. Their writers have to move.
pub fn open_on(
    view: &dyn View,
    wanted: &BTreeSet<NodeId>,
    limit: usize,
) -> Result<Vec<(NodeId, ChunkId, ChunkRow)>, Fault> {
    let mut found = Vec::new();
    if wanted.is_empty() {
        return Ok(found);
    }
    // Search through the sessions, because there are few open chunks, while a datanode may have a million sealed ones.
    for (session, _) in rows::sessions(view)? {
        for chunk in rows::session_chunks(view, session)? {
            let Some(row) = rows::chunk(view, chunk)? else { continue };
            let nodes: Vec<NodeId> = row.replicas.iter().copied().filter(|node| wanted.contains(node)).collect();
            found.extend(nodes.into_iter().map(|node| (node, chunk, row.clone())));
            if found.len() >= limit {
                found.truncate(limit);
                return Ok(found);
            }
        }
    }
    Ok(found)
}
