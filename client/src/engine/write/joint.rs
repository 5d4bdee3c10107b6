//! A commit that is applied atomically with namespace changes, as the last step of their batch.

use std::collections::BTreeMap;
use std::sync::Arc;

use dfs_proto::msg::meta::Op;
use dfs_proto::{Attr, ChunkId, Grant, InodeId, SessionId, Timestamp};
use futures::future::join_all;
use tokio::sync::OwnedMutexGuard;

use crate::deadline::Deadline;
use crate::engine::client::Client;
use crate::engine::delegated::Busy;
use crate::engine::write::batch::Batch;
use crate::error::{Error, Result};
use crate::inode::dirty::Mark;
use crate::inode::state::{FileState, Inner};

/// The client makes no other commit while this exists.
pub(crate) struct JointCommit {
    batch: Batch,
    _turn: OwnedMutexGuard<()>,
}

impl Client {
    /// Makes the data of these files durable, and then waits for the turn to commit.
    pub(crate) async fn prepare_joint_commit(
        self: &Arc<Self>,
        files: &[(Arc<FileState>, Mark)],
    ) -> Result<JointCommit> {
        self.make_durable(files).await?;
        let turn = self.writes.committer.turn.clone().lock_owned().await;
        Ok(JointCommit { batch: Batch::default(), _turn: turn })
    }

    /// Waits until the bytes of these files are uploaded up to their marks and synced. Fails if the datanodes make no progress
    /// for the operation deadline, also on a `hard` mount: other clients may be waiting.
    pub(crate) async fn make_durable(self: &Arc<Self>, files: &[(Arc<FileState>, Mark)]) -> Result<()> {
        let deadline = || Deadline::after(self.options.op_deadline);
        let mut ends: BTreeMap<ChunkId, u32> = BTreeMap::new();
        for (file, mark) in files {
            let failures = file.inner.lock().failures.count();
            let uploaded = |inner: &Inner| inner.writes.is_uploaded(*mark);
            let waited = self.wait(file, *mark, failures, deadline(), "uploading closed files", uploaded).await;
            let inner = file.inner.lock();
            // Lost bytes are reported through their file, and hold up nothing.
            if inner.failures.count() == failures {
                waited?;
            }
            for (chunk, end) in inner.writes.acked_ends() {
                ends.entry(chunk).and_modify(|known| *known = end.max(*known)).or_insert(end);
            }
        }
        let writers: Vec<_> =
            ends.into_iter().filter_map(|(chunk, end)| Some((self.writes.writer(chunk)?, end))).collect();
        // The data of a chunk that fails here is uploaded again, and goes with a later batch.
        let syncs = join_all(writers.iter().map(|(writer, end)| writer.sync(*end)));
        deadline().bound("syncing closed files", syncs).await?;
        Ok(())
    }
}

impl JointCommit {
    pub fn is_empty(&self) -> bool {
        self.batch.is_empty()
    }

    /// Adds the durable bytes of the file, as far as they fit.
    pub fn add(&mut self, client: &Arc<Client>, session: SessionId, file: &Arc<FileState>, busy: Busy) {
        if self.batch.room() > 0 {
            let grant = file.inner.lock().grant(true, session).unwrap_or(unsigned_grant(file.inode, session));
            client.take_into(&mut self.batch, file, file.inner.lock(), grant, busy);
        }
    }

    pub fn writers(&self) -> Vec<Option<u32>> {
        self.batch.writers()
    }

    pub async fn op(&mut self) -> Op {
        self.batch.op().await
    }

    /// For each file, the mtime that the commit sets.
    pub fn write_times(&self) -> impl ExactSizeIterator<Item = Option<Timestamp>> {
        self.batch.entries.iter().map(|entry| entry.commit.mtime)
    }

    /// The namenode has applied the batch, and the files now have these attributes.
    pub fn committed(self, client: &Arc<Client>, attrs: Vec<Attr>) {
        client.committed(self.batch, attrs);
    }

    /// The leader has refused the data. After `StaleEpoch` the client uploads it again; otherwise it is lost.
    pub fn refused(self, client: &Arc<Client>, error: &Error) {
        client.refused(self.batch, error);
    }

    /// The namenode has applied nothing. The data goes into a later commit.
    pub fn cancel(self, client: &Arc<Client>) {
        self.batch.cancel(client, None);
    }
}

/// The namenode cannot have signed a grant for a file that the same batch creates, and needs none in a step.
pub(super) fn unsigned_grant(inode: InodeId, session: SessionId) -> Grant {
    Grant { inode, session, read: false, write: true, key: 0, mac: [0; 32] }
}
