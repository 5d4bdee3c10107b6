//! A cluster of several machines. The test creates their folders in one place, distributes them, and starts the nodes
//! from their systemd units.

use std::collections::HashMap;
use std::ffi::OsStr;
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use dfs_cluster::Tree;
use dfs_cluster::fault::poll_until;
use tempfile::TempDir;

use crate::bed::{DEADLINE, program};

/// Each machine has its own loopback address with all its ports, and each run of this test uses a different set of
/// addresses.
fn machine(number: u8) -> String {
    let [_, _, high, low] = std::process::id().to_be_bytes();
    format!("127.{}.{low}.{number}", 128 | high)
}

struct Machines {
    dir: TempDir,
    /// The running nodes, by the names of their units.
    running: HashMap<String, Child>,
}

impl Machines {
    fn data(&self) -> PathBuf {
        self.dir.path().join("data")
    }

    /// Node names are unique in the cluster, so all machines can keep their folders in the same place.
    fn home(&self) -> PathBuf {
        self.dir.path().join("home")
    }

    fn dfs<const N: usize>(&self, args: [&str; N]) -> String {
        self.dfs_with(&self.data().join("cluster.toml"), args)
    }

    fn dfs_with<const N: usize>(&self, cluster_file: &Path, args: [&str; N]) -> String {
        let output = Command::new(program()).args(args).env("DFS_CLUSTER", cluster_file).output().unwrap();
        assert!(output.status.success(), "{args:?}: {}", String::from_utf8_lossy(&output.stderr));
        String::from_utf8(output.stdout).unwrap()
    }

    /// Gives a machine its folder, and starts the units in it as systemd would.
    fn start(&mut self, machine: &str) -> usize {
        let folder = self.data().join(machine);
        let copied = Command::new("cp").arg("-r").arg(folder.join(".")).arg(self.home()).status().unwrap();
        assert!(copied.success());
        let mut started = 0;
        for entry in fs::read_dir(&folder).unwrap() {
            let path = entry.unwrap().path();
            if path.extension() != Some(OsStr::new("service")) || path.ends_with("dfs-socket-buffers.service") {
                continue;
            }
            let unit = fs::read_to_string(&path).unwrap();
            let line = unit.lines().find_map(|line| line.strip_prefix("ExecStart=")).unwrap();
            let mut words = line.split(' ');
            let name = path.file_stem().unwrap().to_str().unwrap().to_owned();
            let log_path = self.dir.path().join(format!("{name}.log"));
            let log = File::create(&log_path).unwrap();
            let mut command = Command::new(words.next().unwrap());
            let child = command.args(words).stdin(Stdio::null()).stderr(log).spawn().unwrap();
            self.running.insert(name, child);
            started += 1;
            // As systemd does. A namenode binds its ports before it opens its store, which is slow on a busy machine.
            if line.contains(" namenode ") {
                let has_started = || Ok(fs::read_to_string(&log_path)?.contains("namenode started"));
                poll_until(DEADLINE, "the namenode has started", has_started).unwrap();
            }
        }
        started
    }

    /// Stops a node as if its machine had failed.
    fn stop(&mut self, node: &str) {
        let mut child = self.running.remove(&format!("dfs-{node}")).unwrap();
        child.kill().unwrap();
        child.wait().unwrap();
    }
}

impl Drop for Machines {
    fn drop(&mut self) {
        for child in self.running.values_mut() {
            let _ = child.kill();
            let _ = child.wait();
        }
    }
}

