//! The rows in which nodes stop while the mount keeps running.

use std::thread;

use dfs_cluster::Cluster;
use dfs_cluster::fault::{Fault, process};
use rustix::process::Signal;

use super::programs::Programs;
use super::{LEASE, survive};
use crate::bed::{Bed, Case, DEADLINE, cases};
use crate::mounting::wait_until;

pub const ROWS: &[Case] = cases![all_nodes_restart_and_then_the_leader_stops_with_a_datanode];

pub const LONG_ROWS: &[Case] =
    cases![the_leader_stops, a_datanode_stops, all_nodes_get_sigterm_and_return_after_the_lease];

const SIGNALS: [Signal; 3] = [Signal::TERM, Signal::KILL, Signal::STOP];

/// Sends the signal to all these nodes together. Undoing the fault resumes or restarts them.
pub fn stop<'a>(cluster: &'a Cluster, nodes: Vec<String>, signal: Signal) -> Fault<'a> {
    let what = format!("{signal:?} to {}", nodes.join(" "));
    eprintln!("sending {what}");
    if signal == Signal::STOP {
        let paused: Vec<_> = nodes.iter().map(|node| process::pause(cluster, node).unwrap()).collect();
        return Fault::new(what, move || paused.into_iter().try_for_each(Fault::undo));
    }
    nodes.iter().for_each(|node| cluster.signal(node, signal).unwrap());
    wait_until("the nodes end", || !nodes.iter().any(|node| cluster.is_running(node)));
    Fault::new(what, move || nodes.iter().try_for_each(|node| cluster.start(node)))
}

/// Stops nodes with each signal in turn, and the programs must carry on without them. `choose` selects the nodes from
/// the current leader and a datanode. The datanode differs each time, because the mount may still avoid the last one.
fn stop_in_each_way(cluster: &Cluster, mut programs: Programs<'_>, choose: fn(String, String) -> Vec<String>) {
    for (signal, datanode) in SIGNALS.into_iter().zip(cluster.datanodes()) {
        cluster.wait_caught_up(DEADLINE).unwrap();
        let stopped = stop(cluster, choose(cluster.leader(DEADLINE).unwrap(), datanode), signal);
        programs.expect_to_continue();
        stopped.undo().unwrap();
    }
    programs.expect_to_survive();
}

fn all_nodes_restart_and_then_the_leader_stops_with_a_datanode(bed: &Bed) {
    let mut programs = Programs::start(bed, "nodes");
    stop(&bed.cluster, bed.cluster.nodes(), Signal::KILL).undo().unwrap();
    programs.expect_to_continue();
    stop_in_each_way(&bed.cluster, programs, |leader, datanode| vec![leader, datanode]);
}

fn the_leader_stops(bed: &Bed) {
    stop_in_each_way(&bed.cluster, Programs::start(bed, "leader"), |leader, _| vec![leader]);
}

fn a_datanode_stops(bed: &Bed) {
    stop_in_each_way(&bed.cluster, Programs::start(bed, "datanode"), |_, datanode| vec![datanode]);
}

fn all_nodes_get_sigterm_and_return_after_the_lease(bed: &Bed) {
    survive(bed, "all", || stop(&bed.cluster, bed.cluster.nodes(), Signal::TERM), || thread::sleep(LEASE * 3 / 2));
}
