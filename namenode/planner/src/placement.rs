//! Chooses the datanodes for a new chunk.

pub mod compare;

use std::collections::BTreeMap;

use dfs_meta::state::spread::{Crowd, Place};
use dfs_proto::limits::CHUNK_MAX;
use dfs_proto::msg::admin::{Balance, Liveness};
use dfs_proto::placement::Rule;
use dfs_proto::{ChunkId, NodeId};

use crate::repair::balance::Share;

pub use compare::{Comparison, Trial, compare};

/// What placement knows of a datanode.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct NodeView {
    pub node: NodeId,
    pub liveness: Liveness,
    /// The free space on its healthy volumes.
    pub free_bytes: u64,
    pub total_bytes: u64,
    /// The free space on its emptiest volume. A replica must fit on one volume.
    pub most_free_bytes: u64,
    /// It has a volume that takes writes.
    pub writable: bool,
    /// A measure of its load: its open chunks and copies in flight.
    pub load: u32,
    pub place: Place,
}

/// The requirements for one chunk's datanodes.
#[derive(Clone, Copy, Debug)]
pub struct Wanted<'a> {
    /// The number of replicas, each on a different datanode.
    pub copies: usize,
    /// The free space that each datanode needs.
    pub bytes: u64,
    /// Datanodes that are used only if there are no others, beginning at the end of the list.
    pub avoid: &'a [NodeId],
    /// The datanodes on the writer's machine.
    pub near: &'a [NodeId],
}

impl Wanted<'_> {
    /// The requirements for a chunk that a client will write. A full chunk must fit, because running out of space costs
    /// a seal and a switch to a new chunk.
    pub fn chunk(copies: usize) -> Wanted<'static> {
        Wanted { copies, bytes: u64::from(CHUNK_MAX), avoid: &[], near: &[] }
    }
}

/// The datanodes for one chunk. If too few are eligible the result is shorter, and the caller checks it against
/// `min_copies`. The same arguments give the same result, in whatever order `nodes` comes.
///
/// One replica goes to the writer's machine if a datanode there is eligible. That replica need not cross the network,
/// and later readers on the machine find it locally. This does not apply if the datanode is so much fuller than others
/// that balancing would move the chunk away again.
///
/// Each further replica goes where the fewest others are: to another rack, or at least to another machine.
///
/// Any remaining choice is a weighted random draw. All writers within one heartbeat interval see the same numbers, so
/// always taking the best datanode would send it all their chunks.
pub fn choose(nodes: &[NodeView], wanted: &Wanted<'_>, seed: u64) -> Vec<NodeId> {
    let mut random = SplitMix(seed);
    choose_with(nodes, wanted, &mut |candidates| draw(candidates, &mut random))
}

/// The datanodes that rendezvous hashing selects for a chunk. Each further replica goes to the datanode with the
/// highest score among the least crowded ones.
pub fn hashed(nodes: &[NodeView], wanted: &Wanted<'_>, chunk: ChunkId) -> Vec<NodeId> {
    choose_with(nodes, &Wanted { near: &[], ..*wanted }, &mut |candidates| {
        let scores = candidates.iter().map(|node| score(chunk, node.node, node.total_bytes)).enumerate();
        scores.max_by(|a, b| a.1.total_cmp(&b.1)).map_or(0, |(at, _)| at)
    })
}

/// A datanode's rendezvous score for a chunk. The logarithm makes the share of chunks for which it scores highest
/// proportional to its weight (Schindelhauer and Schomaker).
pub(crate) fn score(chunk: ChunkId, node: NodeId, weight: u64) -> f64 {
    let hash = SplitMix(SplitMix(chunk.0).next() ^ SplitMix(!node.0).next()).next();
    let uniform = ((hash >> 12) as f64 + 0.5) / (1u64 << 52) as f64;
    weight as f64 / -uniform.ln()
}

/// Chooses by any rule, and keeps the state for round-robin.
#[derive(Default)]
pub struct Chooser {
    /// The round in which each datanode last received a replica.
    rounds: BTreeMap<NodeId, u64>,
}

