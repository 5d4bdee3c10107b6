//! `cargo xtask bench erasure`: the disk space of 6+3 erasure coding, and the speed of healthy and degraded reads.

use std::fs::{self, File};
use std::io::Write;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::process::Stdio;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use dfs_cluster::erasure::{self, QUICK_TIMERS};
use dfs_cluster::fault::{poll_until, process};
use dfs_cluster::{Cluster, Layout, replicas_of};

use super::Place;
use super::rows::{drop_caches, patterned};
use crate::prerequisites;

#[derive(clap::Args)]
pub struct Options {
    #[command(flatten)]
    place: Place,
    /// Size of the large file, in MiB
    #[arg(long, default_value_t = 768)]
    large_mib: u64,
    /// Total size of the small files of 4 to 64 KiB, in MiB
    #[arg(long, default_value_t = 360)]
    small_mib: u64,
}

/// One for each member, so that nothing is rebuilt while the degraded reads are timed.
const DATANODES: usize = 9;
/// Each read is timed this often, and the median counts.
const ROUNDS: usize = 3;
const DEADLINE: Duration = Duration::from_secs(600);

pub fn run(options: &Options) -> Result<()> {
    ensure!(rustix::process::geteuid().is_root(), "the benchmark needs root: for network namespaces and cold caches");
    prerequisites::install()?;
    let (program, dir) = options.place.take()?;
    let (local, large_bytes) = (dir.join("local"), options.large_mib << 20);

    let cluster = start(&program, &dir.join("network"), &["--netns"])?;
    let (_, network_rates) = measure_large(&cluster, &local, large_bytes)?;
    cluster.down()?;
    drop(cluster);
    fs::remove_dir_all(dir.join("network"))?;

    let cluster = start(&program, &dir.join("data"), &[])?;
    let (space, rates) = measure_large(&cluster, &local, large_bytes)?;
    let mut spaces = vec![("large file", space)];
    cluster.run(["rm", "-r", "/large"])?;
    poll_until(DEADLINE, "the large file is deleted", || Ok(cluster.status()?["counts"]["chunks"] == 0))?;

    let lens = (0..(options.small_mib << 20) / (34 << 10)).map(|number| (4 << 10) + number * 7919 % (60 << 10));
    put(&cluster, &local, "/small", lens.clone())?;
    spaces.push(("small files", encode(&cluster, "/small", lens.sum())?));

    println!("\n1 namenode and {DATANODES} datanodes on this machine\n");
    println!("{:<30} {:>16} {:>14}", "6+3", "bytes per byte", "encoded in s");
    spaces.iter().for_each(|(what, (ratio, took))| println!("{what:<30} {ratio:>16.3} {:>14.1}", took.as_secs_f64()));
    for (title, rates) in [("dfs cat, cold", rates), ("dfs cat, cold, over a network", network_rates)] {
        println!("\n{title:<30} {:>16} {:>14}", "MB/s", "of replicated");
        rates.iter().for_each(|(what, rate)| println!("{what:<30} {rate:>16.0} {:>14.2}", rate / rates[0].1));
    }
    cluster.down()?;
    drop(cluster);
    Ok(fs::remove_dir_all(&dir)?)
}

fn start(program: &Path, dir: &Path, extra: &[&str]) -> Result<Cluster> {
    let extra = extra.iter().chain(&["--quiet"]).map(|argument| (*argument).to_owned()).collect();
    let layout = Layout { namenodes: 1, datanodes: DATANODES, extra, ..Layout::default() };
    let cluster = Cluster::up(program, dir, layout).context("start the cluster")?;
    cluster.configure_namenodes(QUICK_TIMERS)?;
    Ok(cluster)
}

/// Read speeds in MB/s with their labels, the replicated one first.
type Rates = Vec<(String, f64)>;

