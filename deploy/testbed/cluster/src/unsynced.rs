//! Files that are written and closed but never synced. A power cut may lose the last ones, but must leave the others
//! intact.

use std::fs::{self, File};
use std::io::ErrorKind;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use anyhow::{Result, anyhow};

use crate::dice::Dice;
use crate::ledger::Names;
use crate::verdict::{Invariant, Verdict};

/// The largest file. Several files share a chunk, and most have several frames.
const FILE_MAX: u64 = 300_000;

/// The writer removes the oldest file when it has more than this many.
const FILES_KEPT: u64 = 60;

/// The writer syncs the directory after this many files. Otherwise the names of all its files could still be in the
/// mount's queue at a power cut, and there would be nothing to check.
const NAMES_SYNCED_EVERY: u64 = 20;

/// The size of one read during the check, which is the smallest amount that the kernel reads.
const PIECE: usize = 4096;

/// Writes such files one after the other, until it gets an error.
pub struct Unsynced {
    stop: Arc<AtomicBool>,
    writer: Option<JoinHandle<UnsyncedReport>>,
}

/// What was written.
#[derive(Debug)]
pub struct UnsyncedReport {
    dir: PathBuf,
    seed: u64,
    names: Names,
    /// The first file that was not removed, and the first file that may be incomplete.
    kept_from: u64,
    closed_to: u64,
    /// The first file that was not started.
    next: u64,
}

/// What the check found.
#[derive(Clone, Copy, Default, Debug)]
pub struct UnsyncedFound {
    /// Bytes of files that were closed.
    pub bytes: u64,
    /// Files that were closed and are not there, because their names were written behind.
    pub absent: u64,
    /// The longest read.
    pub longest: Duration,
}

impl Unsynced {
    /// Starts the writer below `dir`. `seed` determines the data.
    pub fn start(dir: &Path, seed: u64, names: Names) -> Result<Unsynced> {
        fs::create_dir_all(dir)?;
        // The directory must survive even if all names in it are lost.
        File::open(dir)?.sync_all()?;
        let stop = Arc::new(AtomicBool::new(false));
        let (stopped, dir) = (stop.clone(), dir.to_owned());
        let writer = std::thread::spawn(move || {
            let mut report = UnsyncedReport { dir, seed, names, kept_from: 0, closed_to: 0, next: 0 };
            while !stopped.load(Ordering::Relaxed) && report.write_next().is_ok() {}
            report
        });
        Ok(Unsynced { stop, writer: Some(writer) })
    }

    /// Stops the writer. The files that it had already closed still count.
    pub fn abandon(mut self) -> Result<UnsyncedReport> {
        self.stop.store(true, Ordering::Relaxed);
        let writer = self.writer.take().ok_or_else(|| anyhow!("the writer has ended before"))?;
        writer.join().map_err(|_| anyhow!("the writer panicked"))
    }
}

impl Drop for Unsynced {
    /// The thread exits after its current call.
    fn drop(&mut self) {
        self.stop.store(true, Ordering::Relaxed);
    }
}

impl UnsyncedReport {
    /// The directory in which the writer worked.
    pub fn dir(&self) -> &Path {
        &self.dir
    }

    fn write_next(&mut self) -> std::io::Result<()> {
        if self.next - self.kept_from >= FILES_KEPT {
            // Count the removal first, because it may take effect even if the call fails.
            self.kept_from += 1;
            fs::remove_file(self.dir.join((self.kept_from - 1).to_string()))?;
        }
        if self.next.is_multiple_of(NAMES_SYNCED_EVERY) {
            File::open(&self.dir)?.sync_all()?;
        }
        let file = File::create(self.dir.join(self.next.to_string()))?;
        // An error of close(2) is not visible here. But if the mount still responds, it has closed the previous file.
        self.closed_to = self.next;
        self.next += 1;
        file.write_all_at(&content(self.seed, self.next - 1), 0)
    }

    /// Reads everything back below `dir`, which must show the same files on a mount that did not write them.
    pub fn check(&self, dir: &Path, verdict: &mut Verdict) -> UnsyncedFound {
        let mut found = UnsyncedFound::default();
        for number in self.kept_from..self.next {
            let (path, bytes) = (dir.join(number.to_string()), content(self.seed, number));
            let closed = number < self.closed_to;
            match File::open(&path) {
                Ok(_) if found.absent > 0 => {
                    let text = format!("{} is there, and one that was made before it is not", path.display());
                    verdict.broken(Invariant::NamespaceSound, text);
                }
                Ok(file) => {
                    // A name survives only with the bytes of all files that were closed before it.
                    let followed = dir.join((number + 1).to_string()).exists();
                    let whole = closed && (self.names == Names::Committed || followed);
                    check_file(&path, &file, &bytes, whole, &mut found, verdict);
                }
                Err(error) if error.kind() == ErrorKind::NotFound && !closed => {}
                Err(error) if error.kind() == ErrorKind::NotFound && self.names == Names::WrittenBehind => {
                    found.absent += 1;
                }
                Err(error) => {
                    verdict.broken(Invariant::AcknowledgedSurvives, format!("{} was closed: {error}", path.display()))
                }
            }
        }
        found
    }
}

