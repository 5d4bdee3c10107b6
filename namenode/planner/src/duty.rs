//! What follows from the datanodes' admin states, and when the next state is due. `CONSISTENCY.md`, section 9.1.

use std::collections::{BTreeMap, BTreeSet};

use dfs_meta::machine::command::Body;
use dfs_meta::state::rows::{self, ChunkRow};
use dfs_meta::state::view::{Fault, View};
use dfs_proto::msg::admin::{Drain, Duty};
use dfs_proto::{ChunkId, NodeId, Timestamp};

/// What a node has, by what was `counted` on it some time ago. That may be from before an order to empty it, so there is
/// nothing left only if there is nothing now. Costs the same however much it is.
pub fn held(view: &dyn View, node: NodeId, counted: Drain) -> Result<Drain, Fault> {
    Ok(match rows::node_chunks(view, node, 1)?.is_empty() {
        true => Drain::default(),
        false => Drain { chunks: counted.chunks.max(1), ..counted },
    })
}

/// The changes that nobody has to ask for: a maintenance whose time is over, a node that has been emptied.
pub fn due(view: &dyn View, now: Timestamp) -> Result<Vec<Body>, Fault> {
    let mut due = Vec::new();
    for (node, before) in rows::duties(view)? {
        let after = match before {
            Duty::Maintenance { until } if until <= now => Duty::Serving,
            Duty::Decommissioning { .. } if rows::node_chunks(view, node, 1)?.is_empty() => {
                Duty::Decommissioned { since: now }
            }
            Duty::Removing { .. } if rows::node_chunks(view, node, 1)?.is_empty() => Duty::Removed { since: now },
            _ => continue,
        };
        due.push(Body::SetDuty { node, before, after });
    }
    Ok(due)
}

/// The nodes that are being emptied. A node that has been emptied has no open chunk either.
pub fn leaving(duties: &BTreeMap<NodeId, Duty>) -> BTreeSet<NodeId> {
    let is_emptying = |duty: &Duty| matches!(duty, Duty::Decommissioning { .. } | Duty::Removing { .. });
    duties.iter().filter(|(_, duty)| is_emptying(duty)).map(|(node, _)| *node).collect()
}

/// Open chunks with a replica on one of these nodes, at most `limit`: their writers have to move.
pub fn open_on(
    view: &dyn View,
    wanted: &BTreeSet<NodeId>,
    limit: usize,
) -> Result<Vec<(NodeId, ChunkId, ChunkRow)>, Fault> {
    let mut found = Vec::new();
    if wanted.is_empty() {
        return Ok(found);
    }
    // Through the sessions: there are few open chunks, and a node may have a million sealed ones.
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
