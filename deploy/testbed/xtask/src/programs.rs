//! `cargo xtask programs`: runs third-party programs and test suites on a real mount.
//!
//! The task mounts as an administrator would: with `mount -t dfs` and options as in fstab.

mod everyday;
mod junction;
mod lmdb;
mod load;
mod parallel;
mod python;
mod restarts;
pub mod run;
mod sqlite;
mod suites;

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use dfs_cluster::{Cluster, Layout, MountHelper};
use rustix::process::Pid;

use crate::{prerequisites, run::program};

use restarts::Restart;

#[derive(clap::Args, Clone, Debug)]
pub struct Options {
    /// Use this dfs binary instead of building one
    #[arg(long, value_name = "FILE")]
    program: Option<PathBuf>,
    /// Additional mount options
    #[arg(short = 'o', value_name = "OPTIONS", value_delimiter = ',')]
    mount_options: Vec<String>,
    /// Run only the named program; can be repeated
    #[arg(long, value_name = "NAME")]
    only: Vec<String>,
    /// Number of fsx operations per seed
    #[arg(long, value_name = "N", default_value_t = suites::FSX_OPERATIONS)]
    fsx_operations: u64,
    /// While fsx runs, kill and restart the datanodes in turn, one every 5 s
    #[arg(long)]
    kill_datanodes: bool,
    /// Keep replacing the mount's worker; without --only, run fsx, fio, SQLite and git
    #[arg(long, value_name = "HOW")]
    restart: Option<Restart>,
    /// Run each program in a junction to a second metadata group
    #[arg(long)]
    second_group: bool,
}

/// Where a program runs, and what it may use.
struct Place<'a> {
    /// A fresh folder on the mount.
    dir: PathBuf,
    /// A fresh folder on a local disk.
    local: PathBuf,
    /// The folder for the programs' output.
    logs: PathBuf,
    cluster: &'a Cluster,
    options: &'a Options,
    mounted: &'a Mounted,
}

/// Runs a check, and returns its summary.
type Check = fn(&Place) -> Result<String>;

/// The checks run in this order. The last one leaves a namenode dead.
const CHECKS: [(&str, Check); 21] = [
    ("git", everyday::git),
    ("cargo", everyday::cargo_build),
    ("tar", everyday::tar),
    ("rsync", everyday::rsync),
    ("cp-sparse", everyday::copy_sparse),
    ("dpkg-deb", everyday::dpkg_deb),
    ("mv", everyday::mv),
    ("sqlite-delete", sqlite::rollback_journal),
    ("sqlite-wal", sqlite::write_ahead_log),
    ("lmdb", lmdb::transfers_under_flock),
    ("lmdb-lock-file", lmdb::transfers_under_a_lock_file),
    ("fio", load::fio),
    ("stress-ng", load::stress_ng),
    ("dbench", load::dbench),
    ("fsx", suites::fsx),
    ("python", python::own_tests),
    ("mpi", parallel::jobs),
    ("pjdfstest", suites::pjdfstest),
    ("junction", junction::boundary),
    ("fsck", fsck),
    // This runs pjdfstest again. The name is short, because it becomes part of socket paths, which are limited to 108
    // bytes.
    ("degraded", suites::pjdfstest_with_a_namenode_down),
];

pub fn run(options: &Options) -> Result<()> {
    prerequisites::install()?;
    run_on(&program(options.program.as_deref())?, options)
}

fn run_on(program: &Path, options: &Options) -> Result<()> {
    if let Some(name) = options.only.iter().find(|only| CHECKS.iter().all(|(name, _)| name != only)) {
        let names: Vec<&str> = CHECKS.iter().map(|(name, _)| *name).collect();
        bail!("there is no {name}; there are {}", names.join(", "));
    }
    ensure!(rustix::process::geteuid().is_root(), "the programs need root, to mount and to act as other users");
    prerequisites::install_for_programs()?;
    let dir = std::env::temp_dir().join(format!("dfs-programs-{}", std::process::id()));
    fs::create_dir_all(&dir)?;
    let result = on_a_mount(program, options, &dir);
    // The cluster has stopped by now. After a failure, keep the logs for inspection.
    match &result {
        Ok(()) => fs::remove_dir_all(&dir)?,
        Err(_) => eprintln!("the logs are in {}", dir.display()),
    }
    result
}

