//! Uploads buffered data, and runs the periodic write-back.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use dfs_proto::{Caller, ErrorKind};
use futures::future::join_all;
use parking_lot::MutexGuard;
use tokio::time::Instant;
use tracing::debug;

use crate::boxed::Boxed;
use crate::chunk::window::Window;
use crate::chunk::writer::Piece;
use crate::deadline::Deadline;
use crate::engine::client::Client;
use crate::engine::rights;
use crate::engine::write::journal;
use crate::error::{Error, Result};
use crate::inode::dirty::{Lane, Mark, UploadId};
use crate::inode::state::{FileState, Inner};
use crate::recorder::Fact;
use crate::rights::delegations::Kind;

/// How often files with uncommitted bytes are looked at: what was there already at the last look is
/// stored. So a crash of the client loses at most two seconds of writes that nobody flushed.
const CLOCK: Duration = Duration::from_secs(1);

/// Bytes that the clock has found so long ago, and that are not committed, say that the cluster does not keep up, or
/// does not answer.
const LATE: Duration = Duration::from_secs(3);

/// A chunk without appends for so long is sealed: only sealed chunks are repaired when a node dies.
const CHUNK_IDLE: Duration = Duration::from_secs(3);

/// Acknowledged bytes of one file that are committed without a flush, so that memory is set free. Each commit has the
/// disks of all namenodes sync, which may be the disks that the bytes go to.
const COMMIT_BYTES: u64 = 64 << 20;

/// Moments at which somebody wanted a file committed, and it is not yet. With more the latest take the place of each
/// other.
const COMMIT_MARKS_MAX: usize = 16;

/// Pause of an uploader that got no chunk.
const RETRY: Duration = Duration::from_millis(500);

impl Inner {
    /// At a tick of the writeback clock: for how long bytes have waited that an earlier one has found. Zero if those
    /// are committed and others have come; `None` if there were none.
    fn age(&mut self, now: Instant) -> Option<Duration> {
        let before = self.aged.take();
        let waiting = before.filter(|(mark, _)| !self.writes.is_done(*mark));
        let (mark, since) = waiting.unwrap_or((self.writes.mark(), now));
        self.aged = Some((mark, since));
        before.map(|_| now.duration_since(since))
    }

    /// Whether the namenode has just said that another client has the file for itself.
    pub(super) fn commit_rests(&self) -> bool {
        self.commit_after.is_some_and(|after| Instant::now() < after)
    }

    /// Whether a replica of the journal has yet to get what the next commit would take in.
    pub(super) fn promise_trails(&self) -> bool {
        self.writes.has_promises() && self.promised_by.upgrade().is_some_and(|journal| journal.holds_up_commit())
    }

    /// The session is over, and the namenodes put into the file what was promised. `false` if that is not all that there
    /// was.
    fn leave_promises(&mut self) -> bool {
        let left = self.writes.is_promised();
        if left {
            // What is there now is asked for when somebody reads it.
            self.attr.size_bytes = self.attr.size_bytes.max(self.writes.end());
            self.map.clear();
            self.blocks.clear();
        }
        left
    }

    /// Has what was written up to the mark committed as soon as all of it is acknowledged.
    pub(super) fn commit_up_to(&mut self, mark: Mark) {
        self.commit_marks.retain(|mark| !self.writes.is_done(*mark));
        if self.commit_marks.len() >= COMMIT_MARKS_MAX {
            self.commit_marks.pop_back();
        }
        self.commit_marks.push_back(mark);
    }

    /// Whether what is acknowledged is to be committed now: a good deal of it, or all of what somebody waits for. Not
    /// each acknowledged piece by itself, which costs a round through the group.
    pub(super) fn wants_commit(&mut self) -> bool {
        while self.commit_marks.front().is_some_and(|mark| self.writes.is_done(*mark)) {
            self.commit_marks.pop_front();
        }
        // They only grow: where the first one is not reached, no other is.
        let waited_for = |mark: &Mark| self.writes.is_uploaded(*mark);
        self.writes.has_committable()
            && (self.writes.acked_bytes() >= COMMIT_BYTES
                || self.journal_ends
                || self.commit_marks.front().is_some_and(waited_for))
    }
}

impl Client {
    /// Sees to it that what is due is uploaded.
    pub fn kick_uploader(self: &Arc<Self>, file: &Arc<FileState>) {
        let start = {
            let mut inner = file.inner.lock();
            let start = !inner.uploading && inner.writes.has_due();
            inner.uploading |= start;
            start
        };
        if start {
            let (client, file) = (self.clone(), file.clone());
            tokio::spawn(dfs_rpc::trace::inherit(async move { client.upload(&file).await }));
        }
    }

    /// Stores what the file has, without anybody waiting for it.
    pub fn start_writeback(self: &Arc<Self>, file: &Arc<FileState>) {
        {
            let mut inner = file.inner.lock();
            if inner.writes.is_empty() {
                return;
            }
            let mark = inner.writes.make_all_due();
            inner.commit_up_to(mark);
        }
        self.kick_uploader(file);
        self.writes.committer.kick();
    }

