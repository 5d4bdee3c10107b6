use std::net::SocketAddr;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::process::{Pid, PidfdFlags, Signal, kill_process, pidfd_open};
use serde_json::Value;

use crate::fault::poll_until;
use crate::fault::process::suspend;
use crate::launcher::Launcher;
use crate::ledger::Names;
use crate::ports::PortBlock;
use crate::worker::{parent_of_running, worker_of};

/// `dfs down` kills the processes that have not stopped after 20 s.
const STOP_DEADLINE: Duration = Duration::from_secs(60);

/// A mount waits for the operation deadline while the cluster is unavailable.
const MOUNT_DEADLINE: Duration = Duration::from_secs(60);

/// How long restarted nodes may take to become healthy again.
const HEALTH_DEADLINE: Duration = Duration::from_secs(120);

/// The mount option that commits namespace changes before a call returns.
pub const DIRSYNC: &str = "dirsync";

/// The options for `dfs up`.
#[derive(Clone, Debug)]
pub struct Layout {
    pub namenodes: usize,
    pub datanodes: usize,
    pub replication: usize,
    /// The mount points. Missing ones are created.
    pub mounts: Vec<PathBuf>,
    /// The options for `dfs mount -o`. The default is `dirsync`, with which the effect of a completed call survives any
    /// crash, and is therefore easier to check.
    pub mount_options: Vec<String>,
    /// Further arguments of `dfs up`.
    pub extra: Vec<String>,
}

impl Default for Layout {
    fn default() -> Self {
        Layout {
            namenodes: 3,
            datanodes: 4,
            replication: 3,
            mounts: Vec::new(),
            mount_options: vec![DIRSYNC.to_owned()],
            extra: Vec::new(),
        }
    }
}

/// A running local cluster. Dropping it stops the cluster.
pub struct Cluster {
    program: PathBuf,
    dir: PathBuf,
    layout: Layout,
    launcher: Arc<Launcher>,
    ports: Option<PortBlock>,
}

impl Cluster {
    /// Starts a cluster in `dir` with the program at `program`, whose messages go to this process's stderr.
    pub fn up(program: &Path, dir: &Path, layout: Layout) -> Result<Cluster> {
        let has_addresses = dir.join("cluster.toml").exists()
            || layout.extra.iter().any(|arg| arg == "--netns" || arg == "--base-port");
        let ports = if has_addresses { None } else { Some(PortBlock::reserve()?) };
        Cluster::up_on(ports, program, dir, layout)
    }

    /// Like `up`, on the ports that `dfs up` chooses for a user. Another cluster can take them while a node is stopped.
    pub fn up_on_usual_ports(program: &Path, dir: &Path, layout: Layout) -> Result<Cluster> {
        Cluster::up_on(None, program, dir, layout)
    }

    pub(crate) fn up_on(ports: Option<PortBlock>, program: &Path, dir: &Path, layout: Layout) -> Result<Cluster> {
        for mount in &layout.mounts {
            std::fs::create_dir_all(mount)?;
        }
        let launcher = Arc::new(Launcher::new()?);
        let cluster = Cluster { program: program.to_owned(), dir: dir.to_owned(), layout, launcher, ports };
        cluster.start_all()?;
        Ok(cluster)
    }

    /// Runs `dfs up` on the same folder, which starts every stopped process.
    pub fn start_all(&self) -> Result<()> {
        self.start_all_with(&self.program)
    }

    /// Like `start_all`, but starts the stopped processes with another program. Running processes are not affected.
    pub fn start_all_with(&self, program: &Path) -> Result<()> {
        let mut command = self.up_command(program);
        let status = command.stdin(Stdio::null()).stdout(Stdio::from(std::io::stderr())).status()?;
        ensure!(status.success(), "`{} up` ended with {status}", program.display());
        Ok(())
    }

    /// Like `start_all`, for a start that may not succeed. It kills `dfs up` when the deadline passes.
    pub fn start_all_within(&self, deadline: Duration) -> Result<Output> {
        output_within(&mut self.up_command(&self.program), deadline).context("dfs up")
    }

