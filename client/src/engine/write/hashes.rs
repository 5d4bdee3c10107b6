//! Adds content hashes to commits.

use std::sync::Arc;

use dfs_proto::content_hash::FileHashes;
use dfs_proto::limits::{COMMIT_SUBTREES_MAX, HASH_BLOCK};
use dfs_proto::msg::meta::{FileCommit, Op};
use dfs_rpc::parallelism::parallelism;
use tracing::debug;

use super::batch::Entry;
use super::upload::ON_BEHALF_OF_GRANTS;
use crate::engine::client::Client;
use crate::inode::content_hash::CommitHash;
use crate::inode::state::FileState;

/// The task yields after hashing this many bytes, which takes a millisecond or two.
const YIELD_BYTES: usize = 4 << 20;

/// The unit of work for a hashing thread: 1 MiB.
const PART_BLOCKS: u64 = 4;

/// Less than this is not worth waking a thread.
const THREAD_BYTES_MIN: u64 = 2 << 20;

/// The hashes for the entries of a commit, in the same order.
pub(super) async fn hash_entries(entries: &mut [Entry]) -> Vec<Option<FileHashes>> {
    let threads_max = parallelism();
    if threads_max > 1 {
        let hashes: Vec<_> = entries.iter_mut().filter_map(|entry| entry.hash.as_mut()).collect();
        hash_on_threads(hashes, threads_max).await;
    }
    let (mut all, mut room, mut since_yield) = (Vec::with_capacity(entries.len()), COMMIT_SUBTREES_MAX, 0);
    for entry in entries {
        while let Some(bytes) = entry.hash.as_mut().and_then(|hash| hash.step()) {
            since_yield += bytes;
            if since_yield >= YIELD_BYTES {
                since_yield = 0;
                tokio::task::yield_now().await;
            }
        }
        let hashes = entry.hash.as_mut().and_then(|hash| hash.finish()).filter(|hashes| hashes.subtrees.len() <= room);
        room -= hashes.as_ref().map_or(0, |hashes| hashes.subtrees.len());
        all.push(hashes);
    }
    all
}

/// Hashes the files that have at least a block in the commit, if that is enough work for several threads. Changes nothing
/// if it is cancelled or a thread fails.
async fn hash_on_threads(mut hashes: Vec<&mut CommitHash>, threads_max: usize) {
    hashes.retain(|hash| hash.bytes_left() >= HASH_BLOCK);
    let bytes: u64 = hashes.iter().map(|hash| hash.bytes_left()).sum();
    let threads = threads_max.min((bytes / THREAD_BYTES_MIN) as usize);
    if threads < 2 {
        return;
    }
    let (mut parts, mut counts) = (Vec::<CommitHash>::new(), Vec::new());
    for hash in &hashes {
        let split = hash.split(PART_BLOCKS);
        counts.push(split.len());
        parts.extend(split);
    }
    let mut running = Vec::new();
    for threads_left in (1..=threads).rev() {
        let rest = parts.split_off(parts.len().div_ceil(threads_left));
        let mut share = std::mem::replace(&mut parts, rest);
        running.push(tokio::task::spawn_blocking(move || {
            for part in &mut share {
                while part.step().is_some() {}
            }
            share
        }));
    }
    for thread in running {
        let Ok(share) = thread.await else { return };
        parts.extend(share);
    }
    let mut parts = parts.into_iter();
    for (hash, count) in hashes.into_iter().zip(counts) {
        hash.join(parts.by_ref().take(count));
    }
}

impl Client {
    /// Records the file's last block for `Hashing::next_size`, unless the last commit has done so. The file must have no
    /// uncommitted bytes. A failure only means that the block has to be read to be hashed.
    pub(super) async fn record_last_block(self: &Arc<Self>, file: &Arc<FileState>) {
        let mut hash = {
            let inner = file.inner.lock();
            inner.hashing.begin(&inner.attr, Vec::new())
        };
        let Some(hashes) = hash.finish() else { return };
        let recorded = async {
            let grant = self.grant(file, true).await?;
            let files = vec![FileCommit { inode: file.inode, grant, extents: Vec::new(), mtime: None, append: false }];
            let op = Op::Commit { chunks: Vec::new(), files, hashes: Some(vec![Some(hashes)]) };
            self.mutate(&ON_BEHALF_OF_GRANTS, op).await
        };
        if let Err(error) = recorded.await {
            debug!(inode = %file.inode, %error, "could not record the hash of the last block");
        }
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use dfs_proto::InodeId;

    use super::*;
    use crate::inode::content_hash::Hashing;
    use crate::inode::test_attr;

    /// The hashing of a commit that writes a new file.
    fn begin(len: usize) -> CommitHash {
        let mut bytes = vec![0; len];
        blake3::Hasher::new().update(&len.to_le_bytes()).finalize_xof().fill(&mut bytes);
        Hashing::default().begin(&test_attr(InodeId(2)), vec![(0, Bytes::from(bytes))])
    }

    #[tokio::test]
    async fn threads_hash_only_large_commits_and_give_the_same_values() {
        let large = [(5 << 20) + 1, 100, 300 << 10, 2 << 20];
        for (lens, left) in [(large, [0, 100, 0, 0]), ([1 << 20, 100, 200, 300], [1 << 20, 100, 200, 300])] {
            let mut hashes = lens.map(begin);
            hash_on_threads(hashes.iter_mut().collect(), 3).await;
            assert_eq!(hashes.each_ref().map(CommitHash::bytes_left), left);
            for (mut hash, len) in hashes.into_iter().zip(lens) {
                assert_eq!(hash.finish().unwrap(), begin(len).finish().unwrap());
            }
        }
    }
}
