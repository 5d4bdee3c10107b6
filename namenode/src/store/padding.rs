//! Keeps zeros after the last record of the Raft log's write-ahead log (WAL). RocksDB writes at its own offset, so its
//! records replace the zeros, and their syncs need not store a new file size. See `CONSISTENCY.md`, section 11.5.

use std::fs::OpenOptions;
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use super::{StoreError, wal};

const PAGE: usize = 4096;

/// Enough for about a thousand single changes.
const BYTES: usize = 64 * PAGE;

/// Padding doubles the written bytes and needs a sync, so it follows only this many writes of at most a page in a row.
const STREAK: u32 = 16;

pub struct Padding {
    dir: PathBuf,
    /// The WAL ends in at most this many zeros.
    left: usize,
    streak: u32,
    /// Another thread may make RocksDB begin a new file, so zeros could end up unsynced in an older one.
    pub is_suspended: bool,
}

impl Padding {
    pub fn new(dir: &Path) -> Padding {
        Padding { dir: dir.to_owned(), left: 0, streak: 0, is_suspended: false }
    }

    /// To be called before each batch is written, while no other thread writes to the database.
    pub fn prepare(&mut self, batch_bytes: usize) -> Result<(), StoreError> {
        self.streak = if batch_bytes <= PAGE { self.streak.saturating_add(1) } else { 0 };
        if self.left == 0 && self.streak > STREAK && !self.is_suspended {
            append_zeros(&self.dir).map_err(super::io(&self.dir))?;
            self.left = BYTES;
        }
        self.left = self.left.saturating_sub(wal::HEADER + batch_bytes);
        Ok(())
    }
}

/// The log works without the zeros, so a lack of descriptors or of space is no error. A failed sync is one.
fn append_zeros(dir: &Path) -> io::Result<()> {
    let open = || OpenOptions::new().append(true).open(wal::newest_first(dir).ok()?.first()?).ok();
    let Some(mut file) = open() else { return Ok(()) };
    // The page cache would keep one large write in large pages, and may write those back whole.
    let _ = (0..BYTES / PAGE).try_for_each(|_| file.write_all(&[0; PAGE]));
    // RocksDB may begin another file next, and only the newest one may have an unsynced end.
    file.sync_data()
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::fs;

    use super::*;
    use crate::store::files::clone_database;
    use crate::store::log::{LogChange, LogDb};

    /// Writes entries of these sizes, and returns the sizes that the WAL has had.
    fn write(log: &LogDb, dir: &Path, sizes: &[usize]) -> BTreeSet<usize> {
        let append = |size: &usize| {
            let index = log.last().unwrap().map_or(0, |(index, _)| index + 1);
            log.write(&[LogChange::Append { index, entry: vec![index as u8; *size] }]).unwrap();
            fs::metadata(&wal::newest_first(dir).unwrap()[0]).unwrap().len() as usize
        };
        sizes.iter().map(append).collect()
    }

    fn entries(log: &LogDb) -> Vec<(u64, Vec<u8>)> {
        log.entries(0, u64::MAX, usize::MAX).unwrap()
    }

    #[test]
    fn small_writes_rarely_change_the_size_of_the_file_and_survive_a_crash() {
        let dir = tempfile::tempdir().unwrap();
        let (live, crashed) = (dir.path().join("live"), dir.path().join("crashed"));
        let log = LogDb::open(&live).unwrap();
        write(&log, &live, &[100; STREAK as usize]);
        let sizes = write(&log, &live, &[3000; 200]);
        assert!(sizes.len() <= 5 && sizes.iter().all(|size| *size < 200 * 3100 + BYTES), "{sizes:?}");
        write(&log, &live, &[2 * BYTES]);
        assert_eq!(write(&log, &live, &[2 * PAGE; 20]).len(), 20);
        write(&log, &live, &[100; 20]);
        clone_database(&live, &crashed).unwrap();
        assert!(entries(&LogDb::open(&crashed).unwrap()) == entries(&log));
    }

    #[test]
    fn a_padded_file_that_is_followed_by_another_is_read_whole() {
        let dir = tempfile::tempdir().unwrap();
        let (live, crashed) = (dir.path().join("live"), dir.path().join("crashed"));
        let log = LogDb::open(&live).unwrap();
        write(&log, &live, &[100; 20]);
        clone_database(&live, &crashed).unwrap();
        // RocksDB begins a new file when it opens the database.
        drop(log);
        let log = LogDb::open(&live).unwrap();
        write(&log, &live, &[100; 20]);
        let next = wal::newest_first(&live).unwrap().remove(0);
        fs::copy(&next, crashed.join(next.file_name().unwrap())).unwrap();
        assert_eq!(wal::newest_first(&crashed).unwrap().len(), 2);
        assert!(entries(&LogDb::open(&crashed).unwrap()) == entries(&log));
    }
}
