//! The Raft log's database: entries by index, and the few marks that must be ordered with them.
//!
//! Everything is in one column family, so that one synced write covers entries, vote and purge mark.

use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;
use rocksdb::properties::{CUR_SIZE_ALL_MEM_TABLES, NUM_RUNNING_COMPACTIONS};
use rocksdb::{DB, Direction, IteratorMode, Range, ReadOptions, WriteBatch, WriteOptions};

use super::padding::Padding;
use super::{StoreError, compaction, db, options, options_applied, wal};

/// Entry keys: this byte, then the index, big-endian, so that keys sort as indexes do.
const ENTRY: u8 = b'e';
/// Ends the range of entry keys.
const ENTRIES_END: [u8; 1] = [ENTRY + 1];

const WRITE_BUFFER_BYTES: usize = 64 << 20;
/// Fewer purged bytes are not worth a compaction.
const PURGED_BYTES_MIN: u64 = 1 << 20;

/// A mark beside the entries.
#[derive(Clone, Copy, Debug)]
pub enum Mark {
    Vote,
    /// The id of the last purged entry.
    Purged,
    /// The last id known to be committed; may lag after a crash.
    Committed,
    /// The other namenodes' reported progress; may lag after a crash.
    Peers,
}

impl Mark {
    fn key(self) -> &'static [u8] {
        match self {
            Mark::Vote => b"m.vote",
            Mark::Purged => b"m.purged",
            Mark::Committed => b"m.committed",
            Mark::Peers => b"m.peers",
        }
    }
}

/// One change of the log.
#[derive(Debug)]
pub enum LogChange {
    Append {
        index: u64,
        entry: Vec<u8>,
    },
    /// Removes entries from this index on.
    Truncate {
        from: u64,
    },
    /// Removes entries up to and including this index.
    Purge {
        to: u64,
    },
    Mark(Mark, Vec<u8>),
}

pub struct LogDb {
    db: DB,
    /// Locked during each write.
    padding: Mutex<Padding>,
    /// Automatic compactions are off.
    is_stepwise: AtomicBool,
}

impl LogDb {
    /// The caller holds the lock of the data folder.
    pub fn open(path: &Path) -> Result<LogDb, StoreError> {
        wal::trim_torn_tail(path)?;
        let is_stepwise = compaction::opens_stepwise(path);
        let mut options = options();
        options.set_write_buffer_size(WRITE_BUFFER_BYTES);
        options.set_disable_auto_compactions(is_stepwise);
        let db = DB::open(&options, path).map_err(db("cannot open the Raft log"))?;
        Ok(LogDb { db, padding: Mutex::new(Padding::new(path)), is_stepwise: is_stepwise.into() })
    }

    /// Applies the changes in order and atomically. They are synced when this returns, because `wal` relies on there
    /// being at most one unsynced record.
    pub fn write(&self, changes: &[LogChange]) -> Result<(), StoreError> {
        let mut batch = WriteBatch::default();
        for change in changes {
            match change {
                LogChange::Append { index, entry } => batch.put(entry_key(*index), entry),
                LogChange::Truncate { from } => batch.delete_range(&entry_key(*from)[..], &ENTRIES_END[..]),
                LogChange::Purge { to } => match to.checked_add(1) {
                    Some(end) => batch.delete_range(entry_key(0), entry_key(end)),
                    None => batch.delete_range(&entry_key(0)[..], &ENTRIES_END[..]),
                },
                LogChange::Mark(mark, value) => batch.put(mark.key(), value),
            }
        }
        let mut write = WriteOptions::default();
        write.set_sync(true);
        let mut padding = self.padding.lock();
        padding.prepare(batch.size_in_bytes())?;
        self.db.write_opt(batch, &write).map_err(db("cannot write the Raft log"))
    }

    pub fn mark(&self, mark: Mark) -> Result<Option<Vec<u8>>, StoreError> {
        self.db.get(mark.key()).map_err(db("cannot read the Raft log"))
    }

    /// Entries with `from <= index < to`, in order. Stops after the first one that brings the sum of
    /// their bytes to `bytes_max` or more, so that there is at least one if there is any.
    pub fn entries(&self, from: u64, to: u64, bytes_max: usize) -> Result<Vec<(u64, Vec<u8>)>, StoreError> {
        let mut read = ReadOptions::default();
        read.set_iterate_upper_bound(entry_key(to));
        // Entries are read here once, after a start or an election. The newest have their own cache in `LogStore`.
        read.fill_cache(false);
        let start = entry_key(from);
        let (mut found, mut bytes) = (Vec::new(), 0);
        for row in self.db.iterator_opt(IteratorMode::From(&start, Direction::Forward), read) {
            let (key, value) = row.map_err(db("cannot read the Raft log"))?;
            bytes += value.len();
            found.push((index_of(&key)?, value.into_vec()));
            if bytes >= bytes_max {
                break;
            }
        }
        Ok(found)
    }

    /// The entry with the highest index.
    pub fn last(&self) -> Result<Option<(u64, Vec<u8>)>, StoreError> {
        let mut read = ReadOptions::default();
        read.set_iterate_lower_bound(vec![ENTRY]);
        read.set_iterate_upper_bound(ENTRIES_END);
        let Some(row) = self.db.iterator_opt(IteratorMode::End, read).next() else { return Ok(None) };
        let (key, value) = row.map_err(db("cannot read the Raft log"))?;
        Ok(Some((index_of(&key)?, value.into_vec())))
    }

    pub(super) fn is_stepwise(&self) -> bool {
        self.is_stepwise.load(Ordering::Relaxed)
    }

