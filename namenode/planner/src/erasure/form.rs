//! Chooses the chunks of a stripe and the datanodes of its members.

use std::cmp::Reverse;

use dfs_meta::machine::stripes::is_tight;
use dfs_meta::state::spread::{Crowd, Place};
use dfs_proto::erasure::Scheme;
use dfs_proto::msg::admin::Liveness;
use dfs_proto::{ChunkId, NodeId};

use crate::placement::NodeView;

/// A sealed chunk that could go into a new stripe.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Piece {
    pub chunk: ChunkId,
    pub len: u32,
    /// The loose stripe that has it now. `None` if it is due.
    pub loose_in: Option<ChunkId>,
}

/// What to do with the due chunks of one scheme.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Groups {
    /// Full stripes of similar lengths.
    pub tight: Vec<Vec<ChunkId>>,
    /// Stripes of the remaining chunks, for when no more chunks come.
    pub loose: Vec<Vec<ChunkId>>,
    /// Loose stripes whose members would complete a tight one.
    pub regroup: Vec<ChunkId>,
}

pub fn groups(scheme: Scheme, pieces: Vec<Piece>) -> Groups {
    let ids = |group: &[Piece]| group.iter().map(|piece| piece.chunk).collect::<Vec<_>>();
    let (due, in_stripes): (Vec<Piece>, Vec<Piece>) = pieces.into_iter().partition(|piece| piece.loose_in.is_none());
    let (tight, rest) = take_tight(scheme, due);
    let (better, _) = take_tight(scheme, [&rest[..], &in_stripes[..]].concat());
    let mut regroup: Vec<ChunkId> = better.iter().take(1).flatten().filter_map(|piece| piece.loose_in).collect();
    regroup.sort_unstable();
    regroup.dedup();
    Groups {
        tight: tight.iter().map(|group| ids(group)).collect(),
        loose: rest.chunks(scheme.data.into()).map(ids).collect(),
        regroup,
    }
}

/// Takes tight groups of neighbours in the order of length. Returns them and the rest, the longest first.
fn take_tight(scheme: Scheme, mut pieces: Vec<Piece>) -> (Vec<Vec<Piece>>, Vec<Piece>) {
    pieces.sort_unstable_by_key(|piece| (Reverse(piece.len), piece.chunk));
    let (mut tight, mut rest, mut left) = (Vec::new(), Vec::new(), &pieces[..]);
    while let Some(first) = left.first() {
        let group = &left[..left.len().min(scheme.data.into())];
        if is_tight(scheme, &group.iter().map(|piece| piece.len).collect::<Vec<_>>()) {
            tight.push(group.to_vec());
            left = &left[group.len()..];
        } else {
            rest.push(*first);
            left = &left[1..];
        }
    }
    (tight, rest)
}

/// Whether two datanodes fail together with one machine.
pub fn share_machine(a: (NodeId, &Place), b: (NodeId, &Place)) -> bool {
    a.0 == b.0 || (a.1.machine.is_some() && a.1.machine == b.1.machine)
}

fn has_space(node: &NodeView, len: u32) -> bool {
    node.free_bytes.min(node.most_free_bytes) >= u64::from(len)
}

/// The least crowded of the datanodes in service that `fit` and are on machines with none of `beside`, with their crowd.
fn farthest<'a>(
    nodes: &'a [NodeView],
    beside: &[&NodeView],
    fits: &dyn Fn(&NodeView) -> bool,
) -> Option<(Crowd, Vec<&'a NodeView>)> {
    let is_free = |node: &&NodeView| {
        let shares = |other: &&NodeView| share_machine((node.node, &node.place), (other.node, &other.place));
        node.liveness == Liveness::Live && node.writable && fits(node) && !beside.iter().any(shares)
    };
    let crowd = |node: &NodeView| node.place.crowd(beside.iter().map(|other| &other.place));
    let free: Vec<(Crowd, &NodeView)> = nodes.iter().filter(is_free).map(|node| (crowd(node), node)).collect();
    let least = free.iter().map(|(crowd, _)| *crowd).min()?;
    Some((least, free.into_iter().filter(|(crowd, _)| *crowd == least).map(|(_, node)| node).collect()))
}

/// Applies the placement rule: chooses one of equally good datanodes for the member at this position of the stripe.
pub type Pick<'p> = &'p mut dyn FnMut(usize, &[NodeView]) -> Option<NodeId>;

fn draw<'a>(nodes: &[&'a NodeView], member: usize, pick: Pick<'_>) -> Option<&'a NodeView> {
    let views: Vec<NodeView> = nodes.iter().map(|node| (*node).clone()).collect();
    let picked = pick(member, &views)?;
    nodes.iter().copied().find(|node| node.node == picked)
}

