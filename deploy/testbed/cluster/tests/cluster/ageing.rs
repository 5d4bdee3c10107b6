//! A cluster on small disks stays writable under churn, snapshots and the trash, and frees its dead data.
//!
//! Each round stands for an hour. It overwrites pages of a database, unpacks a tree, removes a random older one, appends to a
//! rotating log, and takes a snapshot as an hourly schedule would. All settings are the defaults.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::fs::{self, File};
use std::io::Read;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use dfs_cluster::Dice;

use crate::bed::{Bed, DEADLINE};

/// The smallest size at which a datanode's reserve holds a chunk.
const DISKS: &str = "xfs:1400M";
const LIVE_PERCENT: u64 = 70;

/// The churn of these rounds is more than twice the space that the files and the reserves leave free.
const ROUNDS: usize = 64;
const ROUNDS_AFTER_SHRINKING: usize = 8;
/// A round takes at least this long.
const HOUR: Duration = Duration::from_secs(2);
const DELAYED: Duration = Duration::from_secs(5);
const SNAPSHOTS_KEPT: usize = 2;

const PAGE_BYTES: usize = 16 << 10;
const DATABASE: &str = "database";
const OVERWRITTEN_PAGES: usize = 384;
const TREE_FILES: usize = 8;
const FILE_PAGES: usize = 32;
const LOG_PAGES: usize = 64;
const ROUNDS_PER_LOG: usize = 4;

/// The seed of each page's content, for each path.
type Files = BTreeMap<String, Vec<u64>>;

#[test]
fn a_cluster_with_70_percent_of_live_data_takes_every_write_and_frees_its_dead_data() -> Result<()> {
    let bed = Bed::start_with_default_mounts(1, 3, 2, &["--fs", DISKS]);
    // The test beds turn the trash off, so this restores the default of `dfs up`.
    bed.cluster.run(["trash", "keep", "1d"])?;
    let (disk_bytes, empty_bytes) = fullest_disk(&bed)?;
    let mut cluster = Ageing::new(&bed);
    cluster.fill((disk_bytes * LIVE_PERCENT / 100) as usize / PAGE_BYTES)?;
    cluster.age(ROUNDS)?;
    cluster.check_contents()?;

    // Twice the live data would not fit on the disks, so the bound on dead data needs smaller files.
    cluster.shrink()?;
    cluster.age(ROUNDS_AFTER_SHRINKING)?;
    let (needed_bytes, end) = (cluster.needed_bytes(), Instant::now() + DEADLINE);
    loop {
        let stored_bytes = fullest_disk(&bed)?.1.saturating_sub(empty_bytes);
        eprintln!("a datanode stores {} MiB, and {} MiB are needed", stored_bytes >> 20, needed_bytes >> 20);
        if stored_bytes <= 2 * needed_bytes {
            break;
        }
        ensure!(Instant::now() < end, "a datanode stores {stored_bytes} bytes, but only {needed_bytes} are needed");
        std::thread::sleep(HOUR);
    }
    cluster.check_contents()?;
    bed.expect_healthy();
    Ok(())
}

/// The size and the used bytes of the fullest datanode. Each datanode has a replica of every chunk.
fn fullest_disk(bed: &Bed) -> Result<(u64, u64)> {
    let status = bed.cluster.status()?;
    let disks = status["datanodes"].as_array().into_iter().flatten().filter_map(|node| {
        let total_bytes = node["volumes"][0]["total_bytes"].as_u64()?;
        Some((total_bytes, total_bytes - node["volumes"][0]["free_bytes"].as_u64()?))
    });
    disks.max_by_key(|(_, used_bytes)| *used_bytes).context("the status shows no volume")
}

fn page(seed: u64) -> Vec<u8> {
    let mut bytes = vec![0; PAGE_BYTES];
    blake3::Hasher::new().update(&seed.to_le_bytes()).finalize_xof().fill(&mut bytes);
    bytes
}

#[derive(Default)]
struct Schedule {
    taken: usize,
    /// Each snapshot's name and files, oldest first. The files of one that was taken during a round are unknown.
    snapshots: VecDeque<(String, Option<Files>)>,
}

