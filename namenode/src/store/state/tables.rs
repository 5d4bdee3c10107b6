//! RocksDB's options for the tables of the state.

use dfs_meta::Table;
use rocksdb::{DBCompressionType, Options};

use crate::store::compaction::STEP_BYTES;
use crate::store::tuning::Resources;
use crate::store::{StoreError, db};

/// If one step of a scan skips this many deleted rows in a memtable, RocksDB flushes it. The table file then triggers a
/// compaction, which removes them for good. Otherwise scans would skip every row that ever existed where rows come and
/// go, such as the extents of a file that is overwritten repeatedly.
pub const DELETED_IN_THE_WAY: usize = 500;

/// A table file is compacted soon if it has enough deleted rows within a window of this many rows, or a large enough
/// share of them overall.
const DELETED_WINDOW: usize = 4096;
const DELETED_IN_WINDOW: usize = 1024;
const DELETED_RATIO: f64 = 0.25;

/// The least size of the first level of the replica lists. A table that is smaller has only one level.
const REPLICA_LISTS_LEVEL_BYTES: u64 = 64 << 20;

/// RocksDB's defaults, which a table gets back after stepwise compactions.
const FILE_BYTES: u64 = 64 << 20;
const COMPACTION_BYTES_MAX: u64 = 25 * FILE_BYTES;
const LEVEL_BYTES: u64 = 256 << 20;

/// The size of one table's memtable.
pub const WRITE_BUFFER_BYTES: usize = 32 << 20;

/// The options that differ between automatic and stepwise compactions.
pub fn compaction_options(table: Table, is_stepwise: bool) -> [(&'static str, String); 4] {
    let (file_bytes, compaction_bytes, level_bytes) = match (is_stepwise, table) {
        // With a first level of one byte, RocksDB merges flushed files into level 1 and not into a level full of rows.
        (true, _) => (STEP_BYTES, STEP_BYTES, 1),
        (false, Table::NodeChunks) => (FILE_BYTES, COMPACTION_BYTES_MAX, REPLICA_LISTS_LEVEL_BYTES),
        (false, _) => (FILE_BYTES, COMPACTION_BYTES_MAX, LEVEL_BYTES),
    };
    [
        ("disable_auto_compactions", is_stepwise.to_string()),
        ("target_file_size_base", file_bytes.to_string()),
        ("max_compaction_bytes", compaction_bytes.to_string()),
        ("max_bytes_for_level_base", level_bytes.to_string()),
    ]
}

/// For every table but the replica lists.
pub fn options(resources: &Resources) -> Result<Options, StoreError> {
    let mut table = common(resources)?;
    table.add_compact_on_deletion_collector_factory(DELETED_WINDOW, DELETED_IN_WINDOW, DELETED_RATIO);
    Ok(table)
}

/// For `Table::NodeChunks`. A repair deletes rows of one datanode and adds rows to all others, so each flushed file
/// overlaps the whole table. Compacting such a file for its deletions would rewrite the lists of all datanodes.
pub fn replica_lists(resources: &Resources) -> Result<Options, StoreError> {
    let mut table = common(resources)?;
    table.set_max_bytes_for_level_base(REPLICA_LISTS_LEVEL_BYTES);
    Ok(table)
}

fn common(resources: &Resources) -> Result<Options, StoreError> {
    // The option is set by name, because the Rust binding has no setter for it yet.
    let trigger = format!("memtable_op_scan_flush_trigger={DELETED_IN_THE_WAY}");
    let table = crate::store::options().get_options_from_string(trigger);
    let mut table = table.map_err(db("cannot configure the metadata store"))?;
    table.set_block_based_table_factory(&resources.block_options());
    table.set_compression_type(DBCompressionType::Lz4);
    table.set_write_buffer_size(WRITE_BUFFER_BYTES);
    // Most rows that are looked up before a write are new. The filter has ten bits for each row of a full memtable.
    table.set_memtable_whole_key_filtering(true);
    table.set_memtable_prefix_bloom_ratio(0.01);
    Ok(table)
}

#[cfg(test)]
mod tests {
    use dfs_meta::{Change, Table};
    use rocksdb::WaitForCompactOptions;

    use crate::store::state::StateStore;

    #[test]
    fn deletions_start_a_compaction_except_in_the_replica_lists() {
        let dir = tempfile::tempdir().unwrap();
        let store = StateStore::open(dir.path()).unwrap();
        let live = store.current();
        let deletions_left = |table| {
            let handle = live.table(table).unwrap();
            for (step, value) in [(1, Some(Vec::new())), (2, None)] {
                let change = |key: u32| Change { table, key: key.to_be_bytes().to_vec(), value: value.clone() };
                let changes: Vec<_> = (0..100).step_by(step).map(change).collect();
                store.latest().write(&changes, b"mark", None).unwrap();
                live.db.flush_cf(&handle).unwrap();
            }
            live.db.wait_for_compact(&WaitForCompactOptions::default()).unwrap();
            let files =
                live.db.live_files().unwrap().into_iter().filter(|file| file.column_family_name == table.name());
            files.map(|file| file.num_deletions).sum::<u64>()
        };
        assert_eq!([Table::Extents, Table::NodeChunks].map(deletions_left), [0, 50]);
    }
}
