//! Data folders that earlier versions of the program wrote, kept in `deploy/testbed/fixtures`. After any later change
//! to a stored format or a message, they must still open and match their manifests.
//!
//! A fixture is an archive of a `dfs up` folder after a clean `dfs down`, and a manifest of its expected contents. The
//! archive omits machine-specific files: logs, start scripts and RocksDB's own logs. Opening a fixture rewrites the
//! ports and the mount point, as an administrator would when moving a cluster. Paths in configuration files are
//! relative to those files, and the certificates of `dfs up` never expire.

mod contents;
mod manifest;

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;

use crate::fault::{poll_until, tool};
use crate::local::{Cluster, Layout};
use crate::ports::PortBlock;
pub use manifest::Manifest;

/// The number of nodes in every fixture.
pub const NAMENODES: usize = 3;
pub const DATANODES: usize = 3;

const ARCHIVE: &str = "data.tar.gz";
const LIST: &str = "manifest.jsonl";

/// Replaces the mount point in a packed fixture, so that the archive does not contain the real path.
const NO_MOUNT: &str = "/nonexistent/mount";

/// A wait that exceeds this deadline is treated as a hang.
const DEADLINE: Duration = Duration::from_secs(180);

pub struct Fixture {
    folder: PathBuf,
}

impl Fixture {
    /// All fixtures, with the oldest name first.
    pub fn all() -> Result<Vec<Fixture>> {
        let entries = fs::read_dir(folder()).with_context(|| folder().display().to_string())?;
        let paths = entries.map(|entry| Ok(entry?.path())).collect::<Result<BTreeSet<PathBuf>>>()?;
        Ok(paths.into_iter().filter(|path| path.is_dir()).map(|folder| Fixture { folder }).collect())
    }

    /// Creates a fixture with the program at `program`. `scratch` must be an empty folder on a file system that
    /// supports extended attributes and ACLs.
    pub fn make(program: &Path, name: &str, scratch: &Path) -> Result<Fixture> {
        let fixture = Fixture { folder: folder().join(name) };
        ensure!(!fixture.folder.exists(), "{} is there already, and is never changed", fixture.folder.display());
        let (data, mount, local) = (scratch.join("data"), scratch.join("mount"), scratch.join("local"));
        let cluster = Cluster::up_on_usual_ports(program, &data, layout(std::slice::from_ref(&mount)))?;
        fs::create_dir(&local)?;
        for (number, step) in contents::STEPS.into_iter().enumerate() {
            step(&local).context("on a file system of the machine")?;
            step(&mount).context("on the cluster")?;
            if number == 1 {
                history(&cluster)?;
            }
        }
        for root in [&local, &mount] {
            contents::level_times(root)?;
        }
        cluster.wait_healthy(DEADLINE)?;
        expect_fsck_clean(&cluster)?;
        let manifest = Manifest::of(&local)?;
        manifest.expect_in(&Manifest::of(&mount)?).context("the cluster differs from a local file system")?;
        cluster.down()?;
        rewrite(&data, |text| Ok(text.replace(path_text(&mount)?, NO_MOUNT)))?;
        fs::create_dir_all(&fixture.folder)?;
        pack(&data, &fixture.folder.join(ARCHIVE))?;
        fs::write(fixture.folder.join(LIST), manifest.to_text())?;
        Ok(fixture)
    }

    pub fn name(&self) -> String {
        self.folder.file_name().unwrap_or_default().to_string_lossy().into_owned()
    }

    /// The size of its archive in bytes.
    pub fn len_bytes(&self) -> Result<u64> {
        Ok(fs::metadata(self.folder.join(ARCHIVE))?.len())
    }

    pub fn manifest(&self) -> Result<Manifest> {
        let path = self.folder.join(LIST);
        let text = fs::read_to_string(&path).with_context(|| path.display().to_string())?;
        Manifest::from_text(&text).with_context(|| path.display().to_string())
    }

