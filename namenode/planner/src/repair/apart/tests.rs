use std::collections::BTreeSet;
use std::sync::Arc;

use dfs_meta::state::rows::{ChunkRow, ChunkState};
use dfs_proto::msg::admin::Liveness;
use dfs_proto::msg::placement::ClassState;
use dfs_proto::placement::Rule;
use dfs_proto::{ChunkId, Epoch};
use proptest::prelude::*;

use super::*;
use crate::erasure::Siblings;
use crate::erasure::mains::Holders;
use crate::placement::score;
use crate::repair::{ClassJudge, Placing, Plan, Policy, plan};
use crate::testing::place;

const LEN: u32 = 100;
const CAPACITY: u64 = 10_000;

/// One 2+2 stripe whose chunks 1 to 4 have their homes on the datanodes 1 to 4. Plans are carried out at once.
struct World {
    nodes: Vec<NodeView>,
    replicas: [Vec<NodeId>; 4],
    /// The target of the data chunks: 2 while a backup needs their spare replicas.
    target: u8,
    state: StripeState,
    placing: Placing,
    policy: Policy,
}

impl World {
    /// Datanodes 1, 2, ... on these machines of one rack. The data chunks have spare replicas on the datanodes `spares`.
    fn new(machines: &[u8], spares: [u64; 2]) -> World {
        let replicas = [vec![1, spares[0]], vec![2, spares[1]], vec![3], vec![4]];
        let mut world = World {
            nodes: Vec::new(),
            replicas: replicas.map(|nodes| nodes.into_iter().map(NodeId).collect()),
            target: 2,
            state: StripeState::Coded,
            placing: Placing::Anywhere,
            policy: Policy::default(),
        };
        machines.iter().for_each(|machine| world.add(1, *machine));
        world
    }

    fn add(&mut self, rack: u8, machine: u8) {
        self.nodes.push(NodeView {
            node: NodeId(self.nodes.len() as u64 + 1),
            liveness: Liveness::Live,
            since_ms: 0,
            free_bytes: CAPACITY / 2,
            total_bytes: CAPACITY,
            most_free_bytes: CAPACITY,
            writable: true,
            excused: false,
            scanned: true,
            place: place(rack, machine),
        });
    }

    fn node(&mut self, id: u64) -> &mut NodeView {
        &mut self.nodes[id as usize - 1]
    }

    fn set_class(&mut self, nodes: &[u64]) {
        let space = Arc::new(nodes.iter().map(|node| (NodeId(*node), CAPACITY)).collect());
        self.placing = Placing::Class { class: "ssd".parse().unwrap(), space, refused: Vec::new() };
    }

    fn holds(&self, id: u64) -> bool {
        self.replicas.iter().flatten().any(|node| node.0 == id)
    }

    fn chunks(&self) -> Vec<ChunkView> {
        let view = |node: &NodeId| &self.nodes[node.0 as usize - 1];
        let holders = |at: usize| Holders {
            chunk: ChunkId(at as u64 + 1),
            target: if at < 2 { self.target } else { 1 },
            home: NodeId(at as u64 + 1),
            all: self.replicas[at].clone(),
            arriving: Vec::new(),
            good: self.replicas[at].iter().copied().filter(|node| view(node).liveness == Liveness::Live).collect(),
        };
        let members: Vec<Holders> = (0..4).map(holders).collect();
        let lost: Vec<ChunkId> = members.iter().filter(|at| at.good.is_empty()).map(|member| member.chunk).collect();
        let chunk = |(own, member): (usize, &Holders)| {
            let siblings = Siblings {
                stripe: ChunkId(3),
                state: self.state,
                members: members.clone(),
                own,
                sources: members.iter().filter_map(|member| member.good.first().copied()).collect(),
                lost: lost.clone(),
                margin: 2_u8.checked_sub(lost.len() as u8),
                may_heal: false,
            };
            let (state, target, replicas) = (ChunkState::Sealed, member.target, member.all.clone());
            let row = ChunkRow { state, epoch: Epoch(2), len: LEN, live_bytes: LEN.into(), target, replicas };
            ChunkView {
                stripe: Some(siblings),
                leaving: member.all.iter().copied().filter(|node| !view(node).writable).collect(),
                placing: self.placing.clone(),
                ..ChunkView::of(member.chunk, row)
            }
        };
        members.iter().enumerate().map(chunk).collect()
    }

    fn plan(&self) -> Plan {
        let is_live = |node: &NodeId| self.nodes[node.0 as usize - 1].liveness == Liveness::Live;
        let is_well = |at: &ChunkView| at.is_undisturbed() && at.leaving.is_empty() && at.replicas.iter().all(is_live);
        let (movable, needy): (Vec<_>, Vec<_>) = self.chunks().into_iter().partition(is_well);
        plan(&needy, &movable, &self.nodes, &self.policy)
    }