impl Chooser {
    /// As [`choose`]. Only `Rule::Weighted` prefers the writer's machine, and only `Rule::Rendezvous` uses `chunk`.
    pub fn choose(
        &mut self,
        rule: Rule,
        nodes: &[NodeView],
        wanted: &Wanted<'_>,
        chunk: ChunkId,
        seed: u64,
    ) -> Vec<NodeId> {
        let (anywhere, mut random) = (Wanted { near: &[], ..*wanted }, SplitMix(seed));
        match rule {
            Rule::Weighted => choose(nodes, wanted, seed),
            Rule::Rendezvous => hashed(nodes, wanted, chunk),
            Rule::Random => {
                choose_with(nodes, &anywhere, &mut |candidates| (random.next() % candidates.len() as u64) as usize)
            }
            Rule::RoundRobin => {
                choose_with(nodes, &anywhere, &mut |candidates| self.next_turn(candidates, &mut random))
            }
        }
    }

    /// The order within a round is random. Clients allocate chunks that they never use, and in a fixed order those could
    /// take the turns of the same datanodes every time.
    fn next_turn(&mut self, candidates: &[&NodeView], random: &mut SplitMix) -> usize {
        let rounds: Vec<u64> =
            candidates.iter().map(|node| self.rounds.get(&node.node).copied().unwrap_or(0)).collect();
        let (earliest, latest) =
            rounds.iter().fold((u64::MAX, 0), |(low, high), round| (low.min(*round), high.max(*round)));
        let waiting: Vec<usize> = (0..rounds.len()).filter(|at| rounds[*at] == earliest).collect();
        let at = waiting[(random.next() % waiting.len() as u64) as usize];
        // A datanode that joins or returns does not make up for the rounds that it has missed.
        self.rounds.insert(candidates[at].node, (earliest + 1).max(latest.saturating_sub(1)));
        at
    }
}

/// What all rules share. `pick` returns the position of one of the candidates, which are sorted by ID and not empty.
fn choose_with(nodes: &[NodeView], wanted: &Wanted<'_>, pick: &mut dyn FnMut(&[&NodeView]) -> usize) -> Vec<NodeId> {
    let mut eligible: Vec<&NodeView> = nodes.iter().filter(|node| is_eligible(node, wanted.bytes)).collect();
    eligible.sort_by_key(|node| node.node);
    eligible.dedup_by_key(|node| node.node);
    let place = |node: NodeId| wanted.avoid.iter().position(|&avoided| avoided == node);
    let at_home: Vec<_> = eligible.iter().copied().filter(|node| is_at_home(node, &eligible, wanted)).collect();
    let (mut avoided, mut preferred): (Vec<_>, Vec<_>) =
        eligible.into_iter().partition(|node| place(node.node).is_some());

    let mut chosen: Vec<&NodeView> = Vec::new();
    while chosen.len() < wanted.copies && !preferred.is_empty() {
        let candidates = if chosen.is_empty() && !at_home.is_empty() { &at_home } else { &preferred };
        let candidates = least_crowded(candidates, &chosen);
        let next = candidates[pick(&candidates)];
        preferred.retain(|node| node.node != next.node);
        chosen.push(next);
    }
    avoided.sort_by_key(|node| std::cmp::Reverse(place(node.node)));
    let missing = wanted.copies - chosen.len();
    chosen.into_iter().chain(avoided.into_iter().take(missing)).map(|node| node.node).collect()
}

fn crowd(node: &NodeView, beside: &[&NodeView]) -> Crowd {
    node.place.crowd(beside.iter().map(|other| &other.place))
}

/// Those of `nodes` that have the fewest of `beside` in their rack and on their machine.
fn least_crowded<'a>(nodes: &[&'a NodeView], beside: &[&NodeView]) -> Vec<&'a NodeView> {
    let crowds: Vec<Crowd> = nodes.iter().map(|node| crowd(node, beside)).collect();
    let least = crowds.iter().min();
    nodes.iter().zip(&crowds).filter(|(_, crowd)| Some(*crowd) == least).map(|(node, _)| *node).collect()
}

