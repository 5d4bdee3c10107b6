//! Group commit: one request at a time adds the uploaded data of many files to them. Data that is acknowledged
//! meanwhile goes into the next request.
//!
//! Data is synced before it is committed, so a power cut leaves either the old or the new bytes.
//!
//! A commit is retried under the same request number until the leader answers. A commit with an unknown outcome can
//! therefore never take effect after a later one.

use std::collections::{BTreeSet, VecDeque};
use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use dfs_proto::limits::COMMIT_CHUNKS_MAX;
use dfs_proto::msg::blame::root_for_writers;
use dfs_proto::msg::meta::{FileCommit, OpReply, Query};
use dfs_proto::{Attr, ChunkId, ErrorKind, Extent, Grant, InodeId, Timestamp};
use dfs_rpc::task_time::log_task_time;
use dfs_rpc::trace::{self, TraceId};
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::{Notify, oneshot};
use tokio::time::Instant;
use tracing::{Instrument, debug, info, info_span, warn};

use crate::chunk::writer::{ChunkWriter, Stored};
use crate::cluster::session::{Session, session_lost};
use crate::deadline::Deadline;
use crate::engine::client::Client;
use crate::engine::delegated::Busy;
use crate::engine::write::batch::{Batch, Entry};
use crate::engine::write::upload::ON_BEHALF_OF_GRANTS;
use crate::error::{Error, Result, expect_reply};
use crate::inode::dirty::Limits;
use crate::inode::state::{FileState, Inner};

/// The pause before the client repeats a grant request that got no answer.
const GRANT_PAUSE: Duration = Duration::from_millis(500);

/// The pause before the client retries the commit of a file that is delegated to another client, unless the leader
/// reports it free earlier.
const SHARE_PAUSE: Duration = Duration::from_millis(100);

/// The least pause before such a commit.
const SHARED_PAUSE: Duration = Duration::from_millis(2);

#[derive(Default)]
pub(crate) struct Committer {
    work: Arc<Notify>,
    /// Held from the choice of what to commit until the answer is handled. Commits of one client must not overtake each
    /// other: a later one may lengthen or seal a chunk that an earlier one names.
    pub(super) turn: Arc<tokio::sync::Mutex<()>>,
    /// Bounded by the appending files: each has one at a time.
    appends: Mutex<VecDeque<Append>>,
    /// The request ID of the latest call that waits for a commit. The next commit is sent with it.
    pub(super) waiting_call: Mutex<Option<TraceId>>,
}

/// An append at the end of a file, wherever the end is when the leader applies it.
pub(super) struct Append {
    pub file: Arc<FileState>,
    /// File offsets from 0.
    pub extents: Vec<Extent>,
    pub bytes: Bytes,
    /// Keeps the chunks open.
    pub stored: Vec<Stored>,
    pub mtime: Timestamp,
    pub reply: oneshot::Sender<Result<Attr>>,
    pub _under_way: UnderWay,
}

/// Counts an append of its file for as long as that may be committed.
pub(super) struct UnderWay(Arc<FileState>);

impl UnderWay {
    pub fn start(file: &Arc<FileState>) -> UnderWay {
        file.appends.fetch_add(1, Ordering::AcqRel);
        UnderWay(file.clone())
    }
}

impl Drop for UnderWay {
    fn drop(&mut self) {
        self.0.appends.fetch_sub(1, Ordering::AcqRel);
    }
}

impl Committer {
    pub fn kick(&self) {
        self.work.notify_one();
    }

    pub(super) fn append(&self, append: Append) {
        self.appends.lock().push_back(append);
        self.kick();
    }

    pub(super) fn fail_appends(&self, error: &Error) {
        for append in std::mem::take(&mut *self.appends.lock()) {
            // The caller may have stopped waiting.
            let _ = append.reply.send(Err(error.clone()));
        }
    }
}

impl Client {
    pub(crate) fn start_committer(self: &Arc<Self>) {
        let client: Weak<Client> = Arc::downgrade(self);
        let commits = async move {
            while let Some(strong) = client.upgrade() {
                let committed = strong.commit_once().await;
                if committed {
                    continue;
                }
                // Wait without keeping the client alive. A notification that has arrived meanwhile is not lost.
                let (work, stopped) = (strong.writes.committer.work.clone(), strong.stopped.clone());
                drop(strong);
                tokio::select! {
                    () = stopped.cancelled() => return,
                    () = work.notified() => {}
                }
            }
        };
        tokio::spawn(log_task_time("commits", Box::pin(commits)));
    }