/// Stores and encodes the large file. Returns the result of [`encode`], and the read speeds.
fn measure_large(cluster: &Cluster, local: &Path, large_bytes: u64) -> Result<((f64, Duration), Rates)> {
    put(cluster, local, "/large", [large_bytes].into_iter())?;
    let mut rates = vec![("replicated".to_owned(), read_rate(cluster, large_bytes)?)];
    let space = encode(cluster, "/large", large_bytes)?;
    rates.push(("6+3, healthy".into(), read_rate(cluster, large_bytes)?));
    for lost in [1, 3] {
        // The datanodes with the most data chunks are the worst to lose.
        let stripes = erasure::stripes(cluster)?.0;
        let held =
            |node: &String| stripes.iter().flat_map(|stripe| &stripe.data).filter(|at| at.nodes.contains(node)).count();
        let mut nodes = cluster.datanodes();
        nodes.sort_by_key(|node| std::cmp::Reverse(held(node)));
        let killed = process::kill(cluster, &nodes[..lost])?;
        let members = stripes.iter().flat_map(|stripe| stripe.data.iter().chain(&stripe.parity));
        let degraded = members.filter(|member| nodes[..lost].contains(&member.nodes[0])).count();
        poll_until(
            DEADLINE,
            "the losses are counted",
            || Ok(erasure::status(cluster)?["degraded_chunks"] == degraded),
        )?;
        rates.push((format!("6+3, {lost} of 9 datanodes lost"), read_rate(cluster, large_bytes)?));
        killed.undo()?;
        cluster.wait_healthy(DEADLINE)?;
    }
    Ok((space, rates))
}

/// Stores files of these lengths, named by number, in a new directory.
fn put(cluster: &Cluster, local: &Path, directory: &str, lens: impl Iterator<Item = u64>) -> Result<()> {
    let piece = patterned(1 << 20);
    fs::create_dir(local)?;
    for (number, len) in lens.enumerate() {
        let mut file = File::create(local.join(number.to_string()))?;
        for offset in (0..len).step_by(piece.len()) {
            file.write_all(&piece[..piece.len().min((len - offset) as usize)])?;
        }
    }
    cluster.run(["put", "--quiet", local.to_str().context("the directory's name is not UTF-8")?, directory])?;
    fs::remove_dir_all(local)?;
    cluster.wait_healthy(DEADLINE).map(drop)
}

/// Returns the allocated bytes of all chunk files for each of `bytes`, and how long encoding took.
fn encode(cluster: &Cluster, directory: &str, bytes: u64) -> Result<(f64, Duration)> {
    let begun = Instant::now();
    cluster.run(["policy", "set", directory, "--ec", "6+3", "--after", "0s"])?;
    poll_until(DEADLINE, "the data is encoded", || {
        std::thread::sleep(Duration::from_millis(200));
        Ok(erasure::status(cluster)?["data_bytes"].as_u64().is_some_and(|coded| coded >= bytes))
    })?;
    let took = begun.elapsed();
    // It returns once the disks agree with the leader, so the dropped replicas are gone.
    cluster.wait_healthy(DEADLINE)?;
    let mut allocated = 0;
    for node in cluster.datanodes() {
        for replica in replicas_of(cluster, &node)? {
            allocated += fs::metadata(replica.path).map_or(0, |file| file.blocks() * 512);
        }
    }
    Ok((allocated as f64 / bytes as f64, took))
}

/// The median speed of reading the large file with cold caches, in MB/s.
fn read_rate(cluster: &Cluster, bytes: u64) -> Result<f64> {
    let mut times = Vec::new();
    for _ in 0..ROUNDS {
        drop_caches();
        let begun = Instant::now();
        ensure!(cluster.dfs(["cat", "/large/0"]).stdout(Stdio::null()).status()?.success(), "dfs cat failed");
        times.push(begun.elapsed());
    }
    times.sort_unstable();
    Ok(bytes as f64 / 1e6 / times[ROUNDS / 2].as_secs_f64())
}
