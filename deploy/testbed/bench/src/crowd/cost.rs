//! What a workload of the part `crowd` costs: processor time and context switches by role, FUSE calls and requests.

use std::collections::BTreeMap;
use std::fs;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result};
use dfs_cluster::Cluster;

use crate::run::output;
use crate::servers::Servers;

/// Where each mount of dfs serves its metrics, in its own network namespace.
pub const MOUNT_METRICS: &str = "127.0.0.1:9100";

const CALLS_METRIC: &str = "dfs_mount_operation_duration_seconds_count{";
const REQUESTS_METRIC: &str = "dfs_namenode_request_duration_seconds_count{";
/// Datanodes send these.
const BACKGROUND_REQUESTS: [&str; 2] = ["\"heartbeat\"", "\"datanode_report\""];
const LEADER_DEADLINE: Duration = Duration::from_secs(30);

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Role {
    Mounts,
    /// In MooseFS, the master.
    Leader,
    Followers,
    /// Datanodes or chunk servers.
    Data,
    /// All processes, including the workload and the kernel's threads.
    Machine,
}

impl Role {
    pub const ALL: [Role; 5] = [Role::Mounts, Role::Leader, Role::Followers, Role::Data, Role::Machine];

    pub fn name(self) -> &'static str {
        match self {
            Role::Mounts => "mounts",
            Role::Leader => "leader",
            Role::Followers => "followers",
            Role::Data => "data",
            Role::Machine => "machine",
        }
    }
}

#[derive(Clone, Copy, Default, PartialEq, Debug)]
pub struct Load {
    pub cpu_ms: f64,
    pub switches: f64,
}

impl Load {
    fn since(self, before: Load) -> Load {
        Load { cpu_ms: (self.cpu_ms - before.cpu_ms).max(0.0), switches: (self.switches - before.switches).max(0.0) }
    }

    fn plus(self, other: Load) -> Load {
        Load { cpu_ms: self.cpu_ms + other.cpu_ms, switches: self.switches + other.switches }
    }

    pub fn per(self, count: f64) -> Load {
        Load { cpu_ms: self.cpu_ms / count, switches: self.switches / count }
    }
}

/// The file system that is measured.
#[derive(Clone, Copy)]
pub enum System<'a> {
    Dfs {
        cluster: &'a Cluster,
        has_mount_metrics: bool,
    },
    MooseFs(&'a Servers),
    /// Only the machine's totals are known.
    Other,
}

impl System<'_> {
    pub fn processes(self) -> Result<Vec<(Role, u32)>> {
        match self {
            System::Dfs { cluster, .. } => dfs_processes(cluster),
            System::MooseFs(servers) => Ok(crate::moosefs::processes(servers)),
            System::Other => Ok(Vec::new()),
        }
    }

    /// The FUSE calls that all mounts have answered. `FORGET` has no answer.
    pub fn fuse_calls(self) -> Result<Option<f64>> {
        match self {
            System::Dfs { cluster, has_mount_metrics: true } => {
                let calls = |name: String| sum_of_series(&mount_metrics(cluster, &name)?, CALLS_METRIC, &[]);
                mount_names(cluster).map(calls).sum::<Result<f64>>().map(Some)
            }
            System::MooseFs(servers) => crate::moosefs::counter(servers, "fuse_ops").map(Some),
            System::Dfs { .. } | System::Other => Ok(None),
        }
    }

    /// The requests of clients to the namenodes, or to the master.
    pub fn requests(self) -> Result<Option<f64>> {
        match self {
            System::Dfs { cluster, .. } => {
                let requests = |name: String| {
                    let page = xtask::server::metrics_inside(cluster, &name)?;
                    sum_of_series(&page, REQUESTS_METRIC, &BACKGROUND_REQUESTS)
                };
                cluster.namenodes().into_iter().map(requests).sum::<Result<f64>>().map(Some)
            }
            System::MooseFs(servers) => crate::moosefs::counter(servers, "master.packets_sent").map(Some),
            System::Other => Ok(None),
        }
    }
}

fn mount_names(cluster: &Cluster) -> impl Iterator<Item = String> {
    (1..=cluster.mounts().len()).map(|number| format!("m{number}"))
}

fn dfs_processes(cluster: &Cluster) -> Result<Vec<(Role, u32)>> {
    let (leader, mut processes) = (cluster.leader(LEADER_DEADLINE)?, Vec::new());
    for name in cluster.namenodes() {
        processes.push((if name == leader { Role::Leader } else { Role::Followers }, cluster.pid(&name)?));
    }
    for name in cluster.datanodes() {
        processes.push((Role::Data, cluster.pid(&name)?));
    }
    for name in mount_names(cluster) {
        processes.extend([(Role::Mounts, cluster.pid(&name)?), (Role::Mounts, cluster.worker_pid(&name)?)]);
    }
    // A mount without a worker appears twice.
    processes.dedup();
    Ok(processes.into_iter().map(|(role, pid)| (role, pid.as_raw_nonzero().get().unsigned_abs())).collect())
}

