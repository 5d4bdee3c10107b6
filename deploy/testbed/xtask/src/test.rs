//! `cargo xtask test`: what must pass before a change lands.

mod executables;

use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use dfs_cluster::{Cluster, Layout};

use crate::run::{cargo, must, program, workspace};
use crate::{manual, prerequisites, programs, tools, torture};
use executables::{Build, Executable};

const TEST_BED: &str = "deploy/testbed/cluster";

/// Tests that run only with `--long`, because each takes more than about 20 seconds.
const LONG_TESTS: &[&str] = &["promises_are_kept_whatever_is_cut_off_and_stopped"];

/// The programs that run on a mount without `--long`.
const SHORT_PROGRAMS: [&str; 5] = ["tar", "rsync", "sqlite-wal", "pjdfstest", "fsck"];

#[derive(clap::Args)]
pub struct Options {
    /// Skip the tests that start clusters and mounts
    #[arg(long)]
    quick: bool,
    /// Optimise the tests, and add the slow tests, all programs on the mount, fault injection and the demo
    #[arg(long, conflicts_with = "quick")]
    long: bool,
}

pub fn run(options: &Options) -> Result<()> {
    let mut steps = Steps::default();
    let result = run_steps(options, &mut steps);
    steps.summary();
    result
}

fn run_steps(options: &Options, steps: &mut Steps) -> Result<()> {
    steps.step("prerequisites", || {
        prerequisites::install()?;
        // All of it now: the mount tests run some of the programs, too.
        if !options.quick {
            prerequisites::install_for_programs()?;
            prerequisites::install_for_torture()?;
            prerequisites::install_for_cluster_tests()?;
        }
        Ok(())
    })?;
    steps.step("format and links", || {
        must(&mut cargo(["fmt", "--all", "--check"]))?;
        must(&mut cargo(["fmt", "--check", "--manifest-path", "deploy/testbed/fuzz/Cargo.toml"]))?;
        manual::check_links()
    })?;
    steps.step("licences and bans", || {
        let mut deny = Command::new(tools::CARGO_DENY.program()?);
        must(deny.args(["--workspace", "--locked", "check", "licenses", "bans", "sources"]).current_dir(workspace()))
    })?;
    steps.step("lints", || {
        must(cargo(["clippy", "--release", "--workspace", "--all-targets"]).args(["--", "--deny", "warnings"]))?;
        // `--all-targets` leaves out the mount tests, which run only when asked for by name.
        must(cargo(["clippy", "--release", "--workspace", "--test", "mount"]).args(["--", "--deny", "warnings"]))
    })?;
    let build = if options.long { Build::Optimised } else { Build::Quick };
    let executables = steps.step("build the tests", || executables::build(build))?;
    let skipped = if options.long { Vec::new() } else { skip_long_tests(&executables)? };
    let find = |package, name| executables.iter().find(|tests| tests.is(package, name)).context("tests are missing");
    let (cluster, simulation) = (find(TEST_BED, "cluster")?, find(TEST_BED, "simulation")?);
    let mount = find("fuse", "mount")?;
    steps.step("unit and property tests", || {
        let is_unit =
            |tests: &&Executable| ![cluster, simulation, mount].iter().any(|other| std::ptr::eq(*tests, *other));
        for tests in executables.iter().filter(is_unit) {
            // Without arguments, a micro-benchmark runs once.
            must(tests.command().args(if tests.is_benchmark { &[] } else { &skipped[..] }))?;
        }
        must(build.cargo_test().arg("--doc"))
    })?;
    if options.quick {
        return Ok(());
    }
    steps.step("simulation", || must(simulation.command().arg("--test-threads=1").args(&skipped)))?;
    let program = steps.step("build the program", || program(None))?;
    steps.step("cluster tests", || {
        let path = std::env::var_os("PATH").unwrap_or_default();
        let path = std::env::join_paths([tools::prometheus()?].into_iter().chain(std::env::split_paths(&path)))?;
        let mut tests = cluster.command();
        // One cluster at a time: eight processes each are enough for two cores.
        tests.args(["--test-threads=1", "--nocapture"]).args(&skipped);
        must(tests.env("DFS_TEST_PROGRAM", &program).env("PATH", path))
    })?;
    steps.step("mount tests", || mount_tests(&program, mount))?;
    steps.step("package and manual", || manual::run_pages(&program, true))?;
    let only: &[&str] = if options.long { &[] } else { &SHORT_PROGRAMS };
    steps.step("programs on the mount", || programs::run_named(&program, only))?;
    if options.long {
        steps.step("torture, a short part", || torture::run_short(&program))?;
        steps.step("demo", || must(&mut cargo(["xtask", "demo", "--once"])))?;
    }
    Ok(())
}

