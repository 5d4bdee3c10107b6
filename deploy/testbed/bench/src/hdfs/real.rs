//! Real HDFS on loopback: one namenode and its datanodes, each in its own JVM.

use std::fs;
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::path::{Path, PathBuf};
use std::process::{Child, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use dfs_cluster::ReservedPort;

use super::{DATANODES, DEADLINE, Hadoop};
use crate::heal::{Healed, poll_every};
use crate::programs::run::Running;

const NAMENODE: &str = "org.apache.hadoop.hdfs.server.namenode.NameNode";
const DATANODE: &str = "org.apache.hadoop.hdfs.server.datanode.DataNode";
const UNDER_REPLICATED: &str = "Under-replicated blocks:";

/// Its processes are killed when it is dropped.
pub struct Hdfs {
    /// The namenode comes first.
    processes: Vec<Child>,
    rpc: SocketAddr,
    http: SocketAddr,
    dir: PathBuf,
}

impl Hdfs {
    /// Formats the file system, and returns when all datanodes have registered.
    pub fn start(hadoop: &Hadoop, dir: &Path, synced: bool) -> Result<Hdfs> {
        let ports = [ReservedPort::reserve()?, ReservedPort::reserve()?];
        let (rpc, http) = (ports[0].addr, ports[1].addr);
        let node = |name: &str, class: &str| {
            let mut java = hadoop.java(dir);
            // `hdfs-site.xml` refers to these properties.
            java.args([format!("-Dbench.node={name}"), format!("-Dbench.rpc={rpc}"), format!("-Dbench.http={http}")]);
            java.arg(format!("-Dbench.synced={synced}")).arg(class);
            java
        };
        Running::start("format", dir, node("nn", NAMENODE).args(["-format", "-nonInteractive"]), DEADLINE)?.finish()?;
        let mut hdfs = Hdfs { processes: Vec::new(), rpc, http, dir: dir.to_owned() };
        let datanodes = (1..=DATANODES).map(|number| (format!("dn{number}"), DATANODE));
        for (name, class) in std::iter::once(("nn".to_owned(), NAMENODE)).chain(datanodes) {
            let log = fs::File::create(dir.join(format!("{name}.log")))?;
            hdfs.processes.push(node(&name, class).stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log).spawn()?);
        }
        hdfs.wait_for(Instant::now(), "Number of data-nodes:", |count| count == DATANODES)?;
        Ok(hdfs)
    }

    pub fn uri(&self) -> String {
        format!("hdfs://{}", self.rpc)
    }

    pub fn resident_bytes(&self) -> Result<u64> {
        let resident = |process: &Child| -> Result<u64> {
            let status = fs::read_to_string(format!("/proc/{}/status", process.id()))?;
            Ok(1024 * number_after(&status, "VmRSS:").context("a process of HDFS has ended")? as u64)
        };
        self.processes.iter().map(resident).sum()
    }

    /// Kills a datanode, and waits until every block has its replicas again.
    pub fn heal(&mut self) -> Result<Healed> {
        self.wait_for(Instant::now(), UNDER_REPLICATED, |count| count == 0)?;
        let mut victim = self.processes.pop().context("HDFS has no datanode")?;
        victim.kill()?;
        victim.wait()?;
        let died = Instant::now();
        let noticed = self.wait_for(died, UNDER_REPLICATED, |count| count > 0)?;
        Ok(Healed { noticed, whole: self.wait_for(died, UNDER_REPLICATED, |count| count == 0)? })
    }

    /// Waits until a number in the report of `fsck` is as wanted, and returns the time that has passed since `since`.
    fn wait_for(&mut self, since: Instant, label: &str, is_wanted: impl Fn(usize) -> bool) -> Result<Duration> {
        let waited = poll_every(Duration::from_millis(200), since, DEADLINE, || {
            for process in &mut self.processes {
                ensure!(process.try_wait()?.is_none(), "a process of HDFS has ended");
            }
            Ok(fsck(self.http).ok().and_then(|report| number_after(&report, label)).is_some_and(&is_wanted))
        });
        waited.with_context(|| format!("waiting for HDFS, whose logs are in {}", self.dir.display()))
    }
}

impl Drop for Hdfs {
    fn drop(&mut self) {
        for process in &mut self.processes {
            // It may have ended already.
            let _ = process.kill();
            let _ = process.wait();
        }
    }
}

/// Asks the namenode over HTTP, because starting a JVM for each poll would slow HDFS down.
fn fsck(http: SocketAddr) -> Result<String> {
    let mut stream = TcpStream::connect(http)?;
    stream.set_read_timeout(Some(Duration::from_secs(30)))?;
    stream.write_all(b"GET /fsck?ugi=bench&path=/ HTTP/1.0\r\n\r\n")?;
    let mut report = String::new();
    stream.read_to_string(&mut report)?;
    Ok(report)
}

fn number_after(text: &str, label: &str) -> Option<usize> {
    text.split_once(label)?.1.split_whitespace().next()?.parse().ok()
}
