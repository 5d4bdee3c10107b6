//! Injects one fault at a time. The cluster must hide each of them from the workloads.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use dfs_cluster::fault::{damage, process};
use dfs_cluster::{Dice, DiskReplica, Fault, is_alive, replicas_of};
use rustix::process::{Signal, kill_process};

use super::bed::{Bed, DEADLINE, GATEWAYS, is_measured};
use super::links::Links;
use super::report::Report;

/// Long enough for the leader to declare a datanode dead.
const NODE_FAULT_MAX_S: u64 = 14;

/// Well within a session lease: a client that loses its session may fail calls.
const CLIENT_FAULT_MAX_S: u64 = 4;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
enum Kind {
    KillNamenode,
    KillDatanode,
    PauseLeader,
    PauseDatanode,
    IsolateNode,
    LosePackets,
    CorruptReplica,
    PauseClient,
    HandOverMount,
    KillMount,
}

const KINDS: [Kind; 10] = [
    Kind::KillNamenode,
    Kind::KillDatanode,
    Kind::PauseLeader,
    Kind::PauseDatanode,
    Kind::IsolateNode,
    Kind::LosePackets,
    Kind::CorruptReplica,
    Kind::PauseClient,
    Kind::HandOverMount,
    Kind::KillMount,
];

pub fn run(bed: &Bed, report: &Report, mut dice: Dice) -> Result<()> {
    let links = Links::of(bed)?;
    // The network faults depend on the number of groups, so they come first, where even a short run reaches them.
    let (mut counts, mut due) = (BTreeMap::<Kind, u64>::new(), vec![Kind::IsolateNode, Kind::LosePackets]);
    while report.wait(Duration::from_secs(dice.between(15, 35))) {
        // Each round has every kind once, so that the quarters of a run are comparable.
        if due.is_empty() {
            due.extend(KINDS);
            dice.shuffle(&mut due);
        }
        let kind = due.remove(0);
        inject(kind, bed, &links, report, &mut Dice::new(dice.throw())).with_context(|| format!("{kind:?}"))?;
        *counts.entry(kind).or_default() += 1;
        for name in bed.processes() {
            ensure!(is_alive(bed.pid(&name)?), "{name} has exited:\n{}", bed.cluster.log_tail(&name, 5));
        }
        // A second fault before the repair could exceed what the cluster is meant to survive.
        bed.cluster.wait_healthy(DEADLINE).with_context(|| format!("after {kind:?}"))?;
    }
    println!("{} faults: {counts:?}", counts.values().sum::<u64>());
    Ok(())
}

fn inject(kind: Kind, bed: &Bed, links: &Links<'_>, report: &Report, dice: &mut Dice) -> Result<()> {
    let cluster = &bed.cluster;
    let unmeasured = |names: Vec<String>| names.into_iter().filter(|name| !is_measured(name)).collect();
    let targets: Vec<String> = match kind {
        Kind::KillNamenode => unmeasured(bed.size.namenodes()),
        Kind::KillDatanode => unmeasured(cluster.datanodes()),
        Kind::HandOverMount | Kind::KillMount => unmeasured(bed.size.mount_names()),
        Kind::PauseLeader => vec![dice.pick(&bed.size.groups()).leader(bed)?],
        Kind::PauseDatanode | Kind::CorruptReplica => cluster.datanodes(),
        Kind::IsolateNode => bed.nodes(),
        Kind::LosePackets => vec!["all links".to_owned()],
        Kind::PauseClient => bed.clients(),
    };
    let target = dice.pick(&targets);
    let only_target = std::slice::from_ref(target);
    report.log(&format!("{kind:?}: {target}"));
    let fault = match kind {
        Kind::KillNamenode | Kind::KillDatanode => process::kill(cluster, only_target)?,
        Kind::PauseLeader | Kind::PauseDatanode | Kind::PauseClient => pause(bed, target)?,
        Kind::IsolateNode => links.isolate(target)?,
        Kind::LosePackets => links.lose(dice.between(1, 5))?,
        Kind::CorruptReplica => return corrupt(bed, target, report, dice),
        Kind::HandOverMount => return bed.dfs(&format!("mount --hand-over {target}")).map(drop),
        Kind::KillMount => {
            let _reserved = bed.reserve_mounts();
            return process::kill(cluster, only_target)?.undo();
        }
    };
    let longest_s = if kind == Kind::PauseClient { CLIENT_FAULT_MAX_S } else { NODE_FAULT_MAX_S };
    report.wait(Duration::from_secs(dice.between(1, longest_s)));
    fault.undo()
}

fn pause<'a>(bed: &'a Bed, name: &str) -> Result<Fault<'a>> {
    if !GATEWAYS.contains(&name) {
        return process::pause(&bed.cluster, name);
    }
    let pid = bed.pid(name)?;
    process::suspend(pid)?;
    Ok(Fault::new(format!("kill -STOP {name}"), move || Ok(kill_process(pid, Signal::CONT)?)))
}

/// Flips a bit of a replica, and scrubs the datanode.
fn corrupt(bed: &Bed, node: &str, report: &Report, dice: &mut Dice) -> Result<()> {
    // `damage` knows only the uncompressed format, which has an index of 1 MiB before the data.
    let is_plain = |it: &DiskReplica| it.path.metadata().is_ok_and(|file| file.len() > it.len_bytes + (1 << 20));
    let mut replicas = replicas_of(&bed.cluster, node)?;
    dice.shuffle(&mut replicas);
    match replicas.iter().find(|replica| replica.sealed && replica.len_bytes > 0 && is_plain(replica)) {
        Some(replica) => report.log(&damage::damage(replica, damage::Damage::FlippedBit, dice)?),
        None => report.log(&format!("{node} has no uncompressed replica to corrupt")),
    }
    // The exit code may report the damage. The final check fails if a damaged replica remains.
    let scrub = bed.cluster.output_within(["scrub", "--quiet", "--now", "--wait", node], DEADLINE)?;
    ensure!(scrub.status.code().is_some(), "the scrub did not finish within {DEADLINE:?}");
    Ok(())
}
