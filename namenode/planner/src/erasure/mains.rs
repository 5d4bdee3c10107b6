//! Finds the replicas that keep the members of a stripe on different machines.
//!
//! A member has several replicas while it moves, and while it keeps a spare one for backups. Its *main* replica is the
//! one that has a machine to itself among the main replicas of the stripe. No row records which one that is: it follows
//! from a maximum matching of members to machines. A new replica never makes that matching smaller, and the planner
//! drops none that would.

use dfs_meta::state::spread::{Crowd, Place};
use dfs_proto::{ChunkId, NodeId};

use super::form::share_machine;

/// A datanode and its place.
pub type Site<'a> = (NodeId, &'a Place);

/// The datanodes that have or are receiving one member.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Holders {
    pub chunk: ChunkId,
    /// The number of replicas that the member is to keep.
    pub target: u8,
    /// The datanode that was chosen for it when the stripe was formed.
    pub home: NodeId,
    pub all: Vec<NodeId>,
    /// Those of `all` that can have its main replica.
    pub good: Vec<NodeId>,
    /// The targets of its copies in flight.
    pub arriving: Vec<NodeId>,
}

/// The other members of a stripe, as one member has to respect them. The default has none.
#[derive(Default, Debug)]
pub struct Neighbours<'a> {
    /// Whether the member has a replica on a machine that no other member needs.
    pub is_apart: bool,
    mains: Vec<Site<'a>>,
    /// `mains`, and where the members without one may get it: by a copy, a rebuild in place or the return of a datanode.
    places: Vec<Site<'a>>,
    /// `mains`, and all replicas of the members that will keep only one.
    taken: Vec<Site<'a>>,
}

impl<'a> Neighbours<'a> {
    /// `own` is the member's position. `place` returns `None` for an unknown datanode.
    pub fn of(members: &[Holders], own: usize, place: &dyn Fn(NodeId) -> Option<&'a Place>) -> Neighbours<'a> {
        let mut found = Neighbours::default();
        for (at, (member, main)) in members.iter().zip(mains(members, Some(own), place)).enumerate() {
            if at == own {
                found.is_apart = main.is_some();
                continue;
            }
            let claimed = match member.target {
                1 => [sites(&member.all, place), sites(&member.arriving, place)].concat(),
                _ => Vec::new(),
            };
            found.mains.extend(main);
            match main {
                Some(main) => found.places.push(main),
                None if claimed.is_empty() => found.places.extend(sites(&member.arriving, place)),
                None => found.places.extend(&claimed),
            }
            found.taken.extend(main.into_iter().chain(claimed));
        }
        found
    }

    pub fn is_empty(&self) -> bool {
        self.taken.is_empty()
    }

    /// Whether a new main replica must not go to this datanode.
    pub fn bars(&self, site: Site<'_>) -> bool {
        is_beside(site, &self.taken)
    }

    /// How close a replica on this datanode is to the other members. Less is better.
    pub fn closeness(&self, site: Site<'_>) -> (bool, bool, Crowd) {
        let crowd = site.1.crowd(self.places.iter().map(|other| other.1));
        (is_beside(site, &self.mains), is_beside(site, &self.places), crowd)
    }

    /// The datanodes that count for the spread over racks.
    pub fn nodes(&self) -> impl Iterator<Item = NodeId> {
        self.places.iter().map(|site| site.0)
    }
}

/// The main replica of each member, for as many members as possible. The member `last` gets one only if no other member
/// has to go without.
pub fn mains<'a>(
    members: &[Holders],
    last: Option<usize>,
    place: &dyn Fn(NodeId) -> Option<&'a Place>,
) -> Vec<Option<Site<'a>>> {
    let candidates: Vec<Vec<Site<'a>>> = members.iter().map(|member| sites(&member.good, place)).collect();
    let has_choice = |at: usize| candidates[at].len() > 1 && !members[at].good.contains(&members[at].home);
    let mut order: Vec<usize> = (0..members.len()).collect();
    order.sort_by_key(|at| (Some(*at) == last, has_choice(*at)));
    let mut matching = Matching { members, candidates: &candidates, mains: vec![None; members.len()] };
    for member in order {
        matching.assign(member, &mut Vec::new());
    }
    matching.mains
}

