//! `cargo xtask bench heal`: how long it takes from the death of one of four data servers until every chunk has three
//! copies again, in dfs and in MooseFS, and how long a reader waits meanwhile. It also times detection alone.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use clap::value_parser;
use dfs_cluster::{Cluster, Layout};
use serde_json::Value;

use super::everyday::visible;
use super::files::mib_below;
use super::moosefs::{MooseFs, Setup};
use super::peers::MTU;
use super::rows::{drop_caches, read_scattered, write_through};
use super::stalls::{longest_call, summary};
use super::{Place, Report};
use crate::prerequisites;

#[derive(clap::Args)]
pub struct Options {
    #[command(flatten)]
    place: Place,
    #[command(flatten)]
    report: Report,
    /// Also measure this baseline dfs binary, for a before/after comparison
    #[arg(long, value_name = "FILE")]
    before: Option<PathBuf>,
    /// Amount of data to store, in MiB
    #[arg(long, default_value_t = 1024, value_parser = value_parser!(u64).range(1..=1 << 20))]
    mib: u64,
    /// Number of rounds, each with new clusters
    #[arg(long, default_value_t = 3, value_parser = value_parser!(u64).range(1..))]
    rounds: u64,
    /// Timeout of each wait, in seconds
    #[arg(long, default_value_t = 600)]
    deadline: u64,
}

const SERVERS: usize = 4;
const COPIES: u64 = 3;
const POLL: Duration = Duration::from_millis(50);
/// These open the reader's connections before the kill.
const WARM_UP_READS: u64 = 100;
/// The pause between reads leaves the cores to the repair.
const READ_PAUSE: Duration = Duration::from_millis(10);
/// The number of kills on an idle cluster in each round. All hit one server, whose machine limits its rate of ICMP errors.
const KILLS: usize = 8;

const ROWS: [&str; 6] = [
    "detection",
    "repair after detection",
    "kill to three copies",
    "kill to three synced copies",
    "longest read",
    "detection, worst of eight",
];
/// One time for each of the [`ROWS`].
type Round = [Duration; ROWS.len()];

/// Durations from the server's death.
pub struct Healed {
    /// Until the server counts as dead.
    pub noticed: Duration,
    /// Until no copy is missing.
    pub whole: Duration,
}

struct Repair {
    healed: Healed,
    /// From the server's death until the new copies are on the disks.
    synced: Duration,
    longest_read: Duration,
}

/// Where the clusters run, one at a time.
struct Bed {
    home: PathBuf,
    mounts: [PathBuf; 2],
    bytes: u64,
    deadline: Duration,
}

pub fn run(options: &Options) -> Result<()> {
    ensure!(rustix::process::geteuid().is_root(), "the comparison needs root, for network namespaces");
    prerequisites::install()?;
    prerequisites::install_peers()?;
    let before = options.before.as_deref().map(|path| crate::run::program(Some(path))).transpose()?;
    let (program, dir) = options.place.take()?;
    let Options { mib, rounds, deadline, .. } = *options;
    let (home, mounts) = (dir.join("data"), ["a", "b"].map(|mount| dir.join(mount)));
    let bed = Bed { home, mounts, bytes: mib << 20, deadline: Duration::from_secs(deadline) };
    let mut sides: Vec<(&str, Option<PathBuf>, Vec<Round>)> = vec![("dfs", Some(program), Vec::new())];
    sides.extend(before.map(|before| ("before", Some(before), Vec::new())));
    sides.push(("MooseFS", None, Vec::new()));
    for round in 1..=rounds {
        for (name, program, measured) in &mut sides {
            eprintln!("round {round} of {rounds}: {name}");
            measured.push(bed.measure(program.as_deref()).context(*name)?);
        }
    }
    let mut text = format!("{mib} MiB in {COPIES} copies on {SERVERS} data servers, of which one is killed\n");
    let mut line = |name: &str, cells: Vec<String>| {
        text += &format!("{name:<29}");
        text.extend(cells.iter().map(|cell| format!(" {cell:>18}")));
        text.push('\n');
    };
    line(&format!("median (range) of {rounds} rounds, s"), sides.iter().map(|side| side.0.to_owned()).collect());
    for (row, name) in ROWS.into_iter().enumerate() {
        line(name, sides.iter().map(|side| summary(side.2.iter().map(|round| round[row]).collect())).collect());
    }
    options.report.print(&text)?;
    Ok(fs::remove_dir_all(&dir)?)
}

impl Bed {
    /// Measures dfs with this program, or else MooseFS.
    fn measure(&self, program: Option<&Path>) -> Result<Round> {
        let Repair { healed: Healed { noticed, whole }, synced, longest_read } =
            program.map_or_else(|| self.repair_moosefs(), |program| self.repair_dfs(program))?;
        fs::remove_dir_all(&self.home)?;
        let detections = program.map_or_else(|| self.detect_moosefs(), |program| self.detect_dfs(program))?;
        fs::remove_dir_all(&self.home)?;
        eprintln!("  detections on the idle cluster: {detections:.2?}");
        let worst = detections.into_iter().max().unwrap_or_default();
        Ok([noticed, whole - noticed, whole, synced, longest_read, worst])
    }

    fn start_dfs(&self, program: &Path) -> Result<Cluster> {
        let layout = Layout {
            datanodes: SERVERS,
            mounts: self.mounts.to_vec(),
            mount_options: Vec::new(),
            extra: vec!["--netns".to_owned()],
            ..Layout::default()
        };
        Cluster::up(program, &self.home, layout).context("start the cluster")
    }

    fn start_moosefs(&self) -> Result<MooseFs> {
        let setup = Setup { chunk_servers: SERVERS, apart: Some(MTU), synced: false, strict: false };
        MooseFs::start(&self.home, &self.mounts, setup)
    }

