//! What a client keeps current by itself: its certificate and its list of namenodes.

use std::fs;
use std::os::unix::fs::{PermissionsExt, chown};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Output, Stdio};
use std::time::{Duration, Instant};

use dfs_cluster::ReservedPort;

use crate::bed::{Bed, DEADLINE, program};

const USER: u32 = 4321;

/// A key's directory on its holder's machine. Commands run as an ordinary user with its own cache directory.
struct Holder {
    dir: PathBuf,
    cache: PathBuf,
    program: PathBuf,
}

impl Holder {
    /// A copy of the key `key`, owned by the holder.
    fn new(bed: &Bed, key: &str, name: &str) -> Holder {
        let top = bed.dir.path();
        fs::set_permissions(top, fs::Permissions::from_mode(0o755)).unwrap();
        let holder =
            Holder { dir: top.join(name), cache: top.join(format!("{name}-cache")), program: top.join("program") };
        if !holder.program.exists() {
            fs::hard_link(program(), &holder.program)
                .or_else(|_| fs::copy(program(), &holder.program).map(drop))
                .unwrap();
        }
        for dir in [&holder.dir, &holder.cache] {
            fs::create_dir(dir).unwrap();
            give_away(dir);
        }
        for file in ["cluster.toml", "ca.pem", "client.pem", "client.key"] {
            fs::copy(bed.cluster.dir().join(key).join(file), holder.dir.join(file)).unwrap();
            give_away(&holder.dir.join(file));
        }
        holder
    }

    fn set_modes(&self, directory: u32, certificate: u32) {
        fs::set_permissions(self.dir.join("client.pem"), fs::Permissions::from_mode(certificate)).unwrap();
        fs::set_permissions(&self.dir, fs::Permissions::from_mode(directory)).unwrap();
    }

    fn command(&self, args: &[&str]) -> Command {
        let mut command = Command::new(&self.program);
        command.args(args).env("DFS_CLUSTER", self.dir.join("cluster.toml")).current_dir(&self.cache);
        command.env("XDG_CACHE_HOME", &self.cache).env_remove("CACHE_DIRECTORY").stdin(Stdio::null());
        if rustix::process::geteuid().is_root() {
            command.uid(USER).gid(USER);
        }
        command
    }

    /// Expects success, and returns the warnings and notes.
    fn run(&self, args: &[&str]) -> String {
        let Output { status, stderr, .. } = self.command(args).output().unwrap();
        let said = String::from_utf8(stderr).unwrap();
        assert!(status.success(), "{args:?} with {}: {said}", self.dir.display());
        said
    }

    fn has_certificate_of(&self, bed: &Bed, key: &str) -> bool {
        let read = |dir: &Path| fs::read_to_string(dir.join("client.pem")).unwrap().trim().to_owned();
        read(&self.dir) == read(&bed.cluster.dir().join(key))
    }

    /// The files beside the key that list namenodes, without a temporary one that a client is still writing.
    fn lists(&self) -> Vec<PathBuf> {
        let paths = fs::read_dir(&self.dir).unwrap().map(|entry| entry.unwrap().path());
        let paths = paths.filter(|path| path.extension().is_some_and(|extension| extension == "toml"));
        paths.filter(|path| path.file_name().unwrap().to_string_lossy().starts_with("namenodes-")).collect()
    }
}

impl Drop for Holder {
    fn drop(&mut self) {
        let _ = fs::set_permissions(&self.dir, fs::Permissions::from_mode(0o700));
    }
}

fn give_away(path: &Path) {
    if rustix::process::geteuid().is_root() {
        chown(path, Some(USER), Some(USER)).unwrap();
    }
}

struct Running(Child);

