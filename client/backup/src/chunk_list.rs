//! The chunks of a run, in a temporary file because the list can exceed the memory.

use std::collections::BTreeMap;
use std::fs::File;
use std::ops::Range;
use std::os::unix::fs::FileExt;

use dfs_client::Result;
use dfs_namenode::backup::Stored;
use dfs_proto::{ChunkId, NodeId};

use crate::format::group_of;
use crate::{temporary_dir, temporary_failed};

/// The ID, the length and the home.
const RECORD_BYTES: usize = 24;

pub struct ChunkList {
    file: File,
    len: u64,
    /// Where the records of each group are.
    groups: BTreeMap<u64, Range<u64>>,
}

impl ChunkList {
    pub fn new() -> Result<ChunkList> {
        let file = tempfile::tempfile_in(temporary_dir()).map_err(temporary_failed)?;
        Ok(ChunkList { file, len: 0, groups: BTreeMap::new() })
    }

    /// The IDs must ascend.
    pub fn append(&mut self, chunks: &[Stored]) -> Result<()> {
        let numbers = chunks.iter().flat_map(|it| [it.chunk.0, it.len.into(), it.home.0]);
        let bytes: Vec<u8> = numbers.flat_map(u64::to_le_bytes).collect();
        self.file.write_all_at(&bytes, self.len).map_err(temporary_failed)?;
        for stored in chunks {
            let range = self.groups.entry(group_of(stored.chunk)).or_insert(self.len..self.len);
            self.len += RECORD_BYTES as u64;
            range.end = self.len;
        }
        Ok(())
    }

    pub fn groups(&self) -> impl Iterator<Item = u64> {
        self.groups.keys().copied()
    }

    pub fn read(&self, group: u64) -> Result<Vec<Stored>> {
        let range = self.groups.get(&group).cloned().unwrap_or_default();
        let mut records = vec![[[0; 8]; 3]; (range.end - range.start) as usize / RECORD_BYTES];
        self.file
            .read_exact_at(records.as_flattened_mut().as_flattened_mut(), range.start)
            .map_err(temporary_failed)?;
        let stored =
            |[chunk, len, home]: [u64; 3]| Stored { chunk: ChunkId(chunk), len: len as u32, home: NodeId(home) };
        Ok(records.into_iter().map(|record| stored(record.map(u64::from_le_bytes))).collect())
    }
}
