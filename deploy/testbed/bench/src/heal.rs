//! `cargo xtask bench heal`: how long it takes from the death of one of four data servers until every chunk has three
//! copies again, in dfs and in MooseFS, and how long a reader waits meanwhile.

use std::fs;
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
const POLL: Duration = Duration::from_millis(200);
/// These open the reader's connections before the kill.
const WARM_UP_READS: u64 = 100;
/// The pause between reads leaves the cores to the repair.
const READ_PAUSE: Duration = Duration::from_millis(10);

const ROWS: [&str; 4] = ["detection", "repair after detection", "from the kill to three copies", "longest read"];
/// One time for each of the [`ROWS`].
type Round = [Duration; 4];

/// Durations from the server's death.
pub struct Healed {
    /// Until the server counts as dead.
    pub noticed: Duration,
    /// Until no copy is missing.
    pub whole: Duration,
}

pub fn run(options: &Options) -> Result<()> {
    ensure!(rustix::process::geteuid().is_root(), "the comparison needs root, for network namespaces");
    prerequisites::install()?;
    prerequisites::install_peers()?;
    let (program, dir) = options.place.take()?;
    let (mut ours, mut theirs) = (Vec::new(), Vec::new());
    let (home, mounts) = (dir.join("data"), ["a", "b"].map(|mount| dir.join(mount)));
    for round in 1..=options.rounds {
        eprintln!("round {round} of {}", options.rounds);
        ours.push(measure_dfs(&program, &home, &mounts, options).context("dfs")?);
        fs::remove_dir_all(&home)?;
        theirs.push(measure_moosefs(&home, &mounts, options).context("MooseFS")?);
        fs::remove_dir_all(&home)?;
    }
    let Options { mib, rounds, .. } = *options;
    let mut text = format!("{mib} MiB in {COPIES} copies on {SERVERS} data servers, of which one is killed\n");
    let title = format!("median (range) of {rounds} rounds, s");
    text += &format!("{title:<32} {:>22} {:>22}\n", "dfs", "MooseFS");
    for (row, name) in ROWS.into_iter().enumerate() {
        let [own, other] = [&ours, &theirs].map(|side| summary(side.iter().map(|round| round[row]).collect()));
        text += &format!("{name:<32} {own:>22} {other:>22}\n");
    }
    options.report.print(&text)?;
    Ok(fs::remove_dir_all(&dir)?)
}

fn measure_dfs(program: &Path, home: &Path, mounts: &[PathBuf; 2], options: &Options) -> Result<Round> {
    let layout = Layout {
        datanodes: SERVERS,
        mounts: mounts.to_vec(),
        mount_options: Vec::new(),
        extra: vec!["--netns".to_owned()],
        ..Layout::default()
    };
    let cluster = Cluster::up(program, home, layout).context("start the cluster")?;
    let (bytes, deadline) = (options.mib << 20, Duration::from_secs(options.deadline));
    write_through(&mounts[0].join("file"), bytes)?;
    // The writer seals its chunks when it stops. `wait_healthy` does not wait for the repair of open chunks.
    cluster.stop("m1")?;
    cluster.wait_healthy(deadline)?;
    while_reading(&mounts[1].join("file"), bytes, || heal_dfs(&cluster, deadline))
}

fn measure_moosefs(home: &Path, mounts: &[PathBuf; 2], options: &Options) -> Result<Round> {
    let setup = Setup { chunk_servers: SERVERS, apart: Some(MTU), synced: false, strict: false };
    let mut moosefs = MooseFs::start(home, mounts, setup)?;
    let (file, bytes, deadline) = (mounts[0].join("file"), options.mib << 20, Duration::from_secs(options.deadline));
    write_through(&file, bytes)?;
    poll(Instant::now(), deadline, || Ok(moosefs.fewest_copies(&file)? >= COPIES))?;
    // The master counts a copy as soon as it has ordered it, so the disks must show the end of the repair. Each of the
    // three remaining servers then has the whole file.
    let survivors: Vec<PathBuf> = (0..SERVERS - 1).map(|number| moosefs.disk(number)).collect();
    let is_whole = || -> Result<bool> {
        let stored = survivors.iter().map(|disk| mib_below(disk)).collect::<Result<Vec<f64>>>()?;
        Ok(stored.into_iter().all(|mib| mib >= options.mib as f64))
    };
    while_reading(&mounts[1].join("file"), bytes, || {
        let died = Instant::now();
        moosefs.kill_chunk_server(SERVERS - 1)?;
        // A small repair can begin and end between two polls.
        let noticed = poll(died, deadline, || Ok(moosefs.fewest_copies(&file)? < COPIES || is_whole()?))?;
        Ok(Healed { noticed, whole: poll(died, deadline, is_whole)? })
    })
}

/// Reads 4 KiB at random from the file, with cold caches, while `heal` runs.
fn while_reading(file: &Path, bytes: u64, heal: impl FnOnce() -> Result<Healed>) -> Result<Round> {
    visible(file)?;
    drop_caches();
    read_scattered(file, bytes, 0..WARM_UP_READS)?;
    let read = |n: u64| read_scattered(file, bytes, WARM_UP_READS + n..WARM_UP_READS + n + 1).context("a read failed");
    let (Healed { noticed, whole }, longest_read) = longest_call(read, READ_PAUSE, heal)?;
    Ok([noticed, whole - noticed, whole, longest_read])
}

pub fn heal_dfs(cluster: &Cluster, deadline: Duration) -> Result<Healed> {
    let victim = cluster.datanodes().pop().context("there are datanodes")?;
    let died = Instant::now();
    cluster.kill(&victim)?;
    let is_dead = |node: &Value| node["name"] == victim.as_str() && node["state"] == "dead";
    let noticed = poll(died, deadline, || {
        Ok(cluster.status()?["datanodes"].as_array().is_some_and(|nodes| nodes.iter().any(is_dead)))
    })?;
    // Each new copy is verified before it counts.
    cluster.wait_healthy(deadline)?;
    Ok(Healed { noticed, whole: died.elapsed() })
}

pub fn poll(since: Instant, deadline: Duration, mut done: impl FnMut() -> Result<bool>) -> Result<Duration> {
    while !done()? {
        if since.elapsed() > deadline {
            bail!("not within {deadline:?}");
        }
        std::thread::sleep(POLL);
    }
    Ok(since.elapsed())
}