    /// Carries out plans until one changes nothing, and returns its wait reasons.
    fn settle(&mut self) -> Vec<Reason> {
        for _ in 0..200 {
            let (plan, before) = (self.plan(), self.machines());
            if plan.copies.is_empty() && plan.drops.is_empty() {
                return plan.waits.iter().map(|wait| wait.reason).collect();
            }
            for copy in &plan.copies {
                self.replicas[copy.chunk.0 as usize - 1].push(copy.target);
                self.node(copy.target.0).free_bytes -= u64::from(LEN);
            }
            for drop in &plan.drops {
                self.replicas[drop.chunk.0 as usize - 1].retain(|node| *node != drop.node);
                self.node(drop.node.0).free_bytes += u64::from(LEN);
            }
            assert!(self.machines() >= before, "{plan:?} left {:?}", self.replicas);
        }
        panic!("the planner does not come to an end: {:?}", self.replicas);
    }

    /// The most machines that one live replica of each member can be on.
    fn machines(&self) -> usize {
        let mut choices = vec![BTreeSet::new()];
        for replicas in &self.replicas {
            let views = replicas.iter().map(|node| &self.nodes[node.0 as usize - 1]);
            let mut next = choices.clone();
            for view in views.filter(|view| view.liveness == Liveness::Live) {
                next.extend(choices.iter().map(|set| set.iter().copied().chain([view.place.machine]).collect()));
            }
            choices = next;
        }
        choices.iter().map(BTreeSet::len).max().unwrap_or(0)
    }

    fn expect_whole(&mut self) {
        assert_eq!(self.settle(), [], "{:?}", self.replicas);
        let (counts, target) = (self.replicas.each_ref().map(Vec::len), usize::from(self.target));
        assert_eq!((counts, self.machines()), ([target, target, 1, 1], 4), "{:?}", self.replicas);
    }

    fn remove_backup(&mut self) {
        self.target = 1;
        self.expect_whole();
    }
}

#[test]
fn a_spare_replica_on_the_only_free_machine_replaces_a_home_that_leaves_or_dies() {
    for dies in [false, true] {
        let mut world = World::new(&[1, 2, 3, 4, 5], [5, 3]);
        match dies {
            true => world.node(1).liveness = Liveness::Dead,
            false => world.node(1).writable = false,
        }
        world.expect_whole();
        assert!(!world.holds(1));
        world.remove_backup();
        assert_eq!(world.replicas[0], [NodeId(5)]);
    }
}

#[test]
fn after_a_home_is_replaced_a_new_spare_may_still_lie_beside_another_member() {
    let mut world = World::new(&[1, 2, 3, 4, 5, 6], [3, 4]);
    for leaving in [1, 3] {
        world.node(leaving).writable = false;
        world.expect_whole();
        assert!(!world.holds(leaving));
    }
    world.remove_backup();
}

#[test]
fn a_home_stays_on_a_leaving_datanode_until_another_machine_has_the_chunk() {
    let mut world = World::new(&[1, 2, 3, 4], [3, 4]);
    world.node(1).writable = false;
    for target in [2, 1] {
        world.target = target;
        assert_eq!(world.settle(), [Reason::NoMachineOutsideStripe]);
        assert!(world.holds(1));
    }
    world.add(1, 5);
    world.expect_whole();
    assert_eq!(world.replicas[0], [NodeId(5)]);
}

#[test]
fn no_replica_is_dropped_in_expectation_of_a_copy_that_may_fail() {
    let mut world = World::new(&[1, 2, 3, 4, 5], [3, 4]);
    (world.node(1).writable, world.target) = (false, 1);
    let plan = world.plan();
    assert_eq!(plan.copies.iter().map(|copy| (copy.chunk.0, copy.target.0)).collect::<Vec<_>>(), [(1, 5)]);
    assert_eq!(plan.drops.iter().map(|drop| (drop.chunk.0, drop.node.0)).collect::<Vec<_>>(), [(2, 4)]);
}

#[test]
fn two_members_do_not_both_keep_their_spare_replicas_on_one_machine() {
    let mut world = World::new(&[1, 2, 3, 4, 5, 5], [5, 6]);
    world.policy.uneven_above = None;
    (1..=2).for_each(|node| world.node(node).free_bytes = 0);
    world.remove_backup();
    assert_eq!(world.replicas[..2], [vec![NodeId(5)], vec![NodeId(2)]]);
}