impl Schedule {
    fn roll(&mut self, bed: &Bed, files: Option<Files>) -> Result<()> {
        let name = format!("hour{}", self.taken);
        self.taken += 1;
        // A mount that waits for space cannot flush, which does not stop a schedule. Version 0.6.0 needs no flag for that.
        let create = bed.cluster.run(["snapshot", "create", &name, "--allow-late"]);
        create.or_else(|_| bed.cluster.run(["snapshot", "create", &name]))?;
        self.snapshots.push_back((name, files));
        if self.snapshots.len() > SNAPSHOTS_KEPT
            && let Some((oldest, _)) = self.snapshots.pop_front()
        {
            bed.cluster.run(["snapshot", "remove", &oldest])?;
        }
        Ok(())
    }

    fn known(&self) -> impl Iterator<Item = (&String, &Files)> {
        self.snapshots.iter().filter_map(|(name, files)| Some((name, files.as_ref()?)))
    }
}

struct Ageing<'a> {
    bed: &'a Bed,
    dice: Dice,
    files: Files,
    trees: Vec<String>,
    /// The pages of the files that were removed since the trash was emptied.
    removed: Vec<u64>,
    schedule: Schedule,
    rounds: usize,
}

impl<'a> Ageing<'a> {
    fn new(bed: &'a Bed) -> Ageing<'a> {
        let (files, trees, removed, schedule) = Default::default();
        Ageing { bed, dice: Dice::new(1), files, trees, removed, schedule, rounds: 0 }
    }

    /// Half of the pages go into the database, and half into trees.
    fn fill(&mut self, pages: usize) -> Result<()> {
        self.append(DATABASE, pages / 2)?;
        (0..pages.div_ceil(2 * TREE_FILES * FILE_PAGES)).try_for_each(|number| self.unpack(format!("old{number}")))
    }

    fn age(&mut self, rounds: usize) -> Result<()> {
        for _ in 0..rounds {
            let began = Instant::now();
            let outcome = self.round();
            outcome.with_context(|| format!("round {}: {:?}", self.rounds, self.bed.cluster.run(["status"])))?;
            let used_mib = fullest_disk(self.bed)?.1 >> 20;
            eprintln!("round {} took {:.1?}, and left {used_mib} MiB used", self.rounds, began.elapsed());
            self.rounds += 1;
            std::thread::sleep(HOUR.saturating_sub(began.elapsed()));
        }
        Ok(())
    }

    /// A schedule does not wait for writers, so the snapshots also roll while a round is delayed.
    fn round(&mut self) -> Result<()> {
        let (bed, mut schedule) = (self.bed, std::mem::take(&mut self.schedule));
        std::thread::scope(|scope| {
            let ((working, ended), schedule) = (mpsc::channel::<()>(), &mut schedule);
            let rolling = scope.spawn(move || -> Result<()> {
                while ended.recv_timeout(DELAYED) == Err(RecvTimeoutError::Timeout) {
                    schedule.roll(bed, None)?;
                }
                Ok(())
            });
            let outcome = self.churn();
            drop(working);
            outcome.and(rolling.join().unwrap())
        })?;
        self.schedule = schedule;
        self.schedule.roll(bed, Some(self.files.clone()))
    }

    fn churn(&mut self) -> Result<()> {
        self.overwrite_database().context("overwriting the database")?;
        self.unpack(format!("new{}", self.rounds)).context("unpacking a tree")?;
        self.remove_tree().context("removing a tree")?;
        self.write_log().context("writing the log")?;
        self.commit_names()
    }

    /// Removes two thirds of the trees and cuts the database to a third, which leaves something live in most chunks.
    fn shrink(&mut self) -> Result<()> {
        (0..self.trees.len() * 2 / 3).try_for_each(|_| self.remove_tree())?;
        let pages = self.files.get_mut(DATABASE).context("the database is missing")?;
        pages.truncate(pages.len() / 3);
        let database = File::options().write(true).open(self.bed.mount().join(DATABASE))?;
        database.set_len((pages.len() * PAGE_BYTES) as u64)?;
        self.commit_names()?;
        self.bed.cluster.run(["trash", "empty"])?;
        self.removed.clear();
        Ok(())
    }

    fn overwrite_database(&mut self) -> Result<()> {
        let database = File::options().write(true).open(self.bed.mount().join(DATABASE))?;
        let pages = self.files.get_mut(DATABASE).context("the database is missing")?;
        for _ in 0..OVERWRITTEN_PAGES {
            let at = self.dice.between(0, pages.len() as u64 - 1) as usize;
            pages[at] = self.dice.throw();
            database.write_all_at(&page(pages[at]), (at * PAGE_BYTES) as u64)?;
        }
        Ok(database.sync_all()?)
    }

    fn unpack(&mut self, tree: String) -> Result<()> {
        fs::create_dir(self.bed.mount().join(&tree))?;
        (0..TREE_FILES).try_for_each(|number| self.append(&format!("{tree}/{number}"), FILE_PAGES))?;
        self.trees.push(tree);
        Ok(())
    }

    fn remove_tree(&mut self) -> Result<()> {
        let tree = self.trees.swap_remove(self.dice.between(0, self.trees.len() as u64 - 1) as usize);
        fs::remove_dir_all(self.bed.mount().join(&tree))?;
        let files = self.files.extract_if(.., |path, _| Path::new(path).starts_with(&tree));
        self.removed.extend(files.flat_map(|(_, pages)| pages));
        Ok(())
    }

    fn write_log(&mut self) -> Result<()> {
        if self.rounds.is_multiple_of(ROUNDS_PER_LOG)
            && let Some(pages) = self.files.remove("log")
        {
            fs::rename(self.bed.mount().join("log"), self.bed.mount().join("log.1"))?;
            self.removed.extend(self.files.insert("log.1".into(), pages).unwrap_or_default());
        }
        self.append("log", LOG_PAGES)
    }

    /// Creates the file if necessary.
    fn append(&mut self, path: &str, count: usize) -> Result<()> {
        let file = File::options().write(true).create(true).truncate(false).open(self.bed.mount().join(path))?;
        let pages = self.files.entry(path.to_owned()).or_default();
        let seeds: Vec<u64> = (0..count).map(|_| self.dice.throw()).collect();
        for batch in seeds.chunks(LOG_PAGES) {
            let bytes = batch.iter().copied().map(page).collect::<Vec<_>>().concat();
            file.write_all_at(&bytes, (pages.len() * PAGE_BYTES) as u64)?;
            pages.extend(batch);
        }
        // Dropping the file would hide the errors of `close`.
        Ok(nix::unistd::close(file)?)
    }

    fn commit_names(&self) -> Result<()> {
        Ok(File::open(self.bed.mount())?.sync_all()?)
    }

    /// The data of the files, the snapshots and the trash, with each shared page counted once.
    fn needed_bytes(&self) -> u64 {
        let trees = self.schedule.known().map(|(_, files)| files).chain([&self.files]);
        let pages: BTreeSet<&u64> = trees.flat_map(Files::values).flatten().chain(&self.removed).collect();
        (pages.len() * PAGE_BYTES) as u64
    }

    /// Reads the files and the snapshots through the mount that has not written them.
    fn check_contents(&self) -> Result<()> {
        let mount = self.bed.cluster.mount(1);
        let snapshots = self.schedule.known().map(|(name, files)| (mount.join(".snapshots").join(name), files));
        let mut found = vec![0; PAGE_BYTES];
        for (root, files) in snapshots.chain([(mount.to_owned(), &self.files)]) {
            for (path, pages) in files {
                let path = root.join(path);
                let mut file = File::open(&path).with_context(|| format!("opening {path:?}"))?;
                ensure!(file.metadata()?.len() == (pages.len() * PAGE_BYTES) as u64, "{path:?} has the wrong size");
                for (number, seed) in pages.iter().enumerate() {
                    file.read_exact(&mut found).with_context(|| format!("reading {path:?}"))?;
                    ensure!(found == page(*seed), "page {number} of {path:?} is wrong");
                }
            }
        }
        Ok(())
    }
}
