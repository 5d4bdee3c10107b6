//! The context of a cell: its own cluster, a verdict, and a record of what it did.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow, bail};
use dfs_cluster::fixture::Fixture;
use dfs_cluster::{AtRest, Cluster, Invariant, Ledger, LedgerReport, OnError, Verdict, check_at_rest};

use super::Setup;
use super::plan::{Shape, Target, Turn};

/// Far longer than any step takes on a busy machine. A wait that exceeds it is treated as a hang.
pub const DEADLINE: Duration = Duration::from_secs(120);

/// The file system of each node. mkfs.xfs refuses less than 300 MiB.
const FILE_SYSTEM: &str = "xfs:400M";
const LARGE_FILE_SYSTEM: &str = "xfs:8G";

pub const SHAPE: Shape = Shape { namenodes: 3, datanodes: 4 };

/// The number of concurrent writers.
const WRITERS: usize = 4;

/// The mount for writing, and the mount for checking.
const MOUNTS: [&str; 2] = ["m1", "m2"];

pub struct Run {
    pub program: PathBuf,
    /// Another version of the program.
    pub other_program: Option<PathBuf>,
    /// The setup of every cluster. A fixture's mounts are the exception, because the fixture stores the options of its
    /// first mount.
    pub setup: Setup,
    /// An empty directory that only this cell uses.
    pub dir: PathBuf,
    pub seed: u64,
    pub rounds: u64,
    pub verdict: Verdict,
    pub interrupted: Arc<AtomicBool>,
    pub done: Done,
}

/// What a cell did.
#[derive(Default)]
pub struct Done {
    pub rounds: u64,
    /// Steps of the ledger that were acknowledged.
    pub acknowledged: u64,
    /// Further results, besides the counts.
    pub figures: Vec<String>,
}

/// A running cluster with two mounts.
pub struct Bed {
    pub cluster: Cluster,
    pub mounts: Vec<PathBuf>,
}

impl Run {
    /// Starts a cluster in which each node has its own file system. `extra` are further arguments of `dfs up`.
    pub fn bed(&self, name: &str, extra: &[&str]) -> Result<Bed> {
        self.bed_with(name, &[&["--fs", FILE_SYSTEM], extra].concat())
    }

    /// Like `bed`, with more space than an hour of work needs. The images are sparse.
    pub fn roomy_bed(&self, name: &str, extra: &[&str]) -> Result<Bed> {
        self.bed_with(name, &[&["--fs", LARGE_FILE_SYSTEM], extra].concat())
    }

    /// Like `bed`, with plain folders, for faults that do not involve disks. It starts faster.
    pub fn plain_bed(&self, name: &str, extra: &[&str]) -> Result<Bed> {
        self.bed_with(name, extra)
    }

    /// Like `plain_bed`, with the data of a fixture, and with `program` serving it.
    pub fn bed_of(&self, name: &str, fixture: &Fixture, program: &Path) -> Result<Bed> {
        let dir = self.dir.join(name);
        fs::create_dir_all(&dir)?;
        let mounts: Vec<PathBuf> = MOUNTS.iter().map(|mount| dir.join(mount)).collect();
        let cluster = fixture.open(program, &dir.join("data"), &mounts, &["--quiet"])?;
        Ok(Bed { cluster, mounts })
    }

    /// Starts a cluster with further arguments of `dfs up`.
    pub fn bed_with(&self, name: &str, extra: &[&str]) -> Result<Bed> {
        let dir = self.dir.join(name);
        fs::create_dir_all(&dir)?;
        let mounts: Vec<PathBuf> = MOUNTS.iter().map(|mount| dir.join(mount)).collect();
        let layout = dfs_cluster::Layout {
            namenodes: SHAPE.namenodes,
            datanodes: SHAPE.datanodes,
            replication: 3,
            mounts: mounts.clone(),
            mount_options: self.setup.mount_options.clone(),
            extra: [&["--quiet"], extra].concat().into_iter().map(str::to_owned).collect(),
        };
        let cluster = Cluster::up(&self.program, &dir.join("data"), layout).context("start the cluster")?;
        Ok(Bed { cluster, mounts })
    }

    /// Prints a line about a step and its outcome.
    pub fn say(&self, number: u64, what: impl std::fmt::Display, outcome: impl std::fmt::Display) {
        let what = what.to_string();
        let what = if what.len() > 48 { format!("{}...", &what[..45]) } else { what };
        println!("  {number:>4}  {what:<48}  {outcome}");
    }

