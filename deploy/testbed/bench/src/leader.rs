//! `cargo xtask bench leader`: how long a mount stalls when the leader dies.

use std::fs;
use std::thread;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use dfs_cluster::{Cluster, Layout};

use super::stalls::{longest_call, summary};
use super::{Place, Report};
use crate::prerequisites;

#[derive(clap::Args)]
pub struct Options {
    #[command(flatten)]
    place: Place,
    #[command(flatten)]
    report: Report,
    /// Number of times to kill the leader
    #[arg(long, default_value_t = 9)]
    deaths: usize,
}

const DEADLINE: Duration = Duration::from_secs(60);
/// How long the workload runs before a kill and after it.
const BEFORE: Duration = Duration::from_secs(1);
const AFTER: Duration = Duration::from_secs(5);

pub fn run(options: &Options) -> Result<()> {
    ensure!(options.deaths > 0, "--deaths must be at least 1");
    prerequisites::install()?;
    let (program, dir) = options.place.take()?;
    let mount = dir.join("mount");
    // The default layout mounts with `dirsync`, so each call needs the leader.
    let layout = Layout { datanodes: 3, mounts: vec![mount.clone()], ..Layout::default() };
    let cluster = Cluster::up(&program, &dir.join("data"), layout)?;
    cluster.wait_healthy(DEADLINE)?;

    let mut stalls = Vec::new();
    for death in 1..=options.deaths {
        let (work, leader) = (mount.join(format!("death{death}")), cluster.leader(DEADLINE)?);
        fs::create_dir(&work)?;
        let mkdir = |number: u64| fs::create_dir(work.join(number.to_string())).context("mkdir during the failover");
        let ((), stall) = longest_call(mkdir, Duration::ZERO, || {
            thread::sleep(BEFORE);
            cluster.kill(&leader)?;
            thread::sleep(AFTER);
            Ok(())
        })?;
        eprintln!("death {death} of {}: {:.2} s", options.deaths, stall.as_secs_f64());
        stalls.push(stall);
        cluster.start_all()?;
        cluster.wait_caught_up(DEADLINE)?;
    }
    let (deaths, stalls) = (options.deaths, summary(stalls));
    options.report.print(&format!("longest mkdir in each of {deaths} failovers, median (range), s: {stalls}\n"))?;
    cluster.down()?;
    drop(cluster);
    Ok(fs::remove_dir_all(&dir)?)
}
