//! Reads by B as a training job makes them. A writes the files.

use std::fs;
use std::path::PathBuf;
use std::process::Command;

use anyhow::{Result, ensure};
use dfs_cluster::Cluster;

use super::everyday::{Mounts, shuffled, visible};
use super::rows::Unit::{MbPerSecond, PerSecond};
use super::rows::{Row, Rows, drop_caches, patterned, write_through};
use super::usage::during;
use crate::prerequisites::PYTHON;
use crate::run::{must, output};

const FILE_BYTES: usize = 30_000;

const FAULTS: u64 = 2000;

/// The kernel reads this much around a fault.
const FAULT_BYTES: u64 = 128 << 10;

const STARTS: u64 = 5;

/// Reads a mapped file in the way that its second argument names, and prints the seconds. `memmove` releases Python's
/// global lock, and ctypes gives the address only of a writable mapping.
const MAPPED: &str = "
import concurrent.futures, ctypes, mmap, random, sys, time
path, how, count, step = sys.argv[1], sys.argv[2], int(sys.argv[3]), int(sys.argv[4])
with open(path, 'rb') as file:
    mapped = mmap.mmap(file.fileno(), 0, access=mmap.ACCESS_COPY if how == 'tensors' else mmap.ACCESS_READ)
offsets = random.Random(1).sample(range(0, count * step if how == 'tensors' else len(mapped), step), count)
def copy(share):
    address, tensor = ctypes.addressof(ctypes.c_char.from_buffer(mapped)), ctypes.create_string_buffer(step)
    for offset in share:
        ctypes.memmove(tensor, address + offset, step)
with concurrent.futures.ThreadPoolExecutor(8) as threads:
    start = time.perf_counter()
    if how == 'tensors':
        list(threads.map(copy, [offsets[first::8] for first in range(8)]))
    elif how == 'random':
        touched = [mapped[offset] for offset in offsets]
    else:
        touched = mapped[::step]
    print(time.perf_counter() - start)
";

const TENSOR_BYTES: u64 = 2 << 20;

const COPY_LIBRARY: &str = "
import shutil, sys, sysconfig
skipped = shutil.ignore_patterns('test', '*-packages', 'config-*')
shutil.copytree(sysconfig.get_path('stdlib'), sys.argv[1], symlinks=True, ignore=skipped)
";

const IMPORTS: &str = "import argparse, asyncio, decimal, email.message, http.client, json, logging, unittest";

impl Rows {
    pub(super) fn training(&mut self, mounts: &Mounts, files: u64, mapped_bytes: u64) -> Result<()> {
        let rows = ["30 KB files: shuffled, 1st pass", "30 KB files: shuffled, 2nd pass"];
        self.passes(&mounts.existing("samples")?, files, &rows)?;
        self.mapped(&mounts.existing("mapped")?, mapped_bytes)?;
        self.python_starts(&mounts.existing("python")?)
    }

    /// Makes one pass for each row.
    pub(super) fn passes(&mut self, dir: &Mounts, count: u64, rows: &[&'static str]) -> Result<()> {
        let piece = patterned(FILE_BYTES);
        (0..count).try_for_each(|n| fs::write(dir.a.join(n.to_string()), &piece))?;
        visible(&dir.b.join((count - 1).to_string()))?;
        dir.settle()?;
        for (pass, &row) in (0..).zip(rows) {
            let order = shuffled(count, pass);
            self.rate(row, count, PerSecond, || {
                for n in order {
                    ensure!(fs::read(dir.b.join(n.to_string()))? == piece, "file {n} has other content");
                }
                Ok(())
            })?;
        }
        Ok(())
    }

    /// Each row gets a new file, because a mount may cache what it has read.
    fn mapped(&mut self, dir: &Mounts, bytes: u64) -> Result<()> {
        let (faults, tensors) = (FAULTS.min(bytes / FAULT_BYTES), bytes / TENSOR_BYTES);
        let megabytes = |bytes: u64| bytes as f64 / 1e6;
        for (name, how, count, step, amount, unit) in [
            ("mmap: random pages, cold", "random", faults, FAULT_BYTES, faults as f64, PerSecond),
            ("mmap: sequential, cold", "sequential", 0, 4096, megabytes(bytes), MbPerSecond),
            (
                "mmap: 8 copy tensors, cold",
                "tensors",
                tensors,
                TENSOR_BYTES,
                megabytes(tensors * TENSOR_BYTES),
                MbPerSecond,
            ),
        ] {
            let path = dir.b.join(how);
            write_through(&dir.a.join(how), bytes)?;
            visible(&path)?;
            drop_caches();
            let mut command = python(MAPPED);
            command.arg(&path).arg(how).args([count.to_string(), step.to_string()]);
            let (printed, _, usage) = during(|| output(&mut command));
            let seconds: f64 = printed?.trim().parse()?;
            self.push(Row { name, value: amount / seconds, unit, usage });
            fs::remove_file(path)?;
        }
        Ok(())
    }

    /// Each cold start has its own copy of the library. The rows count hundredths of a start, because the table shows whole
    /// numbers.
    fn python_starts(&mut self, dir: &Mounts) -> Result<()> {
        let start = |library: PathBuf| output(python(IMPORTS).env("PYTHONPATH", library)).map(drop);
        for copy in (0..STARTS).map(|n| n.to_string()) {
            output(python(COPY_LIBRARY).arg(dir.a.join(&copy)))?;
            // Compiles the modules that have no current bytecode.
            start(dir.a.join(&copy))?;
            visible(&dir.b.join(&copy).join("json"))?;
        }
        dir.settle()?;
        for row in ["Python starts in 100 s, cold", "Python starts in 100 s, warm"] {
            self.rate(row, 100 * STARTS, PerSecond, || (0..STARTS).try_for_each(|n| start(dir.b.join(n.to_string()))))?;
        }
        Ok(())
    }
}

/// Runs `work` while the caches of B, the cluster's second mount, hold only `entries` files.
pub fn with_small_caches(cluster: &Cluster, entries: u64, work: impl FnOnce() -> Result<()>) -> Result<()> {
    let marker = Mounts { a: cluster.mount(0).to_owned(), b: cluster.mount(1).to_owned() }.existing("mounted")?.b;
    cluster.stop("m2")?;
    must(Command::new(cluster.dir().join("m2.start")).env("DFS_TEST_CACHE_ENTRIES", entries.to_string()))?;
    visible(&marker)?;
    work()?;
    cluster.stop("m2")?;
    cluster.start("m2")
}

fn python(script: &str) -> Command {
    let mut command = Command::new(PYTHON);
    command.args(["-c", script]);
    command
}
