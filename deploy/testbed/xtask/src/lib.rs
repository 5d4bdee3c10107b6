//! `cargo xtask`: the project's own commands. `demo` and `test` are the two that the README names.
//!
//! This crate links no server and no client, so that a task starts without compiling them. The benchmarks, which do,
//! are in `dfs-bench`.

mod arm64;
pub mod compat;
mod fixture;
mod fuzz;
mod go;
mod image;
mod kernels;
mod kubernetes;
#[cfg(test)]
mod layers;
mod lint;
mod loopback;
mod manual;
mod mount_tests;
mod package;
mod portable;
pub mod programs;
mod release;
pub mod server;
mod soak;
mod systemd;
mod tables;
mod test;
mod tools;
mod torture;
mod upgrade;

// These are dependencies only for their features: see Cargo.toml.
use regex_syntax as _;
use tokio as _;

use std::ffi::OsString;
use std::process::ExitCode;

use clap::{Parser, Subcommand};
use dfs_demo::{demo, prerequisites, run};

#[derive(Parser)]
#[command(name = "cargo xtask", about = "Build, demonstrate, test and benchmark dfs")]
struct Args {
    #[command(subcommand)]
    task: Task,
}

#[derive(Subcommand)]
enum Task {
    Demo(demo::Options),
    /// Run the unit tests and short tests with clusters; with --all, also the other suites
    Test(test::Options),
    /// Check the formatting, lints, links and licences
    Lint(lint::Options),
    /// Run only the tests of the mount's promises, on two mounts of a local cluster
    MountTests(mount_tests::Options),
    /// Run the mount tests, the directed cases and the NFS and SMB clients on Debian's kernels, in QEMU
    Kernels(kernels::Options),
    /// Run git, sqlite, rsync, fio, pjdfstest, fsx and other programs on a mount
    Programs(programs::Options),
    /// Run Hadoop, Spark, S3 clients, databases and other programs on the gateways and a mount
    Compat(compat::Options),
    /// Inject crashes, partitions, full disks and corruption into a local cluster, and check its guarantees
    Torture(torture::Options),
    /// Run mixed work under random faults for a given time, and check the data and that resource use levels off
    Soak(soak::Options),
    /// Upgrade a cluster from the previous release under load, roll it back, upgrade it again and finalize
    Upgrade(upgrade::Options),
    /// Save a data directory in the current format, as a fixture that later versions must be able to open
    Fixture(fixture::Options),
    /// Apply clippy's suggested fixes and format the code
    Fix,
    /// Benchmark dfs beside other file systems
    #[command(disable_help_flag = true)]
    Bench {
        #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
        arguments: Vec<OsString>,
    },
    /// Build a Debian package and a tarball for this machine's libraries in target/package
    Package(package::Options),
    /// Build and check the portable packages, tarball, image, chart and wheel in target/dist
    Release(release::Options),
    /// Cross-build the arm64 package, and run the demo and open the fixtures with it under qemu
    Arm64(arm64::Options),
    /// Check the GitHub workflows with actionlint
    Workflows,
    /// Run the commands of the README and of docs/install.md in a sandbox
    Manual(manual::Options),
    /// Rewrite the manual's tables of flags, settings and metrics from the program
    Tables(tables::Options),
    /// Build the manual as a searchable site in target/book
    Book,
    /// Run the package's services under systemd in a container, and renew their certificates
    Systemd(systemd::Options),
    /// Build the container image in target/image, without a container engine
    Image(image::Options),
    /// Install the Helm chart in a one-node Kubernetes in its own namespaces, and use volumes under faults
    Kubernetes(kubernetes::Options),
    /// Fuzz the parsers with cargo-fuzz
    Fuzz(fuzz::Options),
}

pub fn main() -> ExitCode {
    let result = match Args::parse().task {
        Task::Demo(options) => demo::run(&options),
        Task::Test(options) => test::run(&options),
        Task::Lint(options) => lint::run(&options),
        Task::MountTests(options) => mount_tests::run(&options),
        Task::Kernels(options) => kernels::run(&options),
        Task::Programs(options) => programs::run(&options),
        Task::Compat(options) => compat::run(&options),
        Task::Torture(options) => torture::run(&options),
        Task::Soak(options) => soak::run(&options),
        Task::Upgrade(options) => upgrade::run(&options),
        Task::Fixture(options) => fixture::run(&options),
        Task::Tables(options) => tables::run(&options),
        Task::Book => manual::book::run(),
        Task::Fix => lint::fix(),
        Task::Bench { arguments } => {
            prerequisites::install().and_then(|()| run::exec(bench_build(&arguments), "xtask-bench", arguments))
        }
        Task::Package(options) => package::run(&options),
        Task::Release(options) => release::run(&options),
        Task::Arm64(options) => arm64::run(&options),
        Task::Workflows => release::check_workflows(),
        Task::Manual(options) => manual::run(&options),
        Task::Systemd(options) => systemd::run(&options),
        Task::Image(options) => image::run(&options),
        Task::Kubernetes(options) => kubernetes::run(&options),
        Task::Fuzz(options) => fuzz::run(&options),
    };
    run::exit_code(result)
}

/// `files` and `scale` run the client inside the benchmark's process. The others only start programs and make system
/// calls, so with `--program` they need no optimised build.
fn bench_build(arguments: &[OsString]) -> run::Build {
    let runs_client = arguments.first().is_some_and(|name| name == "files" || name == "scale");
    if runs_client { run::Build::Optimised } else { run::Build::Unoptimised }
}
