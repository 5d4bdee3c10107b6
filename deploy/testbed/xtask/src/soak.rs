//! `cargo xtask soak`: runs paced, mixed work under random faults, and checks the data and the use of resources.

mod bed;
mod data_set;
mod faults;
mod features;
mod files;
mod group;
mod links;
mod memory;
mod report;
mod sampler;
mod trend;

use std::fs;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use dfs_cluster::fault::poll_until;
use dfs_cluster::{Dice, Verdict, check_at_rest};

use crate::run::Build;
use crate::{loopback, prerequisites, torture};
use bed::{Bed, DEADLINE, Size};
use data_set::DataSet;
use report::Report;

#[derive(clap::Args)]
pub struct Options {
    /// How long to run, such as 10m or 2h; growth fails only a run of at least 30m
    #[arg(long = "for", value_name = "TIME", value_parser = humantime::parse_duration)]
    duration: Duration,
    /// Use this dfs binary instead of building one
    #[arg(long, value_name = "FILE")]
    program: Option<PathBuf>,
    /// Seed of the operations and faults; by default a new one, which is printed
    #[arg(long, value_name = "N")]
    seed: Option<u64>,
    #[command(flatten)]
    size: Size,
}

/// Work that one thread repeats.
trait Workload: Send {
    fn name(&self) -> &str;

    /// The average time from the start of one step to the start of the next.
    fn interval(&self) -> Duration;

    /// Makes changes and checks them. The data that later steps expect must be synced when this returns.
    fn step(&mut self, bed: &Bed, dice: &mut Dice) -> Result<()>;

    /// Checks the data that outlasts a step.
    fn verify(&self, _bed: &Bed) -> Result<()> {
        Ok(())
    }
}

pub fn run(options: &Options) -> Result<()> {
    ensure!(options.duration >= Duration::from_secs(60), "--for must be at least 1m");
    ensure!(rustix::process::geteuid().is_root(), "the soak test needs root: it creates network namespaces");
    prerequisites::install()?;
    prerequisites::install_for_torture()?;
    prerequisites::install_curl()?;
    let program = Build::Optimised.program(options.program.as_deref())?;
    let seed = options.seed.unwrap_or_else(torture::seed_of_now);
    let dir = std::env::temp_dir().join(format!("dfs-soak-{}", std::process::id()));
    fs::create_dir(&dir).with_context(|| dir.display().to_string())?;
    let Size { groups, mounts, data_mib } = options.size;
    println!("seed {seed}, --groups {groups} --mounts {mounts} --data-mib {data_mib}, in {}", dir.display());
    let report = Arc::new(Report::new(options.duration, &dir.join("samples.tsv"))?);
    let interrupted = report.clone();
    ctrlc::set_handler(move || interrupted.abort("interrupted"))?;
    let test = || Bed::start(&program, &dir, options.size).and_then(|bed| soak(&bed, &report, seed));
    let result = if options.size.needs_loopback() { loopback::inside(test) } else { test() };
    result.with_context(|| format!("seed {seed} failed; the logs and samples are in {}", dir.display()))?;
    Ok(fs::remove_dir_all(&dir)?)
}

fn soak(bed: &Bed, report: &Report, seed: u64) -> Result<()> {
    let mut workloads = features::prepare(bed).context("turn the features on")?;
    workloads.extend(files::prepare(bed, &mut Dice::new(seed)).context("write the small files")?);
    if bed.size.data_mib > 0 {
        let data_set = DataSet::write(bed, &mut Dice::apart(seed, "initial data")).context("write the data set")?;
        workloads.push(Box::new(data_set));
        features::first_full_backup(bed).context("make the first full backup")?;
    }
    report.start();
    std::thread::scope(|scope| {
        let mut threads = vec![
            scope.spawn(|| report.require("sampling", sampler::run(bed, report))),
            scope.spawn(|| report.require("faults", faults::run(bed, report, Dice::apart(seed, "faults")))),
        ];
        for workload in &mut workloads {
            threads.push(scope.spawn(move || repeat(workload.as_mut(), bed, report, seed)));
        }
        report.wait(Duration::MAX);
        let ended = poll_until(2 * DEADLINE, "all calls return", || Ok(threads.iter().all(|it| it.is_finished())));
        if report.check("stopping", ended).is_none() {
            // The kernel aborts the calls of a dead mount, so that the threads can be joined.
            for mount in &bed.size.mount_names() {
                report.check(mount, bed.cluster.kill(mount));
            }
        }
    });
    for workload in &workloads {
        report.check(workload.name(), workload.verify(bed));
    }
    report.check("final check", check_cluster(bed));
    report.finish()
}

fn repeat(workload: &mut dyn Workload, bed: &Bed, report: &Report, seed: u64) {
    let mut dice = Dice::apart(seed, workload.name());
    loop {
        let in_use = bed.use_mounts();
        let start = Instant::now();
        let result = workload.step(bed, &mut dice);
        let took = start.elapsed();
        drop(in_use);
        if report.check(workload.name(), result).is_some() {
            report.sample(&format!("step time: {}", workload.name()), trend::LATENCY, took.as_secs_f64() * 1e3);
        }
        let interval = workload.interval() * dice.between(50, 150) as u32 / 100;
        // A slow step is still followed by a pause, so that a slow machine is not saturated.
        if !report.wait(interval.saturating_sub(took).max(interval / 2)) {
            return;
        }
    }
}

fn check_cluster(bed: &Bed) -> Result<()> {
    let mut verdict = Verdict::default();
    let at_rest = check_at_rest(&bed.cluster, DEADLINE, &mut verdict)?;
    ensure!(verdict.is_clean(), "{:#?}", verdict.violations);
    for group in bed.size.groups() {
        group.dfs(bed, "namenode hash")?;
    }
    println!("fsck passed, {} chunks are intact on disk, and each group's state hashes agree", at_rest.chunks);
    for name in bed.processes() {
        ensure!(!bed.cluster.log_since(&name, 0).contains("panicked at"), "the log of {name} has a panic");
    }
    Ok(())
}
