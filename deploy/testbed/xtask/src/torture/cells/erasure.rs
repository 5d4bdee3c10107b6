//! E1 to E4: faults of erasure-coded data. Each cell ends with a negative control: a fault that its check must notice.

use std::fs;

use anyhow::{Context, Result};
use dfs_cluster::erasure::{self, Member, Stripe};
use dfs_cluster::fault::damage::{self, Damage};
use dfs_cluster::fault::process;
use dfs_cluster::{Invariant, check_at_rest};

use super::steps::{LogMarks, Round, Scene, Strike, at_every_step, control};
use crate::torture::run::{DEADLINE, Run, wait};

/// A step of the background work.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Step {
    Encoding,
    Verifying,
    Dropping,
    Rebuilding,
    Moving,
    Replicating,
    DeletingParity,
}

impl Step {
    const ALL: [Step; 7] = [
        Step::Encoding,
        Step::Verifying,
        Step::Dropping,
        Step::Rebuilding,
        Step::Moving,
        Step::Replicating,
        Step::DeletingParity,
    ];

    /// What a node logs when the step begins.
    fn logged(self) -> &'static str {
        match self {
            Step::Encoding => "stripe encoding started",
            Step::Verifying => "parity chunk written",
            Step::Dropping => "stripe encoded and verified",
            Step::Rebuilding => "rebuild from the stripe scheduled",
            Step::Moving => "replica copy scheduled",
            Step::Replicating => "replicating the chunks of a stripe",
            Step::DeletingParity => "stripe dissolved",
        }
    }
}

/// The files in one 2+2 stripe.
impl Scene {
    fn encode(&self, directory: &str) -> Result<()> {
        self.cluster.run(["policy", "set", directory, "--ec", "2+2", "--after", "0s"]).map(drop)
    }

    fn stripe(&self) -> Result<Stripe> {
        erasure::settle(&self.cluster, DEADLINE)?.pop().context("the files are in a stripe")
    }

    fn encoded(&mut self, round: u64) -> Result<Stripe> {
        let directory = self.write(round)?;
        self.encode(&directory)?;
        self.stripe()
    }

    /// Checks the stripe on the disks, and reads the files from its parity alone.
    fn check_encoded(&self, run: &mut Run) -> Result<()> {
        let stripe = run.verdict.hold(Invariant::ReplicasAgree, self.stripe())?;
        let killed = process::kill(&self.cluster, &nodes_of(&stripe.data))?;
        self.check_files(run)?;
        killed.undo()?;
        check_at_rest(&self.cluster, DEADLINE, &mut run.verdict).map(drop)
    }
}

fn nodes_of(members: &[Member]) -> Vec<String> {
    members.iter().flat_map(|member| member.nodes.clone()).collect()
}

pub fn kills(run: &mut Run) -> Result<()> {
    during_coding(run, Strike::Kill)
}

pub fn power_cuts(run: &mut Run) -> Result<()> {
    during_coding(run, Strike::PowerCut)
}

fn during_coding(run: &mut Run, strike: Strike) -> Result<()> {
    let mut scene = Scene::new(run, strike)?;
    let goes_on = at_every_step(run, &Step::ALL, |run, round| {
        let struck = interrupt(&mut scene, round, strike)?;
        if matches!(round.step, Step::Replicating | Step::DeletingParity) {
            run.verdict.hold(Invariant::ReplicasAgree, erasure::wait_replicated(&scene.cluster, DEADLINE))?;
            check_at_rest(&scene.cluster, DEADLINE, &mut run.verdict)?;
            scene.check_files(run)?;
        } else {
            scene.check_encoded(run)?;
        }
        Ok(struck)
    })?;
    if !goes_on {
        return Ok(());
    }
    // This is what a parity chunk that was reported before its sync would look like after a power cut.
    let stripe = scene.encoded(0)?;
    fs::OpenOptions::new().write(true).open(stripe.parity[0].on_disk(&scene.cluster)?.path)?.set_len(1 << 20)?;
    control(run, "a truncated parity chunk fails the audit", erasure::audit(&scene.cluster).is_err())
}

