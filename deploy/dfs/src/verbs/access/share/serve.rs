//! Runs the mounts and the server of a share under `dfs lock`.
//!
//! The mounts are under the lock too. A machine that loses it therefore cannot deliver a delayed write after its
//! standby has taken over.

use std::fs;
use std::io::ErrorKind;
use std::os::unix::fs::DirBuilderExt;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use dfs_cli::context::Context;
use dfs_cli::error::{Failure, Result, install_hint};
use dfs_cli::role;
use dfs_cli::verbs::change::lock::child::{adopt_orphans, die_with_parent, kill_descendants};
use rustix::process::{Pid, Signal, geteuid, kill_process};

use super::config::{Protocol, Share, parse_name};
use super::{address, keys, nfs_versions};
use crate::local::mounts;
use crate::local::process::this_program;

/// SMB clients rarely flush, and NFS clients resend unstable writes only after a restart of the server. Only `sync`
/// therefore keeps an acknowledged write when the mount dies. `retry` limits the wait for the cluster to a minute.
const MOUNT_OPTIONS: &str = "sync,hard,retry=1,nosuid,nodev";

const POLL: Duration = Duration::from_millis(200);
/// How long a new mount may take to answer before it is asked again.
const PROBE: Duration = Duration::from_secs(5);
/// How long each process gets to stop. None has unstored data, so killing it is safe.
const STOP_GRACE: Duration = Duration::from_secs(10);

#[derive(clap::Args, Debug)]
pub struct Args {
    /// Protocol to serve
    protocol: Protocol,
    /// Name of the share; its configuration and keys are in /etc/dfs-share/NAME
    #[arg(value_parser = parse_name)]
    name: String,
    /// This process already has a mount namespace of its own, as in the systemd units
    #[arg(long, hide = true)]
    private_mounts: bool,
    /// This process runs under the share's lock
    #[arg(long, hide = true)]
    locked: bool,
}

pub async fn run(context: &Context, args: Args) -> Result {
    let share = Share { protocol: args.protocol, name: args.name };
    if !args.locked {
        check_installation(&share)?;
        keys::check(&share).await?;
        return restart_under_lock(context, &share, args.private_mounts);
    }
    let stop = role::stop_signal()?;
    adopt_orphans()?;
    let mut processes = Processes::default();
    let ended = stop.run_until_cancelled(serve(&share, &mut processes)).await;
    processes.stop().await;
    ended.unwrap_or(Ok(()))
}

fn check_installation(share: &Share) -> Result {
    if !geteuid().is_root() {
        return Err(Failure::usage("only root can serve a share"));
    }
    let (command, [apt, dnf]) = server(share);
    if !Path::new(command.get_program()).exists() {
        return Err(Failure::usage(format!("{} is not installed", command.get_program().display()))
            .hint(install_hint(apt, dnf)));
    }
    let (file, mount_point) = (share.config_file(), format!("{}/data", share.run_directory()));
    let hint =
        format!("create it with `dfs share {} DIR --name {} --allow NETWORKS`", share.protocol.name(), share.name);
    match fs::read_to_string(&file) {
        Ok(text) if text.contains("Bind_Addr") && ganesha_ignores_address() => {
            Err(Failure::usage("NFS-Ganesha would listen on all addresses, because this machine has no IPv6 address")
                .hint(format!("add one, which can be link-local, or remove Bind_Addr from {file}")))
        }
        Ok(text) if text.contains(&mount_point) => address::check(&text),
        Ok(_) => Err(Failure::usage(format!("{file} does not export {mount_point}")).hint(hint)),
        Err(error) => Err(Failure::local(Path::new(&file), &error).hint(hint)),
    }
}

/// Whether the kernel has IPv6, but no address other than `::1`.
fn ganesha_ignores_address() -> bool {
    let loopback = format!("{:032x}", 1);
    fs::read_to_string("/proc/net/if_inet6").is_ok_and(|table| table.lines().all(|line| line.starts_with(&loopback)))
}

fn restart_under_lock(context: &Context, share: &Share, has_private_mounts: bool) -> Result {
    let protocol = share.protocol.name();
    tracing::info!(share = %share.name, protocol, "standing by until the share's lock is free");
    let mut command = dfs_with_key(share, "state")?;
    let program = command.get_program().to_owned();
    command.arg("lock").arg(format!("dfs:/{protocol}.lock")).arg("--");
    // Local accounts must not reach the mounts. The units have a namespace of their own, and may not create another.
    if !has_private_mounts {
        command.args(["unshare", "--mount", "--propagation", "slave"]);
    }
    command.arg(program).args(dfs_cli::logging::format_flag());
    command.args(["share", "serve", "--locked", protocol]).arg(&share.name);
    command.envs(context.global.log.iter().map(|filter| ("DFS_LOG", filter)));
    Err(Failure::io("cannot run `dfs lock`", &command.exec()))
}

