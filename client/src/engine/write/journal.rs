//! Journals. If a file gets frequent small syncs, the client writes their data to a dedicated chunk, each after a
//! record that gives its place in the file. `fsync` then waits only for datanodes, and the next flush or write-back
//! commits the data. `namenode/CONSISTENCY.md`, section 4.1, shows why no acknowledged write is lost.
//!
//! A journal comes with the delegation of the file's size, and ends when `delegation` returns that.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use dfs_proto::msg::meta::{Op, OpReply};
use dfs_proto::msg::qualifier::Qualifier;
use dfs_proto::{InodeId, JournalRecord};
use tokio::time::Instant;
use tracing::debug;

use crate::chunk::writer::{ChunkWriter, Shape};
use crate::clock::now;
use crate::deadline::Deadline;
use crate::engine::client::Client;
use crate::engine::delegated::syncs;
use crate::engine::rights::{self, Asking};
use crate::engine::write::upload::ON_BEHALF_OF_GRANTS;
use crate::error::{Result, unexpected_answer};
use crate::inode::dirty::{JournalSync, UploadId};
use crate::inode::state::{FileState, Journal, Keeping};
use crate::rights::delegations::Kind;
use crate::turn::ROUND;

/// The most files that have a journal at one time. Each needs its own append streams.
const JOURNALS_MAX: usize = 16;

/// A turn with a file's locks is too short to count its syncs first. For this long after a useful journal, which covers the
/// turns of all other mounts, the first sync of a turn therefore starts one.
const NEXT_TURN: Duration = ROUND.saturating_mul(2);

/// Whether the file has a journal, or is about to get one.
pub(crate) fn is_journaled(client: &Client, inode: InodeId) -> bool {
    client.rights.with(|table| table.is_in_use(Kind::Size, inode))
}

/// Whether the file's journal belongs to the client's turn with its locks, and so outlasts a close. The client will probably
/// open such a file again, and other clients must recall the locks anyway. In a delegated directory, the session's journal serves.
pub(crate) fn goes_with_locks(client: &Client, inode: InodeId) -> bool {
    client.rights.has(Kind::Locks, inode) && !client.delegated.holds(inode)
}

fn journal_count(client: &Client) -> usize {
    client.rights.with(|table| table.inodes(Kind::Size).filter(|inode| table.is_in_use(Kind::Size, *inode)).count())
}

/// Called every second. Ends the journals whose chunks are closed.
pub(super) fn end_closed(client: &Arc<Client>) {
    for file in client.rights.inodes(Kind::Size).into_iter().filter_map(|inode| client.files.get(inode)) {
        let is_closed = |keeping: &Keeping| keeping.journal.as_ref().is_some_and(|journal| journal.writer.is_closed());
        if file.keeping.try_lock().is_ok_and(|keeping| is_closed(&keeping)) {
            rights::give_up(client, Kind::Size, file.inode);
        }
    }
}

impl Client {
    /// `sync` of a file with a journal. `false` if it has none, or has to commit.
    pub(super) async fn sync_by_record(self: &Arc<Self>, file: &Arc<FileState>) -> Result<bool> {
        if !is_journaled(self, file.inode) {
            return Ok(false);
        }
        // The data must not survive a crash without an earlier change of the file's permissions.
        syncs::await_names(self).await?;
        let deadline = self.deadline();
        // A task that changes the file's size ends the journal first.
        let Ok(_shared) = file.resize.try_read() else { return Ok(false) };
        let mut keeping = deadline.bound("waiting for another sync of the file", file.keeping.lock()).await?;
        let current = self.sessions.current().map(|session| session.id());
        let Some(journal) = keeping.journal.as_mut().filter(|journal| Some(journal.session) == current) else {
            return Ok(false);
        };
        let writer = journal.writer.clone();
        let (recording, version, mtime) = {
            let mut inner = file.inner.lock();
            // If new records kept coming, a commit would wait for ever for the lagging replicas.
            if inner.wants_commit() {
                return Ok(false);
            }
            (inner.writes.begin_record(writer.chunk()), inner.stored_version, inner.writes.mtime())
        };
        match recording {
            JournalSync::Commit => Ok(false),
            JournalSync::Nothing => Ok(true),
            JournalSync::Record { id, ranges, bytes } => {
                let record = JournalRecord { version, mtime: mtime.unwrap_or_else(now), ranges };
                let put = self.put_record(file, &writer, id, &record, bytes);
                let acknowledged = deadline.bound("waiting for datanodes to sync the journal", put).await?;
                journal.records += u32::from(acknowledged);
                // The leader may have revoked a leased journal before its replicas existed, and so without closing them. One
                // commit of the chunk rules that out.
                Ok(acknowledged && (self.delegated.is_wanted() || writer.has_committed()))
            }
        }
    }