/// Triggers the step, injects the fault during it, and restarts everything. Returns the affected nodes.
fn interrupt(scene: &mut Scene, round: Round<Step>, strike: Strike) -> Result<Vec<String>> {
    let (step, directory) = (round.step, scene.write(round.number)?);
    let mut marks = LogMarks::now(&scene.cluster);
    scene.encode(&directory)?;
    let (mut lost, mut leaving) = (None, None);
    if !matches!(step, Step::Encoding | Step::Verifying | Step::Dropping) {
        let stripe = scene.stripe()?;
        let holder = scene.dice.pick(&nodes_of(&[stripe.data, stripe.parity].concat())).clone();
        marks = LogMarks::now(&scene.cluster);
        match step {
            Step::Rebuilding => scene.cluster.kill(lost.insert(holder))?,
            Step::Moving => drop(scene.cluster.run(["datanode", "decommission", leaving.insert(holder)])?),
            _ => drop(scene.cluster.run(["policy", "set", &directory, "--replication", "3"])?),
        }
    }
    let mut running = scene.cluster.nodes();
    running.retain(|node| Some(node) != lost.as_ref());
    let struck = round.await_step(&mut scene.dice, running, || marks.find(&scene.cluster, step.logged()))?;
    strike.at(&scene.cluster, &struck)?.undo()?;
    if lost.is_some() || leaving.is_some() {
        let away = lost.as_ref().or(leaving.as_ref());
        wait("the members leave their datanode", DEADLINE, || {
            let is_done = |stripe: &Stripe| {
                !nodes_of(&[&stripe.data[..], &stripe.parity[..]].concat()).iter().any(|node| Some(node) == away)
            };
            Ok(erasure::stripes(&scene.cluster).is_ok_and(|(stripes, _)| stripes.len() == 1 && is_done(&stripes[0])))
        })?;
    }
    lost.iter().try_for_each(|node| scene.cluster.start(node))?;
    leaving.iter().try_for_each(|node| scene.cluster.run(["datanode", "decommission", node, "--cancel"]).map(drop))?;
    Ok(struck)
}

pub fn lost_nodes(run: &mut Run) -> Result<()> {
    let mut scene = Scene::new(run, Strike::Kill)?;
    for round in 1..=run.rounds {
        if !run.goes_on() {
            return Ok(());
        }
        let stripe = scene.encoded(round)?;
        let mut holders = nodes_of(&[stripe.data, stripe.parity].concat());
        scene.dice.shuffle(&mut holders);
        let killed = process::kill(&scene.cluster, &holders[..2])?;
        scene.check_files(run)?;
        // Once both members are rebuilt, the other two datanodes can be lost as well.
        run.verdict.hold(Invariant::ReplicasAgree, scene.stripe())?;
        let others = process::kill(&scene.cluster, &holders[2..])?;
        scene.check_files(run)?;
        others.undo()?;
        killed.undo()?;
        check_at_rest(&scene.cluster, DEADLINE, &mut run.verdict)?;
        run.say(round, format!("kill -9 {}", holders.join(" ")), "read and rebuilt");
        run.done.rounds += 1;
    }
    let stripe = scene.encoded(0)?;
    let _killed = process::kill(&scene.cluster, &[nodes_of(&stripe.data[..1]), nodes_of(&stripe.parity)].concat())?;
    let named = Vec::from_iter(stripe.data[0].path.clone());
    let names = || Ok(erasure::missing_files(&scene.cluster)?.into_iter().eq(named.iter().cloned()));
    control(run, "fsck names only the affected file after three losses", wait("fsck", DEADLINE, names).is_ok())
}

pub fn damaged_parity(run: &mut Run) -> Result<()> {
    let mut scene = Scene::new(run, Strike::Kill)?;
    for (round, kind) in (1..=run.rounds).zip(Damage::ALL.into_iter().cycle()) {
        if !run.goes_on() {
            return Ok(());
        }
        let stripe = scene.encoded(round)?;
        let parity = scene.dice.pick(&stripe.parity).on_disk(&scene.cluster)?;
        let done = damage::damage(&parity, kind, &mut scene.dice)?;
        if round.is_multiple_of(2) {
            // Decoding finds the damage before a scrub does.
            let killed = process::kill(&scene.cluster, &stripe.data[0].nodes)?;
            scene.check_files(run)?;
            killed.undo()?;
        }
        check_at_rest_after_scrub(&scene, run)?;
        run.say(round, done, "rebuilt");
        run.done.rounds += 1;
    }
    let stripe = scene.encoded(0)?;
    for member in stripe.parity.iter().chain(&stripe.data[..1]) {
        damage::flip_at(&member.on_disk(&scene.cluster)?, 1000)?;
    }
    let path = stripe.data[0].path.as_deref().context("a data chunk has a file")?;
    let read = scene.cluster.output(["cat", path])?;
    let is_refused = !read.status.success() && scene.files.0[path].starts_with(&read.stdout);
    control(run, "a range that is damaged in three members fails to read", is_refused)
}

fn check_at_rest_after_scrub(scene: &Scene, run: &mut Run) -> Result<()> {
    scene.cluster.wait_healthy(DEADLINE)?;
    scene.cluster.run(["scrub", "--now"])?;
    scene.check_encoded(run)
}