    /// Wakes the committer, because something that commits were waiting for has happened.
    pub(crate) fn commit_soon(&self) {
        self.writes.committer.kick();
    }

    /// Commits what is ready. Returns `false` if nothing was.
    async fn commit_once(self: &Arc<Self>) -> bool {
        let _turn = self.writes.committer.turn.lock().await;
        let Some(session) = self.sessions.current() else { return false };
        let batch = self.collect(&session);
        if batch.is_empty() {
            return false;
        }
        // If the leader refuses a batch, halve it repeatedly until the refused entry is isolated.
        let (mut batches, mut halved) = (vec![batch], false);
        while let Some(mut batch) = batches.pop() {
            if halved {
                // Data from a refused half may still need chunks that the other half would seal.
                let files = self.writes.dirty_files();
                batch.seals.retain(|chunk, _| !files.iter().any(|file| file.inner.lock().writes.waits_on(*chunk)));
                if batch.is_empty() {
                    continue;
                }
            }
            let span = info_span!("commit", files = batch.entries.len(), chunks = batch.used.len());
            let id = self.writes.committer.waiting_call.lock().take();
            let outcome = trace::scope(id, self.send(&session, &mut batch)).instrument(span).await;
            match outcome {
                Ok(attrs) => self.committed(batch, attrs),
                Err(_) if self.stopped.is_cancelled() => return false,
                Err(error) if error.kind == ErrorKind::SessionExpired => {
                    self.session_expired(session.id());
                    self.refused(batch, &session_lost());
                }
                Err(error) => match batch.halve() {
                    Ok((first, second)) => {
                        batches.extend([second, first]);
                        halved = true;
                    }
                    Err(batch) => self.refused(batch, &error),
                },
            }
        }
        true
    }

    fn collect(self: &Arc<Self>, session: &Session) -> Batch {
        let mut batch = Batch::default();
        self.add_appends(session, &mut batch);
        let ended: Vec<_> = self.writes.open_writers().into_iter().filter(|writer| writer.is_settled()).collect();
        let files = self.writes.dirty_files();
        for file in &files {
            self.add_file(session, &mut batch, file, &ended);
        }
        // A chunk is sealed with or after its last extent. It accepts no more pieces, and all their owners have been
        // notified, so no extent can appear after this check.
        for writer in ended {
            let waits = files.iter().any(|file| file.inner.lock().writes.waits_on(writer.chunk()));
            if !waits && batch.used.len() + batch.seals.len() < COMMIT_CHUNKS_MAX {
                batch.seals.insert(writer.chunk(), writer);
            }
        }
        batch
    }

    fn add_appends(&self, session: &Session, batch: &mut Batch) {
        let waiting = std::mem::take(&mut *self.writes.committer.appends.lock());
        let mut left = VecDeque::new();
        for append in waiting {
            // The caller has received an error for this append, and may have repeated it.
            if append.reply.is_closed() {
                continue;
            }
            // The client retries once the namenode has the file's queued changes.
            let may = batch.room() > 0 && !append.file.inner.lock().commit_rests();
            match may.then(|| self.delegated.committing(append.file.inode)).flatten() {
                Some(busy) => self.add_append(session, batch, append, busy),
                None => left.push_back(append),
            }
        }
        let mut appends = self.writes.committer.appends.lock();
        if self.sessions.get(session.id()).is_none() {
            // These appends were not in the queue when the end of the session failed the others.
            for append in left {
                let _ = append.reply.send(Err(session_lost()));
            }
            return;
        }
        left.append(&mut appends);
        *appends = left;
    }