    /// Writes a record and its data. Returns whether both are synced in the journal, so that the next commit includes
    /// them.
    async fn put_record(
        self: &Arc<Self>,
        file: &Arc<FileState>,
        writer: &Arc<ChunkWriter>,
        id: UploadId,
        record: &JournalRecord,
        mut bytes: Vec<Bytes>,
    ) -> bool {
        // Whatever the outcome, and even if the caller stops waiting, data that is not journaled is uploaded like other
        // data.
        let _settled = Settled { client: self, file, id };
        let Ok(head) = record.encode() else { return false };
        let (head_len, len) = (head.len() as u32, bytes.iter().map(Bytes::len).sum::<usize>() as u32);
        bytes.insert(0, head.into());
        let Some(stored) = writer.append_record(bytes).await else {
            rights::give_up(self, Kind::Size, file.inode);
            return false;
        };
        let end = stored.at + head_len + len;
        if !writer.sync_record(end).await {
            return false;
        }
        let mut inner = file.inner.lock();
        // A commit that has begun meanwhile makes the record void.
        let found = inner.writes.is_recording(id)
            && writer.acknowledge(end)
            && inner.writes.handle_recorded(id, writer.chunk(), stored.at + head_len);
        inner.journaled_by = Arc::downgrade(writer);
        if inner.wants_commit() {
            self.commit_soon();
        }
        found
    }

    /// Counts a sync that had to commit, and starts a journal if that happens often.
    pub(super) async fn synced_by_commit(self: &Arc<Self>, file: &Arc<FileState>) {
        let may_journal = self.delegated.is_wanted() || file.inner.lock().leased_in.is_some();
        if !may_journal || is_journaled(self, file.inode) {
            return;
        }
        let worth_it = file.keeping.try_lock().is_ok_and(|mut keeping| {
            let takes_turns = keeping.useful_turn.is_some_and(|ended| ended.elapsed() < NEXT_TURN);
            keeping.heat.rises(Instant::now()) || takes_turns && goes_with_locks(self, file.inode)
        });
        if worth_it && journal_count(self) < JOURNALS_MAX {
            let (client, file) = (self.clone(), file.clone());
            tokio::spawn(async move {
                if let Err(error) = client.begin_journal(&file).await {
                    debug!(inode = %file.inode, %error, "failed to start a journal");
                }
            });
        }
    }

    async fn begin_journal(self: &Arc<Self>, file: &Arc<FileState>) -> Result<()> {
        let deadline = self.deadline();
        let _shared = deadline.bound("waiting for a change of the file's size", file.resize.read()).await?;
        let _no_append = deadline.bound("waiting for an append to the file", file.appending.lock()).await?;
        let mut keeping = deadline.bound("waiting for a sync of the file", file.keeping.lock()).await?;
        // An append whose caller has stopped waiting may still be committed, which would make journal records void.
        let in_use = file.inner.lock().handles > 0 && file.appends.load(Ordering::Acquire) == 0;
        if keeping.journal.is_some() || !in_use {
            return Ok(());
        }
        let session = self.session(deadline).await?;
        let grant = self.grant(file, true).await?;
        let replication = file.inner.lock().attr.replication;
        let location = self.new_chunk(replication, false).await?;
        let required = self.required_copies(replication).await?;
        let op = Op::BeginJournal { inode: file.inode, grant, chunk: Some(location.chunk) };
        // Without `write_behind`, only a file under a write lease gets here.
        let qualifier = (!self.delegated.is_wanted()).then_some(Qualifier::Leased);
        self.spawn_cache_stream();
        let Some(asking) = Asking::begin(self, session.id(), Kind::Size, file.inode) else {
            self.give_back(vec![location]);
            return Ok(());
        };
        self.rights.with(|table| table.set_in_use(Kind::Size, file.inode, true));
        // The datanodes create the chunk while the request is in flight.
        let writer = self.start_writer(location.clone(), Shape::FanOut, required);
        let begun = self.send_mutation(&session, &ON_BEHALF_OF_GRANTS, op, qualifier.as_ref(), deadline).await;
        let attr = match begun {
            Ok(OpReply::Attr(attr)) => attr,
            other => {
                writer.close().await;
                keeping.heat.ended(0);

                return Err(other.map_or_else(|failed| failed.error, |_| unexpected_answer("BeginJournal")));
            }
        };
        {
            let mut inner = file.inner.lock();
            inner.stored_version = inner.stored_version.max(attr.version);
        }
        debug!(inode = %file.inode, chunk = %location.chunk, "journal started");
        self.reads.remember(location);
        keeping.journal = Some(Journal { session: session.id(), writer, records: 0 });
        asking.granted(None);
        Ok(())
    }

    /// Returns the file's delegation, after committing its journaled writes and its buffered appends and extensions. Must
    /// be called before this client changes the file in any other way than by writing.
    pub(crate) async fn end_journal(self: &Arc<Self>, file: &FileState, deadline: Deadline) -> Result<()> {
        deadline.bound("committing the file's journal", rights::give_back(self, Kind::Size, file.inode)).await
    }
}

/// When this guard is dropped, an upload that was not acknowledged becomes due again.
struct Settled<'a> {
    client: &'a Arc<Client>,
    file: &'a Arc<FileState>,
    id: UploadId,
}

impl Drop for Settled<'_> {
    fn drop(&mut self) {
        self.client.upload_failed(self.file, self.id);
    }
}