fn dfs_with_key(share: &Share, key: &str) -> Result<Command> {
    let mut command = Command::new(this_program()?);
    command.arg("--cluster").arg(share.key(key)).args(dfs_cli::logging::format_flag());
    Ok(command)
}

/// The server's command, and its packages for apt and for dnf.
fn server(share: &Share) -> (Command, [&'static str; 2]) {
    match share.protocol {
        Protocol::Smb => {
            let mut command = Command::new("/usr/sbin/smbd");
            command.args(["--foreground", "--no-process-group", "--debug-stdout", "-s"]).arg(share.config_file());
            (command, ["samba samba-vfs-modules", "samba"])
        }
        Protocol::Nfs => {
            let mut command = Command::new("/usr/bin/ganesha.nfsd");
            command.args(["-F", "-L", "STDERR", "-f"]).arg(ganesha_config(share));
            command.arg("-p").arg(format!("{}/ganesha.pid", share.run_directory()));
            (command, ["nfs-ganesha nfs-ganesha-vfs"; 2])
        }
    }
}

fn ganesha_config(share: &Share) -> PathBuf {
    Path::new(&share.run_directory()).join("ganesha.conf")
}

fn write_ganesha_config(share: &Share) -> Result {
    let (file, copy) = (PathBuf::from(share.config_file()), ganesha_config(share));
    let text = fs::read_to_string(&file).map_err(|error| Failure::local(&file, &error))?;
    fs::write(&copy, nfs_versions::restricted(&text)).map_err(|error| Failure::local(&copy, &error))
}

/// Returns only when a process has ended or the shared directory is no longer mounted.
async fn serve(share: &Share, processes: &mut Processes) -> Result {
    let run = share.run_directory();
    let run = Path::new(&run);
    fs::create_dir_all(run).map_err(|error| Failure::local(run, &error))?;
    match share.protocol {
        Protocol::Smb => mount(share, "data", "allow_other", processes).await?,
        Protocol::Nfs => {
            write_ganesha_config(share)?;
            mount(share, "state", "noallow_other", processes).await?;
            // Debian's NFS-Ganesha opens files as root, and checks only their modes.
            mount(share, "data", "allow_other,private_acl", processes).await?;
        }
    }
    processes.start("the server", &mut server(share).0)?;
    tracing::info!(share = %share.name, protocol = share.protocol.name(), "serving");
    loop {
        tokio::time::sleep(POLL).await;
        processes.check()?;
        mounts::dfs_mount_at(&run.join("data"))?;
    }
}

async fn mount(share: &Share, key: &str, options: &str, processes: &mut Processes) -> Result {
    let point = Path::new(&share.run_directory()).join(key);
    // No client acts as root, so none can use this directory in the moment after an unmount.
    if let Err(error) = fs::DirBuilder::new().mode(0o000).create(&point)
        && error.kind() != ErrorKind::AlreadyExists
    {
        return Err(Failure::local(&point, &error));
    }
    if mounts::answers(&point, PROBE).await {
        return Err(Failure::failed(format!("{} is already mounted", point.display())));
    }
    let mut command = dfs_with_key(share, key)?;
    processes.start("a mount", command.args(["mount", "-f", "-o", MOUNT_OPTIONS, "-o", options]).arg(&point))?;
    while !mounts::answers(&point, PROBE).await {
        processes.check()?;
        tokio::time::sleep(POLL).await;
    }
    Ok(())
}

/// In the order of their start, each with its name for messages.
#[derive(Default)]
struct Processes(Vec<(&'static str, Child)>);

impl Processes {
    fn start(&mut self, name: &'static str, command: &mut Command) -> Result {
        die_with_parent(command);
        // Samba signals its whole process group when it ends.
        let child = command.stdin(Stdio::null()).process_group(0).spawn();
        self.0.push((name, child.map_err(|error| Failure::io(format!("cannot start {name}"), &error))?));
        Ok(())
    }

    fn check(&mut self) -> Result {
        self.0.iter_mut().try_for_each(|(name, child)| match child.try_wait() {
            Ok(None) => Ok(()),
            Ok(Some(status)) => Err(Failure::failed(format!("{name} has ended ({status})"))),
            Err(error) => Err(Failure::io(format!("cannot check {name}"), &error)),
        })
    }

    async fn stop(self) {
        for (_, mut child) in self.0.into_iter().rev() {
            let end = Instant::now() + STOP_GRACE;
            if matches!(child.try_wait(), Ok(None)) {
                // The process may have just ended.
                let _ = kill_process(Pid::from_child(&child), Signal::TERM);
            }
            while matches!(child.try_wait(), Ok(None)) && Instant::now() < end {
                tokio::time::sleep(POLL).await;
            }
        }
        kill_descendants().await;
    }
}