    pub fn start_writeback_of_all(self: &Arc<Self>) {
        for file in self.writes.dirty_files() {
            self.start_writeback(&file);
        }
    }

    /// As `start_writeback`, to free memory. A few journaled writes are left to the timer, because their next `fsync` would
    /// have to wait for the commit.
    pub(super) fn start_writeback_for_memory(self: &Arc<Self>, file: &Arc<FileState>) {
        let is_small = file.inner.lock().writes.bytes() <= self.writes.budget.reserve_bytes() as u64;
        if is_small && journal::is_journaled(self, file.inode) {
            self.kick_uploader(file);
        } else {
            self.start_writeback(file);
        }
    }

    /// Drops what the file has not committed.
    pub fn discard(&self, file: &Arc<FileState>) {
        self.discard_locked(file, file.inner.lock());
    }

    pub(crate) fn discard_locked(&self, file: &Arc<FileState>, mut inner: MutexGuard<'_, Inner>) {
        let freed = inner.writes.discard();
        self.unlist_if_clean(file, &mut inner);
        drop(inner);
        self.free(freed);
        file.progress.notify_waiters();
    }

    /// Drops what the file has not committed, which every descriptor is told by its next write, flush or sync.
    pub(crate) fn fail_file(&self, file: &Arc<FileState>, error: &Error) {
        let _dropping = self.losses.dropping.lock();
        file.inner.lock().failures.note(error.clone());
        // Either what is lent has these bytes, and is taken back, or it has not.
        let unsaved = self.private.lose_data(|| self.take_unsaved(file));
        self.data_lost(unsaved, error);
        self.watch.lent.take_back_soon(vec![file.inode]);
        self.tokens.drop_pages_soon(file.inode);
    }

    pub(super) fn free(&self, bytes: u64) {
        self.writes.budget.free(bytes as usize);
    }

    pub(super) fn list_dirty(&self, file: &Arc<FileState>, inner: &mut Inner) {
        if inner.recorded_data.is_none() {
            inner.recorded_data = self.losses.recorder.record(Fact::Data(file.inode));
        }
        if !inner.listed {
            inner.listed = true;
            self.writes.dirty.lock().insert(file.inode, file.clone());
        }
    }

    pub(super) fn unlist_if_clean(&self, file: &Arc<FileState>, inner: &mut Inner) {
        if inner.writes.is_empty() {
            inner.listed = false;
            inner.recorded_data = None;
            inner.commit_marks.clear();
            inner.awaits_sync.clear();
            inner.aged = None;
            self.writes.dirty.lock().remove(&file.inode);
        }
    }

    async fn upload(self: &Arc<Self>, file: &Arc<FileState>) {
        loop {
            let (upload, sync, replication) = {
                let mut inner = file.inner.lock();
                match inner.writes.next_upload() {
                    Some(upload) => (upload, inner.syncing > 0 && !inner.writes.has_due(), inner.attr.replication),
                    None => {
                        inner.uploading = false;
                        break;
                    }
                }
            };
            let in_flight = match upload.lane {
                Lane::Stream => {
                    // The other half of the buffer holds the bytes that wait for their commit.
                    let window = file.stream.window.get_or_init(|| Window::new(self.writes.budget.max_bytes() / 2));
                    let len = upload.runs.iter().flatten().map(|bytes| bytes.len()).sum();
                    Some(window.take(len, &self.datanodes.small_syncs).await)
                }
                Lane::Pack => None,
            };
            let owner = self.upload_owner(file, upload.id, in_flight);
            let piece = Piece { owner, runs: upload.runs, sync };
            let appended = match upload.lane {
                Lane::Stream => file.stream.append(self, upload.lane, replication, piece).await,
                Lane::Pack => self.writes.pack(replication).append(self, upload.lane, replication, piece).await,
            };
            if let Err(error) = appended {
                self.no_chunk(file, upload.id, error).await;
            }
            if self.stopped.is_cancelled() {
                file.inner.lock().uploading = false;
                break;
            }
        }
        file.progress.notify_waiters();
    }

    async fn no_chunk(self: &Arc<Self>, file: &Arc<FileState>, upload: UploadId, error: Error) {
        if error.kind.retryable() || error.kind == ErrorKind::SessionExpired {
            // Whoever waits has a deadline of its own. The bytes stay and are tried again.
            debug!(inode = %file.inode, %error, "upload delayed; will retry");
            file.inner.lock().writes.handle_failure(upload);
            tokio::time::sleep(RETRY).await;
        } else {
            // Journaled bytes need no chunk, and are committed first.
            file.inner.lock().upload_error = Some(error);
            let _ = self.end_journal(file, self.deadline()).await;
            self.fail_if_upload_failed(file);
        }
    }

    pub(super) fn fail_if_upload_failed(&self, file: &Arc<FileState>) {
        let error = file.inner.lock().upload_error.take();
        if let Some(error) = error {
            self.fail_file(file, &error);
        }
    }

