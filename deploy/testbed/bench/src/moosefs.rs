//! MooseFS from Debian's packages on this machine: one master, chunk servers, goal 3, and mounts. It refuses loopback
//! addresses, so it always runs in network namespaces.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};

use super::crowd::cost::Role;
use super::servers::{MOUNT_HOST, Servers, address};
use crate::run::output;

const MASTER: &str = "10.77.0.1";

/// The last bytes of the addresses of the master and of the first chunk server.
const MASTER_HOST: usize = 1;
const CHUNK_SERVER_HOST: usize = 11;

/// The configuration of a MooseFS cluster.
#[derive(Clone, Copy, Debug)]
pub struct Setup {
    pub chunk_servers: usize,
    /// If set, each process has its own network namespace with this MTU.
    pub apart: Option<u32>,
    /// The master syncs each change, and chunk servers sync a chunk when they close it. These are their most durable
    /// settings.
    pub synced: bool,
    /// The master syncs each change, and the mounts cache neither attributes nor names.
    pub strict: bool,
}

/// The master starts first, then the chunk servers, and then the mounts.
pub fn processes(servers: &Servers) -> Vec<(Role, u32)> {
    let pids = servers.pids();
    let first_mount = pids.len() - servers.mounts.len();
    let role = |number: usize| match number {
        0 => Role::Leader,
        _ if number < first_mount => Role::Data,
        _ => Role::Mounts,
    };
    pids.into_iter().enumerate().map(|(number, pid)| (role(number), pid)).collect()
}

/// The sum of one counter of all mounts.
pub fn counter(servers: &Servers, name: &str) -> Result<f64> {
    let mut sum = 0.0;
    for mount in &servers.mounts {
        let stats = fs::read_to_string(mount.join(".stats"))?;
        let value = stats.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(": "));
        sum += value.with_context(|| format!("MooseFS has no counter {name}"))?.parse::<f64>()?;
    }
    Ok(sum)
}

/// A running MooseFS. It stops when it is dropped.
pub struct MooseFs {
    pub servers: Servers,
    setup: Setup,
    /// The number of each chunk server's latest process.
    processes: BTreeMap<usize, usize>,
}

impl MooseFs {
    /// Starts a cluster with its data below `dir`.
    pub fn start(dir: &Path, mounts: &[PathBuf], setup: Setup) -> Result<MooseFs> {
        let chunk_servers = setup.chunk_servers;
        let hosts = (CHUNK_SERVER_HOST..CHUNK_SERVER_HOST + chunk_servers).chain([MASTER_HOST]);
        let mut moosefs =
            MooseFs { servers: Servers::new(dir, mounts, hosts, setup.apart)?, setup, processes: BTreeMap::new() };
        moosefs.start_master(setup.synced || setup.strict)?;
        for number in 0..chunk_servers {
            moosefs.start_chunk_server(number)?;
        }
        moosefs.servers.wait("the chunk servers of MooseFS", || Ok(moosefs.has_chunk_servers(chunk_servers)))?;
        for (number, mount) in mounts.iter().enumerate() {
            let mut command = moosefs.servers.command(MOUNT_HOST + number, "mfsmount");
            // A master that syncs can answer too late for a mount that tries only once.
            command.arg(mount).args(["-H", MASTER, "-f", "-o", "mfsdelayedinit"]);
            if setup.strict {
                command.args(["-o", "mfsattrcacheto=0,mfsdirentrycacheto=0"]);
            }
            moosefs.servers.spawn(command, &format!("mount{number}.log"))?;
        }
        moosefs.servers.wait_for_mounts()?;
        for (program, value) in [("mfssetgoal", "3"), ("mfssettrashtime", "0")] {
            output(moosefs.servers.command(MOUNT_HOST, program).args(["-r", value]).arg(&mounts[0]))?;
        }
        Ok(moosefs)
    }

