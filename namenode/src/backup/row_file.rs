//! The rows of a backup in one unnamed file, which disappears however the process ends.
//!
//! A backup has each table's rows in key order. The file holds them in blocks, and memory holds the first key of each
//! block.

use std::collections::BTreeMap;
use std::fs::File;
use std::os::unix::fs::FileExt;

use anyhow::{Context, ensure};
use dfs_meta::{Fault, Table, View};

use crate::store::Visit;

/// A lookup reads one block. The index takes about 0.5% of the rows' size.
const BLOCK_BYTES: usize = if cfg!(test) { 32 } else { 16 << 10 };

pub struct RowFile {
    file: File,
    len: u64,
    tables: BTreeMap<Table, Index>,
}

#[derive(Default)]
struct Index {
    blocks: Vec<Block>,
    last_key: Option<Vec<u8>>,
}

/// Alternating keys and values, each preceded by its length in four bytes.
struct Block {
    first_key: Vec<u8>,
    offset: u64,
    len: usize,
}

impl RowFile {
    pub fn new(file: File) -> RowFile {
        RowFile { file, len: 0, tables: BTreeMap::new() }
    }

    pub fn append(&mut self, rows: impl IntoIterator<Item = (Table, Vec<u8>, Vec<u8>)>) -> anyhow::Result<()> {
        let mut bytes = Vec::new();
        for (table, key, value) in rows {
            let (index, start) = (self.tables.entry(table).or_default(), bytes.len());
            ensure!(index.last_key.as_ref() < Some(&key), "the backup's table {} is not sorted", table.name());
            for field in [&key, &value] {
                bytes.extend(u32::try_from(field.len())?.to_le_bytes());
                bytes.extend(field);
            }
            let (offset, len) = (self.len + start as u64, bytes.len() - start);
            match index.blocks.last_mut() {
                Some(last) if last.len < BLOCK_BYTES && last.offset + last.len as u64 == offset => last.len += len,
                _ => index.blocks.push(Block { first_key: key.clone(), offset, len }),
            }
            index.last_key = Some(key);
        }
        self.file
            .write_all_at(&bytes, self.len)
            .context("cannot write the metadata to a temporary file; see TMPDIR")?;
        self.len += bytes.len() as u64;
        Ok(())
    }

    fn walk(&self, table: Table, start: &[u8], end: &[u8], is_backwards: bool, visit: Visit<'_>) -> Result<(), Fault> {
        let Some(Index { blocks, .. }) = self.tables.get(&table) else { return Ok(()) };
        let first = blocks.partition_point(|block| &block.first_key[..] <= start).saturating_sub(1);
        let mut numbers = first..blocks.partition_point(|block| &block.first_key[..] < end);
        while let Some(number) = if is_backwards { numbers.next_back() } else { numbers.next() } {
            let mut bytes = vec![0; blocks[number].len];
            self.file.read_exact_at(&mut bytes, blocks[number].offset).map_err(|error| Fault(error.to_string()))?;
            let (mut rest, mut rows) = (&bytes[..], Vec::new());
            while !rest.is_empty() {
                let (key, value) = (field(&mut rest)?, field(&mut rest)?);
                rows.extend((start <= key && key < end).then_some((key, value)));
            }
            if is_backwards {
                rows.reverse();
            }
            if !rows.into_iter().all(|(key, value)| visit(key, value)) {
                break;
            }
        }
        Ok(())
    }
}

fn field<'a>(rest: &mut &'a [u8]) -> Result<&'a [u8], Fault> {
    let split =
        rest.split_first_chunk().and_then(|(len, tail)| tail.split_at_checked(u32::from_le_bytes(*len) as usize));
    let (field, tail) = split.ok_or_else(|| Fault("the temporary file is damaged".into()))?;
    *rest = tail;
    Ok(field)
}

impl View for RowFile {
    fn get(&self, table: Table, key: &[u8]) -> Result<Option<Vec<u8>>, Fault> {
        let mut found = None;
        self.scan(table, key, &[key, &[0]].concat(), &mut |_, value| {
            found = Some(value.to_vec());
            false
        })?;
        Ok(found)
    }

    fn scan(&self, table: Table, start: &[u8], end: &[u8], visit: Visit<'_>) -> Result<(), Fault> {
        self.walk(table, start, end, false, visit)
    }

    fn scan_back(&self, table: Table, start: &[u8], end: &[u8], visit: Visit<'_>) -> Result<(), Fault> {
        self.walk(table, start, end, true, visit)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_range_has_its_rows_in_both_directions() {
        let (mut rows, keys) = (RowFile::new(tempfile::tempfile().unwrap()), Vec::from_iter((1..40u8).step_by(2)));
        for page in keys.chunks(7) {
            for table in [Table::Inodes, Table::Dentries] {
                rows.append(page.iter().map(|key| (table, vec![*key], vec![table as u8, *key]))).unwrap();
            }
        }
        for start in 0..42 {
            let value = keys.contains(&start).then(|| vec![Table::Inodes as u8, start]);
            assert_eq!(rows.get(Table::Inodes, &[start]), Ok(value));
            for (end, is_backwards) in (0..42).flat_map(|end| [(end, false), (end, true)]) {
                let (mut found, mut wanted) =
                    (Vec::new(), Vec::from_iter((start..end).filter(|key| keys.contains(key))));
                let mut visit = |key: &[u8], _: &[u8]| {
                    found.push(key[0]);
                    found.len() < 9
                };
                rows.walk(Table::Inodes, &[start], &[end], is_backwards, &mut visit).unwrap();
                if is_backwards {
                    wanted.reverse();
                }
                wanted.truncate(9);
                assert_eq!(found, wanted);
            }
        }
        assert!(rows.append([(Table::Inodes, vec![39], Vec::new())]).is_err());
    }
}