fn on_a_mount(program: &Path, options: &Options, dir: &Path) -> Result<()> {
    let (mount, logs) = (dir.join("mount"), dir.join("logs"));
    fs::create_dir_all(&mount)?;
    fs::create_dir_all(&logs)?;
    let has_groups = options.second_group || options.only.iter().any(|name| name == "junction");
    let extra = if has_groups { vec!["--groups=2".to_owned()] } else { Vec::new() };
    let stops_a_namenode = options.only.is_empty() || options.only.iter().any(|name| name == "degraded");
    let namenodes = if stops_a_namenode { 3 } else { 1 };
    // The cluster's own mount has the default options, and the checks may kill it.
    let layout =
        Layout { namenodes, mounts: vec![dir.join("own")], mount_options: Vec::new(), extra, ..Layout::default() };
    let cluster = Cluster::up(program, &dir.join("data"), layout).context("start the cluster")?;
    let _helper = MountHelper::install(program)?;
    let mounted = Mounted::new(&cluster, mount, &options.mount_options, &logs)?;
    for (name, check) in CHECKS {
        let is_default = options.only.is_empty() && (options.restart.is_none() || restarts::PROGRAMS.contains(&name));
        if !is_default && options.only.iter().all(|only| only != name) || name == "junction" && !has_groups {
            continue;
        }
        let place = Place {
            dir: mounted.dir.join(name),
            local: dir.join("local").join(name),
            logs: logs.clone(),
            cluster: &cluster,
            options,
            mounted: &mounted,
        };
        if options.second_group && name != "junction" {
            cluster.run(["junction", "add", &format!("/{name}"), "--group", "1"])?;
        } else {
            fs::create_dir(&place.dir)?;
        }
        fs::create_dir_all(&place.local)?;
        let start = Instant::now();
        let said = restarts::run(name, check, &place).with_context(|| format!("{name} on the mount"))?;
        eprintln!("   {name:<24} {:>6.1} s  {said}", start.elapsed().as_secs_f64());
    }
    // `umount` fails after a loss, so such a mount is only detached.
    if options.restart == Some(Restart::Kill) { Ok(()) } else { mounted.unmount() }
}

/// A mount made by mount(8). Dropping this detaches it, because a failed check may have left a process that uses it.
struct Mounted {
    dir: PathBuf,
    supervisor: Option<Pid>,
}

impl Mounted {
    fn new(cluster: &Cluster, dir: PathBuf, options: &[String], logs: &Path) -> Result<Mounted> {
        let mut mount = Command::new("mount");
        // Options that fstab lines carry for other programs must be accepted. Set-user-ID programs and devices work as
        // on a local disk.
        mount.args(["-v", "-t", "dfs", "-o", "allow_suid,allow_dev,_netdev,x-systemd.automount"]);
        mount.args(options.iter().flat_map(|option| ["-o", option])).arg(cluster.config()).arg(&dir);
        let said = run::run("mount", logs, &mut mount, Duration::from_secs(60))?;
        let supervisor =
            said.split("process ").nth(1).and_then(|rest| Pid::from_raw(rest.split(',').next()?.parse().ok()?));
        let mounted = Mounted { dir, supervisor };
        let table = fs::read_to_string("/proc/self/mounts")?;
        let line = format!("{} {} fuse.dfs rw,", cluster.config().display(), mounted.dir.display());
        ensure!(table.contains(&line), "the mount table does not say `{line}`:\n{table}");
        Ok(mounted)
    }

    fn unmount(self) -> Result<()> {
        let status = Command::new("umount").arg(&self.dir).status()?;
        ensure!(status.success(), "umount: {status}");
        Ok(())
    }
}

impl Drop for Mounted {
    fn drop(&mut self) {
        let is_mounted = fs::read_to_string("/proc/self/mounts")
            .is_ok_and(|table| table.contains(&format!(" {} fuse.dfs ", self.dir.display())));
        if is_mounted && let Err(error) = Command::new("umount").arg("-l").arg(&self.dir).status() {
            eprintln!("umount -l {}: {error}", self.dir.display());
        }
    }
}

/// Checks at the end that every file has its data, and that nothing is left over.
fn fsck(place: &Place) -> Result<String> {
    let said = place.cluster.run(["fsck", "/"])?;
    Ok(said.lines().last().unwrap_or_default().to_owned())
}
