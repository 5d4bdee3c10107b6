//! Large files that change slowly. The test keeps only a seed for each block, and derives the content from it.

use std::fs::{self, File};
use std::io::{Read, Write};
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use dfs_cluster::Dice;
use rustix::fs::{Advice, fadvise};

use super::Workload;
use super::bed::{Bed, expect_bytes, random_bytes};

const FILE_MIB: usize = 16;
const BLOCK_BYTES: usize = 128 << 10;
const BLOCKS: usize = (FILE_MIB << 20) / BLOCK_BYTES;

/// Of this many steps, the last replaces the file that the others have edited. Extents and overwritten data therefore
/// do not accumulate, which would look like a leak.
const STEPS_PER_FILE: usize = 4;

pub struct DataSet {
    files: Vec<SeededFile>,
    steps: usize,
}

impl DataSet {
    /// Spreads the files over all groups. The size must not be zero.
    pub fn write(bed: &Bed, dice: &mut Dice) -> Result<DataSet> {
        for group in bed.size.groups() {
            bed.dfs(&format!("mkdir /{}/data-set", group.dir()))?;
        }
        let count = (bed.size.data_mib as usize).div_ceil(FILE_MIB);
        println!("writing {count} files of {FILE_MIB} MiB");
        let mut files = Vec::new();
        for (index, group) in bed.size.groups().into_iter().cycle().take(count).enumerate() {
            let mut file = SeededFile { path: format!("{}/data-set/{index}", group.dir()), seeds: None };
            file.replace(bed, dice)?;
            files.push(file);
        }
        Ok(DataSet { files, steps: 0 })
    }
}

impl Workload for DataSet {
    fn name(&self) -> &str {
        "data-set"
    }

    fn interval(&self) -> Duration {
        Duration::from_secs(15)
    }

    fn step(&mut self, bed: &Bed, dice: &mut Dice) -> Result<()> {
        let count = self.files.len();
        // The last quarter of the files never changes, so that its data goes through every fault.
        let file = &mut self.files[(self.steps / STEPS_PER_FILE) % (count - count / 4)];
        self.steps += 1;
        if self.steps.is_multiple_of(STEPS_PER_FILE) {
            file.replace(bed, dice)?;
        } else {
            file.edit(bed, dice).with_context(|| format!("edit {}", file.path))?;
        }
        file.compare(dice.pick(bed.cluster.mounts()).as_path())?;
        self.files[self.steps % count].compare(dice.pick(bed.cluster.mounts()).as_path())
    }

    fn verify(&self, bed: &Bed) -> Result<()> {
        for (file, mount) in self.files.iter().zip(bed.cluster.mounts().iter().cycle()) {
            file.compare(mount)?;
        }
        let verified_mib = FILE_MIB * self.files.iter().filter(|file| file.seeds.is_some()).count();
        println!("verified {verified_mib} MiB of the data set after {} changes", self.steps);
        Ok(())
    }
}

struct SeededFile {
    path: String,
    /// `None` after a failed change, which leaves the content unknown.
    seeds: Option<Vec<u64>>,
}

impl SeededFile {
    /// A separate `dfs put` gives each version its own chunks, so the number of chunks stays the same.
    fn replace(&mut self, bed: &Bed, dice: &mut Dice) -> Result<()> {
        let seeds: Vec<_> = (0..BLOCKS).map(|_| dice.throw()).collect();
        let mut local = File::create(bed.dir.join("data-set.local"))?;
        seeds.iter().try_for_each(|seed| local.write_all(&random_bytes(*seed, BLOCK_BYTES)))?;
        self.seeds = None;
        bed.dfs(&format!("put -f data-set.local /{}", self.path))?;
        self.seeds = Some(seeds);
        Ok(fs::remove_file(bed.dir.join("data-set.local"))?)
    }

    /// Overwrites one block through a random mount.
    fn edit(&mut self, bed: &Bed, dice: &mut Dice) -> Result<()> {
        let Some(mut seeds) = self.seeds.take() else { return self.replace(bed, dice) };
        let block = dice.between(0, BLOCKS as u64 - 1) as usize;
        seeds[block] = dice.throw();
        let file = File::options().write(true).open(bed.path(dice, &self.path))?;
        file.write_all_at(&random_bytes(seeds[block], BLOCK_BYTES), (block * BLOCK_BYTES) as u64)?;
        file.sync_all()?;
        self.seeds = Some(seeds);
        Ok(())
    }

    fn compare(&self, mount: &Path) -> Result<()> {
        let Some(seeds) = &self.seeds else { return Ok(()) };
        let path = mount.join(&self.path);
        expect_blocks(&path, seeds).with_context(|| format!("read {}", path.display()))
    }
}

fn expect_blocks(path: &Path, seeds: &[u64]) -> Result<()> {
    let (mut file, mut found) = (File::open(path)?, vec![0; BLOCK_BYTES]);
    for (block, seed) in seeds.iter().enumerate() {
        file.read_exact(&mut found)?;
        expect_bytes(&found, &random_bytes(*seed, BLOCK_BYTES)).with_context(|| format!("block {block}"))?;
    }
    ensure!(file.read(&mut found)? == 0, "the file is too long");
    // Otherwise the page cache would keep a copy for each mount, and later reads would not reach the datanodes.
    Ok(fadvise(&file, 0, None, Advice::DontNeed)?)
}
