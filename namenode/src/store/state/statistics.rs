//! What RocksDB reports about the state database.

use dfs_meta::Table;
use dfs_metrics::Sample;

use super::StateStore;

/// Properties that are summed over the tables: RocksDB's name, the metric and its description.
const OF_TABLES: [(&str, &str, &str); 4] = [
    ("rocksdb.total-sst-files-size", "dfs_rocksdb_sst_bytes", "Size of the state database's table files."),
    ("rocksdb.cur-size-all-mem-tables", "dfs_rocksdb_memtable_bytes", "Size of its memtables."),
    ("rocksdb.estimate-num-keys", "dfs_rocksdb_keys", "Estimated number of rows."),
    (
        "rocksdb.estimate-pending-compaction-bytes",
        "dfs_rocksdb_pending_compaction_bytes",
        "Estimated bytes that RocksDB still has to compact.",
    ),
];

impl StateStore {
    /// Reports the database's sizes. This can wait for RocksDB's mutex.
    pub fn sample(&self, sample: &Sample) {
        let generation = self.current();
        let property =
            |table: Table, name: &str| generation.db.property_int_value_cf(&generation.find(table)?, name).ok()?;
        for (name, metric, help) in OF_TABLES {
            sample.level(metric, help, Table::ALL.into_iter().filter_map(|table| property(table, name)).sum());
        }
        // The tables share one cache.
        let cached = property(Table::Inodes, "rocksdb.block-cache-usage").unwrap_or(0);
        sample.level("dfs_rocksdb_block_cache_bytes", "Memory that the block cache uses.", cached);
        let stalled = !self.takes_writes();
        sample.level("dfs_rocksdb_write_stalled", "1 while RocksDB delays or stops writes.", stalled.into());
    }
}
