//! What follows from the datanodes' admin states, and when the next state is due. `CONSISTENCY.md`, section 9.1.

use std::collections::{BTreeMap, BTreeSet};

use dfs_meta::machine::command::Body;
use dfs_meta::state::rows::{self, ChunkRow};
use dfs_meta::state::view::{Fault, View};
use dfs_proto::msg::admin::{Drain, Duty};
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

/// The datanodes that are being emptied. One that is already empty has no open chunk either.
pub fn leaving(duties: &BTreeMap<NodeId, Duty>) -> BTreeSet<NodeId> {
    let is_emptying = |duty: &Duty| matches!(duty, Duty::Decommissioning { .. } | Duty::Removing { .. });
    duties.iter().filter(|(_, duty)| is_emptying(duty)).map(|(node, _)| *node).collect()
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
