//! Finds the nodes that a restart cannot bring back, because the cluster rejects their keys.

use std::collections::BTreeMap;
use std::path::Path;

use dfs_cli::certificates::{self, confirmed};
use dfs_cli::cluster_status::DEADLINE;
use dfs_cli::layout::Layout;
use dfs_cli::node_names::Rejection;
use dfs_client::Dfs;
use dfs_proto::NodeId;
use dfs_proto::msg::admin::{Liveness, Status};
use dfs_proto::msg::confirmation::NodeKeys;
use tokio::time::timeout;

/// Why the cluster rejects, or may reject, each of these nodes.
pub type Rejected = BTreeMap<NodeId, Rejection>;

const LEFT_OUT: &str = "a restore left it out";

/// Sends requests only if the leader reports a node as absent.
pub async fn ask(dfs: &Dfs, status: &Status, cluster_file: &Path) -> Rejected {
    let is_needed = status.leader == Some(status.from) && absent(status).next().is_some();
    let Some(cluster) = status.cluster.filter(|_| is_needed) else { return unknown(status) };
    let (revoked, keys) =
        tokio::join!(timeout(DEADLINE, dfs.admin().revoked_keys()), timeout(DEADLINE, confirmed(dfs)));
    let Ok(Ok(revoked)) = revoked else { return unknown(status) };
    let Ok(Ok(keys)) = keys else {
        let mut rejected = unknown(status);
        rejected.extend(find(status, &revoked, &NodeKeys::default(), &BTreeMap::new()));
        return rejected;
    };
    let stored = match Layout::of(None, cluster_file) {
        Ok(layout) if keys.nodes != NodeKeys::default() => certificates::find(&layout.dir, cluster),
        _ => Vec::new(),
    };
    let certified_ms = stored.iter().map(|it| (it.certificate.identity.id, it.certified_ms())).collect();
    find(status, &revoked, &keys.nodes, &certified_ms)
}

/// For a status without the leader's lists of keys.
pub fn unknown(status: &Status) -> Rejected {
    let cause = |node| if is_datanode(status, node) { "its key is revoked or a restore left it out" } else { LEFT_OUT };
    absent(status).filter(|_| status.cluster.is_some()).map(|node| (node, Rejection::Possible(cause(node)))).collect()
}

/// `certified_ms` has the times of the certificates in the cluster's directory. Without them, nothing shows whether a
/// restore has given a node a new key or has left it out.
pub fn find(status: &Status, revoked: &[NodeId], keys: &NodeKeys, certified_ms: &BTreeMap<NodeId, u64>) -> Rejected {
    let is_admitted = |node: NodeId| certified_ms.get(&node).map(|ms| keys.admits(node, *ms));
    // In a copy of the directory from before the restore, the restored nodes have disabled keys too.
    let is_current = is_admitted(status.from) == Some(true);
    let newest_ms = certified_ms.values().copied().max().unwrap_or(0);
    let mut rejected = Rejected::new();
    for node in absent(status) {
        // A cutoff after all certificates of the directory belongs to a new key that the directory lacks.
        let has_new_key = keys.cutoffs_ms.get(&node).is_some_and(|cutoff_ms| *cutoff_ms > newest_ms);
        let is_left_out = is_current && is_admitted(node) == Some(false) && !has_new_key;
        // The revocation of a namenode has no effect while it is a member.
        if revoked.contains(&node) && is_datanode(status, node) {
            rejected.insert(node, Rejection::Known("its key is revoked"));
        } else if is_left_out {
            rejected.insert(node, Rejection::Known("a restore left it out and disabled its key"));
        } else if keys.cutoff_of(node) > 0 && is_admitted(node) != Some(true) {
            rejected.insert(node, Rejection::Possible(LEFT_OUT));
        }
    }
    rejected
}

fn is_datanode(status: &Status, node: NodeId) -> bool {
    status.datanodes.iter().any(|it| it.node == node)
}

fn absent(status: &Status) -> impl Iterator<Item = NodeId> {
    let namenodes = status.namenodes.iter().filter(|it| !it.reachable).map(|it| it.node);
    namenodes.chain(status.datanodes.iter().filter(|it| it.liveness != Liveness::Live).map(|it| it.node))
}
