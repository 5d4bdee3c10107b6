//! Adds many sorted rows at once, by writing RocksDB's table files directly.

use dfs_meta::Table;
use rocksdb::{DBCompressionType, IngestExternalFileOptions, SstFileWriter};

use super::StateStore;
use crate::store::hash::StateHash;
use crate::store::{StoreError, db, options};

/// Makes table files of about the size that RocksDB's compactions make.
const ROWS_PER_FILE: usize = 2 << 20;

impl StateStore {
    /// Adds rows that do not exist yet, in ascending order of their keys. Several tables may be loaded at the same time,
    /// but nothing else may write. The next ordinary write stores the new state hash.
    pub fn load(&self, table: Table, rows: impl Iterator<Item = (Vec<u8>, Vec<u8>)>) -> Result<(), StoreError> {
        let generation = self.current();
        let mut file_options = options();
        file_options.set_block_based_table_factory(&self.resources.block_options());
        file_options.set_compression_type(DBCompressionType::Lz4);
        let mut ingestion = IngestExternalFileOptions::default();
        ingestion.set_move_files(true);
        let (path, mut rows) = (self.dir.join(format!("{}.sst", table.name())), rows.peekable());
        while rows.peek().is_some() {
            let (mut writer, mut hash) = (SstFileWriter::create(&file_options), StateHash::default());
            writer.open(&path).map_err(db("cannot create a table file"))?;
            for (key, value) in rows.by_ref().take(ROWS_PER_FILE) {
                hash.change(table, &key, None, Some(&value));
                writer.put(key, value).map_err(db("cannot write a table file"))?;
            }
            writer.finish().map_err(db("cannot write a table file"))?;
            let handle = generation.table(table)?;
            let ingested = generation.db.ingest_external_file_cf_opts(&handle, &ingestion, vec![&path]);
            ingested.map_err(db("cannot add a table file"))?;
            generation.hashes.lock().now.include(hash);
        }
        Ok(())
    }
}
