//! The state's part in [stepwise compactions](crate::store::compaction).

use std::sync::atomic::Ordering;

use dfs_meta::Table;
use rocksdb::properties::{CUR_SIZE_ALL_MEM_TABLES, NUM_RUNNING_COMPACTIONS, NUM_SNAPSHOTS, PropName};
use rocksdb::{BottommostLevelCompaction, CompactOptions, IteratorMode, LiveFile, ReadOptions};

use super::{Generation, StateStore, tables};
use crate::store::compaction::{self, Plan};
use crate::store::{StoreError, db, options_applied};

/// What a table file needs for a row besides its key and value: the lengths, the sequence number and the filter's bits.
const ROW_OVERHEAD_BYTES: u64 = 16;

impl Generation {
    pub(super) fn set_stepwise(&self, is_stepwise: bool) -> Result<(), StoreError> {
        if self.is_stepwise.load(Ordering::Relaxed) == is_stepwise {
            return Ok(());
        }
        for table in Table::ALL {
            let options = tables::compaction_options(table, is_stepwise);
            let options = options.each_ref().map(|(name, value)| (*name, value.as_str()));
            options_applied(self.db.set_options_cf(&self.table(table)?, &options))?;
        }
        self.is_stepwise.store(is_stepwise, Ordering::Relaxed);
        Ok(())
    }

    fn property(&self, table: Table, name: &PropName) -> Result<u64, StoreError> {
        let value = self.db.property_int_value_cf(&self.table(table)?, name);
        Ok(value.map_err(db("cannot read a property of the metadata store"))?.unwrap_or(0))
    }

    /// Whether a view is open. Compactions keep the rows that it can see.
    fn has_readers(&self) -> Result<bool, StoreError> {
        Ok(self.property(Table::Meta, NUM_SNAPSHOTS)? > 0)
    }

    fn files(&self) -> Result<Vec<LiveFile>, StoreError> {
        self.db.live_files().map_err(db("cannot list the files of the metadata store"))
    }
}

impl StateStore {
    /// The free space that a flush of all tables needs, and so a Raft snapshot.
    pub fn flush_bytes(&self) -> Result<u64, StoreError> {
        let live = self.current();
        let memtables = Table::ALL.into_iter().map(|table| live.property(table, CUR_SIZE_ALL_MEM_TABLES));
        Ok(compaction::flush_bytes(memtables.sum::<Result<u64, StoreError>>()?, tables::WRITE_BUFFER_BYTES))
    }

    pub(in crate::store) fn is_stepwise(&self) -> bool {
        self.current().is_stepwise.load(Ordering::Relaxed)
    }

    pub(in crate::store) fn set_stepwise(&self, is_stepwise: bool) -> Result<(), StoreError> {
        self.current().set_stepwise(is_stepwise)
    }

    pub(in crate::store) fn table_bytes(&self) -> u64 {
        compaction::table_bytes(self.current().folder.path())
    }

    pub(in crate::store) fn is_compacting(&self) -> Result<bool, StoreError> {
        Ok(self.current().property(Table::Meta, NUM_RUNNING_COMPACTIONS)? > 0)
    }

    pub(in crate::store) fn plan_compactions(&self) -> Result<Vec<(Table, Plan)>, StoreError> {
        let live = self.current();
        let mut files = live.files()?;
        let has_readers = live.has_readers()?;
        let plan = |table: Table| {
            let own: Vec<_> = files.extract_if(.., |file| file.column_family_name == table.name()).collect();
            Ok((table, Plan::of(&own, live.property(table, CUR_SIZE_ALL_MEM_TABLES)?, has_readers)))
        };
        Table::ALL.into_iter().map(plan).collect()
    }

    /// Whether the rows that a compaction of the whole table would keep need at most `limit` bytes.
    pub(in crate::store) fn rows_fit(&self, table: Table, limit: u64) -> Result<bool, StoreError> {
        let live = self.current();
        if live.has_readers()? {
            return Ok(false);
        }
        let mut read = ReadOptions::default();
        read.fill_cache(false);
        let mut bytes = 0;
        for row in live.db.iterator_cf_opt(&live.table(table)?, read, IteratorMode::Start) {
            let (key, value) = row.map_err(db("cannot read the metadata store"))?;
            bytes += (key.len() + value.len()) as u64 + ROW_OVERHEAD_BYTES;
            if bytes > limit {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Compacts the files that contain `key`, or else the whole table, down to the last level. Returns whether any file
    /// has changed, because the Rust binding does not report a failure.
    pub(in crate::store) fn compact(&self, table: Table, key: Option<&[u8]>) -> Result<bool, StoreError> {
        let live = self.current();
        // A generation that a Raft snapshot has just installed may still have the options for large compactions.
        live.set_stepwise(true)?;
        let layout = || -> Result<Vec<_>, StoreError> {
            let own = live.files()?.into_iter().filter(|file| file.column_family_name == table.name());
            Ok(own.map(|file| (file.level, file.name)).collect())
        };
        let before = layout()?;
        let mut options = CompactOptions::default();
        // RocksDB moves a file that overlaps no other without rewriting it, which would keep its tombstones.
        options.set_bottommost_level_compaction(BottommostLevelCompaction::ForceOptimized);
        live.db.compact_range_cf_opt(&live.table(table)?, key, key, &options);
        Ok(layout()? != before)
    }
}
