//! The measured workloads, which are the same for every mounted file system.

use std::fs::{self, File, OpenOptions};
use std::io::{Read, Write};
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use dfs_cluster::Cluster;
use serde_json::{Value, json};

use super::everyday::{Mounts, sync_mount, visible};
use super::usage::{Usage, during};
use super::user::{NOBODY, as_root, as_user};

/// One piece of a sequential transfer.
const PIECE: usize = 1 << 20;

/// The number of operations in the rows with random I/O.
pub const RANDOM_OPS: u64 = 2000;

/// The number of workers in the concurrent rows.
pub const WORKERS: u64 = 8;

/// How long a mount needs to store its buffered writes. FUSE does not forward `sync` to the mount. Until this time has
/// passed, the mount would serve small files from its memory, even with cold kernel caches.
const WRITTEN_BEHIND: Duration = Duration::from_secs(3);

/// Rows that belong together, because one works on what the other has left. All are measured in this order.
#[derive(Clone, Copy, PartialEq, Eq, Debug, clap::ValueEnum)]
pub enum Part {
    /// Sequential and random I/O on large files
    Large,
    /// `dfs put` and `dfs get` of a large file, against cp on the mounts of the other sides
    Copy,
    /// Small writes, each followed by fsync, alone and beside a sequential writer; small saves beside that writer
    Synced,
    /// Small-file and metadata operations, one at a time
    Small,
    /// cp, grep, tar, rm and git on a source tree
    Trees,
    /// Changes in a directory that the other mount created, and creates from two mounts
    Existing,
    /// Files of 100 KB that one mount writes and the other reads and removes
    Dataset,
    /// A large file that the other mount reads before and after random writes
    Image,
    /// Random reads while the cluster defragments another file, and on the quiet cluster; dfs only
    Defragment,
    /// Shuffled passes over small files, a mapped file, and the start of Python
    Training,
    /// A shuffled pass over eight times as many small files as the caches of a dfs mount hold
    Uncached,
    /// Work in shared directories and files on 2, 8 and 32 mounts, with the cost of each operation and of idle mounts
    Crowd,
}

/// The workloads to measure, and their sizes.
#[derive(Clone, Debug)]
pub struct Sizes {
    /// The size of the sequential file. The image has a quarter of it.
    pub large_bytes: u64,
    /// A local file of that size. Without it, the part `copy` is left out.
    pub large_file: Option<PathBuf>,
    /// The number of small files. The existing directory gets half as many.
    pub files: u64,
    /// The duration of the workloads that run for a fixed time.
    pub duration: Duration,
    /// A folder of source code to copy, search and unpack. Without it, those rows are left out.
    pub tree: Option<SourceTree>,
    pub storing: Storing,
}

impl Sizes {
    /// The number of files in a shuffled pass.
    pub fn samples(&self) -> u64 {
        self.files * 3 / 2
    }
}

/// How a workload ensures that a mount has stored its buffered writes.
#[derive(Clone, Copy, Debug)]
pub enum Storing {
    /// Works on any file system.
    Wait,
    /// Works only on dfs.
    SyncMount,
}

impl Storing {
    fn finish(self, dir: &Path) -> Result<()> {
        match self {
            Storing::Wait => std::thread::sleep(WRITTEN_BEHIND),
            Storing::SyncMount => sync_mount(dir)?,
        }
        Ok(())
    }
}

/// Source code on a local disk, as a folder, an archive and a repository.
#[derive(Clone, Debug)]
pub struct SourceTree {
    pub folder: PathBuf,
    pub archive: PathBuf,
    pub repository: PathBuf,
    pub files: u64,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Unit {
    MbPerSecond,
    PerSecond,
    Percent,
}

impl Unit {
    fn text(self) -> &'static str {
        match self {
            Unit::MbPerSecond => "MB/s",
            Unit::PerSecond => "/s",
            Unit::Percent => "%",
        }
    }
}

#[derive(Clone, Debug)]
pub struct Row {
    pub name: &'static str,
    pub value: f64,
    pub unit: Unit,
    pub usage: Option<Usage>,
}

impl Row {
    pub fn new(name: &'static str, value: f64, unit: Unit) -> Row {
        Row { name, value, unit, usage: None }
    }

