//! `cargo xtask bench leader`: for how long a mount stands still when the leading namenode dies, and what a mount costs
//! that nobody uses.

use std::fs;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use dfs_cluster::{Cluster, Layout};

use super::Place;
use crate::prerequisites;

#[derive(clap::Args)]
pub struct Options {
    #[command(flatten)]
    place: Place,
    /// Number of times to kill the leader
    #[arg(long, default_value_t = 9)]
    deaths: usize,
}

const DEADLINE: Duration = Duration::from_secs(60);
/// For how long nobody uses the mount.
const IDLE: Duration = Duration::from_secs(20);
/// Work goes on for so long before a death and after it.
const BEFORE: Duration = Duration::from_secs(1);
const AFTER: Duration = Duration::from_secs(5);

pub fn run(options: &Options) -> Result<()> {
    ensure!(options.deaths > 0, "--deaths must be at least 1");
    prerequisites::install()?;
    let (program, dir) = options.place.take()?;
    let mount = dir.join("mount");
    let layout = Layout { datanodes: 3, mounts: vec![mount.clone()], ..Layout::default() };
    let cluster = Cluster::up(&program, &dir.join("data"), layout)?;
    cluster.wait_healthy(DEADLINE)?;

    let before = cpu_time(&cluster)?;
    thread::sleep(IDLE);
    let idle = (cpu_time(&cluster)? - before).as_secs_f64() / IDLE.as_secs_f64();

    let mut pauses = Vec::new();
    for death in 1..=options.deaths {
        let work = mount.join(format!("death{death}"));
        fs::create_dir(&work)?;
        let pause = longest_pause(&cluster, &work)?;
        eprintln!("death {death} of {}: {:.2} s", options.deaths, pause.as_secs_f64());
        pauses.push(pause);
        cluster.start_all()?;
        cluster.wait_caught_up(DEADLINE)?;
    }
    pauses.sort();
    let (least, median, most) = (pauses[0], pauses[pauses.len() / 2], pauses[pauses.len() - 1]);
    println!("\nan idle mount: {:.1} % of a core", 100.0 * idle);
    println!("the leader killed {} times under a loop of mkdir, longest call each time:", options.deaths);
    println!("  median {:.2} s, {:.2} to {:.2}", median.as_secs_f64(), least.as_secs_f64(), most.as_secs_f64());
    cluster.down()?;
    drop(cluster);
    Ok(fs::remove_dir_all(&dir)?)
}

/// Makes directories in `dir` while the leader is killed: the longest that one took.
fn longest_pause(cluster: &Cluster, dir: &Path) -> Result<Duration> {
    let leader = cluster.leader(DEADLINE)?;
    let enough = AtomicBool::new(false);
    thread::scope(|scope| {
        let working = scope.spawn(|| {
            let mut longest = Duration::ZERO;
            for number in 0.. {
                if enough.load(Ordering::Relaxed) {
                    break;
                }
                let start = Instant::now();
                fs::create_dir(dir.join(number.to_string()))?;
                longest = longest.max(start.elapsed());
            }
            std::io::Result::Ok(longest)
        });
        thread::sleep(BEFORE);
        let killed = cluster.kill(&leader);
        thread::sleep(AFTER);
        enough.store(true, Ordering::Relaxed);
        let longest = working.join().expect("the loop panicked").context("mkdir while the leader changes")?;
        killed.map(|()| longest)
    })
}

/// What all threads of the mount have used so far.
fn cpu_time(cluster: &Cluster) -> Result<Duration> {
    let tasks = format!("/proc/{}/task", cluster.worker_pid("m1")?.as_raw_nonzero());
    let mut nanos = 0;
    for task in fs::read_dir(&tasks).with_context(|| tasks.clone())? {
        let path = task?.path().join("schedstat");
        // A thread may end between the two.
        let Ok(text) = fs::read_to_string(&path) else { continue };
        let run = text.split_whitespace().next().and_then(|first| first.parse::<u64>().ok());
        nanos += run.with_context(|| format!("{}: {text}", path.display()))?;
    }
    Ok(Duration::from_nanos(nanos))
}