/// A datanode for each data chunk and then each parity chunk: all on different machines, and spread evenly over the
/// racks. `holders` are the good replicas of each data chunk, which are preferred because they need neither a copy
/// nor free space. `None` if too few machines have space for `len` bytes.
pub fn homes(
    holders: &[Vec<NodeId>],
    parity: usize,
    len: u32,
    nodes: &[NodeView],
    pick: Pick<'_>,
) -> Option<Vec<NodeId>> {
    let mut homes: Vec<Option<&NodeView>> = vec![None; holders.len() + parity];
    for _ in 0..homes.len() {
        let chosen: Vec<&NodeView> = homes.iter().flatten().copied().collect();
        let holds =
            |node: &NodeView| holders.iter().zip(&homes).any(|(of, home)| home.is_none() && of.contains(&node.node));
        let (_, mut best) = farthest(nodes, &chosen, &|node| has_space(node, len) || holds(node))?;
        // The full datanodes come first, so that those with space remain for the parity.
        if best.iter().any(|node| !has_space(node, len)) {
            best.retain(|node| !has_space(node, len));
        }
        let held = |at: usize| (at, best.iter().copied().filter(|node| holders[at].contains(&node.node)).collect());
        let options = (0..holders.len()).filter(|at| homes[*at].is_none()).map(held);
        let scarcest: Option<(usize, Vec<&NodeView>)> =
            options.filter(|(_, held): &(usize, Vec<_>)| !held.is_empty()).min_by_key(|(_, held)| held.len());
        // Parity is written in any case, so it takes the places where no data chunk has a replica.
        let (at, choice) = match scarcest {
            Some(found) => found,
            None => (homes.iter().rposition(Option::is_none)?, best),
        };
        // The placement rule selects no full datanode.
        homes[at] = Some(if has_space(choice[0], len) { draw(&choice, at, pick)? } else { choice[0] });
    }
    homes.into_iter().map(|home| home.map(|node| node.node)).collect()
}

/// A member that shares its machine or rack with more others than it has to, and a better datanode for it. `at` has the
/// datanode of each member.
pub fn better_home(at: &[NodeId], len: u32, nodes: &[NodeView], pick: Pick<'_>) -> Option<(usize, NodeId)> {
    let view = |node: &NodeId| nodes.iter().find(|view| view.node == *node);
    let views: Vec<&NodeView> = at.iter().map(view).collect::<Option<_>>()?;
    let others = |member: usize| [&views[..member], &views[member + 1..]].concat();
    let closeness = |member: usize| {
        let (own, others) = (views[member], others(member));
        let shares = others.iter().any(|other| share_machine((own.node, &own.place), (other.node, &other.place)));
        (shares, own.place.crowd(others.iter().map(|other| &other.place)))
    };
    let ((shares, crowd), worst) = (0..at.len()).map(|member| (closeness(member), member)).max()?;
    if !shares && crowd == Crowd::default() {
        return None;
    }
    let (least, best) = farthest(nodes, &others(worst), &|node| has_space(node, len))?;
    if !shares && least >= crowd {
        return None;
    }
    Some((worst, draw(&best, worst, pick)?.node))
}

#[cfg(test)]
mod tests {
    use std::collections::{BTreeMap, BTreeSet};

    use dfs_proto::placement::Rule;

    use super::*;
    use crate::placement::{Chooser, Wanted};
    use crate::testing::place;

    const SIX_THREE: Scheme = Scheme { data: 6, parity: 3 };

    fn due(lens: &[u32]) -> Vec<Piece> {
        (1..).zip(lens).map(|(id, len)| Piece { chunk: ChunkId(id), len: *len, loose_in: None }).collect()
    }

    fn by(rule: Rule, seed: u64) -> impl FnMut(usize, &[NodeView]) -> Option<NodeId> {
        let mut chooser = Chooser::default();
        move |member: usize, nodes: &[NodeView]| {
            let seed = seed + member as u64;
            chooser.choose(rule, nodes, &Wanted::chunk(1), ChunkId(seed), seed).first().copied()
        }
    }

    /// Two datanodes on each machine.
    fn cluster(racks: u8, machines: u8) -> Vec<NodeView> {
        let places = (0..racks).flat_map(|rack| (0..machines * 2).map(move |node| place(rack, node / 2)));
        let node = |(id, place)| NodeView {
            node: NodeId(id),
            liveness: Liveness::Live,
            free_bytes: 1 << 40,
            total_bytes: 1 << 40,
            most_free_bytes: 1 << 40,
            writable: true,
            load: 0,
            place,
        };
        (0..).zip(places).map(node).collect()
    }

    #[test]
    fn chunks_of_mixed_lengths_take_at_most_1_6_bytes_per_byte() {
        let lens: Vec<u32> = (0..600_u32).map(|at| (1000 + at * 7919 % 1000) << (at % 15)).collect();
        let groups = groups(SIX_THREE, due(&lens));
        let len = |chunk: &ChunkId| u64::from(lens[chunk.0 as usize - 1]);
        let stripes = || groups.tight.iter().chain(&groups.loose);
        assert_eq!(stripes().flatten().collect::<BTreeSet<_>>().len(), lens.len());
        let data: u64 = stripes().flatten().map(len).sum();
        let parity: u64 = stripes().map(|stripe| 3 * stripe.iter().map(len).max().unwrap()).sum();
        assert!((data + parity) * 10 <= data * 16, "{parity} bytes of parity for {data}");
    }