    /// Processor seconds per GiB, or per 1,000 operations.
    pub fn cpu_seconds(&self) -> Option<f64> {
        let amount = if self.unit == Unit::MbPerSecond { f64::from(1 << 30) / 1e6 } else { 1e3 };
        Some(self.usage?.busy_cores / self.value * amount)
    }

    pub fn idle_share(&self) -> Option<f64> {
        Some(self.usage?.idle_share)
    }

    pub fn disk_busy_share(&self) -> Option<f64> {
        self.usage?.disk_busy_share
    }

    fn json(&self) -> Value {
        json!({
            "value": self.value, "unit": self.unit.text(), "cpu_seconds": self.cpu_seconds(),
            "idle_share": self.idle_share(), "disk_busy_share": self.disk_busy_share(),
        })
    }

    pub fn shown(&self) -> String {
        format!("{:.0} {}", self.value, self.unit.text())
    }
}

/// Rows in the order in which they were measured.
#[derive(Default)]
pub struct Rows(pub Vec<Row>);

impl Rows {
    /// Adds the rows of one part. Those for one mount work in a directory that A creates. Only dfs has a `cluster`.
    pub fn measure(&mut self, part: Part, cluster: Option<&Cluster>, mounts: &Mounts, sizes: &Sizes) -> Result<()> {
        match part {
            Part::Copy => sizes.large_file.as_ref().map_or(Ok(()), |source| self.copy(cluster, mounts, source)),
            _ => as_user(mounts, || self.measure_as_caller(part, mounts, sizes)),
        }
    }

    fn measure_as_caller(&mut self, part: Part, mounts: &Mounts, sizes: &Sizes) -> Result<()> {
        let own = || fs::create_dir_all(mounts.a.join("rows")).map(|()| mounts.a.join("rows"));
        match part {
            Part::Large => self.large(&own()?, &mounts.b.join("rows"), sizes.large_bytes),
            Part::Synced => self.synced(&own()?, sizes.duration, sizes.large_bytes),
            Part::Small => self.small(&own()?, sizes.files, sizes.storing),
            Part::Trees => sizes.tree.as_ref().map_or(Ok(()), |tree| self.trees(&own()?, tree, sizes.storing)),
            Part::Existing => self.existing_directory(mounts, sizes.files / 2),
            Part::Dataset => self.dataset(mounts, sizes.files),
            Part::Image => self.image(mounts, sizes.large_bytes / 4),
            Part::Training => self.training(mounts, sizes.samples(), sizes.large_bytes * 3 / 4),
            Part::Uncached => {
                self.passes(&mounts.existing("uncached")?, sizes.samples(), &["30 KB files: beyond the caches"])
            }
            Part::Copy | Part::Defragment => unreachable!("this part needs the cluster"),
            Part::Crowd => unreachable!("this part starts its own mounts"),
        }
    }

    /// `on_b` is `dir` on the other mount.
    fn large(&mut self, dir: &Path, on_b: &Path, bytes: u64) -> Result<()> {
        let paths = [dir.join("large"), dir.join("large2")];
        let half = bytes / 2;
        self.rate("sequential write + fsync", bytes, Unit::MbPerSecond, || write_through(&paths[0], bytes))?;
        drop_caches();
        self.rate("sequential read, cold", bytes, Unit::MbPerSecond, || read_through(&paths[0], bytes))?;
        self.rate("sequential read, warm", bytes, Unit::MbPerSecond, || read_through(&paths[0], bytes))?;
        drop_caches();
        self.rate("8 readers of one file, cold", bytes, Unit::MbPerSecond, || {
            at_once(WORKERS, |worker| {
                let (file, part, mut memory) = (File::open(&paths[0])?, bytes / WORKERS, Vec::new());
                let buffer = at_a_page(&mut memory, PIECE);
                Ok((0..part).step_by(PIECE).try_for_each(|at| file.read_at(buffer, worker * part + at).map(drop))?)
            })
        })?;
        // A peer's mount may have cached a part of the file in its own memory, so the random reads use the other mount.
        let unseen = on_b.join("large");
        visible(&unseen)?;
        drop_caches();
        self.rate("random read 4 KiB, cold", RANDOM_OPS, Unit::PerSecond, || {
            read_scattered(&unseen, bytes, 0..RANDOM_OPS)
        })?;
        drop_caches();
        let each = RANDOM_OPS / 2;
        self.rate("8 random readers 4 KiB, cold", WORKERS * each, Unit::PerSecond, || {
            at_once(WORKERS, |worker| {
                // Continues the sequence of offsets, because a mount may have cached the pages of the previous row.
                let first = RANDOM_OPS + worker * each;
                read_scattered(&unseen, bytes, first..first + each)
            })
        })?;
        self.rate("random write 4 KiB, one fsync", RANDOM_OPS, Unit::PerSecond, || {
            write_scattered(&paths[0], bytes, RANDOM_OPS)
        })?;
        paths.iter().filter(|path| path.exists()).try_for_each(fs::remove_file)?;
        self.rate("2 sequential writers", bytes, Unit::MbPerSecond, || {
            at_once(2, |worker| write_through(&paths[worker as usize], half))
        })?;
        drop_caches();
        self.rate("2 sequential readers, cold", bytes, Unit::MbPerSecond, || {
            at_once(2, |worker| read_through(&paths[worker as usize], half))
        })?;
        Ok(paths.iter().try_for_each(fs::remove_file)?)
    }

