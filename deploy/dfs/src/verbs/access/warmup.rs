use std::fs::{self, File};
use std::io;
use std::os::unix::fs::{FileExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::SystemTime;

use dfs_cli::context::Context;
use dfs_cli::error::{Failure, Result, Tally};
use dfs_cli::text::{plural, quote_path};
use dfs_cli::transfer::progress::{Action, Counts, Event, Progress, TICK, add};
use dfs_cli::units;
use dfs_client::api::disk_cache::{STATUS_XATTR, Status};
use rustix::fs::{OFlags, SeekFrom};
use rustix::io::Errno;
use tokio::sync::mpsc;

/// The largest request that the kernel sends to a mount.
const READ_BYTES: usize = 1 << 20;

/// Messages that may wait to be printed.
const EVENTS_MAX: usize = 1024;

/// Read files into the local cache of a mount
///
/// The mount must have the option cache_dir. Directories are read recursively, without entering other file systems.
/// Symbolic links are followed if they lead to files in the same mount.
#[derive(clap::Args, Debug)]
#[command(before_help = "Examples:\n  dfs warmup /mnt/datasets/images\n  dfs warmup -j 32 /mnt/train /mnt/test")]
pub struct Args {
    /// Number of files to read at the same time
    #[arg(short, long, value_name = "N", default_value_t = 8, value_parser = clap::value_parser!(u16).range(1..=256))]
    jobs: u16,
    /// Files and directories in one mount
    #[arg(required = true)]
    paths: Vec<PathBuf>,
}

pub async fn run(context: &Context, args: Args) -> Result {
    let (counts, (events, mut received)) = (Arc::new(Counts::default()), mpsc::channel(EVENTS_MAX));
    let mut progress = Progress::new(&context.out, "warmup", None, counts.clone(), Tally::default());
    let running = tokio::task::spawn_blocking(move || Warmup { counts, events }.run(args));
    let mut ticks = tokio::time::interval(TICK);
    loop {
        tokio::select! {
            event = received.recv() => match event {
                Some(event) => progress.print(event)?,
                None => break,
            },
            _ = ticks.tick() => progress.tick(),
        }
    }
    progress.clear();
    running.await.map_err(|error| Failure::failed(format!("the warm-up failed: {error}")))??;
    progress.end()
}

/// Its threads stop when the command no longer receives their events.
struct Warmup {
    counts: Arc<Counts>,
    events: mpsc::Sender<Event>,
}

impl Warmup {
    fn run(&self, Args { jobs, paths }: Args) -> Result {
        let (device, before) = cache_of(&paths[0])?;
        for path in &paths {
            if cache_of(path)?.0 != device {
                return Err(Failure::usage("the paths are in different mounts").hint("run one command for each mount"));
            }
        }
        let (files, stored_bytes) = self.find_files(&paths, device);
        if stored_bytes > before.kept_bytes {
            let (data, kept) = (units::human(stored_bytes), units::human(before.kept_bytes));
            self.send(Event::Warning(format!(
                "the files have {data}, but the cache may keep only {kept}; raise cache_size"
            )));
        }
        let (next, started) = (AtomicUsize::new(0), SystemTime::now());
        let take = || files.get(next.fetch_add(1, Ordering::Relaxed)).filter(|_| !self.events.is_closed());
        std::thread::scope(|scope| {
            for _ in 0..jobs {
                scope.spawn(|| self.read_files(std::iter::from_fn(take).map(|(_, path)| path.as_path())));
            }
        });
        let after = cache_of(&paths[0])?.1;
        let unstored = after.unstored_bytes.saturating_sub(before.unstored_bytes);
        if unstored > 0 {
            let failure = Failure::failed(format!("the mount could not write {} to its cache", units::human(unstored)));
            self.send(Event::Failure(failure.hint("the mount's log names the cause")));
        } else if after.evicted_up_to >= started {
            let failure = Failure::failed("the cache is full, so the mount has already evicted some of the files");
            self.send(Event::Failure(failure.hint("raise cache_size, or free space on the cache's disk")));
        }
        Ok(())
    }

    /// The regular files by inode number, which is about the order of their data in chunks, and their size without holes.
    fn find_files(&self, paths: &[PathBuf], device: u64) -> (Vec<(u64, PathBuf)>, u64) {
        let (mut files, mut stored_bytes) = (std::collections::BTreeMap::new(), 0);
        let mut skipped_links = 0;
        let mut stack: Vec<_> = paths.iter().map(|path| (path.clone(), fs::metadata(path))).collect();
        while let Some((path, metadata)) = stack.pop().filter(|_| !self.events.is_closed()) {
            let visited = metadata.and_then(|metadata| {
                if metadata.is_symlink() {
                    match fs::metadata(&path) {
                        Ok(target) if target.dev() == device && target.is_file() => {
                            stack.push((path.clone(), Ok(target)))
                        }
                        _ => skipped_links += 1,
                    }
                } else if metadata.dev() == device && metadata.is_dir() {
                    add(&self.counts.directories, 1);
                    for entry in fs::read_dir(&path)? {
                        stack.push(entry.map(|entry| (entry.path(), entry.metadata()))?);
                    }
                } else if metadata.dev() == device
                    && metadata.is_file()
                    && files.insert(metadata.ino(), path.clone()).is_none()
                {
                    stored_bytes += metadata.len().min(metadata.blocks() * 512);
                }
                Ok(())
            });
            self.report(&path, visited);
        }
        if skipped_links > 0 {
            add(&self.counts.skipped, skipped_links);
            let links = plural(skipped_links, "symbolic link");
            self.send(Event::Warning(format!("skipped {links}: only links to files in this mount are followed")));
        }
        add(&self.counts.total_bytes, stored_bytes);
        add(&self.counts.total_items, files.len() as u64);
        self.counts.scanned.store(true, Ordering::Relaxed);
        (files.into_iter().collect(), stored_bytes)
    }

    fn read_files<'a>(&self, paths: impl Iterator<Item = &'a Path>) {
        // The kernel would split each read into a buffer that does not begin with a page.
        let (page, mut memory) = (rustix::param::page_size(), vec![0; 2 * READ_BYTES]);
        let start = memory.as_ptr().align_offset(page);
        for path in paths {
            let read = self.read_file(path, &mut memory[start..][..READ_BYTES]);
            self.report(path, read.map(|()| self.counts.count(Action::Copy)));
            add(&self.counts.done_items, 1);
        }
    }

    /// Bypasses the page cache, which may have data that the mount's cache lacks.
    fn read_file(&self, path: &Path, buffer: &mut [u8]) -> io::Result<()> {
        let file =
            File::options().read(true).custom_flags((OFlags::DIRECT | OFlags::NONBLOCK).bits() as i32).open(path)?;
        let (metadata, mut offset) = (file.metadata()?, 0);
        while offset < metadata.len() && !self.events.is_closed() {
            if metadata.blocks() * 512 < metadata.len() {
                offset = match rustix::fs::seek(&file, SeekFrom::Data(offset)) {
                    Err(Errno::NXIO) => break,
                    data => data?,
                };
            }
            let len = file.read_at(buffer, offset)? as u64;
            if len == 0 {
                break;
            }
            offset += len;
            add(&self.counts.copied_bytes, len);
            add(&self.counts.done_bytes, len);
        }
        Ok(())
    }

    /// A file that has been removed meanwhile needs no caching.
    fn report(&self, path: &Path, outcome: io::Result<()>) {
        if let Some(error) = outcome.err().filter(|error| error.kind() != io::ErrorKind::NotFound) {
            self.send(Event::Failure(Failure::local(path, &error)));
        }
    }

    fn send(&self, event: Event) {
        let _ = self.events.blocking_send(event);
    }
}

/// The device number and the cache of the mount that holds `path`.
fn cache_of(path: &Path) -> Result<(u64, Status)> {
    let device = fs::metadata(path).map_err(|error| Failure::local(path, &error))?.dev();
    let mut value = [0; 256];
    let status = match rustix::fs::getxattr(path, STATUS_XATTR, &mut value[..]) {
        Ok(len) => Status::decode(&value[..len]),
        Err(Errno::NOTSUP | Errno::NODATA) => None,
        Err(error) => return Err(Failure::local(path, &error.into())),
    };
    status.map(|status| (device, status)).ok_or_else(|| {
        Failure::usage(format!("{} is not in a dfs mount that has a cache", quote_path(path)))
            .hint("mount with `-o cache_dir=DIR`, and give a path below the mount point")
    })
}
