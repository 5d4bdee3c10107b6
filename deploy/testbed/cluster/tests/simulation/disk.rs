//! A datanode's disk: a tmpfs of its own, so that it has its own free space. The process needs a mount namespace.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};
use dfs_proto::ChunkId;
use rustix::fs::{FallocateFlags, fallocate, statvfs};

/// Large enough that clients get reservations and buffer their writes. Only the used part takes memory.
const SIZE_BYTES: u64 = 2 << 30;
/// Another program's data on a crowded disk.
const BALLAST_BYTES: u64 = 16 << 20;

pub struct Disk {
    pub class: &'static str,
    root: PathBuf,
}

impl Disk {
    pub fn mount(root: PathBuf, class: &'static str) -> Result<Disk> {
        fs::create_dir(&root)?;
        mount_tmpfs(&root, &format!("size={SIZE_BYTES}"))?;
        Ok(Disk { class, root })
    }

    /// An empty disk of the same class, at another path.
    pub fn mount_another(&self) -> Result<Disk> {
        let mut root = self.root.clone();
        root.as_mut_os_string().push("+");
        let disk = Disk::mount(root, self.class)?;
        fs::create_dir(disk.volume())?;
        Ok(disk)
    }

    /// Hides the volume, as if the disk were not mounted.
    pub fn detach(&self) -> Result<()> {
        Ok(fs::rename(self.volume(), self.root.join("detached"))?)
    }

    pub fn attach(&self) -> Result<()> {
        Ok(fs::rename(self.root.join("detached"), self.volume())?)
    }

    pub fn volume(&self) -> PathBuf {
        self.root.join("volume")
    }

    /// Adds ballast, and shrinks the disk until this percentage of it is used.
    pub fn crowd(&self, percent: u64) -> Result<()> {
        fallocate(File::create(self.root.join("ballast"))?, FallocateFlags::empty(), 0, BALLAST_BYTES)?;
        let shrink = || {
            let stat = statvfs(&self.root)?;
            let used_bytes = (stat.f_blocks - stat.f_bfree) * stat.f_frsize;
            mount_tmpfs(&self.root, &format!("remount,size={}", used_bytes * 100 / percent))
        };
        // The kernel refuses the size if a write in progress has exceeded it.
        shrink().or_else(|_| shrink()).or_else(|_| shrink())
    }

    /// Undoes `crowd`.
    pub fn relieve(&self) -> Result<()> {
        File::create(self.root.join("ballast"))?;
        mount_tmpfs(&self.root, &format!("remount,size={SIZE_BYTES}"))
    }

    pub fn wipe(&self) -> Result<()> {
        fs::remove_dir_all(self.volume())?;
        Ok(fs::create_dir(self.volume())?)
    }

    pub fn replicas(&self) -> Result<Vec<(ChunkId, PathBuf)>> {
        let mut replicas = Vec::new();
        for directory in fs::read_dir(self.volume().join("chunks"))? {
            for file in fs::read_dir(directory?.path())? {
                let path = file?.path();
                let digits = path.file_stem().unwrap_or_default().to_string_lossy();
                replicas.push((ChunkId(u64::from_str_radix(&digits, 16)?), path));
            }
        }
        replicas.sort();
        Ok(replicas)
    }

    /// Deleted replicas and unfinished copies.
    pub fn leftovers(&self) -> Result<Vec<PathBuf>> {
        let files = fs::read_dir(self.volume().join("trash"))?.chain(fs::read_dir(self.volume().join("incoming"))?);
        let paths = files.map(|file| Ok(file?.path())).collect::<Result<Vec<_>>>()?;
        Ok(paths.into_iter().filter(|path| !path.ends_with("REPLICAS")).collect())
    }
}

/// Runs the test with this full name again in a process that has a mount namespace, and there does `work` in virtual time.
pub fn simulate_with_disks(test: &str, work: impl Future<Output = Result<()>>) {
    if std::env::var_os("DFS_SIM_CHILD").is_some() {
        mount_tmpfs("/dev/shm".as_ref(), "size=1g").unwrap();
        return crate::in_virtual_time(Box::pin(work)).unwrap();
    }
    let mut child = Command::new("unshare");
    child.arg("--mount").args((!rustix::process::geteuid().is_root()).then_some("--map-root-user"));
    let output =
        child.arg(std::env::current_exe().unwrap()).args(["--exact", test]).env("DFS_SIM_CHILD", "1").output().unwrap();
    let printed = String::from_utf8_lossy(&output.stdout);
    assert!(printed.contains(" 1 passed"), "{printed}");
}

pub fn mount_tmpfs(at: &Path, options: &str) -> Result<()> {
    let output = Command::new("mount").args(["-n", "-t", "tmpfs", "-o", options, "tmpfs"]).arg(at).output();
    let output = output.context("run mount")?;
    ensure!(output.status.success(), "mount -o {options}: {}", String::from_utf8_lossy(&output.stderr));
    Ok(())
}
