//! Builds one record of the session's journal: the buffered data of some files, and the steps that commit it. See
//! `namenode/CONSISTENCY.md`, section 17.

use std::sync::Arc;

use bytes::Bytes;
use dfs_proto::msg::meta::{FileCommit, Op};
use dfs_proto::msg::session_journal::header;
use dfs_proto::{Attr, ChunkId, SessionId, Timestamp};

use crate::engine::client::Client;
use crate::engine::delegated::Busy;
use crate::engine::write::batch::{Batch, Entry};
use crate::engine::write::joint::unsigned_grant;
use crate::inode::dirty::{JournalSync, Limits, UPLOAD_MAX};
use crate::inode::state::FileState;
use crate::rights::delegations::Kind;

/// Its files count as being committed until `committed` or `cancel`.
pub(crate) struct Record {
    session: SessionId,
    chunk: ChunkId,
    start: u32,
    /// Where its bytes end in the chunk.
    pub end: u32,
    pub bytes: Vec<Bytes>,
    batch: Batch,
    /// For each file, the attributes that the commit gives it, and the time of its last write.
    pub outcomes: Vec<(Attr, Option<Timestamp>)>,
}

impl Record {
    pub fn new(session: SessionId, chunk: ChunkId, start: u32) -> Record {
        Record { session, chunk, start, end: start, bytes: Vec::new(), batch: Batch::default(), outcomes: Vec::new() }
    }

    pub fn len(&self) -> u64 {
        u64::from(self.end - self.start)
    }

    /// Appends file data, or the steps of the record `number`. Returns their offset in the chunk.
    pub fn push(&mut self, number: Option<u64>, bytes: Vec<Bytes>) -> u32 {
        let len = bytes.iter().map(Bytes::len).sum();
        let header = header(number, len).expect("a header has a few dozen bytes");
        let at = self.end + header.len() as u32;
        self.bytes.extend([header.into()].into_iter().chain(bytes));
        self.end = at + len as u32;
        at
    }

    /// Takes all buffered data of a file that has the attributes `before`. After `false`, the caller cancels the record.
    pub fn add(&mut self, client: &Client, file: &Arc<FileState>, before: &Attr, busy: Busy) -> bool {
        let mut inner = file.inner.lock();
        let fits = self.batch.room() > 0 && self.len() + inner.writes.bytes() <= UPLOAD_MAX;
        if !fits || inner.removed || client.rights.has(Kind::Size, file.inode) || inner.attr.version != before.version {
            return false;
        }
        match inner.writes.begin_record(self.chunk) {
            JournalSync::Nothing => return inner.writes.is_empty(),
            JournalSync::Commit => return false,
            JournalSync::Record { id, bytes, .. } => inner.writes.handle_ack(id, self.chunk, self.push(None, bytes)),
        }
        let limits = Limits { extents_max: usize::MAX, size_bytes: before.size_bytes, durable: |_| u32::MAX };
        let (extents, mtime) = (inner.writes.take_commit(limits), inner.writes.mtime());
        let hash = inner.writes.commit_bytes().map(|pieces| inner.hashing.begin(&inner.attr, pieces));
        let fits = extents.len() <= self.batch.room();

        let grant = unsigned_grant(file.inode, self.session);
        let commit = FileCommit { inode: file.inode, grant, extents, mtime, append: false };
        self.outcomes.push((after_commit(before, &commit), mtime));
        self.batch.entries.push(Entry { file: file.clone(), commit, append: None, hash, _busy: busy });
        fits
    }

    pub fn writers(&self) -> Vec<Option<u32>> {
        self.batch.writers()
    }

    /// `None` if the record has no data.
    pub async fn commit(&mut self) -> Option<Op> {
        if self.batch.is_empty() { None } else { Some(self.batch.op().await) }
    }

    pub fn committed(self, client: &Arc<Client>, attrs: Vec<Attr>) {
        client.committed(self.batch, attrs);
    }

    /// The data is uploaded to another chunk.
    pub fn cancel(self, client: &Arc<Client>) {
        self.batch.cancel(client, Some(self.chunk));
    }
}

/// What the leader will answer, for a file without holes or a capability.
fn after_commit(before: &Attr, commit: &FileCommit) -> Attr {
    let mut attr = Attr { version: before.version + 1, ..before.clone() };
    for extent in &commit.extents {
        attr.mapped_bytes += extent.file_end().saturating_sub(extent.file_offset.max(before.size_bytes));
        attr.size_bytes = attr.size_bytes.max(extent.file_end());
    }
    if let Some(written) = commit.mtime {
        (attr.mtime, attr.ctime) = (written, attr.ctime.max(written));
    }
    attr
}
