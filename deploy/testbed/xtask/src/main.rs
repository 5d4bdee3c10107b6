//! `cargo xtask`: the project's own commands. `demo` and `test` are the two that the README names.

mod bench;
mod demo;
mod fixture;
mod prerequisites;
mod programs;
mod run;
mod test;
mod torture;

use anyhow::Result;
use clap::{Parser, Subcommand};

#[derive(Parser)]
#[command(name = "cargo xtask", about = "Build, demonstrate, test and benchmark dfs")]
struct Args {
    #[command(subcommand)]
    task: Task,
}

#[derive(Subcommand)]
enum Task {
    /// Run a demo on a local cluster: copy files in, kill nodes and watch the cluster recover
    Demo(demo::Options),
    /// Check formatting and lints, and run the unit, property, cluster and mount tests
    Test(test::Options),
    /// Run git, sqlite, rsync, fio, pjdfstest, fsx and other programs on a mount
    Programs(programs::Options),
    /// Inject crashes, partitions, full disks and corruption into a local cluster, and check its guarantees
    Torture(torture::Options),
    /// Save a data directory in the current format, as a fixture that later versions must be able to open
    Fixture(fixture::Options),
    /// Apply clippy's suggested fixes and format the code
    Fix,
    /// Benchmark the mount and the command line against the local disk
    Bench(bench::Options),
}

fn main() -> Result<()> {
    match Args::parse().task {
        Task::Demo(options) => demo::run(&options),
        Task::Test(options) => test::run(&options),
        Task::Programs(options) => programs::run(&options),
        Task::Torture(options) => torture::run(&options),
        Task::Fixture(options) => fixture::run(&options),
        Task::Fix => test::fix(),
        Task::Bench(options) => bench::run(&options),
    }
}
