//! `cargo xtask bench`: the same work on the mount, by the command line, and on the disk below. `bench peers` compares
//! with another file system, `bench heal` after a death, `bench leader` while the leading namenode dies, `bench group`
//! asks the namenodes alone.

mod applications;
mod cephfs;
mod compactions;
mod copy;
mod crowd;
mod defragment;
mod erasure;
mod everyday;
mod files;
mod group;
mod hdfs;
mod heal;
mod leader;
mod moosefs;
mod paired;
mod peers;
mod python;
mod rows;
mod s3;
mod scale;
mod seaweedfs;
mod servers;
mod shared;
mod table;
mod tasks;
mod teams;
mod training;
mod usage;
mod user;

use std::fs;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use clap::Parser;
use dfs_cluster::{Cluster, Layout};
use dfs_demo::run::Build;
use dfs_demo::{demo, prerequisites, run};
use serde_json::json;
use xtask::{compat, programs};

use everyday::Mounts;
use rows::{Part, Rows, Sizes, Storing, Unit, drop_caches, write_through};

/// Benchmark the mount and the command line against the local disk
#[derive(Parser)]
#[command(bin_name = "cargo xtask bench", args_conflicts_with_subcommands = true)]
struct Options {
    #[command(subcommand)]
    with: Option<With>,
    #[command(flatten)]
    own: OwnOptions,
}

#[derive(clap::Subcommand)]
enum With {
    /// Compare dfs with MooseFS, CephFS, SeaweedFS and the local disk on each workload
    Peers(peers::Options),
    /// Measure the processor time of each serial task of the data path, and the rate at which it would fill a core
    Tasks(tasks::Options),
    /// Kill one of four data servers and measure the re-replication time, in dfs and in MooseFS
    Heal(heal::Options),
    /// Kill the leader while a mount is in use, and measure how long the mount stalls
    Leader(leader::Options),
    /// Measure the disk space of erasure coding, and healthy and degraded reads
    Erasure(erasure::Options),
    /// Measure the namenodes: create and stat throughput, memory per file and restart time
    Group(group::Options),
    /// Measure one namenode with up to thousands of simulated datanodes: memory, status, and repair after a death
    Scale(scale::Options),
    /// Measure one metadata group with millions of small files: rates, memory, restart, fsck and a new namenode
    Files(files::Options),
    /// Compare put, get, rm and sync with cp, rm and rsync on a mount, and measure their peak memory
    Copy(copy::Options),
    /// Compare the HDFS gateway with real HDFS, through Hadoop's client
    Hdfs(hdfs::Options),
    /// Compare the S3 gateway with that of SeaweedFS, through s5cmd
    S3(s3::Options),
    /// Compare the Python package with a mount and with s3fs, on shuffled reads of small files
    Python(python::Options),
}

/// With what and where a benchmark runs.
#[derive(clap::Args)]
struct Place {
    /// Use this dfs binary instead of building one
    #[arg(long, value_name = "FILE")]
    program: Option<PathBuf>,
    /// Directory for all benchmark data; it selects the disk to measure
    #[arg(long, default_value = "dfs-bench")]
    dir: PathBuf,
}

impl Place {
    /// The program, built if need be, and the folder, made and empty.
    fn take(&self) -> Result<(PathBuf, PathBuf)> {
        let program = Build::Optimised.program(self.program.as_deref())?;
        ensure!(!self.dir.exists(), "{} exists; remove it or choose another by --dir", self.dir.display());
        fs::create_dir_all(&self.dir)?;
        Ok((program, self.dir.canonicalize()?))
    }
}

#[derive(clap::Args)]
struct OwnOptions {
    #[command(flatten)]
    place: Place,
    /// Mount options
    #[arg(short = 'o', value_name = "OPTIONS", value_delimiter = ',')]
    mount_options: Vec<String>,
    /// Size of the sequential file, in MiB
    #[arg(long, default_value_t = 1024)]
    large_mib: u64,
    /// Number of 4 KiB files to create, stat, list and read
    #[arg(long, default_value_t = 1000)]
    files: u64,
    /// Also print the results as one JSON object
    #[arg(long)]
    json: bool,
}