    fn synced(&mut self, dir: &Path, duration: Duration, stream_bytes: u64) -> Result<()> {
        let piece = patterned(4096);
        wait_for_deletions();
        let write = |file: &File, n: u64| {
            file.write_all_at(&piece, n * 4096)?;
            anyhow::Ok(file.sync_all()?)
        };
        self.counted("write 4 KiB + fsync each", || {
            let file = File::create(dir.join("synced"))?;
            repeat_for(duration, |n| write(&file, n))
        })?;
        let file = File::create(dir.join("beside"))?;
        self.beside_stream("4 KiB + fsync beside a stream", dir, stream_bytes, |n| write(&file, n))?;
        let (saved, temporary) = (dir.join("saved"), dir.join("saved.new"));
        fs::write(&saved, &piece)?;
        wait_for_deletions();
        self.beside_stream("save by rename beside a stream", dir, stream_bytes, |_| {
            fs::write(&temporary, &piece)?;
            Ok(fs::rename(&temporary, &saved)?)
        })
    }

    /// Repeats `work` while another thread writes and syncs a large file in `dir`.
    fn beside_stream(
        &mut self,
        name: &'static str,
        dir: &Path,
        stream_bytes: u64,
        work: impl Fn(u64) -> Result<()>,
    ) -> Result<()> {
        let stream = dir.join("stream");
        self.counted(name, || {
            std::thread::scope(|scope| {
                let (streaming, mut count) = (scope.spawn(|| write_through(&stream, stream_bytes)), 0);
                while count == 0 || !streaming.is_finished() {
                    work(count)?;
                    count += 1;
                }
                streaming.join().expect("the sequential writer panicked").map(|()| count)
            })
        })?;
        Ok(fs::remove_file(stream)?)
    }

    fn small(&mut self, dir: &Path, count: u64, storing: Storing) -> Result<()> {
        let many = dir.join("many");
        fs::create_dir(&many)?;
        let piece = patterned(4096);
        let path = |n: u64| many.join(n.to_string());
        self.rate("create + write 4 KiB + close", count, Unit::PerSecond, || {
            (0..count).try_for_each(|n| Ok(fs::write(path(n), &piece)?))
        })?;
        storing.finish(dir)?;
        drop_caches();
        self.rate("stat, cold", count, Unit::PerSecond, || {
            (0..count).try_for_each(|n| Ok(fs::metadata(path(n)).map(|_| ())?))
        })?;
        drop_caches();
        self.rate("list + stat, cold", count, Unit::PerSecond, || {
            for entry in fs::read_dir(&many)? {
                entry?.metadata()?;
            }
            Ok(())
        })?;
        drop_caches();
        self.rate("open + read 4 KiB + close, cold", count, Unit::PerSecond, || {
            (0..count).try_for_each(|n| Ok(fs::read(path(n)).map(|_| ())?))
        })?;
        self.rate("rename", count, Unit::PerSecond, || {
            (0..count).try_for_each(|n| Ok(fs::rename(path(n), many.join(format!("r{n}")))?))
        })?;
        self.rate("unlink", count, Unit::PerSecond, || {
            (0..count).try_for_each(|n| Ok(fs::remove_file(many.join(format!("r{n}")))?))
        })?;
        self.rate("mkdir", count, Unit::PerSecond, || (0..count).try_for_each(|n| Ok(fs::create_dir(path(n))?)))?;
        self.rate("rmdir", count, Unit::PerSecond, || (0..count).try_for_each(|n| Ok(fs::remove_dir(path(n))?)))?;
        self.rate("8 create + write 4 KiB + close", 4 * count, Unit::PerSecond, || {
            at_once(8, |writer| {
                let own = many.join(writer.to_string());
                fs::create_dir(&own)?;
                (0..count / 2).try_for_each(|n| Ok(fs::write(own.join(n.to_string()), &piece)?))
            })
        })?;
        Ok(fs::remove_dir_all(&many)?)
    }

