//! CephFS from Debian's packages on this machine: one monitor, one MDS, three OSDs, three copies, and `ceph-fuse` mounts.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::Result;
use serde_json::Value;

use super::servers::{MOUNT_HOST, Servers, address};
use crate::run::output;

/// Last bytes of addresses.
const MONITOR_HOST: usize = 1;
const MDS_HOST: usize = 2;
const OSD_HOSTS: [usize; 3] = [11, 12, 13];

/// The limit for one administrative command, which normally takes a few seconds but can wait forever for a dead server.
const COMMAND_TIMEOUT: &str = "120s";

/// Starts a cluster with its data below `dir`. `apart` is as for `Servers::new`.
pub fn start(dir: &Path, mounts: &[PathBuf], apart: Option<u32>) -> Result<Servers> {
    let hosts = [MONITOR_HOST, MDS_HOST].into_iter().chain(OSD_HOSTS);
    let mut cephfs = CephFs { servers: Servers::new(dir, mounts, hosts, apart)? };
    fs::write(dir.join("ceph.conf"), configuration(dir, &uuid()?))?;
    cephfs.create_keys()?;
    cephfs.run("ceph-mon", &["-i", "a", "--mkfs", "--public-addr", &address(MONITOR_HOST)])?;
    cephfs.start_server(MONITOR_HOST, "mon", "a")?;
    cephfs.start_osds()?;
    cephfs.create_file_system()?;
    for (number, mount) in mounts.iter().enumerate() {
        let mut command = cephfs.command(MOUNT_HOST + number, "ceph-fuse");
        command.arg("-f").arg(mount);
        cephfs.servers.spawn(command, &format!("mount{number}.out"))?;
    }
    cephfs.servers.wait_for_mounts()?;
    // The OSDs bypass the kernel's page cache, and cache file data themselves.
    cephfs.servers.drop_caches_with(cephfs.administer("ceph", &["tell", "osd.*", "cache", "drop"]));
    Ok(cephfs.servers)
}

/// Sets only addresses, paths and the OSDs' host names. By default, Ceph keeps three copies on different hosts.
fn configuration(dir: &Path, cluster_id: &str) -> String {
    let (dir, monitor) = (dir.display(), address(MONITOR_HOST));
    format!(
        "[global]
fsid = {cluster_id}
mon_host = [v2:{monitor}:3300,v1:{monitor}:6789]
keyring = {dir}/keyring
run_dir = {dir}
crash_dir = {dir}
log_file = {dir}/$name.log
mon_cluster_log_file = {dir}/cluster.log
mon_data = {dir}/$name
osd_data = {dir}/$name
mds_data = {dir}/$name
[osd]
crush_location = root=default host=host$id
"
    )
}

fn uuid() -> Result<String> {
    Ok(fs::read_to_string("/proc/sys/kernel/random/uuid")?.trim().to_owned())
}

struct CephFs {
    servers: Servers,
}

impl CephFs {
    /// The monitor imports these keys when it creates its store.
    fn create_keys(&self) -> Result<()> {
        self.run("ceph-authtool", &["--create-keyring", "keyring"])?;
        let osds = (0..OSD_HOSTS.len()).map(|id| format!("osd.{id}"));
        for name in ["mon.", "mds.a", "client.admin"].map(String::from).into_iter().chain(osds) {
            let mut arguments = vec!["keyring", "--gen-key", "--name", name.as_str()];
            for service in ["mon", "osd", "mds", "mgr"] {
                arguments.extend(["--cap", service, "allow *"]);
            }
            self.run("ceph-authtool", &arguments)?;
        }
        Ok(())
    }

    /// Each OSD keeps its BlueStore in a sparse file.
    fn start_osds(&mut self) -> Result<()> {
        for (id, host) in OSD_HOSTS.into_iter().enumerate() {
            let (id, uuid) = (id.to_string(), uuid()?);
            fs::create_dir(self.servers.dir.join(format!("osd.{id}")))?;
            self.run("ceph", &["osd", "new", &uuid, &id])?;
            self.run("ceph-osd", &["-i", &id, "--mkfs", "--osd-uuid", &uuid])?;
            self.start_server(host, "osd", &id)?;
        }
        // With one OSD missing, Ceph would accept writes and store only two copies.
        self.servers.wait("the OSDs of CephFS", || {
            let status: Value = serde_json::from_str(&self.run("ceph", &["osd", "stat", "--format=json"])?)?;
            Ok(status["num_up_osds"] == OSD_HOSTS.len())
        })
    }

    fn create_file_system(&mut self) -> Result<()> {
        for pool in ["metadata", "data"] {
            self.run("ceph", &["osd", "pool", "create", pool])?;
        }
        self.run("ceph", &["fs", "new", "bench", "metadata", "data"])?;
        self.start_server(MDS_HOST, "mds", "a")?;
        self.servers.wait("the MDS of CephFS", || Ok(self.run("ceph", &["mds", "stat"])?.contains("up:active")))
    }

    fn start_server(&mut self, host: usize, role: &str, id: &str) -> Result<()> {
        let mut command = self.command(host, &format!("ceph-{role}"));
        command.args(["-f", "-i", id, "--public-addr", &address(host)]);
        self.servers.spawn(command, &format!("{role}.{id}.out"))
    }

    fn run(&self, program: &str, arguments: &[&str]) -> Result<String> {
        output(&mut self.administer(program, arguments))
    }

    fn administer(&self, program: &str, arguments: &[&str]) -> Command {
        let mut command = self.command(MONITOR_HOST, "timeout");
        command.args(["--verbose", "--foreground", "--signal=KILL", COMMAND_TIMEOUT, program]).args(arguments);
        command
    }

    /// The command ignores the configuration of any other Ceph cluster on this machine.
    fn command(&self, host: usize, program: &str) -> Command {
        let (mut command, dir) = (self.servers.command(host, program), &self.servers.dir);
        command.current_dir(dir).env("CEPH_CONF", dir.join("ceph.conf"));
        command.env_remove("CEPH_ARGS").env_remove("CEPH_KEYRING");
        command
    }
}