#[test]
fn folders_that_are_brought_to_machines_make_a_cluster_that_grows_and_is_mounted_elsewhere() {
    let mut machines = Machines { dir: TempDir::new().unwrap(), running: HashMap::new() };
    let (data, home) = (machines.data(), machines.home());
    fs::create_dir(&home).unwrap();
    let names = [1, 2, 3].map(machine);
    let (data_text, home_text, program) = (data.to_str().unwrap(), home.to_str().unwrap(), program());
    let places = ["--home", home_text, "--program", program.to_str().unwrap()];
    let [a, b, c] = names.each_ref().map(String::as_str);
    machines.dfs(["cluster", "new", "--dir", data_text, places[0], places[1], places[2], places[3], a, b, c]);
    for name in &names {
        assert_eq!(machines.start(name), 2, "a namenode and a datanode");
    }
    machines.dfs(["cluster", "form"]);

    let source = machines.dir.path().join("source");
    fs::create_dir(&source).unwrap();
    fs::write(source.join("large"), vec![7; 3 << 20]).unwrap();
    fs::write(source.join("small"), "small").unwrap();
    machines.dfs(["put", source.to_str().unwrap(), "/copy"]);

    let fourth = machine(4);
    // The command remembers the locations that were given earlier.
    machines.dfs(["cluster", "add", &fourth]);
    assert_eq!(machines.start(&fourth), 1, "a datanode");
    // The cluster is already formed, so the command only waits for all nodes.
    assert!(machines.dfs(["cluster", "form"]).contains("3 namenodes and 4 datanodes"));

    machines.stop("nn3");
    let fifth = machine(5);
    let added = machines.dfs(["cluster", "add", "--json", "--namenode", &fifth]);
    let new = serde_json::from_str::<serde_json::Value>(&added).unwrap()["namenode"].take();
    assert_eq!(machines.start(&format!("{fifth}-nn4")), 1, "a namenode");
    let (addr, raft_addr) = (new["addr"].as_str().unwrap(), new["raft_addr"].as_str().unwrap());
    machines.dfs(["namenode", "replace", "nn3", "nn4", addr, raft_addr, "--id", "4"]);
    assert!(machines.dfs(["cluster", "form"]).contains("3 namenodes and 4 datanodes"));

    assert!(machines.dfs(["cluster", "add", "--group", a]).contains("dfs group add 1"));
    assert_eq!(machines.start(&format!("{a}-g1")), 1, "a namenode");
    machines.dfs(["group", "add", "1"]);
    assert!(machines.dfs(["group", "list"]).contains("leader nn1-g1"));
    let certificate = || fs::read(home.join("nn1-g1/nn1-g1.pem")).unwrap();
    let before = certificate();
    machines.dfs(["cluster", "renew", "nn1-g1", "--expires", "3000d"]);
    let deadline = std::time::Instant::now() + DEADLINE;
    while certificate() == before {
        assert!(std::time::Instant::now() < deadline, "nn1-g1 has not installed its new certificate");
        std::thread::sleep(std::time::Duration::from_millis(100));
    }

    machines.dfs(["cluster", "key", "laptop"]);
    let elsewhere = machines.dir.path().join("laptop");
    fs::rename(data.join("laptop"), &elsewhere).unwrap();
    let mount = machines.dir.path().join("mount");
    fs::create_dir(&mount).unwrap();
    machines.dfs_with(&elsewhere.join("cluster.toml"), ["mount", mount.to_str().unwrap()]);
    let seen = Tree::read(&mount.join("copy"));
    machines.dfs_with(&elsewhere.join("cluster.toml"), ["umount", mount.to_str().unwrap()]);
    Tree::read(&source).unwrap().expect_same(&seen.unwrap()).unwrap();
}

#[test]
fn a_cluster_on_ipv6_is_formed_and_stores_files() {
    if std::net::UdpSocket::bind("[::1]:0").is_err() {
        return dfs_rpc::skipped_tests::skip_test("this host has no IPv6");
    }
    let mut machines = Machines { dir: TempDir::new().unwrap(), running: HashMap::new() };
    let (data, home, program) = (machines.data(), machines.home(), program());
    fs::create_dir(&home).unwrap();
    let [data, home, program] = [data.to_str().unwrap(), home.to_str().unwrap(), program.to_str().unwrap()];
    machines.dfs(["cluster", "new", "::1", "--replication", "1", "--dir", data, "--home", home, "--program", program]);
    assert_eq!(machines.start("::1"), 2, "a namenode and a datanode");
    machines.dfs(["cluster", "form"]);
    let (source, text) = (machines.dir.path().join("source"), "six".repeat(1 << 20));
    fs::write(&source, &text).unwrap();
    machines.dfs(["put", source.to_str().unwrap(), "/copy"]);
    assert!(machines.dfs(["cat", "/copy"]) == text);
}