    fn trees(&mut self, dir: &Path, tree: &SourceTree, storing: Storing) -> Result<()> {
        let (copy, unpacked, clone) = (dir.join("copy"), dir.join("unpacked"), dir.join("clone"));
        let quiet = |command: &mut Command| {
            let status = command.stdout(Stdio::null()).stderr(Stdio::null()).status()?;
            // grep exits with 1 if it finds nothing, which means that it has read everything.
            ensure!(matches!(status.code(), Some(0 | 1)), "{command:?}: {status}");
            Ok(())
        };
        self.rate("cp -r, files", tree.files, Unit::PerSecond, || {
            quiet(Command::new("cp").arg("-r").arg(&tree.folder).arg(&copy))
        })?;
        storing.finish(dir)?;
        drop_caches();
        self.rate("grep -r, cold, files", tree.files, Unit::PerSecond, || {
            quiet(Command::new("grep").args(["-r", "no such line anywhere"]).arg(&copy))
        })?;
        fs::create_dir(&unpacked)?;
        self.rate("untar, files", tree.files, Unit::PerSecond, || {
            quiet(Command::new("tar").arg("-xf").arg(&tree.archive).arg("-C").arg(&unpacked))
        })?;
        self.rate("rm -r, files", tree.files, Unit::PerSecond, || Ok(fs::remove_dir_all(&unpacked)?))?;
        self.rate("rsync -a, files", tree.files, Unit::PerSecond, || {
            let status = Command::new("rsync")
                .args(["-a", "--no-owner", "--no-group"])
                .arg(&tree.folder)
                .arg(&unpacked)
                .status()?;
            ensure!(status.success(), "rsync: {status}");
            Ok(())
        })?;
        self.rate("git clone, files", tree.files, Unit::PerSecond, || {
            quiet(Command::new("git").args(["clone", "-q", "--no-hardlinks"]).arg(&tree.repository).arg(&clone))
        })
    }

    /// Times `work`, which does `amount` bytes (for MB/s) or operations.
    pub fn rate(
        &mut self,
        name: &'static str,
        amount: u64,
        unit: Unit,
        work: impl FnOnce() -> Result<()>,
    ) -> Result<()> {
        self.timed(name, unit, || work().map(|()| amount))
    }

    /// Times `work`, which returns how many operations it did.
    pub fn counted(&mut self, name: &'static str, work: impl FnOnce() -> Result<u64>) -> Result<()> {
        self.timed(name, Unit::PerSecond, work)
    }

    fn timed(&mut self, name: &'static str, unit: Unit, work: impl FnOnce() -> Result<u64>) -> Result<()> {
        let (amount, elapsed, usage) = during(work);
        let amount = amount.with_context(|| name.to_owned())?;
        let seconds = elapsed.max(Duration::from_micros(1)).as_secs_f64();
        let scale = if unit == Unit::MbPerSecond { 1e6 } else { 1.0 };
        self.push(Row { name, value: amount as f64 / seconds / scale, unit, usage });
        Ok(())
    }

    pub fn push(&mut self, row: Row) {
        eprintln!("  {}: {}", row.name, row.shown());
        self.0.push(row);
    }

    pub fn json(&self) -> Value {
        self.0.iter().map(|row| (row.name.to_owned(), row.json())).collect()
    }