    fn up_command(&self, program: &Path) -> Command {
        let mut command = Command::new(program);
        command.arg("up").arg("--dir").arg(&self.dir);
        // Most tests expect a removal to free space. Earlier releases ignore the variable.
        command.env("DFS_TEST_NO_TRASH", "true");
        command.args(["--namenodes", &self.namenodes().len().to_string()]);
        command.args(["--datanodes", &self.datanodes().len().to_string()]);
        command.args(["--replication", &self.layout.replication.to_string()]);
        for mount in &self.layout.mounts {
            command.arg("--mount").arg(mount);
        }
        command.args(self.layout.mount_options.iter().flat_map(|option| ["-o", option]));
        if let Some(ports) = self.ports.as_ref().filter(|_| !self.config().exists()) {
            command.args(["--base-port", &ports.base.to_string()]);
        }
        command.args(&self.layout.extra);
        command
    }

    pub fn dir(&self) -> &Path {
        &self.dir
    }

    pub(crate) fn launcher(&self) -> Arc<Launcher> {
        self.launcher.clone()
    }

    pub fn config(&self) -> PathBuf {
        self.dir.join("cluster.toml")
    }

    pub fn mount(&self, index: usize) -> &Path {
        &self.layout.mounts[index]
    }

    /// The durability guarantee of its mounts for namespace changes.
    pub fn names(&self) -> Names {
        match self.layout.mount_options.iter().any(|option| option == DIRSYNC) {
            true => Names::Committed,
            false => Names::WrittenBehind,
        }
    }

    pub fn mounts(&self) -> &[PathBuf] {
        &self.layout.mounts
    }

    /// A `dfs` command for this cluster.
    pub fn dfs<const N: usize>(&self, args: [&str; N]) -> Command {
        let mut command = Command::new(&self.program);
        command.args(args).env("DFS_CLUSTER", self.config()).stdin(Stdio::null());
        command
    }

    /// Runs a `dfs` command and returns its output. A nonzero exit code is an error.
    pub fn run<const N: usize>(&self, args: [&str; N]) -> Result<String> {
        let output = self.output(args)?;
        if !output.status.success() {
            let said = [&output.stdout[..], &output.stderr[..]].concat();
            bail!("dfs {}: {}: {}", args.join(" "), output.status, String::from_utf8_lossy(&said));
        }
        Ok(String::from_utf8(output.stdout)?)
    }

    pub fn output<const N: usize>(&self, args: [&str; N]) -> Result<Output> {
        self.dfs(args).output().with_context(|| format!("dfs {}", args.join(" ")))
    }

    /// Like `output`, for a command that may never get a reply. See the free function `output_within`.
    pub fn output_within<const N: usize>(&self, args: [&str; N], deadline: Duration) -> Result<Output> {
        output_within(&mut self.dfs(args), deadline).with_context(|| format!("dfs {}", args.join(" ")))
    }

    /// `dfs status --json`.
    pub fn status(&self) -> Result<Value> {
        let output = self.output(["status", "--json"])?;
        serde_json::from_slice(&output.stdout)
            .with_context(|| format!("status: {}: {}", output.status, String::from_utf8_lossy(&output.stderr)))
    }

    /// The name of the leader (`nn1`, ...). Waits for a leader until `deadline` passes.
    pub fn leader(&self, deadline: Duration) -> Result<String> {
        let end = Instant::now() + deadline;
        loop {
            let output = self.output(["namenode", "leader"])?;
            let text = String::from_utf8_lossy(&output.stdout);
            if let (true, Some(name)) = (output.status.success(), text.split_whitespace().next()) {
                return Ok(name.to_owned());
            }
            if Instant::now() > end {
                bail!("no leader: {}", String::from_utf8_lossy(&output.stderr));
            }
            std::thread::sleep(Duration::from_millis(100));
        }
    }

    /// Returns once every chunk has its verified replicas and every namenode has caught up.
    pub fn wait_healthy(&self, deadline: Duration) -> Result<Duration> {
        let start = Instant::now();
        let output = self.output(["wait-healthy", "--quiet", "--timeout", &deadline.as_secs().to_string()])?;
        if !output.status.success() {
            let said = String::from_utf8_lossy(&output.stderr);
            bail!("not healthy after {deadline:?}: `dfs wait-healthy` ended with {}: {said}", output.status);
        }
        Ok(start.elapsed())
    }