    pub(super) fn set_stepwise(&self, is_stepwise: bool) -> Result<(), StoreError> {
        if self.is_stepwise() != is_stepwise {
            options_applied(self.db.set_options(&[("disable_auto_compactions", &is_stepwise.to_string())]))?;
            self.is_stepwise.store(is_stepwise, Ordering::Relaxed);
        }
        Ok(())
    }

    pub(super) fn table_bytes(&self) -> u64 {
        compaction::table_bytes(self.db.path())
    }

    /// Frees the space of purged entries, if they are at least half of the table files, and if the flush and the
    /// compaction fit their budgets. Returns whether the files have shrunk.
    pub(super) fn drop_purged(&self, flush_budget: u64, budget: u64) -> Result<bool, StoreError> {
        let first = self.entries(0, u64::MAX, 0)?.first().map_or(u64::MAX, |(index, _)| *index);
        let (start, first) = (entry_key(0), entry_key(first));
        let size = |from: &[u8], to: &[u8]| self.db.get_approximate_sizes(&[Range::new(from, to)])[0];
        let property = |name| {
            let value = self.db.property_int_value(name).map_err(db("cannot read a property of the Raft log"));
            value.map(Option::unwrap_or_default)
        };
        if size(&start, &first) < size(&first, &ENTRIES_END).max(PURGED_BYTES_MIN)
            || compaction::flush_bytes(property(CUR_SIZE_ALL_MEM_TABLES)?, WRITE_BUFFER_BYTES) > flush_budget
            || property(NUM_RUNNING_COMPACTIONS)? > 0
        {
            return Ok(false);
        }
        // The kept entries can exist twice while they move from one level to the next.
        let fits = || 2 * size(&first, &ENTRIES_END) <= budget;
        if !fits() {
            return Ok(false);
        }
        let before = self.table_bytes();
        self.padding.lock().is_suspended = true;
        let flushed = self.db.flush();
        if flushed.is_ok() && fits() {
            self.db.compact_range(None::<&[u8]>, None::<&[u8]>);
        }
        self.padding.lock().is_suspended = false;
        flushed.map_err(db("cannot flush the Raft log"))?;
        Ok(self.table_bytes() < before)
    }
}

fn entry_key(index: u64) -> [u8; 9] {
    let mut key = [ENTRY; 9];
    key[1..].copy_from_slice(&index.to_be_bytes());
    key
}

fn index_of(key: &[u8]) -> Result<u64, StoreError> {
    match <[u8; 9]>::try_from(key) {
        Ok([ENTRY, index @ ..]) => Ok(u64::from_be_bytes(index)),
        _ => Err(StoreError::Damaged(format!("the Raft log contains an invalid key: {key:02x?}"))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn append(index: u64) -> LogChange {
        LogChange::Append { index, entry: index.to_le_bytes().to_vec() }
    }

    fn indexes(log: &LogDb) -> Vec<u64> {
        log.entries(0, u64::MAX, usize::MAX).unwrap().into_iter().map(|(index, _)| index).collect()
    }

    #[test]
    fn entries_marks_truncation_and_purge_survive_reopening() {
        let dir = tempfile::tempdir().unwrap();
        {
            let log = LogDb::open(dir.path()).unwrap();
            log.write(&(1..=300).map(append).collect::<Vec<_>>()).unwrap();
            log.write(&[LogChange::Mark(Mark::Vote, b"me".to_vec())]).unwrap();
            log.write(&[LogChange::Truncate { from: 257 }]).unwrap();
            log.write(&[LogChange::Purge { to: 250 }, LogChange::Mark(Mark::Purged, b"250".to_vec())]).unwrap();
        }
        let log = LogDb::open(dir.path()).unwrap();
        assert_eq!(indexes(&log), (251..=256).collect::<Vec<_>>());
        assert_eq!(log.last().unwrap().unwrap().0, 256);
        assert_eq!(log.mark(Mark::Vote).unwrap().unwrap(), b"me");
        assert_eq!(log.mark(Mark::Purged).unwrap().unwrap(), b"250");
        assert_eq!(log.mark(Mark::Committed).unwrap(), None);
    }

    #[test]
    fn a_write_after_a_truncation_in_the_same_batch_stays() {
        let dir = tempfile::tempdir().unwrap();
        let log = LogDb::open(dir.path()).unwrap();
        log.write(&[append(1), append(2), LogChange::Truncate { from: 2 }, append(2)]).unwrap();
        assert_eq!(indexes(&log), [1, 2]);
    }

    #[test]
    fn reading_old_entries_leaves_no_blocks_in_memory() {
        let dir = tempfile::tempdir().unwrap();
        let log = LogDb::open(dir.path()).unwrap();
        log.write(&(1..=100).map(|index| LogChange::Append { index, entry: vec![7; 10_000] }).collect::<Vec<_>>())
            .unwrap();
        log.db.flush().unwrap();
        let cached_bytes = || log.db.property_int_value(rocksdb::properties::BLOCK_CACHE_USAGE).unwrap().unwrap();
        let before = cached_bytes();
        assert_eq!(indexes(&log).len(), 100);
        assert_eq!(cached_bytes(), before);
    }

    #[test]
    fn a_byte_limit_still_gives_one_entry() {
        let dir = tempfile::tempdir().unwrap();
        let log = LogDb::open(dir.path()).unwrap();
        log.write(&(1..=9).map(append).collect::<Vec<_>>()).unwrap();
        assert_eq!(log.entries(3, 9, 1).unwrap().len(), 1);
        assert_eq!(log.entries(3, 9, 24).unwrap().len(), 3);
        assert_eq!(log.entries(3, 5, usize::MAX).unwrap().len(), 2);
    }
}