    /// Whether the cell should continue. It ends early on Ctrl-C, and after a violation, which later rounds would only
    /// repeat.
    pub fn goes_on(&self) -> bool {
        !self.interrupted.load(Ordering::Relaxed) && self.verdict.is_clean()
    }

    /// Waits until the cluster has settled, checks it and the ledger, and records the results.
    pub fn settle(&mut self, bed: &Bed, report: &LedgerReport) -> Result<AtRest> {
        self.done.acknowledged += report.steps;
        let at_rest = check_at_rest(&bed.cluster, DEADLINE, &mut self.verdict);
        // Check the ledger even if the cluster's check has failed. Use the mount that did not write the files, because
        // its kernel has not cached them.
        let lost = report.check(&bed.mounts[1].join(bed.ledger_folder(report)), &mut self.verdict);
        if lost > 0 {
            println!("        {lost} steps written behind are lost");
        }
        at_rest.map_err(|error| {
            let logs =
                bed.cluster.nodes().into_iter().map(|node| format!("{node}: {}", bed.cluster.log_tail(&node, 2)));
            anyhow!("{error:#}\n{}", logs.collect::<Vec<_>>().join("\n"))
        })
    }

    /// Records a violation if the applications have seen any errors.
    pub fn expect_no_errors<E: std::fmt::Debug>(&mut self, errors: &[E]) {
        self.verdict.fine(Invariant::CallsEnd, 1);
        if !errors.is_empty() {
            let first: Vec<&E> = errors.iter().take(3).collect();
            self.verdict.broken(Invariant::CallsEnd, format!("{} calls failed, the first: {first:#?}", errors.len()));
        }
    }
}

impl Bed {
    /// Four writers on the first mount, in a folder of their own.
    pub fn ledger(&self, name: &str, seed: u64, on_error: OnError) -> Result<Ledger> {
        Ledger::start_with(&self.mounts[0].join(name), WRITERS, seed, on_error, self.cluster.names())
    }

    fn ledger_folder(&self, report: &LedgerReport) -> PathBuf {
        report.dir().strip_prefix(&self.mounts[0]).unwrap_or(Path::new("")).to_owned()
    }

    /// Removes verified files, which keeps the disks from filling up and also exercises the deletion of chunks.
    pub fn clear(&self, name: &str) -> Result<()> {
        let path = self.mounts[0].join(name);
        fs::remove_dir_all(&path).with_context(|| format!("remove {}", path.display()))
    }

    /// Resolves a plan's target to the name of a current node.
    pub fn node(&self, target: &Target) -> Result<String> {
        match target {
            Target::Node(name) => Ok(name.clone()),
            Target::Leader => self.cluster.leader(DEADLINE),
            Target::Newcomer => bail!("nobody is about to join"),
            Target::Follower(nth) => {
                let leader = self.cluster.leader(DEADLINE)?;
                let mut followers = self.cluster.namenodes();
                followers.retain(|name| *name != leader);
                followers.get(*nth).cloned().context("there are not so many followers")
            }
        }
    }

    /// Waits for the work that comes before a turn.
    pub fn work(&self, ledger: &Ledger, turn: &Turn) -> Result<()> {
        ledger.go_on(turn.after_steps, DEADLINE)
    }

    /// Every node and mount.
    pub fn all_names(&self) -> Vec<String> {
        let mut names = self.cluster.nodes();
        names.extend(MOUNTS.iter().map(|mount| (*mount).to_owned()));
        names
    }

    /// Restarts dead mounts and all other stopped processes.
    pub fn start_all(&self) -> Result<()> {
        self.cluster.start_all()
    }
}

/// Waits for a condition. A timeout violates the guarantee that calls and waits end.
pub fn wait(what: &str, deadline: Duration, mut done: impl FnMut() -> Result<bool>) -> Result<Duration> {
    let begun = Instant::now();
    while !done()? {
        if begun.elapsed() >= deadline {
            bail!("{what}: not within {deadline:?}");
        }
        std::thread::sleep(Duration::from_millis(50));
    }
    Ok(begun.elapsed())
}

/// The duration at this quantile, in thousandths.
pub fn within(times: &mut [Duration], thousandths: usize) -> Duration {
    times.sort_unstable();
    let last = times.len().saturating_sub(1);
    times.get(last * thousandths.min(1000) / 1000).copied().unwrap_or_default()
}
