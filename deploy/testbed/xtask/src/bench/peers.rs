//! `cargo xtask bench peers`: the same work on this project, on MooseFS and on the disk below both, in turn.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use dfs_cluster::{Cluster, DIRSYNC, Layout, fault};
use serde_json::json;

use super::Place;
use super::moosefs::{MooseFs, Setup};
use super::rows::{Part, Rows, Sizes, SourceTree};
use crate::demo::Input;
use crate::prerequisites;

#[derive(clap::Args)]
pub struct Options {
    #[command(flatten)]
    place: Place,
    /// Number of rounds; each workload reports its median
    #[arg(long, default_value_t = 3)]
    rounds: usize,
    /// Measure the -o dirsync mount in the first round only; it takes as long as all the others together
    #[arg(long)]
    dirsync_once: bool,
    /// Measure this baseline dfs binary in place of the -o dirsync mount, for a before/after comparison
    #[arg(long, value_name = "FILE", conflicts_with = "dirsync_once")]
    before: Option<PathBuf>,
    /// Run only these groups of workloads
    #[arg(long, value_name = "PARTS", value_delimiter = ',')]
    only: Vec<Part>,
    /// Size of the sequential file, in MiB
    #[arg(long, default_value_t = 1024)]
    large_mib: u64,
    /// Number of 4 KiB files
    #[arg(long, default_value_t = 2000)]
    files: u64,
    /// Run each server and the client in its own network namespace on a bridge, so that all reads cross the network
    #[arg(long)]
    remote: bool,
    /// With --remote: MTU in bytes; use 9000 for jumbo frames
    #[arg(long, value_name = "BYTES", default_value_t = MTU, requires = "remote")]
    mtu: u32,
    /// With --remote: let the dfs datanodes transfer bulk data over TCP (`bulk_tcp` in their configuration)
    #[arg(long, requires = "remote")]
    tcp: bool,
    /// Make MooseFS sync as often as it can: the master after each change, chunk servers when they close a chunk
    #[arg(long)]
    synced: bool,
    /// Also write the results of every round to this file as JSON
    #[arg(long, value_name = "FILE")]
    save: Option<PathBuf>,
}

/// The side of `--before`.
const BEFORE: &str = "before";

/// Of an ordinary network.
const MTU: u32 = 1500;

/// Source files of the rows that copy, search and unpack.
const SOURCE_FILES: usize = 2900;

pub fn run(options: &Options) -> Result<()> {
    ensure!(rustix::process::geteuid().is_root(), "the comparison needs root: for network namespaces and cold caches");
    ensure!(options.rounds > 0, "--rounds must be at least 1");
    prerequisites::install()?;
    prerequisites::install_peers()?;
    let (program, dir) = options.place.take()?;
    let disk = dir.join("disk");
    fs::create_dir(&disk)?;
    let input = Input::collect(&dir.join("input"), SOURCE_FILES, 1)?;
    let tree = SourceTree::of(&input.tree_root, input.tree.files.len() as u64)?;
    let only = options.only.clone();
    let sizes = Sizes { only, large_bytes: options.large_mib << 20, files: options.files, tree: Some(tree) };

    // This project by a mount as it is by default, and by one that commits names before it answers or as it was before; the
    // other file system; and the disk below all of them.
    let before = options.before.as_deref().map(|before| crate::run::program(Some(before))).transpose()?;
    let second = if before.is_some() { BEFORE } else { DIRSYNC };
    let mut rounds = ["dfs", second, "moosefs", "disk"].map(|side| (side, Vec::new()));
    for round in 1..=options.rounds {
        // Each side alone on the machine: an idle cluster beside it would cost it time.
        for (side, measured) in &mut rounds {
            if *side == DIRSYNC && options.dirsync_once && round > 1 {
                continue;
            }
            eprintln!("round {round} of {}: {side}", options.rounds);
            let home = dir.join(format!("{side}-{round}"));
            let mount = dir.join(format!("{side}-mount"));
            let ours = |program: &Path, mount_options| {
                let cluster = start(options, program, &home, &mount, mount_options)?;
                let rows = Rows::measure(&mount, &sizes)?;
                cluster.down().map(|_| rows)
            };
            measured.push(match (*side, &before) {
                ("dfs", _) => ours(&program, Vec::new())?,
                (DIRSYNC, _) => ours(&program, vec![DIRSYNC.to_owned()])?,
                (BEFORE, Some(before)) => ours(before, Vec::new())?,
                ("moosefs", _) => {
                    let apart = options.remote.then_some(options.mtu);
                    let setup = Setup { chunk_servers: 3, apart, synced: options.synced };
                    let _moosefs = MooseFs::start(&home, &mount, setup)?;
                    Rows::measure(&mount, &sizes)?
                }
                _ => Rows::measure(&disk, &sizes)?,
            });
            if home.exists() {
                fs::remove_dir_all(&home)?;
            }
        }
        // Now, and not at the end: a comparison takes long, and may be broken off.
        if let Some(file) = &options.save {
            save(file, options, &rounds)?;
        }
    }
    print(options, &rounds);
    Ok(fs::remove_dir_all(&dir)?)
}