    fn start_master(&mut self, synced: bool) -> Result<()> {
        let data = self.servers.dir.join("master");
        fs::create_dir(&data)?;
        fs::copy("/var/lib/mfs/metadata.mfs.empty", data.join("metadata.mfs")).context("an empty MooseFS")?;
        fs::write(data.join("exports.cfg"), "* / rw,alldirs,admin,maproot=0:0\n")?;
        let data_path = data.display();
        // By default, a master repairs nothing in its first minute.
        let config = format!(
            "DATA_PATH = {data_path}\nEXPORTS_FILENAME = {data_path}/exports.cfg\nWORKING_USER = root\n\
             WORKING_GROUP = root\nMATOML_LISTEN_HOST = {MASTER}\nMATOCS_LISTEN_HOST = {MASTER}\n\
             MATOCL_LISTEN_HOST = {MASTER}\nREPLICATIONS_DELAY_INIT = 0\nCHANGELOG_SAVE_MODE = {}\n",
            if synced { 2 } else { 0 }
        );
        fs::write(data.join("master.cfg"), config)?;
        let mut command = self.servers.command(MASTER_HOST, "mfsmaster");
        command.arg("-f").arg("-c").arg(data.join("master.cfg")).arg("start");
        self.servers.spawn(command, "master.log")
    }

    /// Also restarts a chunk server that was killed.
    pub fn start_chunk_server(&mut self, number: usize) -> Result<()> {
        let data = self.servers.dir.join(format!("chunks{number}"));
        let disk = self.disk(number);
        fs::create_dir_all(&disk)?;
        fs::write(data.join("hdd.cfg"), format!("{}\n", disk.display()))?;
        let host = CHUNK_SERVER_HOST + number;
        let (data_path, addr) = (data.display(), address(host));
        let config = format!(
            "DATA_PATH = {data_path}\nHDD_CONF_FILENAME = {data_path}/hdd.cfg\nWORKING_USER = root\n\
             WORKING_GROUP = root\nMASTER_HOST = {MASTER}\nBIND_HOST = {addr}\nCSSERV_LISTEN_HOST = {addr}\n\
             HDD_LEAVE_SPACE_DEFAULT = 1GiB\nHDD_FSYNC_BEFORE_CLOSE = {}\n",
            u8::from(self.setup.synced)
        );
        fs::write(data.join("chunks.cfg"), config)?;
        let mut command = self.servers.command(host, "mfschunkserver");
        command.arg("-f").arg("-c").arg(data.join("chunks.cfg")).arg("start");
        self.processes.insert(number, self.servers.pids().len());
        self.servers.spawn(command, &format!("chunks{number}.log"))
    }

    /// The directory of a chunk server's chunks.
    pub fn disk(&self, number: usize) -> PathBuf {
        self.servers.dir.join(format!("chunks{number}/disk"))
    }

    fn has_chunk_servers(&self, chunk_servers: usize) -> bool {
        let listed = self.servers.command(MOUNT_HOST, "mfscli").args(["-H", MASTER, "-SCS", "-s", "|"]).output();
        let listed = listed.map(|output| String::from_utf8_lossy(&output.stdout).into_owned()).unwrap_or_default();
        (0..chunk_servers).all(|number| listed.contains(&address(CHUNK_SERVER_HOST + number)))
    }

    /// The lowest number of copies among the chunks of a file.
    pub fn fewest_copies(&self, file: &Path) -> Result<u64> {
        let output = self.servers.command(MOUNT_HOST, "mfsfileinfo").arg("-q").arg(file).output()?;
        let said = String::from_utf8_lossy(&output.stdout);
        // The output has a line such as "chunks with 2 copies:   16" for each number of copies.
        let counts = said.lines().filter_map(|line| {
            let (copies, chunks) = line.trim().strip_prefix("chunks with ")?.split_once(':')?;
            let copies = copies.split_whitespace().next()?.parse().ok()?;
            (chunks.trim().parse::<u64>().ok()? > 0).then_some(copies)
        });
        counts.min().with_context(|| format!("mfsfileinfo says `{said}`"))
    }

    pub fn kill_chunk_server(&mut self, number: usize) -> Result<()> {
        self.servers.kill(self.processes[&number])
    }

    /// Whether the master counts a chunk server as alive. Its log tells that sooner than its tools do.
    pub fn is_alive(&self, number: usize) -> Result<bool> {
        let log = fs::read_to_string(self.servers.dir.join("master.log"))?;
        let server = format!("ip: {} /", address(CHUNK_SERVER_HOST + number));
        let count = |event: &str| log.lines().filter(|line| line.contains(event) && line.contains(&server)).count();
        Ok(count("chunkserver register end") > count("chunkserver disconnected"))
    }
}
