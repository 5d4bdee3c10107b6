//! Keeps write chains and copies off the broken paths between datanodes that are in service.

use std::collections::BTreeSet;
use std::sync::Arc;

use dfs_planner::placement::NodeView;
use dfs_proto::NodeId;

/// Pairs of a datanode and one to which it cannot connect.
#[derive(Clone, Default)]
pub struct BrokenPaths(Arc<BTreeSet<(NodeId, NodeId)>>);

impl FromIterator<(NodeId, NodeId)> for BrokenPaths {
    fn from_iter<I: IntoIterator<Item = (NodeId, NodeId)>>(pairs: I) -> BrokenPaths {
        BrokenPaths(Arc::new(pairs.into_iter().collect()))
    }
}

impl BrokenPaths {
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn contains(&self, from: NodeId, to: NodeId) -> bool {
        self.0.contains(&(from, to))
    }

    /// The datanodes that can connect to none of the sources. Empty without sources.
    pub fn cut_off_from(&self, sources: &[NodeId]) -> Vec<NodeId> {
        let candidates = self.0.iter().filter(|(_, to)| sources.first() == Some(to)).map(|(from, _)| *from);
        candidates.filter(|from| sources.iter().all(|to| self.contains(*from, *to))).collect()
    }

    /// Repeats `choose` with fewer datanodes until the chosen ones can all connect to each other, because the client
    /// decides their order. The chain may become shorter, but not below `min_copies`; repair adds the other replicas.
    pub fn chain(
        &self,
        nodes: &[NodeView],
        min_copies: usize,
        mut choose: impl FnMut(&[NodeView]) -> Vec<NodeId>,
    ) -> Vec<NodeId> {
        let (mut chosen, mut left) = (choose(nodes), None);
        while let Some(worst) = self.worst_of(&chosen) {
            let left = left.get_or_insert_with(|| nodes.to_vec());
            left.retain(|view| view.node != worst);
            let next = choose(left);
            if next.len() < min_copies {
                break;
            }
            chosen = next;
        }
        chosen
    }

    /// Of the datanodes with a broken path within the chain, the one that has the most broken paths in all.
    fn worst_of(&self, chain: &[NodeId]) -> Option<NodeId> {
        let is_affected =
            |node: &NodeId| chain.iter().any(|other| self.contains(*node, *other) || self.contains(*other, *node));
        let broken = |node: &NodeId| self.0.iter().filter(|(from, to)| from == node || to == node).count();
        chain.iter().copied().filter(is_affected).max_by_key(broken)
    }
}