fn mount_metrics(cluster: &Cluster, name: &str) -> Result<String> {
    let request = xtask::server::curl(&format!("http://{MOUNT_METRICS}/metrics"));
    let namespace = format!("--net=/proc/{}/ns/net", cluster.pid(name)?.as_raw_nonzero());
    output(Command::new("nsenter").arg(namespace).arg(request.get_program()).args(request.get_args()))
}

fn sum_of_series(page: &str, metric: &str, excluded_labels: &[&str]) -> Result<f64> {
    let mut sum = 0.0;
    for (labels, value) in page.lines().filter_map(|line| line.strip_prefix(metric)?.rsplit_once(' ')) {
        if !excluded_labels.iter().any(|label| labels.contains(label)) {
            sum += value.parse::<f64>()?;
        }
    }
    Ok(sum)
}

/// Runs `work`, and also returns the load of each role meanwhile.
pub fn during<T>(processes: &[(Role, u32)], work: impl FnOnce() -> Result<T>) -> Result<(T, BTreeMap<Role, Load>)> {
    let before = processes.iter().map(|(_, pid)| Process::read(*pid)).collect::<Result<Vec<_>>>()?;
    let machine_before = machine()?;
    let result = work()?;
    let mut loads = BTreeMap::from([(Role::Machine, machine()?.since(machine_before))]);
    for ((role, pid), before) in processes.iter().zip(&before) {
        let load = loads.entry(*role).or_default();
        *load = load.plus(Process::read(*pid)?.since(before));
    }
    Ok((result, loads))
}

fn tick_ms() -> f64 {
    1e3 / rustix::param::clock_ticks_per_second() as f64
}

fn numbers<'a>(words: impl Iterator<Item = &'a str>) -> Vec<f64> {
    words.map_while(|word| word.parse().ok()).collect()
}

fn machine() -> Result<Load> {
    let stat = fs::read_to_string("/proc/stat")?;
    let line = |name: &str| {
        let values = stat.lines().find_map(|line| line.strip_prefix(name));
        numbers(values.unwrap_or_default().split_whitespace())
    };
    let (ticks, switches) = (line("cpu "), line("ctxt "));
    let [user, nice, system, _idle, _iowait, irq, softirq] =
        *ticks.first_chunk::<7>().context("/proc/stat has no processor times")?;
    let switches = *switches.first().context("/proc/stat has no context switches")?;
    Ok(Load { cpu_ms: (user + nice + system + irq + softirq) * tick_ms(), switches })
}

/// The totals of a process at one moment.
struct Process {
    /// Includes the threads that have ended, but is the sum of two values that are rounded down to ticks.
    coarse_cpu_ms: f64,
    threads: BTreeMap<String, Load>,
}

impl Process {
    fn read(pid: u32) -> Result<Process> {
        let stat = fs::read_to_string(format!("/proc/{pid}/stat")).with_context(|| format!("process {pid}"))?;
        let fields = stat.rsplit_once(')').context("a process has no name")?.1;
        let ticks: f64 = numbers(fields.split_whitespace().skip(11).take(2)).iter().sum();
        let thread = |entry: fs::DirEntry| {
            let text = fs::read_to_string(entry.path().join("schedstat")).ok()?;
            let [running_ns, _waiting_ns, switches] = *numbers(text.split_whitespace()).first_chunk::<3>()?;
            Some((entry.file_name().into_string().ok()?, Load { cpu_ms: running_ns / 1e6, switches }))
        };
        let threads = fs::read_dir(format!("/proc/{pid}/task"))?.flatten().filter_map(thread).collect();
        Ok(Process { coarse_cpu_ms: ticks * tick_ms(), threads })
    }

    /// The context switches of threads that have ended meanwhile are missing.
    fn since(&self, before: &Process) -> Load {
        let threads = self.threads.iter();
        let loads = threads.map(|(id, load)| load.since(before.threads.get(id).copied().unwrap_or_default()));
        let load = loads.fold(Load::default(), Load::plus);
        let least_cpu_ms = self.coarse_cpu_ms - before.coarse_cpu_ms - 2.0 * tick_ms();
        Load { cpu_ms: load.cpu_ms.max(least_cpu_ms), ..load }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn new_threads_count_in_full_and_ended_threads_count_by_ticks() {
        let process = |coarse_cpu_ms, threads: [(&str, f64); 2]| Process {
            coarse_cpu_ms,
            threads: threads.map(|(id, value)| (id.to_owned(), Load { cpu_ms: value, switches: value })).into(),
        };
        let (before, threads) = (process(100.0, [("1", 60.0), ("2", 40.0)]), [("1", 63.0), ("3", 4.0)]);
        assert_eq!(process(110.0, threads).since(&before), Load { cpu_ms: 7.0, switches: 7.0 });
        assert_eq!(process(600.0, threads).since(&before).cpu_ms, 500.0 - 2.0 * tick_ms());
    }
}
