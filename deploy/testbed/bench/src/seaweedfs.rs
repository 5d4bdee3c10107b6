//! SeaweedFS on this machine: one master, three volume servers, a filer, three copies, and mounts.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::Result;
use serde_json::json;

use super::servers::{MOUNT_HOST, Servers, address};

/// Last bytes of addresses.
const MASTER_HOST: usize = 1;
const FILER_HOST: usize = 2;
const VOLUME_HOSTS: [usize; 3] = [11, 12, 13];

/// Two more copies in the same rack.
const THREE_COPIES: &str = "002";

/// The `weed` program on `PATH`.
pub fn find() -> Option<PathBuf> {
    std::env::split_paths(&std::env::var_os("PATH")?).map(|dir| dir.join("weed")).find(|path| path.is_file())
}

/// Starts a cluster with its data below `dir`. `apart` is as for `Servers::new`.
pub fn start(weed: &Path, dir: &Path, mounts: &[PathBuf], apart: Option<u32>) -> Result<Servers> {
    launch(weed, dir, mounts, apart, &[])
}

/// The access key of [`start_s3`], and also its secret.
pub const S3_KEY: &str = "benchmark";

/// Starts a cluster whose filer serves S3. The URL works within the servers' namespace.
pub fn start_s3(weed: &Path, dir: &Path) -> Result<(Servers, String)> {
    let credentials = json!([{"accessKey": S3_KEY, "secretKey": S3_KEY}]);
    let identity = json!({"name": "bench", "credentials": credentials, "actions": ["Admin", "Read", "Write", "List"]});
    fs::create_dir_all(dir)?;
    fs::write(dir.join("s3.json"), json!({"identities": [identity]}).to_string())?;
    let servers = launch(weed, dir, &[], None, &["-s3", "-s3.config=../s3.json", "-s3.localSocket=s3.sock"])?;
    Ok((servers, format!("http://{}:8333", address(FILER_HOST))))
}

fn launch(weed: &Path, dir: &Path, mounts: &[PathBuf], apart: Option<u32>, filer_flags: &[&str]) -> Result<Servers> {
    let mut servers = Servers::new(dir, mounts, [MASTER_HOST, FILER_HOST].into_iter().chain(VOLUME_HOSTS), apart)?;
    // Each process works in a directory of its own, which is also its `.` and its `/tmp`.
    let mut spawn = |host: usize, role: &str, arguments: &[&str]| {
        let name = format!("{role}{host}");
        fs::create_dir(dir.join(&name))?;
        let mut command = servers.command(host, weed);
        command.current_dir(dir.join(&name)).env("TMPDIR", dir.join(&name)).arg(role).args(arguments);
        if role != "mount" {
            command.args(["-ip", &address(host)]);
        }
        servers.spawn(command, &format!("{name}.log"))
    };
    let (master, filer) = (format!("{}:9333", address(MASTER_HOST)), format!("{}:8888", address(FILER_HOST)));
    let own = ["-mdir=.", "-peers=none", "-telemetry=false", "-volumeSizeLimitMB=1024"];
    spawn(MASTER_HOST, "master", &[&own[..], &["-defaultReplication", THREE_COPIES]].concat())?;
    for host in VOLUME_HOSTS {
        spawn(host, "volume", &["-dir=.", "-max=64", "-minFreeSpace=1GiB", "-master", &master])?;
    }
    let own = ["-localSocket=filer.sock", "-master", &master, "-defaultReplicaPlacement", THREE_COPIES];
    spawn(FILER_HOST, "filer", &[&own[..], filer_flags].concat())?;
    for (number, mount) in mounts.iter().enumerate() {
        let mount = format!("-dir={}", mount.display());
        let arguments = ["-localSocket=mount.sock", &mount, "-filer", &filer, "-replication", THREE_COPIES];
        spawn(MOUNT_HOST + number, "mount", &arguments)?;
    }
    servers.wait_for_mounts()?;
    Ok(servers)
}