struct Matching<'s, 'a> {
    members: &'s [Holders],
    candidates: &'s [Vec<Site<'a>>],
    mains: Vec<Option<Site<'a>>>,
}

impl Matching<'_, '_> {
    /// Gives a member a free machine, or one whose owner can take another (an augmenting path).
    fn assign(&mut self, member: usize, visited: &mut Vec<usize>) -> bool {
        let candidates = self.candidates;
        let free = candidates[member].iter().copied().filter(|site| self.owner(*site).is_none());
        if let Some(site) = free.min_by(|a, b| self.rank(member, *a).cmp(&self.rank(member, *b))) {
            self.mains[member] = Some(site);
            return true;
        }
        visited.push(member);
        for site in candidates[member].iter().copied() {
            if let Some(owner) = self.owner(site)
                && !visited.contains(&owner)
                && self.assign(owner, visited)
            {
                self.mains[member] = Some(site);
                return true;
            }
        }
        false
    }

    fn owner(&self, site: Site<'_>) -> Option<usize> {
        self.mains.iter().position(|main| main.is_some_and(|main| share_machine(main, site)))
    }

    /// Among free machines a member prefers its home, then one without another member's replica, then the emptiest rack.
    fn rank(&self, member: usize, site: Site<'_>) -> (bool, bool, Crowd) {
        let is_contested = self.candidates.iter().enumerate().any(|(at, sites)| at != member && is_beside(site, sites));
        (
            site.0 != self.members[member].home,
            is_contested,
            site.1.crowd(self.mains.iter().flatten().map(|main| main.1)),
        )
    }
}

fn sites<'a>(nodes: &[NodeId], place: &dyn Fn(NodeId) -> Option<&'a Place>) -> Vec<Site<'a>> {
    nodes.iter().filter_map(|node| Some((*node, place(*node)?))).collect()
}

fn is_beside(site: Site<'_>, others: &[Site<'_>]) -> bool {
    others.iter().any(|other| share_machine(site, *other))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use proptest::prelude::*;

    use super::*;
    use crate::testing::place;

    /// The most members that can have machines of their own, by trying every choice. Datanodes 2n and 2n+1 share one.
    fn most(members: &[Vec<u64>], used: &BTreeSet<u64>) -> usize {
        let Some((first, rest)) = members.split_first() else { return 0 };
        let free = first.iter().map(|node| node / 2).filter(|machine| !used.contains(machine));
        let with = free.map(|machine| 1 + most(rest, &used.iter().copied().chain([machine]).collect()));
        with.max().unwrap_or(0).max(most(rest, used))
    }

    proptest! {
        #[test]
        fn as_many_members_as_possible_get_a_machine_of_their_own(
            nodes in prop::collection::vec(prop::collection::vec(0..10u64, 0..4), 1..6),
        ) {
            let places: Vec<Place> = (0..10).map(|node| place(node / 4, node / 2)).collect();
            let place_of = |node: NodeId| places.get(node.0 as usize);
            let holders = |nodes: &Vec<u64>| {
                let all: Vec<NodeId> = nodes.iter().copied().map(NodeId).collect();
                Holders { chunk: ChunkId(1), target: 2, home: NodeId(0), good: all.clone(), all, arriving: Vec::new() }
            };
            let members: Vec<Holders> = nodes.iter().map(holders).collect();
            let machines: BTreeSet<u64> = mains(&members, None, &place_of).iter().flatten().map(|site| site.0.0 / 2).collect();
            let none = BTreeSet::new();
            prop_assert_eq!(machines.len(), most(&nodes, &none));
            let adds_a_machine = most(&nodes, &none) > most(&nodes[1..], &none);
            prop_assert_eq!(Neighbours::of(&members, 0, &place_of).is_apart, adds_a_machine);
        }
    }
}