    fn value(&self, name: &str) -> Option<f64> {
        self.0.iter().find(|row| row.name == name).map(|row| row.value)
    }

    /// The median of a row over the rounds that have it.
    pub fn median(rounds: &[Rows], name: &str) -> Option<f64> {
        Rows::median_of(rounds, name, |row| Some(row.value))
    }

    /// As `median`, for another figure of the row.
    pub fn median_of(rounds: &[Rows], name: &str, figure: fn(&Row) -> Option<f64>) -> Option<f64> {
        let rows = rounds.iter().filter_map(|rows| rows.0.iter().find(|row| row.name == name));
        let mut values: Vec<f64> = rows.filter_map(figure).collect();
        values.sort_by(f64::total_cmp);
        values.get(values.len() / 2).copied()
    }

    /// The lowest and the highest ratio of a row between two sides within one round.
    pub fn spread(ours: &[Rows], theirs: &[Rows], name: &str) -> Option<(f64, f64)> {
        let ratios = Rows::ratios(ours, theirs, name);
        Some((*ratios.first()?, *ratios.last()?))
    }

    /// The ratio of a row between two sides in each round, in ascending order.
    pub fn ratios(ours: &[Rows], theirs: &[Rows], name: &str) -> Vec<f64> {
        let ratios = ours.iter().zip(theirs).filter_map(|(ours, theirs)| Some(ours.value(name)? / theirs.value(name)?));
        let mut ratios: Vec<f64> = ratios.collect();
        ratios.sort_by(f64::total_cmp);
        ratios
    }
}

/// Calls `work` with 0, 1, 2 and so on until `duration` has passed. Returns the number of calls.
pub fn repeat_for(duration: Duration, mut work: impl FnMut(u64) -> Result<()>) -> Result<u64> {
    let (start, mut count) = (Instant::now(), 0);
    while start.elapsed() < duration {
        work(count)?;
        count += 1;
    }
    Ok(count)
}

impl SourceTree {
    /// Creates an archive and a repository from a folder of source code, beside that folder.
    pub fn of(folder: &Path, files: u64) -> Result<SourceTree> {
        let (archive, repository) = (folder.with_extension("tar"), folder.with_extension("git"));
        let mut tar = Command::new("tar");
        crate::run::must(tar.arg("-cf").arg(&archive).arg("-C").arg(folder).arg("."))?;
        crate::run::must(Command::new("cp").arg("-r").arg(folder).arg(&repository))?;
        let git = |args: &[&str]| {
            let mut command = Command::new("git");
            command.arg("-C").arg(&repository).args(["-c", "user.name=bench", "-c", "user.email=bench@localhost"]);
            crate::run::must(command.args(args))
        };
        git(&["init", "-q"])?;
        git(&["add", "--all", "--force"])?;
        git(&["commit", "-q", "-m", "all"])?;
        // git refuses the repositories of other users.
        crate::run::must(Command::new("chown").args(["-R", &NOBODY.to_string()]).arg(&repository))?;
        Ok(SourceTree { folder: folder.to_owned(), archive, repository, files })
    }
}

/// Runs `work` on `workers` threads and waits for all of them. Returns the first error.
pub fn at_once(workers: u64, work: impl Fn(u64) -> Result<()> + Sync) -> Result<()> {
    let work = &work;
    std::thread::scope(|scope| {
        let running: Vec<_> = (0..workers).map(|worker| scope.spawn(move || work(worker))).collect();
        running.into_iter().try_for_each(|worker| worker.join().expect("a worker panicked"))
    })
}

pub fn write_through(path: &Path, bytes: u64) -> Result<()> {
    let mut memory = Vec::new();
    let piece = at_a_page(&mut memory, PIECE);
    piece.copy_from_slice(&patterned(PIECE));
    let file = File::create(path)?;
    for offset in (0..bytes).step_by(PIECE) {
        file.write_all_at(piece, offset)?;
    }
    Ok(file.sync_all()?)
}

