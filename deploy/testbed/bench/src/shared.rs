//! Workloads in which both mounts use the same files or directory.

use std::fs::{self, File};
use std::io::{ErrorKind, Write};
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use anyhow::{Result, ensure};
use rustix::fs::{FlockOperation, fcntl_lock, flock};

use super::everyday::Mounts;
use super::rows::Unit::{MbPerSecond, PerSecond};
use super::rows::{Rows, Sizes, at_once, patterned, repeat_for};

const RECORD_BYTES: usize = 100;
const RANKS: u64 = 4;
const BLOCK_BYTES: u64 = 1 << 20;

impl Mounts {
    fn of(&self, worker: u64) -> &Path {
        if worker.is_multiple_of(2) { &self.a } else { &self.b }
    }

    /// Returns the sum of the results.
    fn on_both(&self, work: impl Fn(u64, &Path) -> Result<u64> + Sync) -> Result<u64> {
        let sum = AtomicU64::new(0);
        at_once(2, |worker| work(worker, self.of(worker)).map(|count| _ = sum.fetch_add(count, Ordering::Relaxed)))?;
        Ok(sum.into_inner())
    }
}

impl Rows {
    pub(super) fn shared(&mut self, mounts: &Mounts, sizes: &Sizes) -> Result<()> {
        let top = mounts.existing("together")?;
        self.one_file(&top.existing("files")?, sizes.duration)?;
        self.ranks(&top.existing("ranks")?, sizes.large_bytes / 4)?;
        self.one_directory(&top.existing("names")?, sizes.files)?;
        self.short_lived(&top, sizes.duration)
    }

    fn one_file(&mut self, dir: &Mounts, duration: Duration) -> Result<()> {
        fs::write(dir.a.join("log"), [])?;
        self.counted("both: append to one file", || {
            let count = dir.on_both(|_, dir| {
                let mut log = File::options().append(true).open(dir.join("log"))?;
                repeat_for(duration, |_| Ok(log.write_all(&[b'x'; RECORD_BYTES])?))
            })?;
            ensure!(fs::read(dir.a.join("log"))?.len() == count as usize * RECORD_BYTES, "appends are missing");
            Ok(count)
        })?;
        for (row, name, reopens) in
            [("both: locked update", "kept", false), ("both: open + locked update", "reopened", true)]
        {
            fs::write(dir.a.join(name), [0; 8])?;
            self.counted(row, || {
                let count = dir.on_both(|_, dir| {
                    let open = || File::options().read(true).write(true).open(dir.join(name));
                    let kept = (!reopens).then(open).transpose()?;
                    repeat_for(duration, |_| match &kept {
                        Some(file) => increment(file),
                        None => increment(&open()?),
                    })
                })?;
                if fs::read(dir.a.join(name))? != count.to_le_bytes() {
                    eprintln!("  {row}: UPDATES WERE LOST");
                }
                Ok(count)
            })?;
        }
        Ok(())
    }

    fn ranks(&mut self, dir: &Mounts, bytes: u64) -> Result<()> {
        let (block, blocks) = (patterned(BLOCK_BYTES as usize), (bytes / BLOCK_BYTES / RANKS).max(1));
        for (row, (rank_step, block_step)) in
            [("4 ranks: write regions", (blocks, 1)), ("4 ranks: write in strides", (1, RANKS))]
        {
            fs::write(dir.a.join(row), [])?;
            self.rate(row, RANKS * blocks * BLOCK_BYTES, MbPerSecond, || {
                at_once(RANKS, |rank| {
                    let file = File::options().write(true).open(dir.of(rank).join(row))?;
                    (0..blocks).try_for_each(|n| {
                        file.write_all_at(&block, (rank * rank_step + n * block_step) * BLOCK_BYTES)
                    })?;
                    Ok(file.sync_all()?)
                })
            })?;
        }
        Ok(())
    }

    fn one_directory(&mut self, dir: &Mounts, count: u64) -> Result<()> {
        let mut each = |row, change: &(dyn Fn(&Path) -> std::io::Result<()> + Sync)| {
            let work = |worker| Ok((0..count).try_for_each(|n| change(&dir.of(worker).join(format!("{worker}-{n}"))))?);
            self.rate(row, 2 * count, PerSecond, || at_once(2, work))
        };
        each("both: create in one dir", &|path| fs::write(path, [b'x'; RECORD_BYTES]))?;
        each("both: rename in one dir", &|path| fs::rename(path, path.with_extension("r")))?;
        each("both: remove in one dir", &|path| fs::remove_file(path.with_extension("r")))
    }

    fn short_lived(&mut self, top: &Mounts, duration: Duration) -> Result<()> {
        let (piece, dir) = (patterned(4096), top.existing("spool")?);
        self.counted("A publishes, B consumes", || repeat_for(duration, |n| pass_on(&dir, &piece, n)))?;
        let dir = top.existing("rewritten")?;
        (0..100).try_for_each(|n| fs::write(dir.b.join(n.to_string()), &piece))?;
        self.counted("rewrite with O_TRUNC", || {
            repeat_for(duration, |n| Ok(fs::write(dir.a.join((n % 100).to_string()), &piece)?))
        })?;
        let dir = top.existing("database")?.a;
        let database = File::create(dir.join("data"))?;
        self.counted("transaction with a journal", || {
            repeat_for(duration, |_| {
                fcntl_lock(&database, FlockOperation::LockExclusive)?;
                for file in [&File::create(dir.join("journal"))?, &database] {
                    file.write_all_at(&piece, 0)?;
                    file.sync_all()?;
                }
                fs::remove_file(dir.join("journal"))?;
                Ok(fcntl_lock(&database, FlockOperation::Unlock)?)
            })
        })
    }
}

/// A writes a file and renames it, and B reads and removes it.
pub fn pass_on(dir: &Mounts, piece: &[u8], number: u64) -> Result<()> {
    let name = number.to_string();
    fs::write(dir.a.join("new"), piece)?;
    fs::rename(dir.a.join("new"), dir.a.join(&name))?;
    let read = match fs::read(dir.b.join(&name)) {
        Err(error) if error.kind() == ErrorKind::NotFound => {
            super::everyday::visible(&dir.b.join(&name))?;
            fs::read(dir.b.join(&name))?
        }
        read => read?,
    };
    ensure!(read == piece, "the published file differs");
    Ok(fs::remove_file(dir.b.join(&name))?)
}

pub fn increment(file: &File) -> Result<()> {
    let mut counter = [0; 8];
    flock(file, FlockOperation::LockExclusive)?;
    file.read_exact_at(&mut counter, 0)?;
    file.write_all_at(&(u64::from_le_bytes(counter) + 1).to_le_bytes(), 0)?;
    Ok(flock(file, FlockOperation::Unlock)?)
}