    /// Unpacks the fixture into `dir`, moves it to free ports, and starts it with the program at `program`. `mounts`
    /// must not be empty.
    pub fn open(&self, program: &Path, dir: &Path, mounts: &[PathBuf], extra: &[&str]) -> Result<Cluster> {
        fs::create_dir_all(dir)?;
        let archive = self.folder.join(ARCHIVE);
        let mut tar = Command::new("tar");
        tar.args(["--extract", "--sparse", "--preserve-permissions", "--no-same-owner", "--file"]).arg(archive);
        tool(tar.arg("--directory").arg(dir))?;
        let first = mounts.first().context("one mount at least")?;
        let block = PortBlock::reserve()?;
        let lowest = *ports(dir)?.first().context("the fixture names no port")?;
        let shift = block.base.checked_sub(lowest).context("the fixture's ports are above those of test clusters")?;
        rewrite(dir, |text| Ok(moved(text, shift).replace(NO_MOUNT, path_text(first)?)))?;
        tell_namenodes(program, dir)?;
        let extra = extra.iter().map(|arg| (*arg).to_owned()).collect();
        Cluster::up_on(Some(block), program, dir, Layout { extra, ..layout(mounts) })
    }
}

/// Fails if `dfs fsck /` finds a problem.
pub fn expect_fsck_clean(cluster: &Cluster) -> Result<()> {
    let said = cluster.run(["fsck", "/"])?;
    ensure!(said.contains("is HEALTHY"), "{said}");
    Ok(())
}

fn folder() -> PathBuf {
    // Prefer the value at run time to the one at compile time, because checkouts that share a target folder share
    // compiled crates.
    let here = std::env::var_os("CARGO_MANIFEST_DIR").unwrap_or_else(|| env!("CARGO_MANIFEST_DIR").into());
    PathBuf::from(here).with_file_name("fixtures")
}

/// The mounts use the options that are stored in the fixture.
fn layout(mounts: &[PathBuf]) -> Layout {
    let (mounts, mount_options) = (mounts.to_vec(), Vec::new());
    Layout { namenodes: NAMENODES, datanodes: DATANODES, mounts, mount_options, ..Layout::default() }
}

/// Gives the cluster a realistic history: a Raft snapshot, a log that begins after it, several terms, and a file with
/// fewer replicas.
fn history(cluster: &Cluster) -> Result<()> {
    cluster.run(["setrep", "2", "/one-byte"])?;
    cluster.run(["namenode", "purge-log"])?;
    let leader = cluster.leader(DEADLINE)?;
    let next = cluster.namenodes().into_iter().find(|name| *name != leader).context("there are others")?;
    cluster.run(["namenode", "transfer-leader", &next])?;
    cluster.wait_caught_up(DEADLINE)
}

/// Packs the cluster's data, without the machine-specific files.
fn pack(data: &Path, archive: &Path) -> Result<()> {
    for path in files(data)? {
        let name = path.file_name().unwrap_or_default().to_string_lossy().into_owned();
        let of_the_machine = path.parent() == Some(data)
            && (name == "up.lock" || [".log", ".start", ".pid"].iter().any(|end| name.ends_with(end)));
        // `LOG` files are RocksDB's diagnostic logs.
        if of_the_machine || name == "LOG" || name.starts_with("LOG.old") {
            fs::remove_file(&path)?;
        }
    }
    let mut tar = Command::new("tar");
    tar.args(["--create", "--gzip", "--sparse", "--sort=name", "--numeric-owner", "--owner=0", "--group=0", "--file"]);
    tool(tar.arg(archive).arg("--directory").arg(data).arg("."))
}

/// Every file below a folder.
fn files(folder: &Path) -> Result<Vec<PathBuf>> {
    let (mut files, mut folders) = (Vec::new(), vec![folder.to_owned()]);
    while let Some(folder) = folders.pop() {
        for entry in fs::read_dir(&folder).with_context(|| folder.display().to_string())? {
            let entry = entry?;
            if entry.file_type()?.is_dir() {
                folders.push(entry.path());
            } else {
                files.push(entry.path());
            }
        }
    }
    Ok(files)
}

/// The configuration files, and the files in which datanodes store the namenodes' addresses in the same format.
fn settings(data: &Path) -> Result<Vec<PathBuf>> {
    Ok(files(data)?.into_iter().filter(|path| path.extension().is_some_and(|end| end == "toml")).collect())
}

fn rewrite(data: &Path, change: impl Fn(&str) -> Result<String>) -> Result<()> {
    for path in settings(data)? {
        let text = fs::read_to_string(&path).with_context(|| path.display().to_string())?;
        fs::write(&path, change(&text)?)?;
    }
    Ok(())
}