    fn repair_dfs(&self, program: &Path) -> Result<Repair> {
        let cluster = self.start_dfs(program)?;
        write_through(&self.mounts[0].join("file"), self.bytes)?;
        // The writer seals its chunks when it stops. `wait_healthy` does not wait for the repair of open chunks.
        cluster.stop("m1")?;
        cluster.wait_healthy(self.deadline)?;
        let (healed, longest_read) = self.while_reading(|| heal_dfs(&cluster, self.deadline))?;
        // A datanode syncs a new copy before it reports it.
        Ok(Repair { synced: healed.whole, healed, longest_read })
    }

    fn repair_moosefs(&self) -> Result<Repair> {
        let (mut moosefs, file, victim) = (self.start_moosefs()?, self.mounts[0].join("file"), SERVERS - 1);
        write_through(&file, self.bytes)?;
        poll(Instant::now(), self.deadline, || Ok(moosefs.fewest_copies(&file)? >= COPIES))?;
        // The master counts a copy as soon as it has ordered it, so the disks must show the end of the repair. Each of the
        // three remaining servers then has the whole file.
        let mut incomplete: Vec<PathBuf> = (0..victim).map(|number| moosefs.disk(number)).collect();
        let ((healed, synced), longest_read) = self.while_reading(|| {
            let died = Instant::now();
            let noticed = kill_chunk_server(&mut moosefs, victim, self.deadline)?;
            while let Some(disk) = incomplete.pop() {
                poll(died, self.deadline, || Ok(mib_below(&disk)? >= (self.bytes >> 20) as f64))?;
            }
            let whole = died.elapsed();
            // Everything else on this file system was synced before the kill.
            rustix::fs::syncfs(File::open(&self.home)?)?;
            Ok((Healed { noticed, whole }, died.elapsed()))
        })?;
        Ok(Repair { healed, synced, longest_read })
    }

    fn detect_dfs(&self, program: &Path) -> Result<Vec<Duration>> {
        let cluster = self.start_dfs(program)?;
        let victim = &cluster.datanodes().pop().context("there are datanodes")?;
        let kill_and_restart = |_| {
            cluster.wait_healthy(self.deadline)?;
            let noticed = kill_datanode(&cluster, victim, self.deadline)?;
            cluster.start(victim)?;
            poll(Instant::now(), self.deadline, || Ok(!is_dead(&cluster, victim)?))?;
            anyhow::Ok(noticed)
        };
        (0..KILLS).map(kill_and_restart).collect()
    }

    fn detect_moosefs(&self) -> Result<Vec<Duration>> {
        let (mut moosefs, victim) = (self.start_moosefs()?, SERVERS - 1);
        let kill_and_restart = |_| {
            let noticed = kill_chunk_server(&mut moosefs, victim, self.deadline)?;
            moosefs.start_chunk_server(victim)?;
            poll(Instant::now(), self.deadline, || moosefs.is_alive(victim))?;
            anyhow::Ok(noticed)
        };
        (0..KILLS).map(kill_and_restart).collect()
    }

    /// Reads 4 KiB at random from the file, with cold caches, while `heal` runs. Also returns the longest read.
    fn while_reading<T>(&self, heal: impl FnOnce() -> Result<T>) -> Result<(T, Duration)> {
        let file = self.mounts[1].join("file");
        visible(&file)?;
        drop_caches();
        read_scattered(&file, self.bytes, 0..WARM_UP_READS)?;
        let read = |n: u64| read_scattered(&file, self.bytes, WARM_UP_READS + n..WARM_UP_READS + n + 1);
        longest_call(|n| read(n).context("a read failed"), READ_PAUSE, heal)
    }
}

pub fn heal_dfs(cluster: &Cluster, deadline: Duration) -> Result<Healed> {
    let victim = cluster.datanodes().pop().context("there are datanodes")?;
    let died = Instant::now();
    let noticed = kill_datanode(cluster, &victim, deadline)?;
    // Each new copy is verified before it counts.
    cluster.wait_healthy(deadline)?;
    Ok(Healed { noticed, whole: died.elapsed() })
}

/// Returns the time until the leader counts the datanode as dead.
fn kill_datanode(cluster: &Cluster, victim: &str, deadline: Duration) -> Result<Duration> {
    let died = Instant::now();
    cluster.kill(victim)?;
    poll(died, deadline, || is_dead(cluster, victim))
}

fn is_dead(cluster: &Cluster, name: &str) -> Result<bool> {
    let is_it = |node: &Value| node["name"] == name && node["state"] == "dead";
    Ok(cluster.status()?["datanodes"].as_array().is_some_and(|nodes| nodes.iter().any(is_it)))
}

/// Returns the time until the master counts the chunk server as dead.
fn kill_chunk_server(moosefs: &mut MooseFs, victim: usize, deadline: Duration) -> Result<Duration> {
    poll(Instant::now(), deadline, || moosefs.is_alive(victim))?;
    let died = Instant::now();
    moosefs.kill_chunk_server(victim)?;
    poll(died, deadline, || Ok(!moosefs.is_alive(victim)?))
}

fn poll(since: Instant, deadline: Duration, done: impl FnMut() -> Result<bool>) -> Result<Duration> {
    poll_every(POLL, since, deadline, done)
}

pub fn poll_every(
    pause: Duration,
    since: Instant,
    deadline: Duration,
    mut done: impl FnMut() -> Result<bool>,
) -> Result<Duration> {
    while !done()? {
        if since.elapsed() > deadline {
            bail!("not within {deadline:?}");
        }
        std::thread::sleep(pause);
    }
    Ok(since.elapsed())
}