/// Checks a choice independently of the algorithm, and says what is wrong with it.
pub fn check(nodes: &[NodeView], wanted: &Wanted<'_>, chosen: &[NodeId]) -> Result<(), String> {
    for (i, node) in chosen.iter().enumerate() {
        if chosen[..i].contains(node) {
            return Err(format!("node {node} was chosen twice"));
        }
        match nodes.iter().find(|view| view.node == *node) {
            None => return Err(format!("node {node} is unknown")),
            Some(view) if !is_eligible(view, wanted.bytes) => {
                return Err(format!("node {node} cannot accept a chunk"));
            }
            Some(_) => {}
        }
    }
    let eligible: Vec<&NodeView> = nodes.iter().filter(|view| is_eligible(view, wanted.bytes)).collect();
    let unused = || eligible.iter().filter(|view| !chosen.contains(&view.node));
    if chosen.len() > wanted.copies {
        return Err(format!("{} nodes were chosen for {} replicas", chosen.len(), wanted.copies));
    }
    if chosen.len() < wanted.copies && unused().next().is_some() {
        return Err("a node that could accept a replica was left out".into());
    }
    let avoid = wanted.avoid;
    let shunned = |node: &NodeId| avoid.iter().position(|avoided| avoided == node).map_or(0, |at| avoid.len() - at);
    let worst = chosen.iter().map(shunned).max().unwrap_or(0);
    if unused().any(|view| shunned(&view.node) < worst) {
        return Err("an avoided node was chosen ahead of a better one".into());
    }
    let views: Vec<&NodeView> =
        chosen.iter().filter_map(|node| eligible.iter().copied().find(|view| view.node == *node)).collect();
    for (i, view) in views.iter().enumerate().filter(|(_, view)| shunned(&view.node) == 0) {
        let left = eligible.iter().filter(|other| shunned(&other.node) == 0 && !chosen[..i].contains(&other.node));
        if left.map(|other| crowd(other, &views[..i])).min() < Some(crowd(view, &views[..i])) {
            return Err(format!("node {} shares its rack or machine with more replicas than necessary", view.node));
        }
    }
    let mut at_home = eligible.iter().filter(|node| is_at_home(node, &eligible, wanted)).peekable();
    if wanted.copies > 0 && at_home.peek().is_some() && !at_home.any(|node| chosen.contains(&node.node)) {
        return Err("the writer's machine could hold a replica but was not chosen".into());
    }
    Ok(())
}

/// Whether a datanode should get a replica because the writer is on its machine.
fn is_at_home(node: &NodeView, eligible: &[&NodeView], wanted: &Wanted<'_>) -> bool {
    let uneven = Share::from_points(Balance::default().points);
    wanted.near.contains(&node.node)
        && !wanted.avoid.contains(&node.node)
        && eligible.iter().all(|other| used(node).above(used(other)) <= uneven)
}

fn used(node: &NodeView) -> Share {
    Share::of(node.total_bytes.saturating_sub(node.free_bytes), node.total_bytes)
}

fn is_eligible(node: &NodeView, bytes: u64) -> bool {
    node.liveness == Liveness::Live && node.writable && node.free_bytes.min(node.most_free_bytes) >= bytes
}

/// Draws one of `nodes`, which must not be empty. A datanode's chance grows with its free space and falls with its
/// load.
fn draw(nodes: &[&NodeView], random: &mut SplitMix) -> usize {
    let total: u128 = nodes.iter().map(|node| weight(node)).sum();
    // A weight is below 2^49, so the product fits; with 64 random bits the bias is too small to matter.
    let (ticket, mut reached) = ((u128::from(random.next()) * total) >> 64, 0);
    let winner = nodes.iter().position(|node| {
        reached += weight(node);
        ticket < reached
    });
    winner.unwrap_or(nodes.len() - 1)
}

/// The free space divided by one more than the load, in units of 1/1024 chunk. It is at least 1.
fn weight(node: &NodeView) -> u128 {
    let space = u128::from(node.free_bytes / u64::from(CHUNK_MAX)) * 1024;
    (space / (1 + u128::from(node.load))).max(1)
}

/// Steele, Lea and Flood's generator. It takes a few lines, and its output never depends on the platform or on a
/// library version.
struct SplitMix(u64);

impl SplitMix {
    fn next(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut z = self.0;
        z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        z ^ (z >> 31)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::testing::place;

    const GIB: u64 = 1 << 30;

    fn avoiding(copies: usize, avoid: &[NodeId]) -> Wanted<'_> {
        Wanted { avoid, ..Wanted::chunk(copies) }
    }

    #[test]
    fn round_robin_is_even_and_unused_chunks_do_not_always_take_the_same_turns() {
        let nodes: Vec<NodeView> = (0..7).map(|id| node(id, 50 * GIB, 0)).collect();
        let mut chooser = Chooser::default();
        let mut choose = |nodes, seed| chooser.choose(Rule::RoundRobin, nodes, &Wanted::chunk(3), ChunkId(seed), seed);
        let (mut all, mut used) = ([0; 7], [0; 7]);
        for seed in 0..200 {
            for node in choose(&nodes[..6], seed) {
                all[node.0 as usize] += 1;
                used[node.0 as usize] += seed % 2;
            }
        }
        assert_eq!(all[..6], [100; 6]);
        assert!(used[..6].iter().all(|count| (30..70).contains(count)), "{used:?}");
        let joined = (0..70).filter(|seed| choose(&nodes, *seed).contains(&NodeId(6))).count();
        assert!((30..=33).contains(&joined), "{joined}");
    }

