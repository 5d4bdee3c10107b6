//! `SEEK_DATA` and `SEEK_HOLE` in whole blocks, as on a local file system. The client knows holes to the byte, but
//! programs infer the block size from these calls, and copy a file with one call per hole.

use dfs_client::{File, Result};

const BLOCK: u64 = 4096;

fn block_start(offset: u64) -> u64 {
    offset - offset % BLOCK
}

/// The first offset at or after `offset` whose block has data; `None` if there is none before the end of the file.
pub(super) async fn next_data(file: &File, offset: u64) -> Result<Option<u64>> {
    if offset >= file.attr().size_bytes {
        return Ok(None);
    }
    Ok(file.seek_data(block_start(offset)).await?.map(|data| block_start(data).max(offset)))
}

/// The first offset at or after `offset` whose block has no data, or the end of the file; `None` from the end on.
pub(super) async fn next_hole(file: &File, offset: u64) -> Result<Option<u64>> {
    let size = file.attr().size_bytes;
    if offset >= size {
        return Ok(None);
    }
    let mut at = block_start(offset);
    while let Some(hole) = file.seek_hole(at).await? {
        let block = hole.next_multiple_of(BLOCK);
        match file.seek_data(block).await? {
            Some(data) if data < block + BLOCK => at = data,
            _ => return Ok(Some(block.clamp(offset, size))),
        }
    }
    Ok(Some(size))
}
