//! The files and chunks of one commit.

use std::collections::BTreeMap;
use std::sync::Arc;

use dfs_proto::ChunkId;
use dfs_proto::limits::{COMMIT_CHUNKS_MAX, COMMIT_EXTENTS_MAX, COMMIT_FILES_MAX};
use dfs_proto::msg::meta::{FileCommit, Op};

use crate::chunk::writer::ChunkWriter;
use crate::engine::client::Client;
use crate::engine::delegated::Busy;
use crate::engine::write::commit::Append;
use crate::engine::write::hashes::hash_entries;
use crate::inode::content_hash::CommitHash;
use crate::inode::state::FileState;

/// What one operation commits.
#[derive(Default)]
pub(super) struct Batch {
    pub entries: Vec<Entry>,
    /// Chunks that the entries use.
    pub used: BTreeMap<ChunkId, Arc<ChunkWriter>>,
    pub seals: BTreeMap<ChunkId, Arc<ChunkWriter>>,
    /// The lengths that `op` gives the chunks.
    lens: Vec<(ChunkId, u32)>,
}

pub(super) struct Entry {
    pub file: Arc<FileState>,
    pub commit: FileCommit,
    /// `None` if the entry commits the file's buffered writes.
    pub append: Option<Append>,
    pub hash: Option<CommitHash>,
    pub _busy: Busy,
}

impl Batch {
    pub fn is_empty(&self) -> bool {
        self.entries.is_empty() && self.seals.is_empty()
    }

    /// Extents that still fit.
    pub fn room(&self) -> usize {
        let extents: usize = self.entries.iter().map(|entry| entry.commit.extents.len()).sum();
        // One file can add as many chunks as it has uploads in flight, which is far fewer than the half that this
        // leaves.
        if self.entries.len() == COMMIT_FILES_MAX || self.used.len() + self.seals.len() > COMMIT_CHUNKS_MAX / 2 {
            0
        } else {
            COMMIT_EXTENTS_MAX - extents
        }
    }

    /// The user who wrote each file, for the change feed.
    pub fn writers(&self) -> Vec<Option<u32>> {
        self.entries.iter().map(|entry| entry.file.inner.lock().writer).collect()
    }

    pub async fn op(&mut self) -> Op {
        let used = self.used.iter().map(|(chunk, writer)| writer.chunk_commit(true, self.seals.contains_key(chunk)));
        let only_sealed = self.seals.iter().filter(|(chunk, _)| !self.used.contains_key(chunk));
        let chunks: Vec<_> = used.chain(only_sealed.map(|(_, writer)| writer.chunk_commit(false, true))).collect();
        self.lens = chunks.iter().map(|commit| (commit.chunk, commit.len)).collect();
        let files = self.entries.iter().map(|entry| entry.commit.clone()).collect();
        Op::Commit { chunks, files, hashes: Some(hash_entries(&mut self.entries).await) }
    }

    /// The namenode has committed the chunks at the lengths in `op`.
    pub fn handle_committed(&self) {
        for (chunk, len) in &self.lens {
            if let Some(writer) = self.used.get(chunk).or_else(|| self.seals.get(chunk)) {
                writer.handle_committed(*len);
            }
        }
    }

    /// Leaves the data to a later commit. What lies in the chunk `unusable` is uploaded again.
    pub fn cancel(&self, client: &Arc<Client>, unusable: Option<ChunkId>) {
        for entry in &self.entries {
            let mut inner = entry.file.inner.lock();
            inner.writes.handle_refused();
            if let Some(chunk) = unusable {
                inner.writes.handle_taken(chunk);
            }
            // The end of the session may have emptied the buffer while a flush waits for this commit.
            client.unlist_if_clean(&entry.file, &mut inner);
            drop(inner);
            entry.file.progress.notify_waiters();
            client.kick_uploader(&entry.file);
        }
    }

    /// Splits the batch in two, if possible. The second half seals the chunks.
    pub fn halve(mut self) -> std::result::Result<(Batch, Batch), Batch> {
        if self.entries.len() < 2 && (self.entries.is_empty() || self.seals.is_empty()) {
            return Err(self);
        }
        let rest = if self.entries.len() < 2 { Vec::new() } else { self.entries.split_off(self.entries.len() / 2) };
        let used_by = |entries: &[Entry]| {
            let chunks = entries.iter().flat_map(|entry| &entry.commit.extents).map(|extent| extent.chunk);
            chunks.filter_map(|chunk| self.used.get_key_value(&chunk)).map(|(&c, w)| (c, w.clone())).collect()
        };
        let first: BTreeMap<_, _> = used_by(&self.entries);
        let second = used_by(&rest);
        Ok((
            Batch { entries: self.entries, used: first, ..Batch::default() },
            Batch { entries: rest, used: second, seals: self.seals, ..Batch::default() },
        ))
    }
}