#[test]
fn the_balancer_moves_a_main_replica_but_not_into_a_more_crowded_rack() {
    for (rack, moves) in [(2, true), (1, false)] {
        let mut world = World::new(&[1, 2, 3, 4], [3, 4]);
        world.add(rack, 5);
        (world.node(1).free_bytes, world.node(1).place) = (0, place(2, 1));
        world.node(2).place = place(3, 2);
        world.expect_whole();
        assert_eq!(world.holds(1), !moves, "{:?}", world.replicas);
        world.remove_backup();
    }
}

#[test]
fn a_stripe_with_spare_replicas_moves_to_its_class_if_that_has_enough_machines() {
    let mut world = World::new(&[1, 2, 3, 4, 5, 6, 7, 8], [3, 4]);
    world.set_class(&[2, 3, 4]);
    world.expect_whole();
    assert_eq!(ClassJudge::new(&world.nodes, &world.policy).state(&world.chunks()[0]), ClassState::Full);
    world.set_class(&[5, 6, 7, 8]);
    world.expect_whole();
    assert!((1..=4).all(|node| !world.holds(node)), "{:?}", world.replicas);
    world.remove_backup();
}

#[test]
fn the_members_of_a_dissolving_stripe_stay_apart_where_possible() {
    let dissolving = |machines: &[u8]| {
        let mut world = World::new(machines, [0, 0]);
        world.replicas = [1, 2, 3, 4].map(|node| vec![NodeId(node)]);
        (world.state, world.target) = (StripeState::Dissolving, 1);
        world.node(1).free_bytes = CAPACITY;
        world
    };
    assert_eq!(dissolving(&[1, 2, 3, 4]).plan().copies, [], "the balancer would fill datanode 1");
    for (machines, target) in [(&[1, 2, 3, 4, 5][..], 5), (&[1, 2, 3, 4][..], 1)] {
        let mut world = dissolving(machines);
        world.node(4).liveness = Liveness::Dead;
        assert_eq!(world.plan().copies[0].target, NodeId(target));
    }
}

#[test]
fn rebuilds_and_class_moves_follow_the_hash_among_the_allowed_datanodes() {
    let highest = |nodes: &[u64]| {
        let score = |node: &NodeId| score(ChunkId(4), *node, CAPACITY);
        nodes.iter().copied().map(NodeId).max_by(|a, b| score(a).total_cmp(&score(b))).unwrap()
    };
    for (dies, has_class) in [(true, false), (true, true), (false, true)] {
        let mut world = World::new(&(1..=20).collect::<Vec<_>>(), [2, 3]);
        (world.policy.rule, world.policy.uneven_above) = (Rule::Rendezvous, None);
        let mut allowed: Vec<u64> = (5..=20).collect();
        if has_class {
            let best = highest(&allowed);
            allowed.retain(|node| *node != best.0);
            world.set_class(&[&[1, 2, 3][..], &allowed[..]].concat());
        }
        if dies {
            world.node(4).liveness = Liveness::Dead;
        }
        // By free space this datanode would be the last choice.
        world.node(highest(&allowed).0).free_bytes = CAPACITY / 4;
        world.expect_whole();
        assert_eq!(world.replicas[3], [highest(&allowed)]);
    }
}

proptest! {
    #[test]
    fn the_members_end_on_different_machines_whatever_happens_while_they_have_spare_replicas(
        racks in 1..4u8,
        spares in (2..=5u64, 3..=5u64),
        events in prop::collection::vec((0..5u8, 0..8usize, 0..CAPACITY / 2), 0..8),
    ) {
        let mut world = World::new(&[], [spares.0, spares.1]);
        (1..=5).for_each(|machine| world.add(machine % racks, machine));
        for (machine, (event, index, free_bytes)) in (6..).zip(events) {
            let serving = world.nodes.iter().filter(|node| node.liveness == Liveness::Live && node.writable);
            let serving: Vec<u64> = serving.map(|node| node.node.0).collect();
            let node = serving[index % serving.len()];
            // Four machines are the least that the stripe needs.
            if event < 2 && serving.len() == 4 {
                world.add(machine % racks, machine);
            }
            match event {
                0 => world.node(node).liveness = Liveness::Dead,
                1 => world.node(node).writable = false,
                2 => world.node(node).free_bytes = 1000 + free_bytes,
                3 => world.set_class(&serving.iter().copied().filter(|other| *other != node).collect::<Vec<_>>()),
                _ => world.target = 1,
            }
            world.expect_whole();
            prop_assert!(event > 1 || !world.holds(node));
        }
        world.remove_backup();
    }
}
