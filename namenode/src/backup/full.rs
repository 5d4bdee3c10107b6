//! The metadata of a full backup: written as a stream, and read without a cluster.

use std::fs::File;
use std::io::Read;

use anyhow::ensure;
use dfs_meta::Fault;
use dfs_meta::inspect::query;
use dfs_meta::inspect::query::full_backup::answer_offline;
use dfs_meta::machine::backup::full::{Census, Stored};
use dfs_proto::msg::admin::Liveness;
use dfs_proto::msg::backup::{BackupManifest, BackupPage};
use dfs_proto::msg::meta::{Answer, Query};
use dfs_proto::{ErrorKind, Extent, InodeId, WireError};

use super::file::{Reader, Writer, table_named};
use super::row_file::RowFile;
use crate::store::hash::StateHash;

/// Turns pages into the bytes of a backup file, and verifies them on the way.
pub struct Export {
    writer: Writer<Vec<u8>>,
    census: Census,
    hash: StateHash,
    expected_hash: [u8; 32],
}

impl Export {
    /// `state_version` is that of the cluster's rows.
    pub fn new(manifest: &BackupManifest, state_version: u32) -> anyhow::Result<Export> {
        let writer = Writer::new(Vec::new(), manifest, state_version)?;
        Ok(Export { writer, census: Census::default(), hash: StateHash::default(), expected_hash: manifest.state_hash })
    }

    /// Returns the chunks of this page that the backup must hold.
    pub fn add(&mut self, page: &BackupPage) -> anyhow::Result<Vec<Stored>> {
        let (table, mut chunks) = (table_named(&page.table)?, Vec::new());
        for (key, value) in &page.rows {
            self.hash.change(table, key, None, Some(value));
            chunks.extend(self.census.add(table, key, value)?);
        }
        if !page.rows.is_empty() {
            self.writer.page(page)?;
        }
        Ok(chunks)
    }

    /// The next bytes of the file, if there are at least `min_bytes`.
    pub fn take(&mut self, min_bytes: usize) -> Option<Vec<u8>> {
        (self.writer.out.len() >= min_bytes).then(|| std::mem::take(&mut self.writer.out))
    }

    /// Returns the rest of the file.
    pub fn finish(self) -> anyhow::Result<(Vec<u8>, Census)> {
        ensure!(self.hash.to_bytes() == self.expected_hash, "the rows do not match the leader's state hash");
        Ok((self.writer.finish()?, self.census))
    }
}

/// The rows of a backup in a temporary file.
pub struct Catalog(RowFile);

impl Catalog {
    /// Verifies a backup, and loads it into the empty `file`.
    pub fn load(file: File, input: impl Read) -> anyhow::Result<Catalog> {
        let (mut reader, mut stored) = (Reader::new(input)?, RowFile::new(file));
        while let Some(rows) = reader.next_rows()? {
            stored.append(rows.into_iter().filter_map(|row| Some((row.table, row.key, row.value?))))?;
        }
        Ok(Catalog(stored))
    }

    pub fn answer(&self, query: &Query) -> Result<Answer, WireError> {
        answer_offline(&self.0, query).map_err(damaged)?
    }

    /// The next extents of a file from the offset `from` on. Empty at its end.
    pub fn extents(&self, inode: InodeId, from: u64) -> Result<Vec<Extent>, WireError> {
        let page = query::file_info_page(&self.0, inode, from, &|_| Liveness::Live);
        Ok(page.map_err(damaged)??.0.extents)
    }
}

fn damaged(fault: Fault) -> WireError {
    WireError::new(ErrorKind::Corrupt, fault.to_string())
}
