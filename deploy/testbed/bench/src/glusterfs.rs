//! GlusterFS from Debian's packages on this machine: three servers with one brick each, three replicas, and mounts.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::Result;

use super::servers::{MOUNT_HOST, Servers, address};
use crate::run::output;

/// Last bytes of addresses.
const SERVER_HOSTS: [usize; 3] = [11, 12, 13];

const VOLUME: &str = "bench";

/// The paths of these directories are compiled into GlusterFS.
const WITH_OWN_DIRECTORIES: &str = "mkdir -p state log run && mount --bind state /var/lib/glusterd \
                                    && mount --bind log /var/log/glusterfs && mount --bind run /run && exec \"$@\"";

/// Starts a cluster with its data below `dir`. Each process has its own network namespace with this MTU, because a
/// server takes every address of its namespace for its own.
pub fn start(dir: &Path, mounts: &[PathBuf], mtu: u32) -> Result<Servers> {
    let mut servers = Servers::new(dir, mounts, SERVER_HOSTS.into_iter(), Some(mtu))?;
    let home = |host: usize| dir.join(format!("server{host}"));
    for host in SERVER_HOSTS {
        fs::create_dir(home(host))?;
        let glusterd = on_server(&servers, host, &home(host), &["glusterd", "--no-daemon"]);
        servers.spawn(glusterd, &format!("server{host}.log"))?;
    }
    let first = SERVER_HOSTS[0];
    let administer = |arguments: &[&str]| {
        output(on_server(&servers, first, &home(first), &["gluster", "--mode=script"]).args(arguments))
    };
    for host in &SERVER_HOSTS[1..] {
        servers.wait("the servers of GlusterFS", || Ok(administer(&["peer", "probe", &address(*host)]).is_ok()))?;
    }
    let joined = || anyhow::Ok(administer(&["peer", "status"])?.matches("Peer in Cluster (Connected)").count());
    servers.wait("the pool of GlusterFS", || Ok(joined()? == SERVER_HOSTS.len() - 1))?;
    let bricks = SERVER_HOSTS.map(|host| home(host).join("brick"));
    let [a, b, c] = [0, 1, 2].map(|at| format!("{}:{}", address(SERVER_HOSTS[at]), bricks[at].display()));
    // `force` allows bricks on the root file system.
    administer(&["volume", "create", VOLUME, "replica", "3", &a, &b, &c, "force"])?;
    administer(&["volume", "start", VOLUME])?;
    for (number, mount) in mounts.iter().enumerate() {
        let mut command = servers.command(MOUNT_HOST + number, "glusterfs");
        command.args(["--no-daemon", "--log-file=-", "--volfile-id", VOLUME, "--volfile-server", &address(first)]);
        command.arg(mount);
        servers.spawn(command, &format!("mount{number}.log"))?;
    }
    servers.wait_for_mounts()?;
    // A mount accepts writes as soon as it reaches two bricks.
    for mount in mounts {
        servers.wait("three replicas in GlusterFS", || {
            fs::write(mount.join("probe"), "probe")?;
            let is_everywhere = bricks.iter().all(|brick| brick.join("probe").exists());
            fs::remove_file(mount.join("probe"))?;
            Ok(is_everywhere)
        })?;
    }
    Ok(servers)
}

/// A command that sees the server's directories in place of the machine's. The daemons that it starts end with it.
fn on_server(servers: &Servers, host: usize, home: &Path, words: &[&str]) -> Command {
    let mut command = servers.command(host, "unshare");
    command.args(["--mount", "--pid", "--mount-proc", "--kill-child", "sh", "-c", WITH_OWN_DIRECTORIES, "sh"]);
    command.args(words).current_dir(home);
    command
}
