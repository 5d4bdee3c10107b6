//! The view of the state's only writer, and its write.

use std::cell::RefCell;
use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use dfs_meta::machine::rules;
use dfs_meta::{Change, Fault, Table, View};
use dfs_proto::codec::{self, CodecError};
use dfs_proto::version::{PREVIOUS_STATE_VERSION, STATE_VERSION};
use rocksdb::{BoundColumnFamily, Direction, IteratorMode, ReadOptions, WriteBatch};

use super::{CHECKS_KEY, CHECKS_MAX, Generation, HASH_KEY, MARK_KEY, VERSION_KEY, between, fault, up_to, visit_rows};
use crate::store::hash::StateHash;
use crate::store::{StoreError, Visit, db};

/// A command reads the tables of many features that may be unused. After this many reads of a table, it pays to check
/// whether the table is empty.
const READS_BEFORE_CHECK: usize = 32;

/// The check gives up after this many deleted rows.
const SKIPPED_MAX: u64 = 64;

/// The rows as they are now. A group of commands reads few rows often, and the write needs their old values, so
/// each row is looked up once.
pub struct Latest {
    generation: Arc<Generation>,
    /// By `Table as usize`.
    read: RefCell<[Known; Table::ALL.len()]>,
    options: ReadOptions,
    /// The state hash when this view was created.
    hash: StateHash,
}

/// What was read of one table.
#[derive(Default)]
struct Known {
    /// By key; `None` where there is no row.
    rows: HashMap<Vec<u8>, Option<Vec<u8>>>,
    reads: usize,
    is_empty: bool,
}

impl Latest {
    pub(super) fn new(generation: Arc<Generation>) -> Latest {
        let read = RefCell::new(std::array::from_fn(|_| Known::default()));
        let hash = generation.hashes.lock().now;
        Latest { generation, read, options: ReadOptions::default(), hash }
    }

    /// The column family for one read. `None` if the table is known to have no rows.
    fn begin_read(&self, table: Table) -> Option<Arc<BoundColumnFamily<'_>>> {
        let known = &mut self.read.borrow_mut()[table as usize];
        if known.is_empty {
            return None;
        }
        let handle = self.generation.find(table)?;
        known.reads += 1;
        if known.reads == READS_BEFORE_CHECK {
            let mut options = ReadOptions::default();
            options.set_max_skippable_internal_keys(SKIPPED_MAX);
            // An iterator that fails or gives up yields an error.
            known.is_empty = self.generation.db.iterator_cf_opt(&handle, options, IteratorMode::Start).next().is_none();
        }
        Some(handle)
    }

    /// Writes the changes and the mark in one batch, so that the rows always match the mark. The write is not synced:
    /// after a crash, the log is applied again from the mark.
    ///
    /// `check` is the index of an entry that asks for the hash of the state before these changes.
    pub fn write(self, changes: &[Change], mark: &[u8], check: Option<u64>) -> Result<(), StoreError> {
        let Latest { generation, read, options, hash } = self;
        let read = read.into_inner();
        let mut batch = WriteBatch::default();
        let meta = &generation.table(Table::Meta)?;
        if !generation.is_finalized.load(Ordering::Acquire) {
            match rules::set_by(changes) {
                Some(rules::PREVIOUS) => batch.put_cf(meta, VERSION_KEY, PREVIOUS_STATE_VERSION.to_le_bytes()),
                Some(rules) if rules > rules::PREVIOUS => {
                    generation.is_finalized.store(true, Ordering::Release);
                    batch.put_cf(meta, VERSION_KEY, STATE_VERSION.to_le_bytes());
                }
                _ => {}
            }
        }
        let mut hashes = generation.hashes.lock().clone();
        assert!(hashes.now == hash, "the state must have only one writer at a time");
        if let Some(index) = check {
            hashes.checks.push((index, hashes.now));
            let surplus = hashes.checks.len().saturating_sub(CHECKS_MAX);
            hashes.checks.drain(..surplus);
        }
        let mut feed = generation.feed.changes.lock();
        for changes in changes.chunk_by(|first, second| first.table == second.table) {
            let table = changes[0].table;
            let (handle, known) = (&generation.table(table)?, &read[table as usize]);
            for Change { key, value, .. } in changes {
                let mut note = |before: Option<&[u8]>| {
                    hashes.now.change(table, key, before, value.as_deref());
                    feed.iter_mut().for_each(|feed| feed.note(table, key, before));
                };
                match known.rows.get(key) {
                    Some(before) => note(before.as_deref()),
                    None => {
                        let before = generation.db.get_pinned_cf_opt(handle, key, &options);
                        note(before.map_err(db("cannot read the metadata store"))?.as_deref());
                    }
                }
                match value {
                    Some(value) => batch.put_cf(handle, key, value),
                    None => batch.delete_cf(handle, key),
                }
            }
        }
        batch.put_cf(meta, MARK_KEY, mark);
        let encoded = |bytes: Result<Vec<u8>, CodecError>| bytes.map_err(|e| StoreError::Damaged(e.to_string()));
        batch.put_cf(meta, HASH_KEY, encoded(codec::encode(&hashes.now))?);
        if check.is_some() {
            batch.put_cf(meta, CHECKS_KEY, encoded(codec::encode(&hashes.checks))?);
        }
        generation.db.write(batch).map_err(db("cannot write the metadata store"))?;
        *generation.hashes.lock() = hashes;
        feed.take_if(|feed| feed.is_full());
        generation.feed.written(changes);
        Ok(())
    }
}

