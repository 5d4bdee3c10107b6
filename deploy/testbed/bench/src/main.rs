//! `cargo xtask bench`: the benchmarks. docs/benchmarks.md has their methods and figures.

mod cephfs;
mod commands;
mod compactions;
mod copy;
mod crowd;
mod defragment;
mod everyday;
mod files;
mod glusterfs;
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
mod stalls;
mod table;
mod tasks;
mod training;
mod usage;
mod user;

use std::fs;
use std::path::PathBuf;
use std::process::ExitCode;

use anyhow::{Context, Result, ensure};
use clap::Parser;
use dfs_demo::run::Build;
use dfs_demo::{demo, prerequisites, run};
use xtask::{compat, programs};

/// Benchmark dfs beside other file systems
#[derive(Parser)]
#[command(bin_name = "cargo xtask bench")]
enum With {
    /// Compare dfs with MooseFS, CephFS, SeaweedFS, GlusterFS and the local disk on each workload
    Peers(peers::Options),
    /// Time each data command, the gateways and the Python package, from a near and from a distant client
    Commands(commands::Options),
    /// Measure the processor time of each serial task of the data path, and the rate at which it would fill a core
    Tasks(tasks::Options),
    /// Kill one of four data servers in dfs and in MooseFS, and measure detection, repair and the longest read
    Heal(heal::Options),
    /// Kill the leader while a mount is in use, and measure how long the mount stalls
    Leader(leader::Options),
    /// Measure one namenode with up to thousands of simulated datanodes: memory, status, and repair after a death
    Scale(scale::Options),
    /// Measure one metadata group with millions of small files: rates, memory, restart, fsck and a new namenode
    Files(files::Options),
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
    /// Returns the program, which is built if necessary, and a new empty folder.
    fn take(&self) -> Result<(PathBuf, PathBuf)> {
        let program = Build::Optimised.program(self.program.as_deref())?;
        ensure!(!self.dir.exists(), "{} exists; remove it or choose another by --dir", self.dir.display());
        fs::create_dir_all(&self.dir)?;
        Ok((program, self.dir.canonicalize()?))
    }
}

#[derive(clap::Args)]
struct Report {
    /// Also write the results to this file as text
    #[arg(long, value_name = "FILE")]
    save: Option<PathBuf>,
}

impl Report {
    fn print(&self, text: &str) -> Result<()> {
        print!("\n{text}");
        let Some(file) = &self.save else { return Ok(()) };
        fs::write(file, text).with_context(|| format!("cannot write {}", file.display()))
    }
}

fn main() -> ExitCode {
    run::exit_code(benchmark(&With::parse()))
}

fn benchmark(with: &With) -> Result<()> {
    match with {
        With::Peers(options) => peers::run(options),
        With::Commands(options) => commands::run(options),
        With::Tasks(options) => tasks::run(options),
        With::Heal(options) => heal::run(options),
        With::Leader(options) => leader::run(options),
        With::Files(options) => files::run(options),
        With::Scale(options) => scale::run(options),
        With::Hdfs(options) => hdfs::run(options),
        With::S3(options) => s3::run(options),
        With::Python(options) => python::run(options),
    }
}
