//! Reads ranges of many files concurrently, after opening them with one request.

use dfs_client::{Bytes, File, Result};
use futures::future::{join_all, try_join_all};
use tokio::sync::Semaphore;

use crate::remote::Remote;

/// The length of one read. The client's deadline applies to each.
const PIECE_BYTES: u64 = 4 << 20;

/// The most ranges in flight. A connection carries 256 requests, and other threads need some of them.
const READS_MAX: usize = 64;

/// A start and an end, as in a Python slice.
pub type Slice = (Option<i64>, Option<i64>);

/// The data of one range.
pub type Pieces = Vec<Bytes>;

/// Returns a result for each path, in order. The caller limits the number of paths.
pub async fn read_all(remote: &Remote, requests: &[(Vec<u8>, Vec<Slice>)]) -> Vec<Result<Vec<Pieces>>> {
    let found = join_all(requests.iter().map(|(path, _)| remote.find_file(path))).await;
    let inodes: Vec<_> = found.iter().flatten().copied().collect();
    let mut files = remote.dfs.open_all(&remote.caller, &inodes).await.into_iter();
    let (permits, mut reads) = (&Semaphore::new(READS_MAX), Vec::new());
    for ((path, slices), found) in requests.iter().zip(found) {
        let opened = found.map(|inode| (inode, files.next().expect("`open_all` has a result for each inode")));
        reads.push(async move {
            let (inode, opened) = opened?;
            let file = &remote.follow_replacement(path, inode, opened).await?;
            let read_in_turn = |slice| async move {
                let _permit = permits.acquire().await;
                Box::pin(read(file, slice)).await
            };
            try_join_all(slices.iter().copied().map(read_in_turn)).await
        });
    }
    join_all(reads).await
}

pub async fn read(file: &File, (start, end): Slice) -> Result<Pieces> {
    let size = file.attr().size_bytes;
    let offset = |index: i64| u64::try_from(index).unwrap_or(size.saturating_add_signed(index)).min(size);
    let (mut at, end, mut pieces) = (start.map_or(0, offset), end.map_or(size, offset), Vec::new());
    while at < end {
        let piece = file.read(at, (end - at).min(PIECE_BYTES) as usize).await?;
        if piece.is_empty() {
            break;
        }
        at += piece.len() as u64;
        pieces.push(piece);
    }
    Ok(pieces)
}