    fn add_append(&self, session: &Session, batch: &mut Batch, append: Append, busy: Busy) {
        let Some(grant) = append.file.inner.lock().grant(true, session.id()) else {
            let _ = append.reply.send(Err(session_lost()));
            return;
        };
        for stored in &append.stored {
            batch.used.insert(stored.writer.chunk(), stored.writer.clone());
        }
        let commit = FileCommit {
            inode: append.file.inode,
            grant,
            extents: append.extents.clone(),
            mtime: Some(append.mtime),
            append: true,
        };
        let hash = {
            let inner = append.file.inner.lock();
            Some(inner.hashing.begin(&inner.attr, vec![(inner.attr.size_bytes, append.bytes.clone())]))
        };
        batch.entries.push(Entry { file: append.file.clone(), commit, append: Some(append), hash, _busy: busy });
    }

    fn add_file(
        self: &Arc<Self>,
        session: &Session,
        batch: &mut Batch,
        file: &Arc<FileState>,
        ended: &[Arc<ChunkWriter>],
    ) {
        if batch.room() == 0 {
            return;
        }
        let wanted = |inner: &mut Inner| {
            if inner.commit_rests() {
                return false;
            }
            inner.wants_commit() || ended.iter().any(|writer| inner.writes.waits_on(writer.chunk()))
        };
        if !wanted(&mut file.inner.lock()) {
            return;
        }
        // The client retries once the namenode has the file's queued changes.
        let Some(busy) = self.delegated.committing(file.inode) else { return };
        let mut inner = file.inner.lock();
        if !wanted(&mut inner) {
            return;
        }
        let syncing = self.awaits_sync(&mut inner);
        match inner.grant(true, session.id()) {
            Some(_) if syncing => {}
            Some(grant) => {
                let entries = batch.entries.len();
                self.take_into(batch, file, inner, grant, busy);
                if batch.entries.len() == entries {
                    // The bytes that were synced have been overwritten since. Their replacements need a sync of their own.
                    self.awaits_sync(&mut file.inner.lock());
                }
            }
            None => {
                drop(inner);
                self.grant_again(file.clone());
            }
        }
    }

    /// Whether the file's next commit still waits for disks. It waits for the bytes that were acknowledged when it was
    /// first wanted, so a writer that never pauses cannot delay it for ever.
    fn awaits_sync(self: &Arc<Self>, inner: &mut Inner) -> bool {
        if inner.awaits_sync.is_empty() {
            inner.awaits_sync = inner.writes.acked_ends().into_iter().collect();
        }
        let waits = |&(chunk, end): &(ChunkId, u32)| {
            self.writes.writer(chunk).is_some_and(|writer| writer.sync_for_commit(&self.stopped, end))
        };
        inner.awaits_sync.retain(waits);
        !inner.awaits_sync.is_empty()
    }

    /// Adds the durable bytes of the file to the batch, as far as they fit. The caller holds `Committer::turn`.
    pub(super) fn take_into(
        self: &Arc<Self>,
        batch: &mut Batch,
        file: &Arc<FileState>,
        mut inner: MutexGuard<'_, Inner>,
        grant: Grant,
        busy: Busy,
    ) {
        inner.awaits_sync.clear();
        // A chunk without a writer was abandoned with its session: see below.
        let durable = |chunk| self.writes.writer(chunk).map_or(u32::MAX, |writer| writer.commit_limit());
        let limits = Limits { extents_max: batch.room(), size_bytes: inner.attr.size_bytes, durable };
        let extents = if inner.journal_lags() { Vec::new() } else { inner.writes.take_commit(limits) };
        let mtime = inner.writes.mtime();
        let pieces = if extents.is_empty() { None } else { inner.writes.commit_bytes() };
        let hash = pieces.map(|pieces| inner.hashing.begin(&inner.attr, pieces));
        // Unlock before `busy` is dropped, which locks the delegated directories.
        drop(inner);
        if extents.is_empty() {
            return;
        }
        let chunks: BTreeSet<ChunkId> = extents.iter().map(|extent| extent.chunk).collect();
        for chunk in chunks {
            let Some(writer) = self.writes.writer(chunk) else {
                let mut inner = file.inner.lock();
                inner.writes.handle_refused();
                inner.writes.handle_taken(chunk);
                // If only journaled writes were left, no upload will wake a flush.
                self.unlist_if_clean(file, &mut inner);
                drop(inner);
                file.progress.notify_waiters();
                return self.kick_uploader(file);
            };
            batch.used.insert(chunk, writer);
        }
        let commit = FileCommit { inode: file.inode, grant, extents, mtime, append: false };
        batch.entries.push(Entry { file: file.clone(), commit, append: None, hash, _busy: busy });
    }

