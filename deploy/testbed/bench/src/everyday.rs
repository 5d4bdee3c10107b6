//! Workloads on two mounts, A and B, in directories that the other mount has created.

use std::fs::{self, File, Permissions};
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Result, ensure};
use dfs_cluster::fault::poll_until;

use super::rows::Unit::{MbPerSecond, PerSecond};
use super::rows::{
    RANDOM_OPS, Rows, WORKERS, at_once, drop_caches, patterned, read_scattered, read_through, write_scattered,
    write_through,
};
use crate::run::output;

const DATASET_DIRECTORIES: u64 = 20;
const DATASET_FILE_BYTES: usize = 100_000;

/// How long a name may take to appear on the other mount, in a file system that propagates changes in the background.
const VISIBLE: Duration = Duration::from_secs(20);

/// One directory as two mounts show it.
pub struct Mounts {
    pub a: PathBuf,
    pub b: PathBuf,
}

impl Mounts {
    /// Creates a directory on B.
    pub fn existing(&self, name: &str) -> Result<Mounts> {
        let made = Mounts { a: self.a.join(name), b: self.b.join(name) };
        fs::create_dir(&made.b)?;
        visible(&made.a)?;
        Ok(made)
    }

    /// Stores what A has written, and empties the caches.
    pub fn settle(&self) -> Result<()> {
        sync_mount(&self.a)?;
        drop_caches();
        Ok(())
    }
}

/// Syncs the top directory of the mount that contains `dir`. A dfs mount then stores the data of all files.
pub fn sync_mount(dir: &Path) -> Result<()> {
    let device = fs::metadata(dir)?.dev();
    let in_mount = dir.ancestors().take_while(|above| fs::metadata(above).is_ok_and(|above| above.dev() == device));
    Ok(File::open(in_mount.last().unwrap_or(dir))?.sync_all()?)
}

pub fn visible(path: &Path) -> Result<()> {
    poll_until(VISIBLE, &format!("{} is visible", path.display()), || Ok(path.exists()))
}

/// Calls `work` with each number below `count`, spread over `workers` threads.
fn spread(workers: u64, count: u64, work: impl Fn(u64) -> Result<()> + Sync) -> Result<()> {
    at_once(workers, |worker| (worker..count).step_by(workers as usize).try_for_each(&work))
}

/// The numbers below `count`, in another fixed order for each `pass`.
pub fn shuffled(count: u64, pass: u64) -> Vec<u64> {
    let mut order: Vec<u64> = (0..count).collect();
    order.sort_by_key(|n| *blake3::hash(&(pass * count + n).to_le_bytes()).as_bytes());
    order
}

/// An image gets 30,000 random writes per 256 MiB.
pub fn random_writes(image_bytes: u64) -> u64 {
    30_000 * image_bytes / (256 << 20)
}

impl Rows {
    pub(super) fn existing_directory(&mut self, mounts: &Mounts, count: u64) -> Result<()> {
        let (dir, piece) = (mounts.existing("existing")?.a, patterned(4096));
        let path = |prefix: &str, n: u64| dir.join(format!("{prefix}{n}"));
        let mut each = |name, work: &dyn Fn(u64) -> std::io::Result<()>| {
            self.rate(name, count, PerSecond, || Ok((0..count).try_for_each(work)?))
        };
        each("existing dir: create 4 KiB", &|n| fs::write(path("f", n), &piece))?;
        each("existing dir: chmod", &|n| fs::set_permissions(path("f", n), Permissions::from_mode(0o600)))?;
        each("existing dir: rename", &|n| fs::rename(path("f", n), path("r", n)))?;
        each("existing dir: save by rename", &|n| {
            fs::write(path("t", n), &piece).and_then(|()| fs::rename(path("t", n), path("r", n)))
        })?;
        each("existing dir: unlink", &|n| fs::remove_file(path("r", n)))?;
        each("existing dir: mkdir", &|n| fs::create_dir(path("d", n)))?;
        let both = mounts.existing("both")?;
        self.rate("2 mounts create in one dir", count, PerSecond, || {
            spread(4, count, |n| Ok(fs::write([&both.a, &both.b][n as usize % 2].join(n.to_string()), &piece)?))
        })
    }

    pub(super) fn dataset(&mut self, mounts: &Mounts, count: u64) -> Result<()> {
        let (top, piece) = (mounts.existing("dataset")?, patterned(DATASET_FILE_BYTES));
        (0..DATASET_DIRECTORIES).try_for_each(|n| top.existing(&n.to_string()).map(drop))?;
        let name = |n: u64| format!("{}/{n}", n % DATASET_DIRECTORIES);
        self.rate("100 KB files: 8 write", count, PerSecond, || {
            spread(WORKERS, count, |n| Ok(fs::write(top.a.join(name(n)), &piece)?))
        })?;
        let order = shuffled(count, 0);
        for (row, workers) in [("100 KB files: 1 reads, shuffled", 1), ("100 KB files: 8 read, shuffled", WORKERS)] {
            mounts.settle()?;
            self.rate(row, count, PerSecond, || {
                spread(workers, count, |n| {
                    let name = name(order[n as usize]);
                    ensure!(fs::read(top.b.join(&name))?.len() == piece.len(), "{name} is incomplete");
                    Ok(())
                })
            })?;
        }
        mounts.settle()?;
        self.rate("100 KB files: du", count, PerSecond, || output(Command::new("du").arg("-s").arg(&top.b)).map(drop))?;
        self.rate("100 KB files: rm -r", count, PerSecond, || {
            output(Command::new("rm").arg("-r").arg(&top.b)).map(drop)
        })
    }

    pub(super) fn image(&mut self, mounts: &Mounts, bytes: u64) -> Result<()> {
        let dir = mounts.existing("image")?;
        let (written, read) = (dir.a.join("image"), dir.b.join("image"));
        self.rate("image: A writes", bytes, MbPerSecond, || write_through(&written, bytes))?;
        visible(&read)?;
        // The random reads come first, because a mount may cache what it has read in order.
        drop_caches();
        self.rate("image: B reads random 4 KiB", RANDOM_OPS, PerSecond, || {
            read_scattered(&read, bytes, 0..RANDOM_OPS)
        })?;
        drop_caches();
        self.rate("image: B reads", bytes, MbPerSecond, || read_through(&read, bytes))?;
        let writes = random_writes(bytes);
        self.rate("image: A writes random 4 KiB", writes, PerSecond, || write_scattered(&written, bytes, writes))?;
        drop_caches();
        self.rate("image: B reads it again", bytes, MbPerSecond, || read_through(&read, bytes))
    }
}