/// With `whole`, the file must be complete. Otherwise any prefix of it is allowed.
fn check_file(path: &Path, file: &File, bytes: &[u8], whole: bool, found: &mut UnsyncedFound, verdict: &mut Verdict) {
    let len = match file.metadata() {
        Ok(meta) => meta.len(),
        Err(error) => return verdict.broken(Invariant::CallsEnd, format!("stat {}: {error}", path.display())),
    };
    if whole && len != bytes.len() as u64 || len > bytes.len() as u64 {
        let text = format!("{} has {len} bytes, and {} were written", path.display(), bytes.len());
        return verdict.broken(Invariant::AcknowledgedSurvives, text);
    }
    found.bytes += len;
    for (piece, written) in bytes[..len as usize].chunks(PIECE).enumerate() {
        let (at, mut read, begun) = (piece * PIECE, vec![0; written.len()], Instant::now());
        let outcome = file.read_exact_at(&mut read, at as u64);
        found.longest = found.longest.max(begun.elapsed());
        match outcome {
            Ok(()) if read == written => verdict.fine(Invariant::OnlyRightBytes, 1),
            Ok(()) => {
                let zeros = read.iter().filter(|byte| **byte == 0).count();
                let text = format!("{} from byte {at}: other bytes than written, {zeros} zeros", path.display());
                verdict.broken(Invariant::OnlyRightBytes, text);
            }
            Err(error) => {
                verdict.broken(Invariant::AcknowledgedSurvives, format!("read {} at {at}: {error}", path.display()));
            }
        }
    }
}

fn content(seed: u64, number: u64) -> Vec<u8> {
    let mut dice = Dice::apart(seed, &format!("unsynced {number}"));
    let mut bytes = vec![0; dice.between(1, FILE_MAX) as usize];
    blake3::Hasher::new().update(&dice.throw().to_le_bytes()).finalize_xof().fill(&mut bytes);
    bytes
}

#[cfg(test)]
mod tests {
    use super::*;

    fn checked(change: impl FnOnce(&Path)) -> (UnsyncedFound, bool) {
        checked_where(Names::Committed, change)
    }

    fn checked_where(names: Names, change: impl FnOnce(&Path)) -> (UnsyncedFound, bool) {
        let dir = tempfile::tempdir().unwrap();
        let dir_path = dir.path().to_owned();
        let mut report = UnsyncedReport { dir: dir_path, seed: 7, names, kept_from: 0, closed_to: 0, next: 0 };
        (0..FILES_KEPT + 5).for_each(|_| report.write_next().unwrap());
        change(dir.path());
        let mut verdict = Verdict::default();
        (report.check(dir.path(), &mut verdict), verdict.is_clean())
    }

    #[test]
    fn what_is_there_as_written_is_fine_and_anything_else_is_not() {
        let (found, clean) = checked(|_| {});
        assert!(clean && found.bytes > 0);
        let last = (FILES_KEPT + 3).to_string();
        assert!(!checked(|dir| fs::remove_file(dir.join(&last)).unwrap()).1);
        assert!(!checked(|dir| fs::write(dir.join(&last), b"").unwrap()).1);
        let remove = |numbers: &[u64], dir: &Path| {
            numbers.iter().for_each(|number| fs::remove_file(dir.join(number.to_string())).unwrap());
        };
        let (end, behind) = (FILES_KEPT + 5, Names::WrittenBehind);
        let (found, clean) = checked_where(behind, |dir| remove(&[end - 3, end - 2, end - 1], dir));
        assert!(clean && found.absent == 2, "the last was not closed: {found:?}");
        assert!(!checked_where(behind, |dir| remove(&[end - 3], dir)).1, "out of order");
        assert!(
            !checked_where(behind, |dir| fs::write(dir.join(&last), b"").unwrap()).1,
            "empty, and a later name is there"
        );
        let zeros = |dir: &Path| {
            let len = fs::metadata(dir.join(&last)).unwrap().len();
            fs::write(dir.join(&last), vec![0; len as usize]).unwrap();
        };
        assert!(!checked(zeros).1);
        // The last file may still have been in progress, so it may be incomplete.
        let next = FILES_KEPT + 4;
        assert!(checked(|dir| fs::write(dir.join(next.to_string()), &content(7, next)[..1]).unwrap()).1);
        assert!(!checked(|dir| fs::write(dir.join(next.to_string()), b"x").unwrap()).1 || content(7, next)[0] == b'x');
    }
}
