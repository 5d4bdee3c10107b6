//! `cargo xtask bench tasks`: the processor time of each serial task of the data path, and the rate at which that task
//! would occupy a whole core.

use std::fs;
use std::time::Duration;

use anyhow::{Result, ensure};
use clap::value_parser;
use dfs_cluster::{Cluster, Layout};

use super::Place;
use super::everyday::visible;
use super::rows::{drop_caches, read_through, write_through};
use crate::prerequisites;

#[derive(clap::Args)]
pub struct Options {
    #[command(flatten)]
    place: Place,
    /// Size of the file, in MiB
    #[arg(long, default_value_t = 1024, value_parser = value_parser!(u64).range(64..=1 << 20))]
    large_mib: u64,
    /// Number of rounds; each task reports its median
    #[arg(long, default_value_t = 3, value_parser = value_parser!(u64).range(1..))]
    rounds: u64,
}

const DEADLINE: Duration = Duration::from_secs(60);

const LOG_FILTER: &str = "warn,openraft=off,dfs_rpc::task_time=trace";

const GIB: f64 = (1u64 << 30) as f64;

/// A row's title, its process, and the task's name in the log.
type Row = (&'static str, &'static str, &'static str);

const WRITE: [Row; 5] = [
    ("a mount writes", "m1", "socket"),
    ("a mount writes", "m1", "connection"),
    ("a mount writes", "m1", "commits"),
    ("a datanode receives writes", "dn1", "socket"),
    ("a datanode receives writes", "dn1", "connection"),
];

const READ: [Row; 4] = [
    ("a mount reads", "m2", "socket"),
    ("a mount reads", "m2", "connection"),
    ("a datanode serves reads", "dn1", "socket"),
    ("a datanode serves reads", "dn1", "connection"),
];

pub fn run(options: &Options) -> Result<()> {
    ensure!(rustix::process::geteuid().is_root(), "the benchmark needs root, for network namespaces and cold caches");
    prerequisites::install()?;
    let (program, dir) = options.place.take()?;
    // With one datanode, every byte passes through each task exactly once.
    let layout = Layout {
        namenodes: 1,
        datanodes: 1,
        replication: 1,
        mounts: vec![dir.join("a"), dir.join("b")],
        mount_options: Vec::new(),
        extra: vec!["--netns".to_owned()],
    };
    let cluster = Cluster::up(&program, &dir.join("data"), layout)?;
    for name in ["dn1", "m1", "m2"] {
        // On any machine, so that one thread hashes all commits.
        cluster.restart_with(name, &[("DFS_LOG", LOG_FILTER), ("DFS_TEST_SOCKETS", "1")])?;
    }
    cluster.wait_healthy(DEADLINE)?;

    let (bytes, mut rounds) = (options.large_mib << 20, Vec::new());
    for round in 1..=options.rounds {
        eprintln!("round {round} of {}", options.rounds);
        let [written, read] = [0, 1].map(|mount| cluster.mount(mount).join(round.to_string()));
        let mut times = measure(&cluster, &WRITE, || write_through(&written, bytes))?;
        visible(&read)?;
        drop_caches();
        times.extend(measure(&cluster, &READ, || read_through(&read, bytes))?);
        rounds.push(times);
    }
    println!("\n1 datanode and 2 mounts, each in its own network namespace; median of {} rounds", options.rounds);
    println!("ceiling: the rate at which one such task would occupy a core\n");
    println!("{:<28} {:<12} {:>10} {:>14}", "work", "task", "s per GiB", "ceiling, GB/s");
    for (index, (title, _, task)) in WRITE.iter().chain(&READ).enumerate() {
        let mut times: Vec<Duration> = rounds.iter().map(|times| times[index]).collect();
        times.sort();
        let seconds = times[times.len() / 2].as_secs_f64() * GIB / bytes as f64;
        println!("{title:<28} {task:<12} {seconds:>10.3} {:>14.1}", GIB / 1e9 / seconds);
    }
    cluster.down()?;
    drop(cluster);
    Ok(fs::remove_dir_all(&dir)?)
}

/// The processor time of each row's task during `work`.
fn measure(cluster: &Cluster, rows: &[Row], work: impl FnOnce() -> Result<()>) -> Result<Vec<Duration>> {
    let starts: Vec<usize> = rows.iter().map(|(_, process, _)| cluster.log_len(process)).collect();
    work()?;
    let mut times = Vec::new();
    for ((_, process, task), start) in rows.iter().zip(starts) {
        times.push(logged_time(&cluster.log_since(process, start), task));
    }
    ensure!(times.iter().any(|time| !time.is_zero()), "this dfs binary does not log the time of its tasks");
    Ok(times)
}

fn logged_time(log: &str, task: &str) -> Duration {
    let label = format!(" task={task} time_us=");
    Duration::from_micros(log.lines().filter_map(|line| line.split_once(&label)?.1.parse::<u64>().ok()).sum())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_lines_of_one_task_are_added_up() {
        let line = |task: &str, us: u64| format!("TRACE dfs_rpc::task_time: processor time task={task} time_us={us}\n");
        let log = [line("socket", 2000), line("connection", 2100), "WARN other\n".to_owned(), line("socket", 2500)];
        assert_eq!(logged_time(&log.concat(), "socket"), Duration::from_micros(4500));
    }
}