/// Writes bytes that neither compress nor repeat, and that depend only on `seed`.
pub fn write_random(path: &Path, bytes: u64, seed: u64) -> Result<()> {
    let (mut file, mut piece) = (File::create(path)?, vec![0; PIECE]);
    let mut random = blake3::Hasher::new().update(&seed.to_le_bytes()).finalize_xof();
    for offset in (0..bytes).step_by(PIECE) {
        let piece = &mut piece[..(bytes - offset).min(PIECE as u64) as usize];
        random.fill(piece);
        file.write_all(piece)?;
    }
    Ok(())
}

pub fn read_through(path: &Path, bytes: u64) -> Result<()> {
    let mut file = File::open(path)?;
    let mut memory = Vec::new();
    let buffer = at_a_page(&mut memory, PIECE);
    for _ in (0..bytes).step_by(PIECE) {
        file.read_exact(buffer)?;
    }
    Ok(())
}

/// Reads 4 KiB at the [`scattered`] offset of each number.
pub fn read_scattered(path: &Path, bytes: u64, mut numbers: Range<u64>) -> Result<()> {
    let (file, mut page) = (File::open(path)?, [0; 4096]);
    Ok(numbers.try_for_each(|n| file.read_exact_at(&mut page, scattered(n, bytes)))?)
}

/// Writes 4 KiB at each of the first `count` [`scattered`] offsets, and syncs the file.
pub fn write_scattered(path: &Path, bytes: u64, count: u64) -> Result<()> {
    let (file, page) = (OpenOptions::new().write(true).open(path)?, patterned(4096));
    (0..count).try_for_each(|n| file.write_all_at(&page, scattered(n, bytes)))?;
    Ok(file.sync_all()?)
}

/// Gives the servers time to delete the large files of the previous row, which would keep the disk busy.
pub fn wait_for_deletions() {
    std::thread::sleep(WRITTEN_BEHIND);
    rustix::fs::sync();
}

/// Returns a page-aligned buffer, as `cp` and `dd` use. Some processors copy a page four times as slowly to an address
/// 16 bytes after a page boundary, where an allocator may happen to put a buffer.
fn at_a_page(memory: &mut Vec<u8>, len: usize) -> &mut [u8] {
    const PAGE: usize = 4096;
    // In an unoptimised build, `resize` would fill the memory byte by byte.
    *memory = vec![0; len + PAGE];
    let start = memory.as_ptr().align_offset(PAGE);
    &mut memory[start..][..len]
}

/// Bytes that do not compress and do not repeat within the piece.
pub fn patterned(len: usize) -> Vec<u8> {
    let mut bytes = vec![0; len];
    blake3::Hasher::new().finalize_xof().fill(&mut bytes);
    bytes
}

/// The n-th of a fixed sequence of 4 KiB-aligned offsets below `bytes`.
pub fn scattered(n: u64, bytes: u64) -> u64 {
    let pages = (bytes / 4096).max(1);
    n.wrapping_mul(0x9e37_79b9_7f4a_7c15).rotate_left(17) % pages * 4096
}

/// Drops the caches of servers and clients, which share the machine. Without root, the rows named "cold" are warm on all
/// sides alike.
pub fn drop_caches() {
    if let Err(error) = super::servers::drop_caches() {
        eprintln!("  the next row is not cold, because the servers kept their caches: {error:#}");
    }
    rustix::fs::sync();
    let _ = as_root(|| Ok(fs::write("/proc/sys/vm/drop_caches", "3")?));
}

#[cfg(test)]
mod tests {
    use super::*;

    fn round(a: f64, b: f64) -> Rows {
        let row = |name, value| Row::new(name, value, Unit::PerSecond);
        Rows(vec![row("a", a), row("b", b)])
    }

    #[test]
    fn the_spread_is_of_ratios_within_a_round() {
        let (ours, theirs) = ([round(1.0, 6.0), round(1.0, 20.0)], [round(1.0, 2.0), round(1.0, 10.0)]);
        assert_eq!(Rows::spread(&ours, &theirs, "b"), Some((2.0, 3.0)));
        assert_eq!(Rows::spread(&ours, &[Rows::default()], "b"), None);
    }

    #[test]
    fn the_median_is_taken_row_by_row() {
        let rounds = [round(3.0, 10.0), round(1.0, 30.0), Rows::default(), round(2.0, 20.0)];
        assert_eq!(["a", "b", "c"].map(|name| Rows::median(&rounds, name)), [Some(2.0), Some(20.0), None]);
    }
}
