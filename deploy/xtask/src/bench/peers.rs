//! `cargo xtask bench peers`: the same work on this project, on MooseFS and on the disk below both, in turn.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use dfs_cluster::{Cluster, DIRSYNC, Layout, fault};
use serde_json::json;

use super::Place;
use super::moosefs::{MooseFs, Setup};
use super::rows::{Rows, Sizes, SourceTree};
use crate::demo::Input;
use crate::prerequisites;

#[derive(clap::Args)]
pub struct Options {
    #[command(flatten)]
    place: Place,
    /// Rounds; the median of each row counts
    #[arg(long, default_value_t = 3)]
    rounds: usize,
    /// Measure the mount with -o dirsync in the first round only: it takes as long as all others together
    #[arg(long)]
    dirsync_once: bool,
    /// Size of the sequential file, in MiB
    #[arg(long, default_value_t = 1024)]
    large_mib: u64,
    /// Files of 4 KiB
    #[arg(long, default_value_t = 2000)]
    files: u64,
    /// Everybody in a network of his own behind a bridge, the client too: nothing is read past the servers
    #[arg(long)]
    remote: bool,
    /// With --remote: bytes that a packet may have; 9000 are jumbo frames
    #[arg(long, value_name = "BYTES", default_value_t = MTU, requires = "remote")]
    mtu: u32,
    /// With --remote: our datanodes offer TCP for bulk bytes (`bulk_tcp` in their configuration)
    #[arg(long, requires = "remote")]
    tcp: bool,
    /// Tell MooseFS to sync as much as it can: its master each change, its chunk servers a chunk that they close
    #[arg(long)]
    synced: bool,
    /// Also write the rows of every round to this file, as JSON
    #[arg(long, value_name = "FILE")]
    save: Option<PathBuf>,
}

/// What is measured in turn: this project by a mount as it is by default and by one that commits names before it
/// answers, the other file system, and the disk below all of them.
const SIDES: [&str; 4] = ["dfs", DIRSYNC, "moosefs", "disk"];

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
    let sizes = Sizes { large_bytes: options.large_mib << 20, files: options.files, tree: Some(tree) };

    let mut rounds = SIDES.map(|side| (side, Vec::new()));
    for round in 1..=options.rounds {
        // Each side alone on the machine: an idle cluster beside it would cost it time.
        for (side, measured) in &mut rounds {
            if *side == DIRSYNC && options.dirsync_once && round > 1 {
                continue;
            }
            eprintln!("round {round} of {}: {side}", options.rounds);
            let home = dir.join(format!("{side}-{round}"));
            let mount = dir.join(format!("{side}-mount"));
            measured.push(match *side {
                "dfs" | DIRSYNC => {
                    let mount_options = if *side == "dfs" { Vec::new() } else { vec![(*side).to_owned()] };
                    let mounts = vec![mount.clone()];
                    let extra = if options.remote { vec!["--netns".to_owned()] } else { Vec::new() };
                    let layout = Layout { datanodes: 3, mounts, mount_options, extra, ..Layout::default() };
                    let cluster = Cluster::up(&program, &home, layout).context("start the cluster")?;
                    if options.remote && options.mtu != MTU {
                        fault::network::set_mtu(&cluster, options.mtu)?;
                    }
                    if options.tcp {
                        cluster.offer_bulk_tcp()?;
                    }
                    let rows = Rows::measure(&mount, &sizes)?;
                    cluster.down()?;
                    rows
                }
                "moosefs" => {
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

    let [usual, synced, theirs, below] = rounds.each_ref().map(|(_, rounds)| Rows::median(rounds));
    println!("\n3 servers of each kind, 3 copies, client and servers on one machine of {} cores", cores());
    if options.remote {
        println!("each in a network of its own behind a bridge, so that the client reads over the network;");
        println!(
            "packets of {} bytes; bulk bytes of dfs over {}",
            options.mtu,
            if options.tcp { "TCP" } else { "QUIC" }
        );
    }
    if options.synced {
        println!("MooseFS told to sync each change of its master, and each chunk that it closes");
    }
    println!("median of {} rounds; MB/s in the sequential rows, operations a second in the others;", options.rounds);
    let once = if options.dirsync_once { ", one round" } else { "" };
    println!("dirsync: mounted with -o dirsync{once}; x: so many times MooseFS\n");
    println!("{:<31} {:>7} {:>5} {:>7} {:>5} {:>8} {:>8}", "row", "dfs", "x", "dirsync", "x", "MooseFS", "disk");
    for (((row, synced), peer), floor) in usual.0.iter().zip(&synced.0).zip(&theirs.0).zip(&below.0) {
        let (ratio, ratio_synced) = (row.value / peer.value, synced.value / peer.value);
        println!(
            "{:<31} {:>7.0} {ratio:>5.2} {:>7.0} {ratio_synced:>5.2} {:>8.0} {:>8.0}",
            row.name, row.value, synced.value, peer.value, floor.value
        );
    }
    Ok(fs::remove_dir_all(&dir)?)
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