fn main() -> ExitCode {
    run::exit_code(benchmark(&Options::parse()))
}

fn benchmark(options: &Options) -> Result<()> {
    match &options.with {
        Some(With::Peers(options)) => peers::run(options),
        Some(With::Tasks(options)) => tasks::run(options),
        Some(With::Heal(options)) => heal::run(options),
        Some(With::Leader(options)) => leader::run(options),
        Some(With::Erasure(options)) => erasure::run(options),
        Some(With::Group(options)) => group::run(options),
        Some(With::Files(options)) => files::run(options),
        Some(With::Scale(options)) => scale::run(options),
        Some(With::Copy(options)) => copy::run(options),
        Some(With::Hdfs(options)) => hdfs::run(options),
        Some(With::S3(options)) => s3::run(options),
        Some(With::Python(options)) => python::run(options),
        None => run_own(&options.own),
    }
}

fn run_own(options: &OwnOptions) -> Result<()> {
    prerequisites::install()?;
    let (program, dir) = options.place.take()?;
    let (mount, disk) = (dir.join("mnt"), dir.join("disk"));
    fs::create_dir_all(&disk)?;
    let mount_options = options.mount_options.clone();
    let layout = Layout { mounts: vec![mount.clone()], mount_options, ..Layout::default() };
    let cluster = Cluster::up(&program, &dir.join("data"), layout)?;

    let sizes = Sizes {
        large_bytes: options.large_mib << 20,
        files: options.files,
        flat_files: 0,
        duration: Duration::from_secs(2),
        tree: None,
        database: None,
        storing: Storing::Wait,
    };
    let measure = |dir: &Path| -> Result<Rows> {
        let (mut rows, mounts) = (Rows::default(), Mounts { a: dir.to_owned(), b: dir.to_owned() });
        for part in [Part::Large, Part::Synced, Part::Small, Part::AtOnce] {
            rows.measure(part, &mounts, &sizes)?;
        }
        Ok(rows)
    };
    let (raw, mounted) = (measure(&disk)?, measure(&mount)?);
    let cli = command_line(&cluster, &disk, options)?;
    println!("\n3 namenodes, 4 datanodes, replication 3, everything on this one machine\n");
    println!("{:<40} {:>12} {:>12} {:>7}", "row", "mount", "raw disk", "ratio");
    for (row, below) in mounted.0.iter().zip(&raw.0) {
        println!("{:<40} {:>12} {:>12} {:>7.3}", row.name, row.shown(), below.shown(), row.value / below.value);
    }
    for row in &cli.0 {
        println!("{:<40} {:>12}", row.name, row.shown());
    }
    if options.json {
        println!("{}", json!({ "schema": 1, "mount": mounted.json(), "raw_disk": raw.json(), "cli": cli.json() }));
    }
    cluster.down()?;
    drop(cluster);
    fs::remove_dir_all(&dir)?;
    Ok(())
}

fn command_line(cluster: &Cluster, disk: &Path, options: &OwnOptions) -> Result<Rows> {
    let mut rows = Rows::default();
    let bytes = options.large_mib << 20;
    let (local, back) = (disk.join("local"), disk.join("back"));
    write_through(&local, bytes)?;
    let text = |path: &Path| path.to_str().map(str::to_owned).context("the folder's name is not UTF-8");
    let (local_text, back_text) = (text(&local)?, text(&back)?);
    rows.rate("dfs put, durable", bytes, Unit::MbPerSecond, || cluster.run(["put", &local_text, "/put"]).map(|_| ()))?;
    drop_caches();
    rows.rate("dfs get, cold", bytes, Unit::MbPerSecond, || cluster.run(["get", "/put", &back_text]).map(|_| ()))?;
    let commands = 20;
    rows.rate("dfs ls, one command after the other", commands, Unit::PerSecond, || {
        (0..commands).try_for_each(|_| cluster.run(["ls", "/"]).map(|_| ()))
    })?;
    fs::remove_file(&local)?;
    fs::remove_file(&back)?;
    Ok(rows)
}