fn path_text(path: &Path) -> Result<&str> {
    path.to_str().with_context(|| format!("{} is no UTF-8", path.display()))
}

/// The prefix of every port in a local cluster's addresses.
const HOST: &str = "127.0.0.1:";

/// The ports in a text, each with the text that follows it.
fn ports_in(text: &str) -> impl Iterator<Item = (u16, &str)> {
    text.split(HOST).skip(1).filter_map(|rest| {
        let digits = rest.find(|c: char| !c.is_ascii_digit()).unwrap_or(rest.len());
        Some((rest[..digits].parse().ok()?, &rest[digits..]))
    })
}

/// Returns the text with `shift` added to every port.
fn moved(text: &str, shift: u16) -> String {
    let front = text.split(HOST).next().unwrap_or_default().to_owned();
    ports_in(text).fold(front, |text, (port, rest)| format!("{text}{HOST}{}{rest}", port + shift))
}

/// The ports of all settings.
fn ports(data: &Path) -> Result<BTreeSet<u16>> {
    let mut ports = BTreeSet::new();
    for path in settings(data)? {
        let text = fs::read_to_string(&path).with_context(|| path.display().to_string())?;
        ports.extend(ports_in(&text).map(|(port, _)| port));
    }
    Ok(ports)
}

/// Runs only the namenodes, until the Raft group has recorded their new addresses.
///
/// `dfs up` would start the datanodes at the same time. They would ask the group for the namenodes' addresses, get the
/// old ones, prefer those to their configuration, and never reach a namenode again.
fn tell_namenodes(program: &Path, data: &Path) -> Result<()> {
    let ports = ports(data)?;
    let mut namenodes = Namenodes::default();
    (1..=NAMENODES).try_for_each(|number| namenodes.start(program, data, number))?;
    poll_until(DEADLINE, "the namenodes know where they are reached", || {
        for namenode in &mut namenodes.0 {
            let ended = namenode.try_wait()?;
            ensure!(ended.is_none(), "a namenode has ended with {ended:?}; its log is in {}", data.display());
        }
        let mut list = Command::new(program);
        list.args(["namenode", "list", "--json"]).env("DFS_CLUSTER", data.join("cluster.toml")).stdin(Stdio::null());
        let Ok(group) = serde_json::from_slice::<Value>(&list.output()?.stdout) else { return Ok(false) };
        let members = group["members"].as_array().map(Vec::as_slice).unwrap_or_default();
        let here = |addr: &Value| ports_in(addr.as_str().unwrap_or_default()).any(|(port, _)| ports.contains(&port));
        Ok(members.len() == NAMENODES
            && members.iter().all(|member| here(&member["addr"]) && here(&member["raft_addr"])))
    })
}

/// Namenodes that were started without `dfs up`. Dropping this stops them cleanly.
#[derive(Default)]
struct Namenodes(Vec<Child>);

impl Namenodes {
    fn start(&mut self, program: &Path, data: &Path, number: usize) -> Result<()> {
        let log = fs::File::create(data.join(format!("nn{number}.log")))?;
        let mut command = Command::new(program);
        command.args(["namenode", "--config"]).arg(data.join(format!("nn{number}/namenode.toml")));
        let child = command.stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log).spawn();
        self.0.push(child.with_context(|| program.display().to_string())?);
        Ok(())
    }
}

impl Drop for Namenodes {
    fn drop(&mut self) {
        for pid in self.0.iter().filter_map(|child| Pid::from_raw(child.id().cast_signed())) {
            // The process may have exited already. Its PID cannot be reused until it has been reaped.
            let _ = kill_process(pid, Signal::TERM);
        }
        for child in &mut self.0 {
            let _ = child.wait();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_port_of_a_text_moves_and_nothing_else_does() {
        let text = "listen = \"127.0.0.1:8020\"\nnode = 8020\n[[peers]]\naddr = \"127.0.0.1:8031\"\n";
        assert_eq!(ports_in(text).map(|(port, _)| port).collect::<Vec<_>>(), [8020, 8031]);
        assert_eq!(
            moved(text, 1000),
            "listen = \"127.0.0.1:9020\"\nnode = 8020\n[[peers]]\naddr = \"127.0.0.1:9031\"\n"
        );
        assert_eq!(moved("name = \"nn1\"\n", 1000), "name = \"nn1\"\n");
    }
}
