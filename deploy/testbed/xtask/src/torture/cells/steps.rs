//! What the cells that interrupt background work share: a cluster with known files, the wait for a step of the work,
//! the choice of the nodes to strike, and the negative control.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use dfs_cluster::erasure::{Files, QUICK_TIMERS};
use dfs_cluster::fault::{Fault, power, process};
use dfs_cluster::{Cluster, Dice, Invariant, Layout};

use crate::torture::run::{DEADLINE, Run};

/// A 2+2 stripe can be rebuilt after the loss of two of them.
const DATANODES: usize = 6;
const FILE_BYTES: u64 = 3 << 20;

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Strike {
    Kill,
    PowerCut,
}

impl Strike {
    pub fn at<'a>(self, cluster: &'a Cluster, nodes: &[String]) -> Result<Fault<'a>> {
        match self {
            Strike::Kill => process::kill(cluster, nodes),
            Strike::PowerCut => power::cut(cluster, nodes),
        }
    }
}

/// A cluster with two files of one chunk each.
pub struct Scene {
    pub cluster: Cluster,
    pub files: Files,
    pub dice: Dice,
}

impl Scene {
    pub fn new(run: &Run, strike: Strike) -> Result<Scene> {
        let mut extra = vec!["--quiet".to_owned()];
        if strike == Strike::PowerCut {
            extra.extend(["--fs", "xfs:8G"].map(str::to_owned));
        }
        let layout = Layout { datanodes: DATANODES, extra, ..Layout::default() };
        let cluster = Cluster::up(&run.program, &run.dir.join("data"), layout).context("start the cluster")?;
        cluster.configure_namenodes(QUICK_TIMERS)?;
        Ok(Scene { cluster, files: Files::default(), dice: Dice::apart(run.seed, "erasure") })
    }

    /// Replaces the files with new, replicated ones. Returns their directory.
    pub fn write(&mut self, round: u64) -> Result<String> {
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

    pub fn check_files(&self, run: &mut Run) -> Result<()> {
        run.done.acknowledged += self.files.0.len() as u64;
        run.verdict.hold(Invariant::AcknowledgedSurvives, self.files.verify(&self.cluster))
    }
}

/// The length of each node's log at one moment.
pub struct LogMarks(Vec<(String, usize)>);

impl LogMarks {
    pub fn now(cluster: &Cluster) -> LogMarks {
        LogMarks(cluster.nodes().into_iter().map(|node| (node.clone(), cluster.log_len(&node))).collect())
    }

    /// A node that has logged this text since.
    pub fn find(&self, cluster: &Cluster, text: &str) -> Option<String> {
        self.0.iter().find(|(node, len)| cluster.log_since(node, *len).contains(text)).map(|(node, _)| node.clone())
    }
}

/// One round of a cell, which strikes at one step.
#[derive(Clone, Copy)]
pub struct Round<S> {
    pub number: u64,
    pub step: S,
    /// Each step is struck on all nodes first, and in later rounds on some.
    is_everywhere: bool,
}

impl<S: std::fmt::Debug> Round<S> {
    /// Waits until `witness` names a node that has begun the step. Returns that node and others of `running` to strike.
    pub fn await_step(
        &self,
        dice: &mut Dice,
        running: Vec<String>,
        witness: impl Fn() -> Option<String>,
    ) -> Result<Vec<String>> {
        let mut struck = if self.is_everywhere { running } else { dice.some(&running) };
        let begun = Instant::now();
        loop {
            if let Some(node) = witness() {
                if !struck.contains(&node) {
                    struck.push(node);
                }
                std::thread::sleep(Duration::from_millis(dice.between(0, 40)));
                return Ok(struck);
            }
            ensure!(begun.elapsed() < DEADLINE, "{:?} did not begin", self.step);
            std::thread::sleep(Duration::from_millis(1));
        }
    }
}

/// Plays the cell's rounds, one step after the other. `play` returns the nodes that it has struck. Returns whether the
/// cell goes on to its negative control.
pub fn at_every_step<S: Copy + std::fmt::Debug>(
    run: &mut Run,
    steps: &[S],
    mut play: impl FnMut(&mut Run, Round<S>) -> Result<Vec<String>>,
) -> Result<bool> {
    for (number, step) in (1..=run.rounds).zip(steps.iter().copied().cycle()) {
        if !run.goes_on() {
            break;
        }
        let is_everywhere = number <= steps.len() as u64;
        let struck = play(run, Round { number, step, is_everywhere }).with_context(|| format!("at {step:?}"))?;
        let struck = if is_everywhere { "all nodes".to_owned() } else { struck.join(" ") };
        run.say(number, format!("{step:?}: {struck}"), "intact");
        run.done.rounds += 1;
    }
    Ok(run.goes_on())
}

/// Records that a check has noticed a fault that was made on purpose, or fails.
pub fn control(run: &mut Run, what: &str, is_noticed: bool) -> Result<()> {
    ensure!(is_noticed, "the negative control failed: it is not true that {what}");
    run.done.figures.push(format!("negative control: {what}"));
    Ok(())
}
