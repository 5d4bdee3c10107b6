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

/// The period of the write-back clock. Each tick stores the data that was already buffered at the previous one, so a
/// client crash loses at most two seconds of unflushed writes.
const CLOCK: Duration = Duration::from_secs(1);

/// If data is still uncommitted this long after a tick has found it, the cluster is not keeping up or not answering.
const LATE: Duration = Duration::from_secs(3);

/// A chunk without appends for this long is sealed, because only sealed chunks are repaired when a datanode dies.
const CHUNK_IDLE: Duration = Duration::from_secs(3);

/// A file's acknowledged data is committed without a flush at this size, to free memory. Each commit syncs the disks of
/// all namenodes, which may be the disks that receive the data.
const COMMIT_BYTES: u64 = 64 << 20;

/// The most pending commit marks of one file. Beyond this number, each new mark replaces the latest one.
const COMMIT_MARKS_MAX: usize = 16;

/// The pause after an uploader has failed to get a chunk.
const RETRY: Duration = Duration::from_millis(500);

impl Inner {
    /// Called at each tick of the write-back clock. Returns how long the data that an earlier tick found has been
    /// waiting. That is zero if it is committed and newer data has come, and `None` if no earlier tick found any.
    fn age(&mut self, now: Instant) -> Option<Duration> {
        let before = self.aged.take();
        let waiting = before.filter(|(mark, _)| !self.writes.is_done(*mark));
        let (mark, since) = waiting.unwrap_or((self.writes.mark(), now));
        self.aged = Some((mark, since));
        before.map(|_| now.duration_since(since))
    }

    /// Whether the namenode has just reported that the file is delegated to another client.
    pub(super) fn commit_rests(&self) -> bool {
        self.commit_after.is_some_and(|after| Instant::now() < after)
    }

    /// Whether a replica of the journal still lacks data that the next commit would include.
    pub(super) fn journal_lags(&self) -> bool {
        self.writes.has_journaled_writes()
            && self.journaled_by.upgrade().is_some_and(|journal| journal.holds_up_commit())
    }

    /// Leaves the journaled data to the namenodes, which replay it after the end of the session. Returns `false` if the
    /// file has other uncommitted data.
    fn leave_journaled_writes(&mut self) -> bool {
        let left = self.writes.is_all_journaled();
        if left {
            // The next read fetches the file's new extents.
            self.attr.size_bytes = self.size();
            self.map.clear();
            self.blocks.clear();
        }
        left
    }

    /// Requests a commit of the writes up to the mark, as soon as all of them are acknowledged.
    pub(super) fn commit_up_to(&mut self, mark: Mark) {
        self.commit_marks.retain(|mark| !self.writes.is_done(*mark));
        if self.commit_marks.len() >= COMMIT_MARKS_MAX {
            self.commit_marks.pop_back();
        }
        self.commit_marks.push_back(mark);
    }

    /// Whether to commit the acknowledged data now, because there is a lot of it, or it includes all that a caller
    /// waits for. Committing each acknowledged piece separately would cost a Raft round for each.
    pub(super) fn wants_commit(&mut self) -> bool {
        while self.commit_marks.front().is_some_and(|mark| self.writes.is_done(*mark)) {
            self.commit_marks.pop_front();
        }
        // The marks increase, so if the first is not reached, no other is.
        let waited_for = |mark: &Mark| self.writes.is_uploaded(*mark);
        self.writes.has_committable()
            && (self.writes.acked_bytes() >= COMMIT_BYTES
                || self.journal_ends
                || self.commit_marks.front().is_some_and(waited_for))
    }
}

impl Client {
    /// Makes sure that a task uploads the data that is due.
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

    /// Starts to store the file's buffered data in the background.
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

    /// Drops the file's uncommitted data.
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

    /// Drops the file's uncommitted data. Every descriptor reports that at its next write, flush or sync.
    pub(crate) fn fail_file(&self, file: &Arc<FileState>, error: &Error) {
        let _dropping = self.losses.dropping.lock();
        file.inner.lock().failures.note(error.clone());
        // The kernel's cached attributes either include this data and are invalidated below, or do not include it.
        let unsaved = self.delegated.lose_data(|| self.take_unsaved(file));
        self.data_lost(unsaved, error);
        self.cache.kernel_leases.invalidate_soon(vec![file.inode]);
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
            // Each waiting caller has its own deadline. The data stays buffered, and the client retries.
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

    /// Abandons all writes in progress, because their session has ended. `take` empties the buffer of each file whose
    /// data the namenodes do not have.
    pub fn abandon_writes(self: &Arc<Self>, error: &Error, mut take: impl FnMut(&Arc<FileState>)) {
        let writers: Vec<_> = self.writes.writers.lock().drain().map(|(_, writer)| writer).collect();
        self.writes.chunk_pool.clear();
        self.writes.reservation.clear();
        self.writes.committer.fail_appends(error);
        // From here on no append is buffered that the loop below would miss.
        for file in self.rights.inodes(Kind::Size).into_iter().filter_map(|inode| self.files.get(inode)) {
            file.inner.lock().delegation.end(0, Instant::now());
        }
        // Do this before the chunks end, or their data would be sent again.
        for file in self.writes.dirty_files() {
            let left = file.inner.lock().leave_journaled_writes();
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
        tokio::spawn(async move { client.report_access_times().await });
        let (now, mut late) = (Instant::now(), false);
        for file in self.writes.dirty_files() {
            let mut inner = file.inner.lock();
            let age = inner.age(now);
            // Only closed files count. A large file that is still being written always has old data if the link is
            // slow.
            late |= inner.handles == 0 && age.is_some_and(|age| age >= LATE);
            if age.is_some() {
                // Act as if a caller waited, so that constantly overwritten data is stored too.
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
        if self.delegated.is_wanted() {
            tokio::spawn(self.clone().renew_space());
        }
    }

    /// Waits until everything written so far, to any file, is on enough datanodes and committed. Returns the first
    /// error that lost data.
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
        let unused = writes.chunk_pool.take_all();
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

    /// Stores everything and ends the append streams. Committed data no longer needs them, because the end of the
    /// session seals the chunks. Returns the first error that lost data.
    pub async fn drain_writes(self: &Arc<Self>) -> Result<()> {
        // The deadline also applies to a `hard` client, because a shutdown must finish.
        let deadline = Deadline::after(self.options.op_deadline);
        let flushed = self.flush_all(deadline).await;
        // The leader replays a journal that outlives the session.
        let _ = deadline.bound("committing the journals", rights::give_back_all(self, Kind::Size)).await;
        if self.delegated.journaled_bytes() > 0 {
            // The lagging replicas need their streams. After a failure the leader replays the records.
            let _ = deadline.bound("sending the session's journal", self.send_queued()).await;
        }
        for writer in self.writes.open_writers() {
            writer.halt();
        }
        flushed
    }
}

/// Commits and allocations act for files that many callers have opened, and the grants prove their permissions.
pub(super) static ON_BEHALF_OF_GRANTS: Caller = Caller::ROOT;
