//! Adds content hashes to commits.

use std::sync::Arc;

use dfs_proto::content_hash::FileHashes;
use dfs_proto::limits::COMMIT_SUBTREES_MAX;
use dfs_proto::msg::meta::{FileCommit, Op};
use tracing::debug;

use super::batch::Entry;
use super::upload::ON_BEHALF_OF_GRANTS;
use crate::engine::client::Client;
use crate::inode::state::FileState;

/// Other tasks get a turn after so many bytes are hashed: a millisecond or two.
const YIELD_BYTES: usize = 4 << 20;

/// The hashes for the entries of a commit, in the same order.
pub(super) async fn hash_entries(entries: &mut [Entry]) -> Vec<Option<FileHashes>> {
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
            let op = Op::CommitHashed { chunks: Vec::new(), files, hashes: vec![Some(hashes)] };
            self.mutate(&ON_BEHALF_OF_GRANTS, op).await
        };
        if let Err(error) = recorded.await {
            debug!(inode = %file.inode, %error, "could not record the hash of the last block");
        }
    }
}