impl View for Latest {
    fn get(&self, table: Table, key: &[u8]) -> Result<Option<Vec<u8>>, Fault> {
        if let Some(row) = self.read.borrow()[table as usize].rows.get(key) {
            return Ok(row.clone());
        }
        let Some(handle) = self.begin_read(table) else { return Ok(None) };
        let row = self.generation.db.get_cf_opt(&handle, key, &self.options).map_err(fault)?;
        self.read.borrow_mut()[table as usize].rows.insert(key.to_vec(), row.clone());
        Ok(row)
    }

    fn scan(&self, table: Table, start: &[u8], end: &[u8], visit: Visit<'_>) -> Result<(), Fault> {
        if start >= end {
            return Ok(());
        }
        let Some(table) = self.begin_read(table) else { return Ok(()) };
        let mode = IteratorMode::From(start, Direction::Forward);
        visit_rows(self.generation.db.iterator_cf_opt(&table, up_to(end), mode), visit)
    }

    fn scan_back(&self, table: Table, start: &[u8], end: &[u8], visit: Visit<'_>) -> Result<(), Fault> {
        if start >= end {
            return Ok(());
        }
        let Some(table) = self.begin_read(table) else { return Ok(()) };
        visit_rows(self.generation.db.iterator_cf_opt(&table, between(start, end), IteratorMode::End), visit)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::store::state::StateStore;

    #[test]
    #[should_panic(expected = "only one writer")]
    fn a_view_that_missed_a_write_cannot_write() {
        let dir = tempfile::tempdir().unwrap();
        let store = StateStore::open(dir.path()).unwrap();
        let (stale, row) = (store.latest(), Change { table: Table::Locks, key: vec![1], value: Some(vec![2]) });
        store.latest().write(&[row], b"mark", None).unwrap();
        let _ = stale.write(&[], b"mark", None);
    }

    #[test]
    fn an_empty_table_is_not_read_again_and_deleted_rows_hide_no_later_row() {
        const ROWS: u8 = 200;
        let dir = tempfile::tempdir().unwrap();
        let store = StateStore::open(dir.path()).unwrap();
        let write = |keys: std::ops::Range<u8>, value: Option<Vec<u8>>| {
            let change = |key| Change { table: Table::Locks, key: vec![key], value: value.clone() };
            store.latest().write(&keys.map(change).collect::<Vec<_>>(), b"mark", None).unwrap();
        };
        let rows_and_reads = || {
            let latest = store.latest();
            let rows = (0..ROWS).filter_map(|key| latest.get(Table::Locks, &[key]).unwrap()).count();
            (rows, latest.read.into_inner()[Table::Locks as usize].reads)
        };
        assert_eq!(rows_and_reads(), (0, READS_BEFORE_CHECK));
        write(0..ROWS, Some(Vec::new()));
        assert_eq!(rows_and_reads(), (ROWS.into(), ROWS.into()));
        write(0..ROWS - 1, None);
        assert_eq!(rows_and_reads(), (1, ROWS.into()));
    }
}
