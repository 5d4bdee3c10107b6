//! Runs each seed in a process with its own mount namespace. Its disks vanish with it, a node that aborts fails only
//! that seed, and the log of a failure is kept.

use std::path::Path;
use std::process::Command;
use std::time::Instant;

use anyhow::{Context, Result, bail};

use super::coverage::Coverage;
use super::plan::{FEATURES, Feature, Plan};
use crate::disk::mount_tmpfs;
use crate::faults::SHAPES;

/// The seeds of every long test run. Together they have every feature and every shape of outage.
const SEEDS: [u64; 3] = [704, 1457, 16936];

const TEST: &str = "model::runner::the_cluster_agrees_with_the_model";
/// Gives a child process its seed.
const CHILD: &str = "DFS_SIM_CHILD";
/// Precedes the child's result in its output.
const RESULT: &str = "result of the seed: ";
/// In real time. A busy loop stops the virtual clock, and with it all other deadlines.
const TIMEOUT: &str = "20m";
const LOG_FILTER: &str = "info,openraft=off,simulation=debug";

#[test]
fn the_cluster_agrees_with_the_model() {
    let number = |name| std::env::var(name).ok().map(|text| text.parse::<u64>().expect(name));
    if let Some(seed) = number(CHILD) {
        return run_here(seed);
    }
    let seeds: Vec<_> = match (number("DFS_SIM_SEED"), number("DFS_SIM_SEEDS")) {
        (None, None) => SEEDS.to_vec(),
        (first, count) => (first.unwrap_or(1)..).take(count.unwrap_or(1) as usize).collect(),
    };
    run_seeds(&seeds);
}

#[test]
fn the_first_fixed_seed_agrees_with_the_model() {
    run_seeds(&SEEDS[..1]);
}

fn run_seeds(seeds: &[u64]) {
    let (mut coverage, mut failed) = (Coverage::default(), Vec::new());
    for seed in seeds {
        let begun = Instant::now();
        match run_in_child(*seed) {
            Ok(rounds) => {
                println!("seed {seed} passed in {:.1?}", begun.elapsed());
                coverage.0.extend(rounds);
            }
            Err(error) => {
                println!("seed {seed} FAILED: {error:#}\n  replay: cargo xtask torture --simulate --seed {seed}");
                failed.push(seed);
            }
        }
    }
    println!("{coverage}");
    assert!(failed.is_empty(), "failed seeds: {failed:?}");
    assert!(seeds != SEEDS || coverage.missing().is_empty(), "the fixed seeds lack {:?}", coverage.missing());
}

#[test]
fn the_fixed_seeds_have_every_shape_of_outage() {
    let shapes: Vec<_> = SEEDS.iter().flat_map(|seed| Plan::of(*seed, &[]).shapes()).collect();
    let missing: Vec<_> = SHAPES.iter().filter(|shape| !shapes.contains(shape)).collect();
    let choices = (1..=200).map(|seed| (seed, Plan::of(seed, &[])));
    let choices: Vec<_> =
        choices.map(|(seed, plan)| format!("{seed} {:?} {:?}", plan.shapes(), plan.features)).collect();
    assert!(missing.is_empty(), "the fixed seeds lack {missing:?}; choose from:\n{}", choices.join("\n"));
}

#[test]
fn a_fixed_seed_restores_backups_after_jumps_of_the_clocks() {
    let wanted = [Feature::TimeJumps, Feature::FullBackups, Feature::Backups];
    assert!(SEEDS.iter().any(|seed| wanted.iter().all(|feature| Plan::of(*seed, &[]).features.contains(feature))));
}

#[test]
fn a_fixed_seed_takes_a_junction_through_a_full_restore_and_a_rotation() {
    let wanted = [Feature::Groups, Feature::FullBackups, Feature::Rotation];
    assert!(SEEDS.iter().any(|seed| wanted.iter().all(|feature| Plan::of(*seed, &[]).features.contains(feature))));
}

fn run_here(seed: u64) {
    // The runtime would hide the panic of a node's task.
    std::panic::set_hook(Box::new(|panic| report(Err(panic.to_string()))));
    let outcome = mount_tmpfs(Path::new("/dev/shm"), "size=4g")
        .and_then(|()| crate::in_virtual_time(Box::pin(super::run(seed, excluded()))));
    let rounds = outcome.map_err(|error| format!("{error:#}"));
    report(rounds.map(|rounds| rounds.iter().map(|round| round.iter().map(|it| *it as usize).collect()).collect()));
}

/// The features that `DFS_SIM_WITHOUT` turns off.
fn excluded() -> Vec<Feature> {
    let names = std::env::var("DFS_SIM_WITHOUT").unwrap_or_default();
    let optional = &FEATURES[1..];
    let parse = |name: &str| {
        let found = optional.iter().copied().find(|feature| format!("{feature:?}") == name);
        found.unwrap_or_else(|| panic!("DFS_SIM_WITHOUT has {name}, which is not one of {optional:?}"))
    };
    names.split_terminator(',').map(parse).collect()
}

fn report(result: Result<Vec<Vec<usize>>, String>) {
    println!("{RESULT}{}", serde_json::json!(result));
}

fn run_in_child(seed: u64) -> Result<Vec<Vec<usize>>> {
    let log = tempfile::Builder::new().prefix(&format!("dfs-model-{seed}-")).suffix(".log").tempfile()?;
    let mut child = Command::new("timeout");
    child.args(["--foreground", TIMEOUT, "unshare", "--mount"]);
    child.args((!rustix::process::geteuid().is_root()).then_some("--map-root-user"));
    child.arg(std::env::current_exe()?).args(["--exact", TEST, "--nocapture"]).env(CHILD, seed.to_string());
    child.env("RUST_LOG", std::env::var("RUST_LOG").unwrap_or(LOG_FILTER.into()));
    let status = child.stdout(log.as_file().try_clone()?).stderr(log.as_file().try_clone()?).status();
    let (status, text) = (status.context("run timeout")?, std::fs::read_to_string(log.path())?);
    let result = match text.lines().find_map(|line| line.split_once(RESULT)) {
        Some((_, json)) => serde_json::from_str(json)?,
        None => Err(format!("the process ended with {status}: {}", text.lines().last().unwrap_or_default())),
    };
    if result.is_ok() && std::env::var_os("RUST_LOG").is_some() {
        print!("{text}");
    }
    result.or_else(|error: String| bail!("{error}\n  log: {}", log.keep()?.1.display()))
}