/// The arguments that skip `LONG_TESTS`. A name that matches no test is an error.
fn skip_long_tests(executables: &[Executable]) -> Result<Vec<&'static str>> {
    let tests = executables.iter().filter(|tests| !tests.is_benchmark).map(Executable::tests);
    let tests = tests.collect::<Result<Vec<_>>>()?.concat();
    for long in LONG_TESTS {
        ensure!(tests.iter().any(|test| test == long), "LONG_TESTS names {long}, which does not exist");
    }
    Ok(["--exact"].into_iter().chain(LONG_TESTS.iter().flat_map(|test| ["--skip", test])).collect())
}

pub fn fix() -> Result<()> {
    must(cargo(["clippy", "--release", "--workspace", "--all-targets"]).args([
        "--fix",
        "--allow-dirty",
        "--allow-staged",
    ]))?;
    must(&mut cargo(["fmt", "--all"]))
}

/// The promises of `fuse/SEMANTICS.md`, checked on two mounts of a real cluster that commit names before they answer;
/// and again where the first is a mount as it is by default.
fn mount_tests(program: &Path, tests: &Executable) -> Result<()> {
    let dir = std::env::temp_dir().join(format!("dfs-mount-tests-{}", std::process::id()));
    std::fs::create_dir_all(&dir)?;
    let mounts = vec![dir.join("mount1"), dir.join("mount2")];
    let result = Cluster::up(program, &dir.join("data"), Layout { mounts, ..Layout::default() })
        .context("start the cluster")
        .and_then(|cluster| {
            mount_tests_on(tests, cluster.mount(0), cluster.mount(1))?;
            let behind = dir.join("default");
            std::fs::create_dir(&behind)?;
            let on = behind.to_str().context("a folder with a name in UTF-8")?;
            cluster.run(["mount", on])?;
            let tested = mount_tests_on(tests, &behind, cluster.mount(1));
            let unmounted = cluster.run(["umount", on]);
            tested.and(unmounted.map(|_| ()))
        });
    // With the cluster stopped; on a failure its logs stay for whoever looks.
    match &result {
        Ok(()) => std::fs::remove_dir_all(&dir)?,
        Err(_) => eprintln!("the cluster's logs are in {}", dir.display()),
    }
    result
}

fn mount_tests_on(tests: &Executable, first: &Path, second: &Path) -> Result<()> {
    must(tests.command().env("DFS_TEST_MOUNT", first).env("DFS_TEST_MOUNT2", second))
}

#[derive(Default)]
struct Steps(Vec<(&'static str, Duration)>);

impl Steps {
    fn step<T>(&mut self, name: &'static str, work: impl FnOnce() -> Result<T>) -> Result<T> {
        eprintln!("== {name}");
        let start = Instant::now();
        let result = work().with_context(|| format!("{name} failed"));
        self.0.push((name, start.elapsed()));
        result
    }

    fn summary(&self) {
        for (name, time) in &self.0 {
            eprintln!("{name:<26} {:>7.1} s", time.as_secs_f64());
        }
    }
}