fn start(options: &Options, program: &Path, home: &Path, mount: &Path, mount_options: Vec<String>) -> Result<Cluster> {
    let extra = if options.remote { vec!["--netns".to_owned()] } else { Vec::new() };
    let layout = Layout { datanodes: 3, mounts: vec![mount.to_owned()], mount_options, extra, ..Layout::default() };
    let cluster = Cluster::up(program, home, layout).context("start the cluster")?;
    if options.remote && options.mtu != MTU {
        fault::network::set_mtu(&cluster, options.mtu)?;
    }
    if options.tcp {
        cluster.offer_bulk_tcp()?;
    }
    Ok(cluster)
}

fn print(options: &Options, rounds: &[(&str, Vec<Rows>); 4]) {
    println!("\n3 servers of each kind, 3 copies, client and servers on one machine of {} cores", cores());
    if options.remote {
        println!("each in a network of its own behind a bridge, so that the client reads over it;");
        println!(
            "packets of {} bytes; bulk bytes of dfs over {}",
            options.mtu,
            if options.tcp { "TCP" } else { "QUIC" }
        );
    }
    if options.synced {
        println!("MooseFS told to sync each change of its master, and each chunk that it closes");
    }
    println!("median of {} rounds; MB/s in sequential rows, else operations a second;", options.rounds);
    println!("x: so many times MooseFS, and in the worst and the best round;");
    match (&options.before, options.dirsync_once) {
        (Some(_), _) => println!("before: the other program\n"),
        (None, true) => println!("dirsync: mounted with -o dirsync, one round\n"),
        (None, false) => println!("dirsync: mounted with -o dirsync\n"),
    }
    let [(_, our_rounds), (second, _), (_, their_rounds), _] = rounds;
    let [ours, others, theirs, below] = rounds.each_ref().map(|(_, rounds)| Rows::median(rounds).0);
    println!(
        "{:<31} {:>6} {:>5} {:>9} {second:>7} {:>4} {:>7} {:>6}",
        "row", "dfs", "x", "rounds", "x", "MooseFS", "disk"
    );
    for (number, row) in ours.iter().enumerate() {
        let [ours, other, peer, floor] = [&ours, &others, &theirs, &below].map(|rows| rows[number].value);
        let (low, high) = Rows::spread(our_rounds, their_rounds, number);
        let (ratio, spread, other_ratio) = (ours / peer, format!("{low:.1}-{high:.1}"), other / peer);
        println!(
            "{:<31} {ours:>6.0} {ratio:>5.2} {spread:>9} {other:>7.0} {other_ratio:>4.2} {peer:>7.0} {floor:>6.0}",
            row.name
        );
    }
}

fn save(file: &Path, options: &Options, rounds: &[(&str, Vec<Rows>)]) -> Result<()> {
    let rounds: serde_json::Map<_, _> =
        rounds.iter().map(|(side, rounds)| (side.to_string(), rounds.iter().map(Rows::json).collect())).collect();
    let report = json!({
        "schema": 4, "machine": { "cores": cores() }, "remote": options.remote, "mtu": options.mtu,
        "bulk_tcp": options.tcp, "moosefs_synced": options.synced, "rounds": rounds,
    });
    Ok(fs::write(file, serde_json::to_string_pretty(&report)? + "\n")?)
}

fn cores() -> usize {
    std::thread::available_parallelism().map_or(1, usize::from)
}