impl Drop for Running {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

fn until(what: &str, mut is_true: impl FnMut() -> bool) {
    let end = Instant::now() + DEADLINE;
    while !is_true() {
        assert!(Instant::now() < end, "timed out waiting until {what}");
        std::thread::sleep(Duration::from_millis(200));
    }
}

#[test]
fn every_command_saves_its_renewed_certificate_or_reports_that_it_cannot() {
    let bed = Bed::start_with_default_mounts(1, 3, 0, &[]);
    let cluster = &bed.cluster;
    cluster.run(["cluster", "key", "ops", "--admin", "--expires", "9d"]).unwrap();
    cluster.run(["cluster", "key", "lasting", "--expires", "900d"]).unwrap();
    let commands = [
        "backup create backups",
        "backup list",
        "snapshot",
        "status",
        "ls /",
        "df",
        "clients",
        "config get",
        "cluster keys",
        "namenode list",
        "namenode leader",
        "datanode list",
        "volume list",
        "upgrade status",
        "s3 key list",
        "safe-mode",
        "risk",
        "console",
    ];
    let holders = commands.map(|command| (command, Holder::new(&bed, "ops", &command.replace([' ', '/'], "-"))));
    let [lasting, file_only, read_only] = [("lasting", "lasting"), ("ops", "file-only"), ("ops", "read-only")]
        .map(|(key, name)| Holder::new(&bed, key, name));
    file_only.set_modes(0o500, 0o600);
    read_only.set_modes(0o500, 0o400);
    cluster.run(["cluster", "renew", "ops", "lasting", "--expires", "2000d"]).unwrap();

    let stale = holders.iter().filter(|(command, holder)| {
        holder.run(&command.split(' ').collect::<Vec<_>>());
        !holder.has_certificate_of(&bed, "ops")
    });
    assert_eq!(stale.map(|(command, _)| *command).collect::<Vec<_>>(), [""; 0]);
    lasting.run(&["ls", "/"]);
    assert!(lasting.has_certificate_of(&bed, "lasting"), "also long before its end");
    file_only.run(&["ls", "/"]);
    assert!(file_only.has_certificate_of(&bed, "ops"));
    assert!(!cluster.run(["status"]).unwrap().contains("certificate"));

    let said = read_only.run(&["backup", "create", "backups"]);
    assert!(said.contains("warning: cannot save the renewed certificate"), "{said}");
    let status = cluster.status().unwrap();
    assert_eq!(status["health"], "HEALTH_WARN");
    assert!(status["reasons"].to_string().contains("key ops has not saved its renewed certificate"), "{status}");
    read_only.set_modes(0o700, 0o400);
    assert!(!read_only.run(&["backup", "list"]).contains("warning"));
    assert!(!cluster.run(["status"]).unwrap().contains("certificate"));
}

#[test]
fn clients_find_the_cluster_after_every_namenode_of_their_file_is_gone() {
    let bed = Bed::start_with_default_mounts(1, 3, 0, &[]);
    let cluster = &bed.cluster;
    cluster.run(["cluster", "key", "ops", "--admin"]).unwrap();
    let [command, backup, read_only, damaged, helpless, gateway] =
        ["command", "backup", "read-only", "damaged", "helpless", "gateway"].map(|name| Holder::new(&bed, "ops", name));
    command.run(&["ls", "/"]);
    assert_eq!(command.lists().len(), 0, "the cluster file is still right");
    let port = ReservedPort::reserve().unwrap();
    let running =
        Running(gateway.command(&["gateway", "--s3", &port.addr.to_string()]).stderr(Stdio::null()).spawn().unwrap());

    cluster.run(["namenode", "add"]).unwrap();
    command.run(&["ls", "/"]);
    backup.run(&["backup", "create", "backups"]);
    read_only.set_modes(0o500, 0o400);
    assert_eq!(read_only.run(&["ls", "/"]), "");
    damaged.run(&["status"]);
    damaged.lists().iter().for_each(|list| fs::write(list, b"[[namenodes]]\n\xff").unwrap());
    damaged.run(&["namenode", "list"]);
    assert_eq!(command.lists().len(), 1);
    let has_learned = |list: &PathBuf| fs::read_to_string(list).is_ok_and(|text| text.contains("nn2"));
    until("the gateway has saved the members", || gateway.lists().iter().any(has_learned));
    drop(running);
    helpless.set_modes(0o500, 0o400);
    fs::set_permissions(&helpless.cache, fs::Permissions::from_mode(0o500)).unwrap();
    let warning = helpless.run(&["ls", "/"]);

    cluster.run(["namenode", "transfer-leader", "nn2"]).unwrap();
    cluster.run(["namenode", "remove", "nn1"]).unwrap();
    assert!(!cluster.is_running("nn1"));
    backup.run(&["backup", "create", "backups"]);
    for holder in [&command, &read_only, &damaged, &gateway, &Holder::new(&bed, "ops", "copied-again")] {
        for args in [&["ls", "/"][..], &["status"], &["console"]] {
            holder.run(args);
        }
    }
    assert!(warning.contains("warning: the namenodes differ"), "{warning}");

    // The cluster file and the saved list disagree about an address, and either may be the right one.
    let right = dfs_client::ClusterConfig::load(&cluster.config()).unwrap().namenodes[0].addr.to_string();
    let silent = std::net::UdpSocket::bind("127.0.0.1:0").unwrap();
    let wrong = silent.local_addr().unwrap().to_string();
    let current = fs::read_to_string(cluster.dir().join("ops/cluster.toml")).unwrap();
    let (file, list) = (command.dir.join("cluster.toml"), command.lists().remove(0));
    fs::write(&file, current.replace(&right, &wrong)).unwrap();
    command.run(&["status"]);
    fs::write(&file, current).unwrap();
    fs::write(&list, fs::read_to_string(&list).unwrap().replace(&right, &wrong)).unwrap();
    command.run(&["status"]);
}