    /// Returns once a leader answers and every namenode has applied all that was in the leader's log.
    pub fn wait_caught_up(&self, deadline: Duration) -> Result<()> {
        let end = Instant::now() + deadline;
        loop {
            let status = self.status();
            let caught_up = status.as_ref().is_ok_and(|status| {
                let nodes = status["namenodes"].as_array().cloned().unwrap_or_default();
                let newest = nodes.iter().filter_map(|node| node["last_log_index"].as_u64()).max().unwrap_or(0);
                // The workload keeps running, so allow a lag for the entries in flight.
                let close = |node: &Value| node["matched_index"].as_u64().is_some_and(|index| index + 50 >= newest);
                nodes.len() == self.namenodes().len()
                    && !status["leader"].is_null()
                    && nodes.iter().all(|node| node["reachable"] == true && (node["leader"] == true || close(node)))
            });
            if caught_up {
                return Ok(());
            }
            if Instant::now() > end {
                bail!("the namenodes do not agree after {deadline:?}: {status:?}");
            }
            std::thread::sleep(Duration::from_millis(100));
        }
    }

    /// The UDP ports of every node, as its config file has them.
    pub fn ports(&self) -> Result<Vec<u16>> {
        Ok(self.addresses()?.iter().map(SocketAddr::port).collect())
    }

    /// The addresses on which the nodes listen, from their config files. A namenode has two.
    pub fn addresses(&self) -> Result<Vec<SocketAddr>> {
        let mut addresses = Vec::new();
        for (name, file) in [(self.namenodes(), "namenode.toml"), (self.datanodes(), "datanode.toml")] {
            for node in name {
                let path = self.dir.join(node).join(file);
                let text = std::fs::read_to_string(&path).with_context(|| path.display().to_string())?;
                let listens = text.lines().filter(|line| line.starts_with("listen") || line.starts_with("raft_listen"));
                for line in listens {
                    let address = line.split('"').nth(1);
                    addresses.push(address.and_then(|text| text.parse().ok()).with_context(|| line.to_owned())?);
                }
            }
        }
        Ok(addresses)
    }

    /// The resident memory of a node or mount, in bytes.
    pub fn resident_bytes(&self, name: &str) -> Result<u64> {
        let path = format!("/proc/{}/status", self.worker_pid(name)?.as_raw_nonzero());
        let text = std::fs::read_to_string(&path).with_context(|| format!("{name}: {path}"))?;
        let line = text.lines().find_map(|line| line.strip_prefix("VmRSS:"));
        let kib = line.and_then(|line| line.trim().strip_suffix("kB")?.trim().parse::<u64>().ok());
        Ok(1024 * kib.with_context(|| format!("{name} has ended"))?)
    }

    /// The process of a node or mount, from its pid file.
    pub fn pid(&self, name: &str) -> Result<Pid> {
        let path = self.dir.join(format!("{name}.pid"));
        let text = std::fs::read_to_string(&path).with_context(|| path.display().to_string())?;
        Pid::from_raw(text.trim().parse()?).context("a pid is above 0")
    }

    /// The process to measure or trace: the worker of a mount, or the only process of a node.
    pub fn worker_pid(&self, name: &str) -> Result<Pid> {
        let pid = self.pid(name)?;
        Ok(if name.starts_with('m') { worker_of(pid).unwrap_or(pid) } else { pid })
    }

    pub fn is_running(&self, name: &str) -> bool {
        self.pid(name).is_ok_and(is_alive)
    }

    /// Whether the process has died. A tracer may still hold some of its threads, and with them its files.
    pub fn has_died(&self, name: &str) -> bool {
        self.pid(name).ok().and_then(parent_of_running).is_none()
    }

    /// With SIGSTOP, returns only when the process has stopped.
    pub fn signal(&self, name: &str, signal: Signal) -> Result<()> {
        let send = |pid| if signal == Signal::STOP { suspend(pid) } else { Ok(kill_process(pid, signal)?) };
        send(self.pid(name)?)?;
        if [Signal::STOP, Signal::CONT].contains(&signal) {
            // A worker follows its supervisor only after a moment.
            let _ = self.worker_pid(name).map(send);
        }
        Ok(())
    }

    /// Sends SIGKILL, and waits until the process is gone. It also succeeds if the process has already exited.
    pub fn kill(&self, name: &str) -> Result<()> {
        self.kill_all(&[name.to_owned()])
    }

    /// Like `kill`, with no wait between the signals.
    pub(crate) fn kill_all(&self, names: &[String]) -> Result<()> {
        let running = names.iter().filter(|name| self.is_running(name));
        let pids: Vec<Pid> = running.flat_map(|name| [self.pid(name), self.worker_pid(name)]).flatten().collect();
        for pid in &pids {
            // It may have ended meanwhile.
            let _ = kill_process(*pid, Signal::KILL);
        }
        let end = Instant::now() + Duration::from_secs(20);
        while pids.iter().copied().any(is_alive) {
            ensure!(Instant::now() < end, "{} does not die", names.join(" or "));
            std::thread::sleep(Duration::from_millis(10));
        }
        Ok(())
    }

