//! Power cuts, which lose everything that was not synced.
//!
//! Each node's folder is a separate XFS file system in an image (`dfs up --fs xfs:SIZE`). A shutdown without a log
//! flush keeps the durable data and discards the rest, as a power cut does. The process is then killed, so that its
//! memory is lost too.

use std::fs::{self, File};
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, anyhow, ensure};
use rustix::fs::fstatfs;
use rustix::io::Errno;
use rustix::ioctl::{Opcode, Setter, ioctl, opcode};
use rustix::mount::UnmountFlags;
use rustix::process::Signal;

use super::{Fault, poll_until};
use crate::local::Cluster;

/// How long to wait for a killed process to release its files. Clients run on the same machine here, and keep chunk
/// files open for up to 90 seconds after reading them.
const UNMOUNT_DEADLINE: Duration = Duration::from_secs(120);

/// Cuts the power of these nodes at the same time. Undoing the fault mounts their disks and restarts them.
pub fn cut<'a>(cluster: &'a Cluster, nodes: &[String]) -> Result<Fault<'a>> {
    let cut = nodes.to_vec();
    let fault = Fault::new(format!("power cut of {}", nodes.join(" ")), move || {
        // Restore all nodes concurrently, as when the power returns. In sequence, a start that waits for mounts without
        // a quorum would block the nodes that are needed for the quorum.
        std::thread::scope(|scope| {
            let starts: Vec<_> = cut.iter().map(|node| scope.spawn(|| restore(cluster, node))).collect();
            starts.into_iter().try_for_each(|start| start.join().map_err(|_| anyhow!("a start panicked"))?)
        })
    });
    // Open all disks before shutting down the first. A node that still has power must not have more than a moment in
    // which to acknowledge data that another node has lost.
    let disks: Vec<Disk> = nodes.iter().map(|node| Disk::open(&folder(cluster, node))).collect::<Result<_>>()?;
    disks.into_iter().try_for_each(Disk::shut_down)?;
    for node in nodes {
        // The node may have exited already, because its disk failed.
        let _ = cluster.signal(node, Signal::KILL);
    }
    for node in nodes {
        cluster.kill(node)?;
        unmount(&folder(cluster, node))?;
    }
    Ok(fault)
}

/// Mounts a node's disk after a power cut without starting the node, with the options of its start script.
pub fn mount(cluster: &Cluster, node: &str) -> Result<()> {
    let folder = folder(cluster, node);
    let folder = folder.to_str().context("the cluster's directory is not valid UTF-8")?;
    cluster.launcher().run(&["mount", "-o", "loop,nosuid,nodev", &format!("{folder}.img"), folder])
}

/// Mounts the node's disk and starts the node, where necessary.
fn restore(cluster: &Cluster, node: &str) -> Result<()> {
    cluster.start(node)
}

pub(super) fn folder(cluster: &Cluster, node: &str) -> std::path::PathBuf {
    cluster.dir().join(node)
}

/// A mounted XFS that can be shut down.
pub(super) struct Disk {
    mounted: File,
}

/// `XFS_IOC_GOINGDOWN`.
const GOING_DOWN: Opcode = opcode::read::<u32>(b'X', 125);

/// `XFS_SUPER_MAGIC`.
const XFS_MAGIC: rustix::fs::FsWord = 0x5846_5342;

/// `XFS_FSOP_GOING_FLAGS_NOLOGFLUSH`: flush neither the data nor the log first. The other flags flush, so they would
/// not lose what a power cut loses.
const NO_LOG_FLUSH: u32 = 2;

impl Disk {
    /// Opens the file system that is mounted on this folder.
    ///
    /// # Errors
    /// Also fails if the folder is on the same file system as its parent. ext4 supports the same request, and would
    /// shut down the whole machine's file system.
    pub(super) fn open(folder: &Path) -> Result<Disk> {
        let open = || {
            let mounted = File::open(folder)?;
            let around = folder.parent().context("a node's folder is in the cluster's")?.metadata()?;
            ensure!(mounted.metadata()?.dev() != around.dev(), "no file system is mounted there");
            ensure!(fstatfs(&mounted)?.f_type == XFS_MAGIC, "what is mounted there is no XFS");
            Ok(Disk { mounted })
        };
        open().with_context(|| folder.display().to_string())
    }

    /// Makes every later access fail with EIO.
    ///
    /// This calls the kernel directly. `xfs_io -c shutdown` first examines every mount, and would block on the mounts
    /// of the cluster whose power is being cut.
    #[expect(unsafe_code, reason = "nobody wraps this request")]
    pub(super) fn shut_down(self) -> Result<()> {
        // SAFETY: the kernel reads the flags through the pointer, which is what a setter passes, and writes no memory.
        unsafe { ioctl(&self.mounted, Setter::<GOING_DOWN, u32>::new(NO_LOG_FLUSH)) }.context("shut a node's XFS down")
    }
}

/// Uses the system call, because the `umount` program also examines other mounts.
pub(super) fn unmount(folder: &Path) -> Result<()> {
    let done =
        poll_until(UNMOUNT_DEADLINE, "unmount", || match rustix::mount::unmount(folder, UnmountFlags::empty()) {
            Err(Errno::BUSY) => Ok(false),
            done => Ok(done.map(|()| true)?),
        });
    // A mount namespace that another test has created meanwhile has a copy of the mount, and the next mount would get the
    // same file system, which is shut down. Removing the mount point detaches all copies.
    let detached = done.and_then(|()| Ok(fs::remove_dir(folder).and_then(|()| fs::create_dir(folder))?));
    detached.with_context(|| folder.display().to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_folder_that_is_no_mount_of_its_own_is_no_disk_to_shut_down() {
        let dir = tempfile::tempdir().unwrap();
        let node = dir.path().join("nn1");
        fs::create_dir(&node).unwrap();
        let Err(error) = Disk::open(&node) else { panic!("the machine's own disk would be shut down") };
        assert!(format!("{error:#}").contains("no file system is mounted there"), "{error:#}");
    }
}