    fn node(n: u64, free_bytes: u64, load: u32) -> NodeView {
        NodeView {
            node: NodeId(n),
            liveness: Liveness::Live,
            free_bytes,
            total_bytes: 100 * GIB,
            most_free_bytes: free_bytes,
            writable: true,
            load,
            place: Place::default(),
        }
    }

    #[test]
    fn emptier_and_idler_nodes_are_chosen_more_often() {
        let nodes = [node(1, 10 * GIB, 0), node(2, 40 * GIB, 0), node(3, 40 * GIB, 9)];
        let mut chosen = [0; 4];
        for seed in 0..1000 {
            chosen[choose(&nodes, &Wanted::chunk(1), seed)[0].0 as usize] += 1;
        }
        assert!(chosen[2] > 3 * chosen[1] && chosen[1] > chosen[3], "{chosen:?}");
    }

    #[test]
    fn nodes_that_cannot_take_a_chunk_are_never_chosen() {
        let mut nodes = vec![node(1, GIB, 0), node(2, GIB, 0), node(3, 1 << 20, 0), node(4, GIB, 0), node(5, GIB, 0)];
        nodes[1].liveness = Liveness::Suspect;
        nodes[3].writable = false;
        nodes.push(NodeView { most_free_bytes: 40 << 20, ..node(6, GIB, 0) });
        let mut chosen = choose(&nodes, &Wanted::chunk(3), 7);
        chosen.sort();
        assert_eq!(chosen, [NodeId(1), NodeId(5)]);
        assert!(choose(&nodes[1..4], &Wanted::chunk(3), 7).is_empty());
    }

    #[test]
    fn a_node_to_avoid_is_the_last_resort() {
        let nodes = [node(1, GIB, 0), node(2, GIB, 0), node(3, GIB, 0)];
        for seed in 0..50 {
            assert!(!choose(&nodes, &avoiding(2, &[NodeId(2)]), seed).contains(&NodeId(2)));
            assert_eq!(choose(&nodes, &avoiding(3, &[NodeId(2)]), seed)[2], NodeId(2));
            let all = [NodeId(2), NodeId(3), NodeId(1)];
            assert_eq!(choose(&nodes, &avoiding(2, &all), seed), [NodeId(1), NodeId(3)], "the first one last");
        }
    }

    #[test]
    fn the_writers_machine_gets_one_copy_until_its_disks_are_fuller_than_others() {
        let nodes = |free| [node(1, free * GIB, 0), node(2, 50 * GIB, 0), node(3, 50 * GIB, 0), node(4, 50 * GIB, 0)];
        let firsts = |free, near: &[NodeId]| -> Vec<usize> {
            let wanted = Wanted { near, ..Wanted::chunk(2) };
            let chosen: Vec<_> = (0..200).map(|seed| choose(&nodes(free), &wanted, seed)).collect();
            (1..=4).map(|n| chosen.iter().filter(|nodes| nodes[0] == NodeId(n)).count()).collect()
        };
        assert_eq!(firsts(45, &[NodeId(1)]), [200, 0, 0, 0]);
        let without = firsts(45, &[]);
        assert!(without.iter().all(|&chosen| chosen > 0), "{without:?}");
        assert_eq!(firsts(44, &[NodeId(1)]), firsts(44, &[]), "balancing would take it away");
        assert_eq!(firsts(45, &[1, 2, 3, 4].map(NodeId)), without, "all on one machine");
    }

    #[test]
    fn copies_go_to_different_racks_then_to_different_machines_and_then_anywhere() {
        // Nodes 1 and 2 are on one machine; 3 has its own in the same rack; 4 and 5 are in racks of their own.
        let places = [(1, 1), (1, 1), (1, 2), (2, 1), (3, 1)];
        let mut nodes: Vec<NodeView> = (1..=5).map(|n| node(n, GIB * (6 - n), 0)).collect();
        nodes.iter_mut().zip(places).for_each(|(node, (rack, machine))| node.place = place(rack, machine));
        let copies = |nodes: &[NodeView], count, near: &[NodeId], seed| -> Vec<u64> {
            let wanted = Wanted { near, ..Wanted::chunk(count) };
            let mut chosen: Vec<u64> = choose(nodes, &wanted, seed).into_iter().map(|node| node.0).collect();
            chosen.sort();
            chosen
        };
        let mut firsts = std::collections::BTreeSet::new();
        for seed in 0..100 {
            let three = copies(&nodes, 3, &[], seed);
            assert_eq!(three[1..], [4, 5]);
            firsts.insert(three[0]);
            assert_eq!(copies(&nodes, 3, &[NodeId(3)], seed), [3, 4, 5]);
            let four = copies(&nodes, 4, &[], seed);
            assert!(four.contains(&3), "{four:?} has both nodes of one machine");
            assert!(copies(&nodes[..3], 2, &[], seed).contains(&3));
            assert_eq!(copies(&nodes[..2], 2, &[], seed), [1, 2]);
        }
        assert_eq!(firsts.len(), 3, "one rack is not always served by the same node");
    }

