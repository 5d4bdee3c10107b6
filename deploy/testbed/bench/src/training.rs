//! Reads by B as a training job makes them. A writes the files.

use std::fs;
use std::process::Command;

use anyhow::{Result, ensure};

use super::everyday::{Mounts, shuffled, visible};
use super::rows::Unit::{MbPerSecond, PerSecond};
use super::rows::{Row, Rows, drop_caches, patterned, write_through};
use crate::run::output;

const FILE_BYTES: usize = 30_000;

/// Random faults then touch a sixteenth of the file, at 128 KiB each.
const BYTES_PER_FAULT: u64 = 2 << 20;

const WARM_STARTS: u64 = 5;

/// Touches so many random pages of a mapped file, or with 0 all pages in order, and prints the seconds.
const TOUCH: &str = "
import mmap, random, sys, time
with open(sys.argv[1], 'rb') as file:
    mapped = mmap.mmap(file.fileno(), 0, prot=mmap.PROT_READ)
offsets = random.Random(1).sample(range(0, len(mapped), 4096), int(sys.argv[2]))
start = time.perf_counter()
touched = [mapped[offset] for offset in offsets] or mapped[::4096]
print(time.perf_counter() - start)
";

const COPY_LIBRARY: &str = "
import shutil, sys, sysconfig
skipped = shutil.ignore_patterns('test', '*-packages', 'config-*')
shutil.copytree(sysconfig.get_path('stdlib'), sys.argv[1], symlinks=True, ignore=skipped)
";

const IMPORTS: &str = "import argparse, asyncio, decimal, email.message, http.client, json, logging, unittest";

impl Rows {
    pub(super) fn training(&mut self, mounts: &Mounts, files: u64, mapped_bytes: u64) -> Result<()> {
        self.passes(&mounts.existing("samples")?, files)?;
        self.mapped(&mounts.existing("mapped")?, mapped_bytes)?;
        self.python_starts(&mounts.existing("python")?)
    }

    fn passes(&mut self, dir: &Mounts, count: u64) -> Result<()> {
        let piece = patterned(FILE_BYTES);
        (0..count).try_for_each(|n| fs::write(dir.a.join(n.to_string()), &piece))?;
        visible(&dir.b.join((count - 1).to_string()))?;
        dir.settle()?;
        for (pass, row) in (0..).zip(["30 KB files: shuffled, 1st pass", "30 KB files: shuffled, 2nd pass"]) {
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

    fn mapped(&mut self, dir: &Mounts, bytes: u64) -> Result<()> {
        let (path, faults) = (dir.b.join("file"), bytes / BYTES_PER_FAULT);
        write_through(&dir.a.join("file"), bytes)?;
        visible(&path)?;
        for (name, faults, amount, unit) in [
            ("mmap: random pages, cold", faults, faults as f64, PerSecond),
            ("mmap: sequential, cold", 0, bytes as f64 / 1e6, MbPerSecond),
        ] {
            drop_caches();
            let seconds: f64 = output(python(TOUCH).arg(&path).arg(faults.to_string()))?.trim().parse()?;
            self.push(Row::new(name, amount / seconds, unit));
        }
        Ok(fs::remove_file(path)?)
    }

    /// The rows count hundredths of a start, because the table shows whole numbers.
    fn python_starts(&mut self, dir: &Mounts) -> Result<()> {
        let start = |mount: &std::path::Path| output(python(IMPORTS).env("PYTHONPATH", mount.join("lib"))).map(drop);
        output(python(COPY_LIBRARY).arg(dir.a.join("lib")))?;
        // Compiles the modules that have no current bytecode.
        start(&dir.a)?;
        visible(&dir.b.join("lib/json"))?;
        dir.settle()?;
        self.rate("Python starts in 100 s, cold", 100, PerSecond, || start(&dir.b))?;
        self.rate("Python starts in 100 s, warm", 100 * WARM_STARTS, PerSecond, || {
            (0..WARM_STARTS).try_for_each(|_| start(&dir.b))
        })
    }
}

fn python(script: &str) -> Command {
    let mut command = Command::new("python3");
    command.args(["-c", script]);
    command
}