    /// Sends SIGTERM, and waits until the process has shut down cleanly. A mount is unmounted when its process stops.
    pub fn stop(&self, name: &str) -> Result<()> {
        self.signal(name, Signal::TERM)?;
        let end = Instant::now() + STOP_DEADLINE;
        while self.is_running(name) {
            ensure!(Instant::now() < end, "{name} was told to stop and runs on after {STOP_DEADLINE:?}");
            std::thread::sleep(Duration::from_millis(10));
        }
        Ok(())
    }

    /// Restarts the datanodes with these lines at the start of their configuration.
    pub fn configure_datanodes(&self, lines: &str) -> Result<()> {
        self.configure(&self.datanodes(), "datanode.toml", |_, text| format!("{lines}{text}"))
    }

    /// Restarts the namenodes with these tables at the end of their configuration.
    pub fn configure_namenodes(&self, tables: &str) -> Result<()> {
        self.configure(&self.namenodes(), "namenode.toml", |_, text| format!("{text}\n{tables}"))
    }

    /// Restarts the datanodes, each in the rack at its position in `racks`.
    pub fn put_in_racks(&self, racks: &[&str]) -> Result<()> {
        let nodes = self.datanodes();
        let rack = |node: &str| nodes.iter().position(|other| other == node).map_or("", |at| racks[at]);
        self.configure(&nodes, "datanode.toml", |node, text| format!("rack = \"{}\"\n{text}", rack(node)))
    }

    /// Restarts `nodes`, each with the configuration that `change` returns for its name and its current configuration.
    fn configure(&self, nodes: &[String], file: &str, change: impl Fn(&str, &str) -> String) -> Result<()> {
        for node in nodes {
            let path = self.dir.join(node).join(file);
            std::fs::write(&path, change(node, &std::fs::read_to_string(&path)?))?;
        }
        nodes.iter().try_for_each(|node| self.kill(node))?;
        nodes.iter().try_for_each(|node| self.start(node))?;
        self.wait_healthy(HEALTH_DEADLINE).map(drop)
    }

    /// The program that a node or mount runs.
    pub fn program_of(&self, name: &str) -> Result<PathBuf> {
        let link = format!("/proc/{}/exe", self.worker_pid(name)?.as_raw_nonzero());
        std::fs::read_link(&link).with_context(|| format!("{name}: {link}"))
    }

    /// Restarts a node or mount exactly as before, with its `NAME.start` script. For a mount, it waits until the file
    /// system is mounted, because earlier writes to its folder would go to the underlying disk.
    pub fn start(&self, name: &str) -> Result<()> {
        let script = self.dir.join(format!("{name}.start"));
        self.launcher.run(&[script.to_str().context("the cluster's folder is not text")?])?;
        let number = name.strip_prefix('m').and_then(|number| number.parse::<usize>().ok());
        let Some(mount) = number.and_then(|number| self.mounts().get(number.checked_sub(1)?)) else { return Ok(()) };
        let below = std::fs::metadata(mount.parent().context("a mount is in a folder")?)?.dev();
        poll_until(MOUNT_DEADLINE, &format!("{} is mounted", mount.display()), || {
            // A dead mount cannot be listed, although the kernel may still have cached its attributes.
            Ok(std::fs::metadata(mount).is_ok_and(|top| top.dev() != below) && std::fs::read_dir(mount).is_ok())
        })
    }

    /// Restarts a node or mount with these environment variables, by adding them to its `NAME.start`. The values must not
    /// contain a single quote.
    pub fn restart_with(&self, name: &str, variables: &[(&str, &str)]) -> Result<()> {
        self.stop(name)?;
        let path = self.dir.join(format!("{name}.start"));
        let script = std::fs::read_to_string(&path)?;
        let (front, rest) = script.split_once("\nsetsid ").context("the start script does not call setsid")?;
        let exports: Vec<_> = variables.iter().map(|(key, value)| format!("export {key}='{value}'")).collect();
        std::fs::write(&path, format!("{front}\n{}\nsetsid {rest}", exports.join("\n")))?;
        self.start(name)
    }

    /// The namenodes that the cluster file lists. Their number and names change with the group's membership.
    pub fn namenodes(&self) -> Vec<String> {
        let text = std::fs::read_to_string(self.config()).unwrap_or_default();
        match names_in(&text, "namenodes") {
            names if names.is_empty() => (1..=self.layout.namenodes).map(|i| format!("nn{i}")).collect(),
            names => names,
        }
    }

