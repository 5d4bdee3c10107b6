//! E1 to E4: faults of erasure-coded data. Each cell ends with a negative control: a fault that its check must notice.

use std::fs;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use dfs_cluster::erasure::{self, Files, Member, QUICK_TIMERS, Stripe};
use dfs_cluster::fault::damage::{self, Damage};
use dfs_cluster::fault::{Fault, power, process};
use dfs_cluster::{Cluster, Dice, Invariant, Layout, check_at_rest};

use crate::torture::run::{DEADLINE, Run, wait};

/// A 2+2 stripe can be rebuilt after the loss of two of them.
const DATANODES: usize = 6;
const FILE_BYTES: u64 = 3 << 20;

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

type Strike = for<'a> fn(&'a Cluster, &[String]) -> Result<Fault<'a>>;

/// A cluster with two files in one stripe.
struct Scene {
    cluster: Cluster,
    files: Files,
    dice: Dice,
}

impl Scene {
    fn new(run: &Run, extra: &[&str]) -> Result<Scene> {
        let extra = [&["--quiet"], extra].concat().into_iter().map(str::to_owned).collect();
        let layout = Layout { datanodes: DATANODES, extra, ..Layout::default() };
        let cluster = Cluster::up(&run.program, &run.dir.join("data"), layout).context("start the cluster")?;
        cluster.configure_namenodes(QUICK_TIMERS)?;
        Ok(Scene { cluster, files: Files::default(), dice: Dice::apart(run.seed, "erasure") })
    }

    /// Replaces the files with new, replicated ones. Returns their directory.
    fn write(&mut self, round: u64) -> Result<String> {
        for path in self.files.0.keys().cloned().collect::<Vec<_>>() {
            self.files.remove(&self.cluster, &path)?;
        }
        let directory = format!("/round{round}");
        self.cluster.run(["mkdir", &directory])?;
        for name in ["a", "b"] {
            let len = FILE_BYTES - self.dice.between(0, FILE_BYTES / 8);
            self.files.put(&self.cluster, &format!("{directory}/{name}"), len as usize)?;
        }
        Ok(directory)
    }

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

    fn check_files(&self, run: &mut Run) -> Result<()> {
        run.done.acknowledged += self.files.0.len() as u64;
        run.verdict.hold(Invariant::AcknowledgedSurvives, self.files.verify(&self.cluster))
    }

    fn log_lens(&self) -> Vec<(String, usize)> {
        self.cluster.nodes().into_iter().map(|node| (node.clone(), self.cluster.log_len(&node))).collect()
    }

    /// Waits for the step, and returns the node that logged it.
    fn await_step(&self, step: Step, lens: &[(String, usize)]) -> Result<String> {
        let begun = Instant::now();
        loop {
            let has_logged =
                |(node, len): &&(String, usize)| self.cluster.log_since(node, *len).contains(step.logged());
            if let Some((node, _)) = lens.iter().find(has_logged) {
                return Ok(node.clone());
            }
            ensure!(begun.elapsed() < DEADLINE, "{step:?} did not begin");
            std::thread::sleep(Duration::from_millis(1));
        }
    }
}

fn nodes_of(members: &[Member]) -> Vec<String> {
    members.iter().flat_map(|member| member.nodes.clone()).collect()
}

pub fn kills(run: &mut Run) -> Result<()> {
    at_every_step(run, &[], process::kill)
}

pub fn power_cuts(run: &mut Run) -> Result<()> {
    at_every_step(run, &["--fs", "xfs:8G"], power::cut)
}

fn at_every_step(run: &mut Run, extra: &[&str], strike: Strike) -> Result<()> {
    let mut scene = Scene::new(run, extra)?;
    for (round, step) in (1..=run.rounds).zip(Step::ALL.into_iter().cycle()) {
        if !run.goes_on() {
            return Ok(());
        }
        let struck = interrupt(&mut scene, round, step, strike)?;
        if matches!(step, Step::Replicating | Step::DeletingParity) {
            run.verdict.hold(Invariant::ReplicasAgree, erasure::wait_replicated(&scene.cluster, DEADLINE))?;
            check_at_rest(&scene.cluster, DEADLINE, &mut run.verdict)?;
            scene.check_files(run)?;
        } else {
            scene.check_encoded(run)?;
        }
        run.say(round, format!("{step:?}: {}", struck.join(" ")), "intact");
        run.done.rounds += 1;
    }
    // This is what a parity chunk that was reported before its sync would look like after a power cut.
    let stripe = scene.encoded(0)?;
    fs::OpenOptions::new().write(true).open(stripe.parity[0].on_disk(&scene.cluster)?.path)?.set_len(1 << 20)?;
    control(run, "a truncated parity chunk fails the audit", erasure::audit(&scene.cluster).is_err())
}

/// Brings about the step, strikes during it, and starts everything again. Returns the nodes that were struck.
fn interrupt(scene: &mut Scene, round: u64, step: Step, strike: Strike) -> Result<Vec<String>> {
    let directory = scene.write(round)?;
    let mut lens = scene.log_lens();
    scene.encode(&directory)?;
    let (mut lost, mut leaving) = (None, None);
    if !matches!(step, Step::Encoding | Step::Verifying | Step::Dropping) {
        let stripe = scene.stripe()?;
        let holder = scene.dice.pick(&nodes_of(&[stripe.data, stripe.parity].concat())).clone();
        lens = scene.log_lens();
        match step {
            Step::Rebuilding => scene.cluster.kill(lost.insert(holder))?,
            Step::Moving => drop(scene.cluster.run(["datanode", "decommission", leaving.insert(holder)])?),
            _ => drop(scene.cluster.run(["policy", "set", &directory, "--replication", "3"])?),
        }
    }
    let witness = scene.await_step(step, &lens)?;
    std::thread::sleep(Duration::from_millis(scene.dice.between(0, 40)));
    let mut running = scene.cluster.nodes();
    running.retain(|node| Some(node) != lost.as_ref());
    // Each step is struck everywhere first, and in later rounds on some nodes.
    let mut struck = if round <= Step::ALL.len() as u64 { running } else { scene.dice.some(&running) };
    if !struck.contains(&witness) {
        struck.push(witness);
    }
    strike(&scene.cluster, &struck)?.undo()?;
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
    let mut scene = Scene::new(run, &[])?;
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
    let mut scene = Scene::new(run, &[])?;
    for (round, kind) in (1..=run.rounds).zip(Damage::ALL.into_iter().cycle()) {
        if !run.goes_on() {
            return Ok(());
        }
        let stripe = scene.encoded(round)?;
        let parity = scene.dice.pick(&stripe.parity).on_disk(&scene.cluster)?;
        let done = damage::damage(&parity, kind, &mut scene.dice)?;
        if round.is_multiple_of(2) {
            // Decoding comes upon the damage before a scrub does.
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

fn control(run: &mut Run, what: &str, is_noticed: bool) -> Result<()> {
    ensure!(is_noticed, "the negative control failed: it is not true that {what}");
    run.done.figures.push(format!("negative control: {what}"));
    Ok(())
}
