//! The recovery folder: data that the cluster did not take, on the local disk. Only the user of the mount process can
//! read it, and that user already has the client key.

use std::ffi::OsString;
use std::fmt::Write as _;
use std::fs::{self, DirBuilder, File};
use std::io::{self, Write as _};
use std::os::unix::fs::{DirBuilderExt, FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tracing::error;

use crate::clock::now;

/// The most that waits in memory for a slow local disk. It is several times a mount's write buffer.
const WAITING_BYTES_MAX: u64 = 1 << 30;

/// After this much, the folder leaves `FREE_PERCENT_MIN` of its disk to the machine's other programs.
const UNCHECKED_BYTES: u64 = 1 << 30;
const FREE_PERCENT_MIN: u64 = 5;

/// What each entry counts besides its data.
const ENTRY_BYTES: u64 = 4096;

/// The bytes of a file's name that are kept after its number.
const NAME_BYTES_MAX: usize = 200;

const INDEX: &str = "index.txt";

/// Keeps the message of a hand-over small. Further failures join the last run, and so may be reported for too long.
const RUNS_MAX: usize = 64;

pub(super) struct Folder {
    parent: Option<PathBuf>,
    /// Set when the first entry is written.
    path: OnceLock<PathBuf>,
    queue: Mutex<Queue>,
    /// The number of files so far. Held while entries are written.
    files: Mutex<u64>,
}

#[derive(Default)]
struct Queue {
    /// With their numbers and sizes.
    entries: Vec<(Entry, u64, u64)>,
    /// Includes the entries that are being written.
    waiting_bytes: u64,
    /// Of the entries that were written or have failed.
    done_bytes: u64,
    outcomes: Outcomes,
    /// The failures that the log has not counted yet.
    unlogged: u64,
}

/// Which entries the folder could not keep. Entries are numbered from 1, in the order of the losses.
#[derive(Clone, Default, Serialize, Deserialize)]
pub(super) struct Outcomes {
    entries: u64,
    /// Runs of failed entries: the number of the last one, and the length.
    failed: Vec<(u64, u64)>,
}

impl Queue {
    fn record_failure(&mut self, number: u64) {
        self.unlogged += 1;
        let is_full = self.outcomes.failed.len() >= RUNS_MAX;
        match self.outcomes.failed.last_mut().filter(|run| is_full || run.0 + 1 == number) {
            Some(run) => *run = (run.0.max(number), run.1 + 1),
            None => self.outcomes.failed.push((number, 1)),
        }
    }
}

enum Entry {
    Data { path: String, pieces: Vec<(u64, Bytes)>, size_bytes: u64 },
    Change(String),
}

impl Folder {
    pub fn new(parent: Option<PathBuf>) -> Folder {
        Folder { parent, path: OnceLock::new(), queue: Mutex::default(), files: Mutex::default() }
    }

    pub fn parent(&self) -> Option<&Path> {
        self.parent.as_deref()
    }

    pub fn path(&self) -> Option<&Path> {
        self.path.get().map(PathBuf::as_path)
    }

    /// The path, as bytes, and the number of files in it.
    pub fn save(&self) -> Option<(OsString, u64)> {
        Some((self.path()?.into(), *self.files.lock()))
    }

    pub fn restore(&self, (path, files): (OsString, u64)) {
        self.path.get_or_init(|| path.into());
        *self.files.lock() = files;
    }

    pub fn outcomes(&self) -> Outcomes {
        self.queue.lock().outcomes.clone()
    }

    /// The client of each metadata group hands over a copy, and the latest one counts.
    pub fn restore_outcomes(&self, saved: Outcomes) {
        let mut queue = self.queue.lock();
        if saved.entries > queue.outcomes.entries {
            queue.outcomes = saved;
        }
    }

    /// How many of the last `count` entries the folder could not keep.
    pub fn unkept(&self, count: u64) -> u64 {
        let Outcomes { entries, failed } = self.outcomes();
        failed.iter().map(|&(last, len)| len.min(last.saturating_sub(entries.saturating_sub(count)))).sum()
    }

    /// The end of a sentence about the last `losses` lost changes: how many were not kept, and where the others are.
    pub fn summary(&self, losses: u64) -> String {
        let (entries, unkept) = (self.outcomes().entries.min(losses), self.unkept(losses));
        let mut text = String::new();
        if unkept > 0 {
            let _ = write!(text, "; {unkept} could not be kept on the local disk either");
        }
        if let Some(folder) = self.path().filter(|_| unkept == 0 || unkept < entries) {
            let _ = write!(text, "; the recovery folder is {}", folder.display());
        }
        text
    }

    pub fn keep_data(self: &Arc<Self>, path: String, pieces: Vec<(u64, Bytes)>, size_bytes: u64) {
        let bytes = pieces.iter().map(|(_, bytes)| bytes.len() as u64).sum();
        self.keep(Entry::Data { path, pieces, size_bytes }, bytes);
    }

    pub fn keep_change(self: &Arc<Self>, what: String) {
        self.keep(Entry::Change(what), 0);
    }

    fn keep(self: &Arc<Self>, entry: Entry, bytes: u64) {
        if self.parent.is_none() {
            return;
        }
        let (mut queue, bytes) = (self.queue.lock(), bytes + ENTRY_BYTES);
        queue.outcomes.entries += 1;
        let number = queue.outcomes.entries;
        if queue.waiting_bytes >= WAITING_BYTES_MAX {
            queue.record_failure(number);
            return error!("cannot keep {}: the recovery folder's disk is too slow", entry.subject());
        }
        queue.waiting_bytes += bytes;
        queue.entries.push((entry, number, bytes));
        if queue.entries.len() == 1 {
            let folder = self.clone();
            tokio::task::spawn_blocking(move || folder.write_queued());
        }
    }

    /// Waits until all entries are on the disk, or have failed.
    pub async fn written(self: &Arc<Self>) {
        let is_used = {
            let queue = self.queue.lock();
            queue.waiting_bytes + queue.done_bytes > 0
        };
        if is_used {
            let folder = self.clone();
            let _ = tokio::task::spawn_blocking(move || folder.write_queued()).await;
        }
    }

    fn write_queued(&self) {
        let mut files = self.files.lock();
        let entries = std::mem::take(&mut self.queue.lock().entries);
        let mut written = Vec::new();
        for (entry, number, bytes) in entries {
            match self.require_space(bytes).and_then(|()| self.write(&entry, &mut files)) {
                Ok(file) => written.push((number, entry.subject().to_owned(), file)),
                Err(error) => {
                    error!(%error, "cannot keep {} in the recovery folder", entry.subject());
                    self.queue.lock().record_failure(number);
                }
            }
            let mut queue = self.queue.lock();
            queue.waiting_bytes -= bytes;
            queue.done_bytes += bytes;
        }
        if let Some(folder) = self.path().filter(|_| !written.is_empty()) {
            // One call for all files: a sync of each would take minutes for a large batch.
            let synced = File::open(folder).and_then(|folder| Ok(rustix::fs::syncfs(folder)?));
            for (number, subject, file) in &written {
                match (&synced, file) {
                    (Ok(()), Some(file)) => error!("kept the unsaved data of {subject} in {}", file.display()),
                    (Ok(()), None) => {}
                    (Err(error), _) => {
                        error!(%error, "cannot sync {subject} in the recovery folder {}", folder.display());
                        self.queue.lock().record_failure(*number);
                    }
                }
            }
            if synced.is_ok() {
                error!(
                    "the recovery folder {} lists {} of the unsaved changes in {INDEX}",
                    folder.display(),
                    written.len()
                );
            }
        }
        let unkept = std::mem::take(&mut self.queue.lock().unlogged);
        if unkept > 0 {
            error!("{unkept} of the lost changes could not be kept in the recovery folder");
        }
    }

    fn require_space(&self, bytes: u64) -> io::Result<()> {
        if self.queue.lock().done_bytes + bytes <= UNCHECKED_BYTES {
            return Ok(());
        }
        let disk = rustix::fs::statvfs(self.create()?)?;
        if disk.f_bavail * disk.f_frsize < disk.f_blocks / 100 * FREE_PERCENT_MIN * disk.f_frsize + bytes {
            return Err(io::Error::other(format!("less than {FREE_PERCENT_MIN}% of its disk would stay free")));
        }
        Ok(())
    }

    /// Returns the file that has the entry's data. A file gets its name only when it is complete.
    fn write(&self, entry: &Entry, files: &mut u64) -> io::Result<Option<PathBuf>> {
        let folder = self.create()?;
        let (path, pieces, size_bytes) = match entry {
            Entry::Change(what) => return add_to_index(folder, &format!("-\tnot stored\t{what}\n")).map(|()| None),
            Entry::Data { path, pieces, size_bytes } => (path, pieces, *size_bytes),
        };
        *files += 1;
        let name = file_name(*files, path);
        let (partial, complete) = (folder.join(format!("incomplete-{name}")), folder.join(&name));
        let file = File::options().write(true).create_new(true).mode(0o600).open(&partial)?;
        let stored = pieces.iter().try_for_each(|(offset, bytes)| file.write_all_at(bytes, *offset));
        if let Err(error) = stored.and_then(|()| fs::rename(&partial, &complete)) {
            // The next entries may fit into its space.
            let _ = fs::remove_file(&partial);
            return Err(error);
        }
        let state = coverage(pieces, size_bytes);
        if let Err(error) = add_to_index(folder, &format!("{name}\t{state}\t{path}\n")) {
            let message = format!("{} has the data ({state}), but {INDEX} cannot list it: {error}", complete.display());
            return Err(io::Error::new(error.kind(), message));
        }
        Ok(Some(complete))
    }

    /// Never uses an existing directory, whose permissions could be wider.
    fn create(&self) -> io::Result<&Path> {
        if let Some(path) = self.path() {
            // An administrator may have removed it after an earlier loss.
            if !path.exists() {
                DirBuilder::new().recursive(true).mode(0o700).create(path)?;
            }
            return Ok(path);
        }
        let parent = self.parent.as_deref().ok_or(io::ErrorKind::NotFound)?;
        DirBuilder::new().recursive(true).mode(0o700).create(parent)?;
        let path = parent.join(format!("{}-{}-{:08x}", now().secs, std::process::id(), rand::random::<u32>()));
        DirBuilder::new().mode(0o700).create(&path)?;
        Ok(self.path.get_or_init(|| path))
    }
}

impl Entry {
    fn subject(&self) -> &str {
        match self {
            Entry::Data { path, .. } => path,
            Entry::Change(what) => what,
        }
    }
}

/// Leaves no part of the line if it fails.
fn add_to_index(folder: &Path, line: &str) -> io::Result<()> {
    let mut index = File::options().append(true).create(true).mode(0o600).open(folder.join(INDEX))?;
    let len = index.metadata()?.len();
    let added = index.write_all(line.as_bytes());
    if added.is_err() {
        let _ = index.set_len(len);
    }
    added
}

pub(super) fn file_name(number: u64, path: &str) -> String {
    let name = path.rsplit('/').next().unwrap_or(path);
    let start = name.ceil_char_boundary(name.len().saturating_sub(NAME_BYTES_MAX));
    format!("{number}-{}", &name[start..])
}

/// `whole`, or the ranges that the pieces cover as `OFFSET+LENGTH`.
fn coverage(pieces: &[(u64, Bytes)], size_bytes: u64) -> String {
    let mut ranges: Vec<(u64, u64)> = Vec::new();
    for (offset, bytes) in pieces {
        match ranges.last_mut().filter(|(start, len)| *start + *len == *offset) {
            Some((_, len)) => *len += bytes.len() as u64,
            None => ranges.push((*offset, bytes.len() as u64)),
        }
    }
    if ranges == [(0, size_bytes)] {
        return "whole".to_owned();
    }
    ranges.iter().fold("bytes".to_owned(), |mut text, (start, len)| {
        let _ = write!(text, " {start}+{len}");
        text
    })
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    #[tokio::test]
    async fn the_folder_has_each_piece_at_its_offset_and_only_its_owner_can_read_it() {
        let parent = tempfile::tempdir().unwrap();
        let folder = Arc::new(Folder::new(Some(parent.path().join("recovery"))));
        let piece = |offset, text: &'static str| (offset, Bytes::from(text));
        folder.keep_data("/mnt/d/new".into(), vec![piece(0, "ab"), piece(2, "c")], 3);
        folder.keep_data(format!("/mnt/{}", "é".repeat(127)), vec![piece(2, "x")], 9);
        folder.keep_change("the removal of /mnt/old".into());
        folder.written().await;
        let (path, long) = (folder.path().unwrap(), format!("2-{}", "é".repeat(100)));
        assert_eq!(fs::read(path.join("1-new")).unwrap(), b"abc");
        assert_eq!(fs::read(path.join(&long)).unwrap(), b"\0\0x");
        let index = fs::read_to_string(path.join(INDEX)).unwrap();
        let states: Vec<_> = index.lines().map(|line| line.split('\t').nth(1).unwrap()).collect();
        assert_eq!(states, ["whole", "bytes 2+1", "not stored"]);
        for name in ["..", ".", "1-new", INDEX] {
            assert_eq!(fs::metadata(path.join(name)).unwrap().permissions().mode() & 0o077, 0, "{name}");
        }
    }

    #[tokio::test]
    async fn the_summary_counts_the_entries_that_were_not_kept_and_no_partial_file_stays() {
        let parent = tempfile::tempdir().unwrap();
        let recovery = parent.path().join("recovery");
        fs::write(&recovery, "not a directory").unwrap();
        let folder = Arc::new(Folder::new(Some(recovery.clone())));
        folder.keep_change("the removal of /mnt/old".into());
        folder.written().await;
        assert_eq!(folder.summary(1), "; 1 could not be kept on the local disk either");

        fs::remove_file(&recovery).unwrap();
        // The write of the second piece fails, because no file can have that offset.
        folder.keep_data("/mnt/cut".into(), vec![(0, Bytes::from("a")), (1 << 63, Bytes::from("b"))], 1);
        folder.written().await;
        assert_eq!(folder.summary(2), "; 2 could not be kept on the local disk either");
        assert_eq!(fs::read_dir(folder.path().unwrap()).unwrap().count(), 0);

        folder.keep_data("/mnt/new".into(), vec![(0, Bytes::from("a"))], 1);
        folder.written().await;
        let next = Folder::new(Some(recovery));
        next.restore(folder.save().unwrap());
        next.restore_outcomes(folder.outcomes());
        let place = format!("; the recovery folder is {}", folder.path().unwrap().display());
        assert_eq!(next.summary(3), format!("; 2 could not be kept on the local disk either{place}"));
        // An administrator has acknowledged the first two losses.
        assert_eq!(next.summary(1), place);
    }

    #[tokio::test]
    async fn the_folder_takes_more_than_one_gib() {
        let parent = tempfile::tempdir_in("/dev/shm").unwrap();
        let folder = Arc::new(Folder::new(Some(parent.path().to_owned())));
        // The pieces overwrite each other, so that the test needs little space.
        for pieces in [512, 511, 2, 2] {
            folder.keep_data("/mnt/file".into(), vec![(0, Bytes::from(vec![1; 1 << 20])); pieces], 1 << 20);
            folder.written().await;
        }
        assert_eq!(fs::read_to_string(folder.path().unwrap().join(INDEX)).unwrap().lines().count(), 4);
    }
}