    async fn send(&self, session: &Arc<Session>, batch: &mut Batch) -> Result<Vec<Attr>> {
        let (caller, op) = (root_for_writers(batch.writers()), batch.op().await);
        let reply = tokio::select! {
            reply = self.mutate_in(session, &caller, op, Deadline::NEVER) => reply?,
            () = self.stopped.cancelled() => {
                return Err(Error::new(ErrorKind::Unavailable, "the client has been shut down"));
            }
        };
        expect_reply!(reply, OpReply::Committed { files } if files.len() == batch.entries.len() => files, "Commit")
    }

    pub(super) fn committed(self: &Arc<Self>, batch: Batch, attrs: Vec<Attr>) {
        batch.handle_committed();
        let inodes: Vec<InodeId> = batch.entries.iter().map(|entry| entry.file.inode).collect();
        for (entry, attr) in batch.entries.into_iter().zip(attrs) {
            if let Some(hash) = entry.hash {
                entry.file.inner.lock().hashing.committed(hash, &attr);
            }
            match entry.append {
                Some(append) => {
                    let placed = placed_at_end(&append.extents, &attr);
                    let learn = |attr: Attr| {
                        entry.file.inner.lock().observe_own(&attr, &placed);
                        attr
                    };
                    let outcome = match vanished(&attr) {
                        None => Ok(self.delegated.observe(attr, learn)),
                        Some(error) => Err(error),
                    };
                    let _ = append.reply.send(outcome);
                }
                None => self.file_committed(&entry.file, attr),
            }
        }
        let mut writers = self.writes.writers.lock();
        for chunk in batch.seals.keys() {
            writers.remove(chunk);
        }
        drop(writers);
        for (chunk, writer) in batch.seals {
            debug!(%chunk, "chunk sealed");
            self.reads.replicas_are(chunk, &writer.chunk_commit(false, true).replicas);
        }
        // The number of blocks in use may be different now.
        self.cache.kernel_leases.invalidate_soon(inodes);
    }

    fn file_committed(self: &Arc<Self>, file: &Arc<FileState>, attr: Attr) {
        let gone = vanished(&attr);
        let version = attr.version;
        let settle = |attr: Option<Attr>| {
            let mut inner = file.inner.lock();
            inner.stored_version = inner.stored_version.max(version);
            let (freed, extents) = inner.writes.handle_committed();
            if let Some(attr) = attr {
                inner.observe_own(&attr, &extents);
            }
            self.unlist_if_clean(file, &mut inner);
            (freed, inner.wants_commit())
        };
        let (freed, again) = match &gone {
            None => self.delegated.observe(attr, |attr| settle(Some(attr))),
            Some(_) => settle(None),
        };
        self.free(freed);
        match gone {
            // Another client has removed the file. Only a program that still has it open can notice.
            Some(error) if file.inner.lock().handles > 0 => self.fail_file(file, &error),
            Some(_) => self.discard(file),
            None => file.progress.notify_waiters(),
        }
        if again {
            self.writes.committer.kick();
        }
    }

    /// Gets a grant under the current key, and resumes the file's commits. Like a commit, the request is repeated until
    /// it is answered.
    fn grant_again(self: &Arc<Self>, file: Arc<FileState>) {
        if std::mem::replace(&mut file.inner.lock().granting, true) {
            return;
        }
        let client = self.clone();
        tokio::spawn(async move {
            let granted = client.grant(&file, true).await;
            if granted.as_ref().is_err_and(|error| error.kind.retryable()) {
                tokio::time::sleep(GRANT_PAUSE).await;
            }
            file.inner.lock().granting = false;
            match granted {
                Err(error) if !error.kind.retryable() => client.fail_file(&file, &error),
                _ => client.writes.committer.kick(),
            }
        });
    }