    /// The datanodes that the cluster file lists.
    pub fn datanodes(&self) -> Vec<String> {
        let text = std::fs::read_to_string(self.config()).unwrap_or_default();
        match names_in(&text, "datanodes") {
            names if names.is_empty() => (1..=self.layout.datanodes).map(|i| format!("dn{i}")).collect(),
            names => names,
        }
    }

    /// Every namenode and datanode.
    pub fn nodes(&self) -> Vec<String> {
        [self.namenodes(), self.datanodes()].concat()
    }

    /// The current length of a node's log, to pass to `log_since` later.
    pub fn log_len(&self, name: &str) -> usize {
        std::fs::metadata(self.log(name)).map_or(0, |metadata| metadata.len() as usize)
    }

    /// What a node has logged after the first `len` bytes.
    pub fn log_since(&self, name: &str, len: usize) -> String {
        let bytes = std::fs::read(self.log(name)).unwrap_or_default();
        String::from_utf8_lossy(&bytes[len.min(bytes.len())..]).into_owned()
    }

    fn log(&self, name: &str) -> PathBuf {
        self.dir.join(format!("{name}.log"))
    }

    /// The end of a node's log, for error messages.
    pub fn log_tail(&self, name: &str, lines: usize) -> String {
        let text = std::fs::read_to_string(self.log(name)).unwrap_or_default();
        let all: Vec<&str> = text.lines().collect();
        all[all.len().saturating_sub(lines)..].join("\n")
    }

    /// `dfs down`.
    pub fn down(&self) -> Result<()> {
        let mut command = Command::new(&self.program);
        command.args(["down", "--quiet", "--dir"]).arg(&self.dir).stdin(Stdio::null());
        let status = command.stdout(Stdio::from(std::io::stderr())).status()?;
        if !status.success() {
            bail!("`dfs down` ended with {status}");
        }
        Ok(())
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        if self.dir.exists()
            && let Err(error) = self.down()
        {
            eprintln!("stopping the cluster in {}: {error:#}", self.dir.display());
        }
    }
}

/// Runs a command, and kills it when the deadline passes, in which case it has no exit code. Its output must fit into a
/// pipe's buffer.
pub fn output_within(command: &mut Command, deadline: Duration) -> Result<Output> {
    let mut child = command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn()?;
    let end = Instant::now() + deadline;
    while child.try_wait()?.is_none() {
        if Instant::now() >= end {
            // The process may exit between the check and the signal.
            let _ = child.kill();
            break;
        }
        std::thread::sleep(Duration::from_millis(20));
    }
    Ok(child.wait_with_output()?)
}

/// The names of the nodes of a kind in the text of a cluster file, which `dfs up` writes.
pub(crate) fn names_in(text: &str, kind: &str) -> Vec<String> {
    let title = format!("[[{kind}]]");
    let tables = text.split(&title).skip(1).map(|rest| rest.split("\n[").next().unwrap_or(rest));
    let name = |table: &str| {
        let value = table.lines().find_map(|line| line.trim().strip_prefix("name = \""))?;
        Some(value.trim_end_matches('"').to_owned())
    };
    tables.filter_map(name).collect()
}

/// Whether any thread of the process is left. The main thread may be a zombie while other threads still hold its files.
pub fn is_alive(pid: Pid) -> bool {
    let Ok(process) = pidfd_open(pid, PidfdFlags::empty()) else { return false };
    let at_once = Timespec { tv_sec: 0, tv_nsec: 0 };
    // The descriptor becomes readable when all threads have ended, even if the process has not been reaped.
    poll(&mut [PollFd::new(&process, PollFlags::IN)], Some(&at_once)) == Ok(0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nodes_are_those_of_the_cluster_file_whatever_their_numbers() {
        let text = "replication = 3\n\n[tls]\nca = \"x\"\n\n[[namenodes]]\nid = 1\nname = \"nn1\"\naddr = \"a\"\n\n\
                    [[namenodes]]\nid = 4\nname = \"nn4\"\n\n[[datanodes]]\nid = 101\nname = \"dn1\"\n";
        assert_eq!(names_in(text, "namenodes"), ["nn1", "nn4"]);
        assert_eq!(names_in(text, "datanodes"), ["dn1"]);
        assert!(names_in("", "namenodes").is_empty());
    }
}
