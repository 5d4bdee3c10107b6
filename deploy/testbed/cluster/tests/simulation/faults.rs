//! The faults of the simulation: partitions of every shape, slow links, and nodes that stop and return.

use std::net::IpAddr;
use std::time::Duration;

use dfs_cluster::Dice;
use tokio::time::sleep;

use crate::bed::Bed;

#[derive(Clone, Copy, PartialEq, Debug)]
pub enum Shape {
    /// The leader is isolated in both directions.
    LeaderAlone,
    /// Like `LeaderAlone`, but one client is on the leader's side.
    LeaderAndClient,
    /// The leader can send, but receives nothing.
    LeaderDeaf,
    LeaderMute,
    /// The leader is cut off only from the other namenodes.
    LeaderAmongNamenodes,
    /// Pairs of machines cannot reach each other, in one direction or both.
    PairsApart,
    /// The machines are split into two groups.
    TwoParts,
    /// Links are cut one after the other, and restored in another order.
    OneByOne,
    ClientAlone,
    /// Cut off at first, and then behind firewalls that admit only replies.
    DatanodesAlone,
    SlowLinks,
    /// A namenode stops cleanly.
    NamenodeStops,
    DatanodeStops,
    /// The leader stops without notifying any other node.
    LeaderVanishes,
    DatanodeVanishes,
    /// All namenodes stop at once.
    NamenodesStop,
}

pub const SHAPES: [Shape; 16] = [
    Shape::LeaderAlone,
    Shape::LeaderAndClient,
    Shape::LeaderDeaf,
    Shape::LeaderMute,
    Shape::LeaderAmongNamenodes,
    Shape::PairsApart,
    Shape::TwoParts,
    Shape::OneByOne,
    Shape::ClientAlone,
    Shape::DatanodesAlone,
    Shape::SlowLinks,
    Shape::NamenodeStops,
    Shape::DatanodeStops,
    Shape::LeaderVanishes,
    Shape::DatanodeVanishes,
    Shape::NamenodesStop,
];

impl Shape {
    pub fn stops_nodes(self) -> bool {
        use Shape::*;
        matches!(self, NamenodeStops | DatanodeStops | LeaderVanishes | DatanodeVanishes | NamenodesStop)
    }
}

/// Injects a fault, and undoes it after `hold`.
pub async fn inflict(bed: &mut Bed, shape: Shape, hold: Duration, dice: &mut Dice) {
    let leader = bed.leader().await;
    let leading = bed.nodes[leader].ip;
    let all = bed.machines();
    let clients: Vec<IpAddr> = bed.clients.iter().map(|client| client.ip).collect();
    let of_kind = |namenodes: bool| -> Vec<usize> {
        (0..bed.nodes.len()).filter(|index| bed.nodes[*index].is_namenode() == namenodes).collect()
    };
    let (namenodes, datanodes) = (of_kind(true), of_kind(false));
    match shape {
        Shape::LeaderAlone => part(bed, &[leading], &all, true, true),
        Shape::LeaderAndClient => part(bed, &[leading, *dice.pick(&clients)], &all, true, true),
        Shape::LeaderDeaf => part(bed, &[leading], &all, false, true),
        Shape::LeaderMute => part(bed, &[leading], &all, true, false),
        Shape::LeaderAmongNamenodes => {
            let others: Vec<IpAddr> = namenodes.iter().map(|index| bed.nodes[*index].ip).collect();
            part(bed, &[leading], &others, true, true);
        }
        Shape::PairsApart => {
            for _ in 0..dice.between(2, 6) {
                let (one, other) = (*dice.pick(&all), *dice.pick(&all));
                let both = dice.one_in(2);
                part(bed, &[one], &[other], true, both);
            }
        }
        Shape::TwoParts => part(bed, &dice.some(&all), &all, true, true),
        Shape::OneByOne => return one_by_one(bed, &all, hold, dice).await,
        Shape::ClientAlone => part(bed, &[*dice.pick(&clients)], &all, true, true),
        Shape::DatanodesAlone => {
            let some: Vec<IpAddr> = dice.some(&datanodes).iter().map(|index| bed.nodes[*index].ip).collect();
            part(bed, &some, &all, true, true);
            // In the second half their heartbeats arrive again.
            sleep(hold / 2).await;
            bed.fabric.mend_all();
            some.iter().for_each(|machine| bed.fabric.admit_only_replies(*machine, &[]));
            sleep(hold / 2).await;
            return bed.fabric.mend_all();
        }
        Shape::SlowLinks => {
            for from in &all {
                for to in &all {
                    if dice.one_in(3) {
                        let least = Duration::from_millis(dice.between(5, 150));
                        bed.fabric.delay(*from, *to, least..3 * least);
                    }
                }
            }
        }
        Shape::NamenodeStops => return stop(bed, &[*dice.pick(&namenodes)], false, hold).await,
        Shape::DatanodeStops => return stop(bed, &[*dice.pick(&datanodes)], false, hold).await,
        Shape::LeaderVanishes => return stop(bed, &[leader], true, hold).await,
        Shape::DatanodeVanishes => return stop(bed, &[*dice.pick(&datanodes)], true, hold).await,
        Shape::NamenodesStop => return stop(bed, &namenodes, dice.one_in(2), hold.min(Duration::from_secs(20))).await,
    }
    sleep(hold).await;
    bed.fabric.mend_all();
    bed.fabric.delay_as_usual();
}

/// Cuts `some` off from all other machines, for outgoing traffic, incoming traffic or both.
pub fn part(bed: &Bed, some: &[IpAddr], all: &[IpAddr], out: bool, in_: bool) {
    for one in some {
        for other in all.iter().filter(|other| !some.contains(other)) {
            if out {
                bed.fabric.cut(*one, *other);
            }
            if in_ {
                bed.fabric.cut(*other, *one);
            }
        }
    }
}

async fn one_by_one(bed: &mut Bed, all: &[IpAddr], hold: Duration, dice: &mut Dice) {
    let mut links: Vec<(IpAddr, IpAddr)> = (0..24).map(|_| (*dice.pick(all), *dice.pick(all))).collect();
    links.retain(|(from, to)| from != to);
    let pause = hold / (2 * links.len().max(1) as u32);
    for (from, to) in &links {
        bed.fabric.cut(*from, *to);
        sleep(pause).await;
    }
    dice.shuffle(&mut links);
    for (from, to) in &links {
        bed.fabric.mend(*from, *to);
        sleep(pause).await;
    }
    bed.fabric.mend_all();
}

/// Stops nodes, and restarts them after `hold`. With `vanish`, a node is cut off first, so that its shutdown messages
/// do not arrive.
async fn stop(bed: &mut Bed, nodes: &[usize], vanish: bool, hold: Duration) {
    let all = bed.machines();
    if vanish {
        let gone: Vec<IpAddr> = nodes.iter().map(|index| bed.nodes[*index].ip).collect();
        part(bed, &gone, &all, true, true);
    }
    for index in nodes {
        bed.stop_node(*index).await;
    }
    sleep(hold).await;
    bed.fabric.mend_all();
    for index in nodes {
        bed.start_node(*index);
    }
}