    /// Everything under way is given up: the session that it belongs to is over. `take` empties the buffer of each file
    /// whose data the namenodes do not have.
    pub fn abandon_writes(self: &Arc<Self>, error: &Error, mut take: impl FnMut(&Arc<FileState>)) {
        let writers: Vec<_> = self.writes.writers.lock().drain().map(|(_, writer)| writer).collect();
        self.writes.stock.clear();
        self.writes.reservation.clear();
        self.writes.committer.fail_appends(error);
        // From here on no append is buffered that the loop below would miss.
        for file in self.rights.inodes(Kind::Size).into_iter().filter_map(|inode| self.files.get(inode)) {
            file.inner.lock().delegation.end(0, Instant::now());
        }
        // Before the chunks end: otherwise their bytes would be sent again.
        for file in self.writes.dirty_files() {
            let left = file.inner.lock().leave_promises();
            if left { self.discard(&file) } else { take(&file) }
        }
        for writer in writers {
            writer.abandon(&error.message);
        }
    }

    pub(crate) fn start_writeback_clock(self: &Arc<Self>) {
        let (client, ticks) = (Arc::downgrade(self), self.ticks);
        tokio::spawn(async move {
            loop {
                tokio::time::sleep_until(ticks.next_round(CLOCK)).await;
                match client.upgrade() {
                    Some(client) => client.tick().await,
                    None => return,
                }
            }
        });
    }

    async fn tick(self: &Arc<Self>) {
        self.files.sweep(|inode| self.rights.has(Kind::Size, inode));
        self.drop_unused_blocks();
        self.reads.reader.streams.close_idle();
        self.close_unused_connections();
        self.expire_cached_opens();
        self.locks.close_idle(self);
        rights::look_after(self);
        crate::engine::tokens::look_after(self);
        let client = self.clone();
        tokio::spawn(async move { client.tell_reads().await });
        let (now, mut late) = (Instant::now(), false);
        for file in self.writes.dirty_files() {
            let mut inner = file.inner.lock();
            let age = inner.age(now);
            // Whoever is still writing a large file has always some that are as old as the link is slow.
            late |= inner.handles == 0 && age.is_some_and(|age| age >= LATE);
            if age.is_some() {
                // As if somebody waited: what is overwritten all the time has to be stored as well.
                inner.writes.force();
            }
            drop(inner);
            if age.is_some() {
                self.start_writeback(&file);
            }
        }
        self.writes.late.store(late, Ordering::Relaxed);
        for writer in self.writes.open_writers() {
            if writer.is_idle_since(CHUNK_IDLE) {
                writer.close().await;
            }
        }
        journal::end_closed(self);

        self.writes.closed.forget_committed();
        self.give_unused_chunks_back();
        self.look_after_losses();
        if self.private.is_wanted() {
            tokio::spawn(self.clone().renew_space());
        }
    }

    /// Everything that was written so far, to whatever file, is on enough datanodes and committed. Returns the first
    /// error that lost bytes.
    pub fn flush_all(self: &Arc<Self>, deadline: Deadline) -> Boxed<'_, Result<()>> {
        Box::pin(async move {
            let files = self.writes.dirty_files();
            join_all(files.iter().map(|file| self.flush(file, deadline))).await.into_iter().collect()
        })
    }

    /// Commits all data, and begins to return the delegations of files and to seal all chunks. Returns whether nothing of
    /// that was left to do.
    pub(crate) async fn wind_down_writes(self: &Arc<Self>) -> bool {
        let writes = &self.writes;
        let unused = writes.stock.take_all();
        let is_done = unused.is_empty()
            && writes.dirty_files().is_empty()
            && self.rights.inodes(Kind::Size).is_empty()
            && writes.open_writers().is_empty();
        self.give_back(unused);
        // The files keep their errors for their descriptors.
        let _ = self.flush_all(Deadline::NEVER).await;
        rights::give_back_all(self, Kind::Size).await;
        for writer in writes.open_writers() {
            writer.close().await;
        }
        is_done
    }

    /// Stores everything and ends the append streams. What is on datanodes and committed by then needs no
    /// more of them: the end of the session seals their chunks. Returns the first error that lost bytes.
    pub async fn drain_writes(self: &Arc<Self>) -> Result<()> {
        // Also of a `hard` client: who stops it wants it to end.
        let deadline = Deadline::after(self.options.op_deadline);
        let flushed = self.flush_all(deadline).await;
        // The leader replays a journal that outlives the session.
        let _ = deadline.bound("committing the journals", rights::give_back_all(self, Kind::Size)).await;
        if self.private.journaled_bytes() > 0 {
            // The lagging replicas need their streams. After a failure the leader replays the records.
            let _ = deadline.bound("sending the session's journal", self.send_queued()).await;
        }
        for writer in self.writes.open_writers() {
            writer.halt();
        }
        flushed
    }
}

/// Commits and allocations act for files opened by many callers; grants prove what they may.
pub(super) static ON_BEHALF_OF_GRANTS: Caller = Caller::ROOT;