    #[test]
    fn rendezvous_shares_follow_capacity_and_ignore_free_space() {
        let nodes = |free| [node(1, free * GIB, 0), NodeView { total_bytes: 300 * GIB, ..node(2, GIB, 0) }];
        let on_first =
            |free| (0..2000).filter(|id| hashed(&nodes(free), &Wanted::chunk(1), ChunkId(*id)) == [NodeId(1)]).count();
        assert!((440..560).contains(&on_first(1)), "{}", on_first(1));
        assert_eq!(on_first(1), on_first(90));
    }

    #[test]
    fn the_check_finds_each_kind_of_wrong_choice() {
        let mut nodes = [node(1, GIB, 0), node(2, GIB, 0), node(3, GIB, 0)];
        let apart = |racks: [u8; 3]| {
            let with = |(view, rack): (&NodeView, u8)| NodeView { place: place(rack, 1), ..view.clone() };
            let nodes: Vec<NodeView> = nodes.iter().zip(racks).map(with).collect();
            check(&nodes, &Wanted::chunk(2), &[NodeId(1), NodeId(2)])
        };
        assert_eq!(apart([1, 2, 3]), Ok(()));
        assert!(apart([1, 1, 2]).is_err(), "two copies in a rack, and a node of another one is left out");
        nodes[2].writable = false;
        let [a, b, c] = [NodeId(1), NodeId(2), NodeId(3)];
        assert_eq!(check(&nodes, &Wanted::chunk(3), &[a, b]), Ok(()));
        for (count, avoid, chosen) in [
            (3, &[][..], &[a, a][..]),
            (3, &[], &[a, NodeId(9)]),
            (3, &[], &[a, b, c]),
            (1, &[], &[a, b]),
            (2, &[], &[a]),
            (1, &[a], &[a]),
            (1, &[a, b], &[a]),
        ] {
            assert!(check(&nodes, &avoiding(count, avoid), chosen).is_err(), "{chosen:?}");
        }
        let near_a = Wanted { near: &[a], ..Wanted::chunk(1) };
        assert!(check(&nodes, &near_a, &[b]).is_err());
        assert_eq!(check(&nodes, &near_a, &[a]), Ok(()));
    }

    proptest! {
        #[test]
        fn every_choice_passes_the_check_and_hangs_on_nothing_but_the_arguments(
            raw in prop::collection::vec((0u8..4, 0u64..200, 0u32..5, 0u8..5), 0..9),
            count in 0usize..6,
            avoid in prop::collection::vec(0u64..9, 0..3),
            near in prop::collection::vec(0u64..9, 0..3),
            seed: u64,
        ) {
            let mut nodes: Vec<NodeView> = raw
                .iter()
                .enumerate()
                .map(|(i, (rack, free, load, kind))| {
                    let mut view = node(i as u64, free << 20, *load);
                    view.place = place(*rack, (i % 2) as u8);
                    view.writable = *kind != 4;
                    view.liveness = if *kind == 3 { Liveness::Dead } else { Liveness::Live };
                    view
                })
                .collect();
            let [avoid, near] = [avoid, near].map(|nodes| nodes.into_iter().map(NodeId).collect::<Vec<_>>());
            let wanted = Wanted { avoid: &avoid, near: &near, ..Wanted::chunk(count) };
            let chosen = choose(&nodes, &wanted, seed);
            prop_assert_eq!(check(&nodes, &wanted, &chosen), Ok(()));
            for rule in [Rule::Random, Rule::RoundRobin, Rule::Rendezvous] {
                let chosen = Chooser::default().choose(rule, &nodes, &wanted, ChunkId(seed), seed);
                prop_assert_eq!(check(&nodes, &Wanted { near: &[], ..wanted }, &chosen), Ok(()));
            }
            nodes.reverse();
            prop_assert_eq!(choose(&nodes, &wanted, seed), chosen);
        }
    }
}