    #[test]
    fn a_remainder_forms_a_loose_stripe_and_is_regrouped_when_enough_chunks_follow() {
        let first = groups(SIX_THREE, due(&[100; 8]));
        assert_eq!((first.tight.len(), &first.loose[..]), (1, &[vec![ChunkId(7), ChunkId(8)]][..]));

        let loose = [70, 80].map(|id| Piece { chunk: ChunkId(id), len: 100, loose_in: Some(ChunkId(90)) });
        let with = |lens: &[u32]| groups(SIX_THREE, [&due(lens)[..], &loose[..]].concat()).regroup;
        assert_eq!(with(&[100; 4]), [ChunkId(90)]);
        assert_eq!(with(&[100; 3]), []);
        assert_eq!(with(&[100; 6]), []);
        assert_eq!(with(&[10; 4]), []);
    }

    #[test]
    fn members_go_to_different_machines_and_evenly_to_racks() {
        for (racks, machines, seed) in (0..40).flat_map(|seed| [(3, 3, seed), (5, 4, seed), (1, 9, seed)]) {
            let nodes = cluster(racks, machines);
            let holder = |at: u64| NodeId((seed * 31 + at * at * 7) % nodes.len() as u64);
            let holders: Vec<Vec<NodeId>> = (0..6).map(|at| (0..3).map(|n| holder(at * 3 + n)).collect()).collect();
            let homes = homes(&holders, 3, 100, &nodes, &mut by(Rule::ALL[seed as usize % 4], seed)).unwrap();
            let places = || homes.iter().map(|node| &nodes[node.0 as usize].place);
            assert_eq!(places().map(|place| place.machine).collect::<BTreeSet<_>>().len(), 9);
            let mut by_rack = BTreeMap::<_, u8>::new();
            places().for_each(|place| *by_rack.entry(&place.rack).or_default() += 1);
            assert_eq!(by_rack.into_values().max(), Some(9_u8.div_ceil(racks)));
            assert_eq!(better_home(&homes, 100, &nodes, &mut by(Rule::Weighted, seed)), None);
        }
    }

    #[test]
    fn round_robin_gives_the_allowed_datanodes_equal_shares_of_the_parity() {
        let (nodes, mut pick, mut shares) = (cluster(1, 4), by(Rule::RoundRobin, 0), BTreeMap::<u64, u8>::new());
        for _ in 0..60 {
            let homes = homes(&[vec![NodeId(0)]], 1, 100, &nodes, &mut pick).unwrap();
            *shares.entry(homes[1].0).or_default() += 1;
        }
        assert_eq!(shares, (2..8).map(|node| (node, 10)).collect::<BTreeMap<u64, u8>>());
    }

    #[test]
    fn existing_replicas_are_preferred_and_too_few_machines_are_refused() {
        let holders = [vec![NodeId(0), NodeId(2)], vec![NodeId(1)]];
        assert_eq!(
            homes(&holders, 1, 100, &cluster(1, 5), &mut by(Rule::Weighted, 1)).unwrap()[..2],
            [NodeId(2), NodeId(1)]
        );
        assert_eq!(homes(&holders, 1, 100, &cluster(1, 2), &mut by(Rule::Weighted, 1)), None);
    }

    #[test]
    fn a_full_datanode_can_be_the_home_of_a_chunk_that_it_has() {
        let mut nodes: Vec<NodeView> = cluster(1, 3).into_iter().step_by(2).collect();
        nodes[..2].iter_mut().for_each(|node| node.free_bytes = 0);
        let all = vec![NodeId(0), NodeId(2), NodeId(4)];
        for seed in 0..20 {
            let homes = homes(&[all.clone(), all.clone()], 1, 100, &nodes, &mut by(Rule::Weighted, seed));
            assert_eq!(homes.map(|homes| homes[2]), Some(NodeId(4)));
        }
        assert_eq!(homes(&[all], 2, 100, &nodes, &mut by(Rule::Weighted, 1)), None);
    }

    #[test]
    fn a_member_leaves_a_shared_machine_or_rack_if_there_is_a_better_one() {
        let moved_to = |at: [u64; 3], racks| {
            let nodes = cluster(racks, 3);
            better_home(&at.map(NodeId), 100, &nodes, &mut by(Rule::Weighted, 1))
                .map(|(_, node)| nodes[node.0 as usize].place.clone())
        };
        assert_eq!(moved_to([0, 1, 2], 1), Some(place(0, 2)));
        assert_eq!(moved_to([0, 2, 4], 1), None);
        assert_eq!(moved_to([0, 2, 6], 3).unwrap().rack, place(2, 0).rack);
        assert_eq!(moved_to([0, 2, 6], 2), None);
    }
}
