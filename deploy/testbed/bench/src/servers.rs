//! The processes, network namespaces and mounts of another file system.
//!
//! They are all in one namespace, with their addresses on its loopback device, or each in its own behind a bridge, as with
//! `dfs up --netns`.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};

use super::user::as_root;
use crate::run::{must, output};

/// The last byte of the first mount's address.
pub const MOUNT_HOST: usize = 98;

/// How long the processes get to find each other.
const START: Duration = Duration::from_secs(60);

/// The command that empties the data caches of the running servers. Only one other file system runs at a time.
fn cache_command() -> MutexGuard<'static, Option<Command>> {
    static COMMAND: Mutex<Option<Command>> = Mutex::new(None);
    COMMAND.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Empties the caches that the running servers use in place of the kernel's page cache, if they have any.
pub fn drop_caches() -> Result<()> {
    cache_command().as_mut().map_or(Ok(()), |command| as_root(|| output(command).map(drop)))
}

/// When this is dropped, it unmounts, kills the processes and removes the namespaces. The directory stays.
pub struct Servers {
    network: Network,
    pub dir: PathBuf,
    pub mounts: Vec<PathBuf>,
    processes: Vec<Child>,
}

impl Servers {
    /// `hosts` are the last bytes of the servers' addresses. `apart` is the MTU, if each gets its own namespace.
    pub fn new(
        dir: &Path,
        mounts: &[PathBuf],
        hosts: impl Iterator<Item = usize>,
        apart: Option<u32>,
    ) -> Result<Servers> {
        fs::create_dir_all(dir)?;
        mounts.iter().try_for_each(fs::create_dir_all)?;
        let network = Network::new(hosts.chain(MOUNT_HOST..MOUNT_HOST + mounts.len()), apart)?;
        Ok(Servers { network, dir: dir.to_owned(), mounts: mounts.to_vec(), processes: Vec::new() })
    }

    /// A command that runs in the host's namespace.
    pub fn command(&self, host: usize, program: impl AsRef<Path>) -> Command {
        enter(&self.network.namespace(host), program)
    }

    pub fn spawn(&mut self, mut command: Command, log: &str) -> Result<()> {
        let log = fs::File::create(self.dir.join(log))?;
        let child = command.stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log).spawn();
        self.processes.push(child.with_context(|| format!("{command:?}"))?);
        Ok(())
    }

    /// Makes [`drop_caches`] run `command` until these servers stop.
    pub fn drop_caches_with(&self, command: Command) {
        *cache_command() = Some(command);
    }

    /// The IDs of the processes, in the order in which they were started.
    pub fn pids(&self) -> Vec<u32> {
        self.processes.iter().map(Child::id).collect()
    }

    /// Kills a process. They are numbered in the order in which they were started.
    pub fn kill(&mut self, number: usize) -> Result<()> {
        let process = self.processes.get_mut(number).with_context(|| format!("there is no process {number}"))?;
        process.kill()?;
        process.wait()?;
        Ok(())
    }

    pub fn wait(&self, what: &str, done: impl Fn() -> Result<bool>) -> Result<()> {
        let end = Instant::now() + START;
        while !done()? {
            if Instant::now() > end {
                bail!("timed out waiting for {what}; the logs are in {}", self.dir.display());
            }
            std::thread::sleep(Duration::from_millis(250));
        }
        Ok(())
    }

    /// Waits until every mount is there and can store a file.
    pub fn wait_for_mounts(&self) -> Result<()> {
        for mount in &self.mounts {
            let probe = mount.join("probe");
            let stores = || fs::write(&probe, "probe").and_then(|()| fs::File::open(&probe)?.sync_all()).is_ok();
            self.wait(&format!("the mount {}", mount.display()), || Ok(is_mounted(mount) && stores()))?;
            fs::remove_file(probe)?;
        }
        Ok(())
    }
}

impl Drop for Servers {
    fn drop(&mut self) {
        *cache_command() = None;
        // Attempt each step even if the others fail.
        for mount in &self.mounts {
            let _ = Command::new("umount").args(["-q", "-l"]).arg(mount).status();
        }
        for process in self.processes.iter_mut().rev() {
            let _ = process.kill();
            let _ = process.wait();
        }
    }
}

fn is_mounted(dir: &Path) -> bool {
    Command::new("mountpoint").arg("-q").arg(dir).status().is_ok_and(|status| status.success())
}

pub fn address(host: usize) -> String {
    format!("10.77.0.{host}")
}

/// Network namespaces, which are removed when this is dropped.
struct Network {
    /// The namespace of all processes, or of the bridge between them.
    name: String,
    apart: bool,
    made: Vec<String>,
}

impl Network {
    fn new(hosts: impl Iterator<Item = usize>, apart: Option<u32>) -> Result<Network> {
        let name = format!("peer-{}", std::process::id());
        let mut network = Network { name: name.clone(), apart: apart.is_some(), made: Vec::new() };
        network.make(name.clone())?;
        if apart.is_some() {
            must(enter(&name, "ip").args(["link", "add", "switch", "type", "bridge"]))?;
            must(enter(&name, "ip").args(["link", "set", "switch", "up"]))?;
        }
        for host in hosts {
            let (inside, cidr) = (network.namespace(host), format!("{}/24", address(host)));
            if let Some(mtu) = apart {
                network.make(inside.clone())?;
                let (port, mtu) = (format!("port{host}"), mtu.to_string());
                let link = ["link", "add", &port, "type", "veth", "peer", "name", "net", "netns", &inside];
                must(enter(&name, "ip").args(link))?;
                must(enter(&name, "ip").args(["link", "set", &port, "mtu", &mtu, "master", "switch", "up"]))?;
                must(enter(&inside, "ip").args(["link", "set", "net", "mtu", &mtu, "up"]))?;
            }
            let device = if apart.is_some() { "net" } else { "lo" };
            must(enter(&inside, "ip").args(["addr", "add", &cidr, "dev", device]))?;
        }
        Ok(network)
    }

    fn make(&mut self, name: String) -> Result<()> {
        must(Command::new("ip").args(["netns", "add", &name]))?;
        self.made.push(name.clone());
        must(enter(&name, "ip").args(["link", "set", "lo", "up"]))
    }

    fn namespace(&self, host: usize) -> String {
        if self.apart { format!("{}-{host}", self.name) } else { self.name.clone() }
    }
}

impl Drop for Network {
    fn drop(&mut self) {
        for name in self.made.iter().rev() {
            // Try to delete each namespace, and ignore failures.
            let _ = Command::new("ip").args(["netns", "delete", name]).status();
        }
    }
}

/// A command that runs in a namespace. It does not use `ip netns exec`, which hides mounts.
pub fn enter(namespace: &str, program: impl AsRef<Path>) -> Command {
    let mut command = Command::new("nsenter");
    command.arg(format!("--net=/var/run/netns/{namespace}")).arg(program.as_ref());
    command
}