    /// Retries a commit later, because the file is delegated to another client, from which the leader is recalling it.
    /// The commits of other files do not wait for that.
    fn commit_again(self: &Arc<Self>, batch: Batch) {
        for entry in batch.entries {
            tokio::spawn(self.clone().commit_when_shared(entry.file.clone()));
            match entry.append {
                Some(append) => {
                    append.file.inner.lock().commit_after = Some(Instant::now() + SHARE_PAUSE);
                    self.writes.committer.appends.lock().push_back(append);
                }
                None => {
                    let mut inner = entry.file.inner.lock();
                    inner.writes.handle_refused();
                    inner.commit_after = Some(Instant::now() + SHARE_PAUSE);
                    drop(inner);
                    self.kick_uploader(&entry.file);
                }
            }
        }
        let client = self.clone();
        tokio::spawn(async move {
            tokio::time::sleep(2 * SHARE_PAUSE).await;
            client.commit_soon();
        });
    }

    /// The leader answers a query when the other client has returned the file. Retrying right then keeps that client from
    /// getting the delegation again first.
    async fn commit_when_shared(self: Arc<Self>, file: Arc<FileState>) {
        let Some(session) = self.sessions.current() else { return };
        let query =
            self.query_in(&session, &ON_BEHALF_OF_GRANTS, Query::GetAttr { inode: file.inode }, self.deadline());
        if let Ok(Ok(_)) = tokio::time::timeout(2 * SHARE_PAUSE, query).await {
            tokio::time::sleep(SHARED_PAUSE).await;
            file.inner.lock().commit_after = None;
            self.commit_soon();
        }
    }

    /// Handles the refusal of a batch that is not tried again in halves.
    pub(super) fn refused(self: &Arc<Self>, batch: Batch, error: &Error) {
        let stale = error.kind == ErrorKind::StaleEpoch;
        let retired = error.kind == ErrorKind::CapabilityExpired;
        if error.kind == ErrorKind::Delegated {
            return self.commit_again(batch);
        }
        let files = batch.entries.len();
        let is_replayed = error.kind == ErrorKind::SessionExpired && self.losses.is_mount();
        if stale || retired {
            info!(%error, files, "the leader rejected a commit with an outdated chunk or grant");
        } else if !is_replayed {
            warn!(%error, files, "the leader rejected a commit");
        }
        for entry in batch.entries {
            match entry.append {
                Some(append) => drop(append.reply.send(Err(error.clone()))),
                None => {
                    let mut inner = entry.file.inner.lock();
                    inner.writes.handle_refused();
                    if is_replayed {
                        self.unlist_if_clean(&entry.file, &mut inner);
                        entry.file.progress.notify_waiters();
                        continue;
                    }
                    // The data of a chunk that this session no longer owns is uploaded again to another one.
                    if stale {
                        batch.used.keys().for_each(|&chunk| inner.writes.handle_taken(chunk));
                    }
                    if retired {
                        inner.drop_grants();
                    }
                    self.unlist_if_clean(&entry.file, &mut inner);
                    drop(inner);
                    if stale || retired {
                        entry.file.progress.notify_waiters();
                        self.kick_uploader(&entry.file);
                    }
                    if retired {
                        self.grant_again(entry.file);
                    } else if !stale {
                        self.fail_file(&entry.file, error);
                    }
                }
            }
        }
        if stale || error.kind == ErrorKind::SessionExpired {
            for (chunk, writer) in batch.used {
                self.writes.writers.lock().remove(&chunk);
                writer.abandon(&error.message);
            }
        }
        // If the namenode does not seal them now, it does so when the session ends.
        let mut writers = self.writes.writers.lock();
        for chunk in batch.seals.keys() {
            writers.remove(chunk);
        }
    }
}

/// The positions of appended extents in a file that ends with them.
fn placed_at_end(extents: &[Extent], attr: &Attr) -> Vec<Extent> {
    let len: u64 = extents.iter().map(|extent| u64::from(extent.len)).sum();
    let Some(base) = attr.size_bytes.checked_sub(len) else { return Vec::new() };
    extents.iter().map(|extent| Extent { file_offset: base + extent.file_offset, ..*extent }).collect()
}

/// The error for a file that has been removed. The namenode skips such a file in a commit, and reports it without links
/// or content.
fn vanished(attr: &Attr) -> Option<Error> {
    (attr.version == 0 && attr.nlink == 0)
        .then(|| Error::new(ErrorKind::Stale, format!("inode {} has been removed by another client", attr.inode)))
}
