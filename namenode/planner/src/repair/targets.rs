//! Finds the best target for a copy in a number of steps that does not grow with the number of datanodes.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use dfs_meta::state::spread::Crowd;
use dfs_proto::NodeId;

/// How well a datanode suits one chunk. Less is better, and the default is the best.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub(super) struct Fit {
    /// A copy of the chunk to this datanode failed recently.
    pub failed: bool,
    pub crowd: Crowd,
}

impl Fit {
    /// Whether no other datanode of the same rack can fit better.
    fn is_best_in_rack(self) -> bool {
        !self.failed && !self.crowd.shares_machine()
    }
}

/// Orders datanodes by free space, most first.
type Rank = (Reverse<u64>, NodeId);

/// A set of datanodes, by rack and free space.
#[derive(Default)]
pub(super) struct Targets<'a> {
    racks: BTreeMap<&'a str, BTreeSet<Rank>>,
    /// The first datanode of each rack.
    heads: BTreeMap<Rank, &'a str>,
}

impl<'a> Targets<'a> {
    pub fn insert(&mut self, rack: &'a str, node: NodeId, free_bytes: u64) {
        self.change(rack, |nodes| nodes.insert((Reverse(free_bytes), node)));
    }

    pub fn remove(&mut self, rack: &'a str, node: NodeId, free_bytes: u64) {
        self.change(rack, |nodes| nodes.remove(&(Reverse(free_bytes), node)));
    }

    fn change(&mut self, rack: &'a str, change: impl FnOnce(&mut BTreeSet<Rank>) -> bool) {
        let nodes = self.racks.entry(rack).or_default();
        if let Some(head) = nodes.first() {
            self.heads.remove(head);
        }
        change(nodes);
        self.heads.extend(nodes.first().map(|head| (*head, rack)));
    }

    /// The datanode with `bytes` free that fits best, and among equals the one with the most free space. `fit` returns
    /// `None` for a datanode that cannot take the chunk.
    pub fn best(&self, bytes: u64, fit: &dyn Fn(NodeId) -> Option<Fit>) -> Option<(Fit, NodeId)> {
        let has_space = |(Reverse(free_bytes), _): &Rank| *free_bytes >= bytes;
        let mut best: Option<(Fit, Rank)> = None;
        for (head, rack) in self.heads.iter().take_while(|(head, _)| has_space(head)) {
            if best.is_some_and(|best| best < (Fit::default(), *head)) {
                break;
            }
            for rank in self.racks[rack].iter().take_while(|rank| has_space(rank)) {
                let Some(fit) = fit(rank.1) else { continue };
                best = Some(best.map_or((fit, *rank), |best| best.min((fit, *rank))));
                if fit.is_best_in_rack() {
                    break;
                }
            }
        }
        best.map(|(fit, (_, node))| (fit, node))
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use dfs_meta::state::spread::Place;
    use proptest::prelude::*;

    use super::*;
    use crate::testing::place;

    fn index(nodes: &[(Place, u64)]) -> Targets<'_> {
        let mut targets = Targets::default();
        for (id, (place, free_bytes)) in (0..).zip(nodes) {
            targets.insert(&place.rack, NodeId(id), *free_bytes);
        }
        targets
    }

    /// Nodes 0 and 1 hold the chunk, and a copy to node 2 has failed.
    fn fit(nodes: &[(Place, u64)], node: NodeId) -> Option<Fit> {
        let crowd = nodes[node.0 as usize].0.crowd([&nodes[0].0, &nodes[1].0]);
        (node.0 > 1).then_some(Fit { failed: node.0 == 2, crowd })
    }

    #[test]
    fn the_search_visits_a_few_of_a_thousand_nodes_however_the_racks_are_laid_out() {
        for racks in [1, 2, 3, 50, 1000] {
            let node = |id: u64| (Place { rack: (id % racks).to_string().into(), machine: None }, 5000 - id);
            let nodes: Vec<_> = (0..1000).map(node).collect();
            let visited = Cell::new(0);
            let counting = |node| {
                visited.set(visited.get() + 1);
                fit(&nodes, node)
            };
            assert!(index(&nodes).best(1, &counting).is_some());
            assert!(visited.get() <= 7, "{} nodes visited with {racks} racks", visited.get());
        }
    }

    proptest! {
        #[test]
        fn the_search_agrees_with_a_comparison_of_all_nodes(
            nodes in prop::collection::vec((0..4u8, 0..3u8, 0..6u64), 3..14),
            removed in 0..14u64,
        ) {
            let nodes: Vec<_> = nodes.into_iter().map(|(rack, machine, free)| (place(rack, machine), free)).collect();
            let mut targets = index(&nodes);
            if let Some((place, free_bytes)) = nodes.get(removed as usize) {
                targets.remove(&place.rack, NodeId(removed), *free_bytes);
            }
            let eligible = (0..).zip(&nodes).filter(|(id, (_, free))| *id != removed && *free >= 2);
            let ranked = eligible.filter_map(|(id, (_, free))| Some((fit(&nodes, NodeId(id))?, Reverse(*free), id)));
            let expected = ranked.min().map(|(fit, _, id)| (fit, NodeId(id)));
            prop_assert_eq!(targets.best(2, &|node| fit(&nodes, node)), expected);
        }
    }
}
