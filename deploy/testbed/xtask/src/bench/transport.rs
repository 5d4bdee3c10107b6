//! `cargo xtask bench transport`: what the optional paths for bulk data gain over the paths that they replace.

use std::fs;
use std::path::Path;

use anyhow::{Context, Result, ensure};
use clap::value_parser;
use dfs_cluster::fault::network::Network;
use dfs_cluster::{Cluster, Layout};

use super::Place;
use super::rows::Unit::MbPerSecond;
use super::rows::{Rows, drop_caches, read_through, write_through};
use crate::prerequisites;
use crate::run::output;

#[derive(clap::Args)]
pub struct Options {
    #[command(flatten)]
    place: Place,
    /// Number of rounds; each workload reports its median
    #[arg(long, default_value_t = 3, value_parser = value_parser!(u64).range(1..))]
    rounds: u64,
    /// Size of the file that is written with and without the ring, in MiB; TCP and QUIC get a quarter of it
    #[arg(long, default_value_t = 512, value_parser = value_parser!(u64).range(4..=1 << 20))]
    large_mib: u64,
}

const RING: &str = "ring: put beside 1 datanode of 3";
const TCP_WRITE: &str = "TCP: write + fsync, no offload";
const TCP_READ: &str = "TCP: cold read, no offload";

/// The rounds without the optional path, and those with it.
type Rounds = [Vec<Rows>; 2];

pub fn run(options: &Options) -> Result<()> {
    ensure!(rustix::process::geteuid().is_root(), "the comparison needs root: for network namespaces and cold caches");
    prerequisites::install()?;
    let (program, dir) = options.place.take()?;
    let bytes = options.large_mib << 20;

    let quic = start(&program, &dir, "quic")?;
    let (network, source) = (Network::of(&quic)?, dir.join("source"));
    write_through(&source, bytes)?;
    let ring = in_turn(options.rounds, |rows, has_ring, round| {
        let mut put = network.beside("dn1", &program)?;
        put.env("DFS_CLUSTER", quic.config()).env("DFS_SHARED_MEMORY", if has_ring { "on" } else { "off" });
        put.arg("put").arg(&source).arg(format!("/{round}-{has_ring}"));
        rows.rate(RING, bytes, MbPerSecond, || output(&mut put).map(drop))
    })?;

    let tcp = start(&program, &dir, "tcp")?;
    tcp.offer_bulk_tcp()?;
    network.part_trains()?;
    Network::of(&tcp)?.part_trains()?;
    let over_tcp = in_turn(options.rounds, |rows, has_tcp, round| {
        let (cluster, bytes) = (if has_tcp { &tcp } else { &quic }, bytes / 4);
        let file = cluster.mount(0).join(round.to_string());
        rows.rate(TCP_WRITE, bytes, MbPerSecond, || write_through(&file, bytes))?;
        drop_caches();
        rows.rate(TCP_READ, bytes, MbPerSecond, || read_through(&file, bytes))
    })?;

    println!("\nmedian of {} rounds, in MB/s; without the ring a Unix socket, without TCP QUIC", options.rounds);
    println!("{:<34} {:>8} {:>8} {:>6} {:>10}", "workload", "without", "with", "ratio", "range");
    for (name, rounds) in [(RING, &ring), (TCP_WRITE, &over_tcp), (TCP_READ, &over_tcp)] {
        println!("{}", line(name, rounds).context("a workload has no result")?);
    }
    drop(network);
    for cluster in [quic, tcp] {
        cluster.down()?;
    }
    Ok(fs::remove_dir_all(&dir)?)
}

fn start(program: &Path, dir: &Path, name: &str) -> Result<Cluster> {
    let (mounts, extra) = (vec![dir.join(format!("{name}-mount"))], vec!["--netns".to_owned()]);
    let layout = Layout { namenodes: 1, datanodes: 3, mounts, extra, mount_options: Vec::new(), ..Layout::default() };
    Cluster::up(program, &dir.join(name), layout).context("start the cluster")
}

/// Measures without and with the optional path, in alternating order.
fn in_turn(rounds: u64, measure: impl Fn(&mut Rows, bool, u64) -> Result<()>) -> Result<Rounds> {
    let mut results = Rounds::default();
    for round in 1..=rounds {
        for with in [round.is_multiple_of(2), !round.is_multiple_of(2)] {
            eprintln!("round {round} of {rounds}, {}", if with { "with" } else { "without" });
            rustix::fs::sync();
            let mut rows = Rows::default();
            measure(&mut rows, with, round)?;
            results[usize::from(with)].push(rows);
        }
    }
    Ok(results)
}

fn line(name: &str, [without, with]: &Rounds) -> Option<String> {
    let (low, high) = Rows::spread(with, without, name)?;
    let (without, with, range) =
        (Rows::median(without, name)?, Rows::median(with, name)?, format!("{low:.2}-{high:.2}"));
    Some(format!("{name:<34} {without:>8.0} {with:>8.0} {:>6.2} {range:>10}", with / without))
}
