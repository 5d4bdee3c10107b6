//! The write operations of an open file: write, flush, sync, append and truncate.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use dfs_proto::limits::FILE_MAX;
use dfs_proto::msg::meta::{Op, OpReply, Query};
use dfs_proto::{Attr, Caller, ErrorKind, Extent, SetAttr, Timestamp};
use tokio::sync::oneshot;

use crate::boxed::Boxed;
use crate::chunk::writer::{Owner, Piece, Stored};
use crate::clock::now;
use crate::deadline::Deadline;
use crate::engine::client::Client;
use crate::engine::delegated::syncs;
use crate::engine::tokens;
use crate::engine::write::commit::{Append, UnderWay};
use crate::error::{Error, Result, unexpected_answer};
use crate::inode::dirty::{Lane, Mark, STREAM_MIN, UPLOAD_MAX};
use crate::inode::state::{FileState, Inner};

/// The longest that a write waits for the data that it would replace to be stored, when another caller is waiting for
/// that data.
const LET_THROUGH: Duration = Duration::from_secs(1);

impl Client {
    /// Buffers a write. Waits while the buffer is full.
    pub async fn write(self: &Arc<Self>, file: &Arc<FileState>, offset: u64, bytes: Bytes) -> Result<()> {
        require_size(offset, bytes.len() as u64)?;
        let deadline = self.deadline();
        let _shared = deadline.bound("waiting for a change of the file's size", file.resize.read()).await?;
        self.take(file, offset, bytes, deadline).await
    }

    /// As `write`, for a caller that holds the file's `resize` lock.
    async fn take(
        self: &Arc<Self>,
        file: &Arc<FileState>,
        mut offset: u64,
        mut bytes: Bytes,
        deadline: Deadline,
    ) -> Result<()> {
        self.require_writable(file).await?;
        file.inner.lock().require_no_gap(offset)?;
        while !bytes.is_empty() {
            let part = bytes.split_to(bytes.len().min(UPLOAD_MAX as usize));
            let len = part.len();
            if file.inner.lock().writes.has_to_let_through(offset, offset + len as u64) {
                // The write goes ahead even if the flush fails or times out.
                let _ = tokio::time::timeout(LET_THROUGH, self.flush(file, deadline)).await;
            }
            let is_reserved = self.reserve_space(file, len, deadline).await?;
            self.reserve(file, len, deadline).await?;
            let replaced = {
                let mut inner = file.inner.lock();
                let time = inner.write_time();
                inner.delegation.written(offset, offset + len as u64);
                let replaced = inner.writes.write(offset, part, time);
                inner.record_write(is_reserved);
                self.list_dirty(file, &mut inner);
                replaced
            };
            self.free(replaced);
            offset += len as u64;
            self.upload_if_due(file);
        }
        Ok(())
    }

    /// Called after each write. Stores all of the file if the write buffer is more than half full.
    pub(super) fn upload_if_due(self: &Arc<Self>, file: &Arc<FileState>) {
        if self.writes.budget.is_half_full() {
            self.start_writeback_for_memory(file);
        } else {
            self.kick_uploader(file);
        }
    }

    /// Waits until everything written so far is synced on enough datanodes and committed.
    pub async fn flush(self: &Arc<Self>, file: &Arc<FileState>, deadline: Deadline) -> Result<()> {
        if !file.inner.lock().writes.is_empty() {
            *self.writes.committer.waiting_call.lock() = dfs_rpc::trace::current();
        }
        let (mark, failures) = self.force(file);
        file.inner.lock().commit_up_to(mark);
        let stored = |inner: &Inner| inner.writes.is_done(mark);
        self.wait(file, mark, failures, deadline, "storing the file's data", stored).await?;
        syncs::await_content(self, file.inode, deadline.renewed()).await?;
        // The data may have left the buffer because the session expired.
        self.await_replay(deadline.renewed()).await?;
        file.inner.lock().failures.since(failures).map_or(Ok(()), Err)
    }

    /// Makes everything written so far survive a power cut. The bytes are committed too, unless the file or the session has
    /// a journal: then the commit follows later. The caller waits for the file's names.
    pub fn sync_data<'a>(self: &'a Arc<Self>, file: &'a Arc<FileState>) -> Boxed<'a, Result<()>> {
        Box::pin(async move {
            let mark = file.inner.lock().writes.mark();
            if !self.sync_by_record(file).await? {
                let little = (1..STREAM_MIN).contains(&file.inner.lock().writes.bytes());
                self.store_with_name(file).await?;
                if little {
                    self.synced_by_commit(file).await;
                }
            }
            let mut inner = file.inner.lock();
            inner.synced = inner.synced.max(Some(mark));
            if !inner.has_unsynced() {
                inner.recorded_data = None;
            }
            Ok(())
        })
    }

    /// Makes the file's data durable with its queued changes: in the session's journal, or else by a commit.
    pub(crate) async fn store_with_name(self: &Arc<Self>, file: &Arc<FileState>) -> Result<()> {
        if syncs::sync_held(self, file).await? {
            return Ok(());
        }
        let _syncing = Syncing::start(file);
        self.commit_with_name(file).await?;
        // The commit of a new file waits until the namenode knows its name.
        self.delegated.report_soon();
        self.flush(file, self.deadline()).await
    }

    /// Appends at the end of the file, atomically across all clients. Returns the offset.
    pub fn append<'a>(self: &'a Arc<Self>, file: &'a Arc<FileState>, bytes: Bytes) -> Boxed<'a, Result<u64>> {
        Box::pin(async move {
            require_size(0, bytes.len() as u64)?;
            let deadline = self.deadline();
            let _shared = deadline.bound("waiting for a change of the file's size", file.resize.read()).await?;
            let _one = deadline.bound("waiting for another append to the file", file.appending.lock()).await?;
            self.end_journal(file, deadline).await?;
            self.grant(file, true).await?;
            if bytes.is_empty() {
                return Ok(file.inner.lock().merged_attr().size_bytes);
            }
            // This client's earlier writes must come before the append.
            if !file.inner.lock().writes.is_empty() {
                self.flush(file, deadline).await?;
            }
            let len = bytes.len() as u64;
            loop {
                let attr = self.append_once(file, &bytes, deadline).await;
                match attr {
                    Ok(attr) => return Ok(attr.size_bytes.saturating_sub(len)),
                    // The session no longer owned the chunk, so nothing was committed.
                    Err(error) if error.kind == ErrorKind::StaleEpoch && !deadline.passed() => {}
                    Err(error) if error.kind == ErrorKind::CapabilityExpired && !deadline.passed() => {
                        file.inner.lock().drop_grants();
                        self.grant(file, true).await?;
                    }
                    Err(error) => return Err(error),
                }
            }
        })
    }

    /// Truncates or extends the file.
    pub fn set_size<'a>(
        self: &'a Arc<Self>,
        caller: &'a Caller,
        file: &'a Arc<FileState>,
        set: SetAttr,
        through_handle: bool,
    ) -> Boxed<'a, Result<Attr>> {
        Box::pin(async move {
            let deadline = self.deadline();
            let _alone = deadline.bound("waiting for writes to the file to finish", file.resize.write()).await?;
            self.end_journal(file, deadline).await?;
            if through_handle
                && set == (SetAttr { size_bytes: Some(0), ..SetAttr::default() })
                && let Some(attr) = syncs::truncate_held(self, caller, file).await?
            {
                return Ok(attr);
            }
            if let Some(size) = set.size_bytes {
                let mut inner = file.inner.lock();
                inner.cut |= inner.size() > size;
            }
            // Buffered data beyond the new size is dropped only if no other mount can read the file before it is truncated.
            let (mut dropped, alone) = (0, set.size_bytes.and_then(|_| tokens::pin_if_alone(self, file)));
            let new_size = set.size_bytes.filter(|_| alone.is_some()).map(Arc::new);
            if let Some(new_size) = &new_size {
                let size = **new_size;
                if !through_handle && file.inner.lock().writes.end() > size {
                    // Drop buffered data only for a caller that may write the file.
                    self.query(caller, Query::Access { inode: file.inode, mask: 2 }).await?;
                }
                dropped = {
                    let mut inner = file.inner.lock();
                    let dropped = inner.writes.truncate(size);
                    if dropped > 0 {
                        inner.truncating_to = Arc::downgrade(new_size);
                    }
                    self.unlist_if_clean(file, &mut inner);
                    dropped
                };
                self.free(dropped);
            }
            let changed = self.change_attr(caller, file, set, through_handle, deadline).await;
            if let Err(error) = &changed
                && dropped > 0
            {
                // The truncation may not have happened, and the writer expects the dropped data to be in the file.
                let error = error.clone().context("written data was discarded for a truncation that then failed");
                self.record_cut_data(file, &error);
                file.inner.lock().failures.note(error);
            }
            changed
        })
    }

    /// Commits the buffered writes, and then asks the namenode to change the attributes. The caller holds the file's
    /// `resize` lock.
    async fn change_attr(
        self: &Arc<Self>,
        caller: &Caller,
        file: &Arc<FileState>,
        set: SetAttr,
        through_handle: bool,
        deadline: Deadline,
    ) -> Result<Attr> {
        file.inner.lock().hashing.next_size = set.size_bytes;
        let flushed = self.flush(file, deadline).await;
        if flushed.is_ok() && through_handle {
            Box::pin(self.record_last_block(file)).await;
        }
        file.inner.lock().hashing.next_size = None;
        flushed?;
        loop {
            let grant = if through_handle { Some(self.grant(file, true).await?) } else { None };
            match self.mutate(caller, Op::SetAttr { inode: file.inode, set: set.clone(), grant }).await {
                Ok(OpReply::Attr(attr)) => {
                    let mut inner = file.inner.lock();
                    inner.observe(&attr);
                    if is_part(&set, &attr) {
                        continue;
                    }
                    return Ok(inner.merged_attr());
                }
                Ok(_) => return Err(unexpected_answer("SetAttr")),
                // The grant's key has been retired or its session has ended, so reopen the file.
                Err(error) if through_handle && is_outdated(error.kind) && !deadline.passed() => {
                    file.inner.lock().drop_grants();
                }
                Err(error) => return Err(error),
            }
        }
    }

    /// Starts to upload everything written so far. Returns a mark for those writes, and the number of earlier failures.
    pub(crate) fn force(self: &Arc<Self>, file: &Arc<FileState>) -> (Mark, u64) {
        let (mark, failures) = {
            let mut inner = file.inner.lock();
            (inner.writes.force(), inner.failures.count())
        };
        self.kick_uploader(file);
        (mark, failures)
    }

    /// Waits until `done`, or until the file has had more than `failures` failures. The deadline restarts whenever the
    /// unsent bytes up to the mark reach a new minimum, because a large upload over a slow link is not an error.
    pub(super) async fn wait(
        self: &Arc<Self>,
        file: &Arc<FileState>,
        mark: Mark,
        failures: u64,
        mut deadline: Deadline,
        what: &str,
        done: impl Fn(&Inner) -> bool,
    ) -> Result<()> {
        let mut least = None;
        loop {
            let progress = file.progress.notified();
            let commit = {
                let mut inner = file.inner.lock();
                if let Some(error) = inner.failures.since(failures) {
                    return Err(error);
                }
                if done(&inner) {
                    return Ok(());
                }
                let unsent = inner.writes.unsent_bytes(mark);
                if least.is_some_and(|least| unsent < least) {
                    deadline = deadline.renewed();
                }
                least = Some(least.map_or(unsent, |least: u64| least.min(unsent)));
                inner.wants_commit()
            };
            if commit {
                self.writes.committer.kick();
            }
            deadline.bound(what, progress).await?;
        }
    }

    /// Reserves space in the write buffer. The commit of the data frees it.
    pub(super) async fn reserve(self: &Arc<Self>, file: &FileState, len: usize, deadline: Deadline) -> Result<()> {
        let budget = &self.writes.budget;
        let is_small = || {
            let writes = &file.inner.lock().writes;
            writes.bytes() - writes.acked_bytes() + (len as u64) < STREAM_MIN
        };
        if budget.try_take(len) || is_small() && budget.try_take_reserved(len) {
            return Ok(());
        }
        self.writes.dirty_files().iter().for_each(|file| self.start_writeback_for_memory(file));
        deadline.bound("waiting for space in the write buffer", budget.take(len)).await
    }

    async fn append_once(self: &Arc<Self>, file: &Arc<FileState>, bytes: &Bytes, deadline: Deadline) -> Result<Attr> {
        let mut extents = Vec::new();
        let mut stored = Vec::new();
        let mut done = 0;
        while done < bytes.len() {
            let part = bytes.slice(done..bytes.len().min(done + UPLOAD_MAX as usize));
            let lane = if bytes.len() as u64 >= STREAM_MIN { Lane::Stream } else { Lane::Pack };
            let piece = deadline.bound("uploading the appended data", self.store(file, lane, &part)).await??;
            let extent = Extent {
                file_offset: done as u64,
                chunk: piece.writer.chunk(),
                chunk_offset: piece.at,
                len: part.len() as u32,
            };
            done += part.len();
            extents.push(extent);
            stored.push(piece);
        }
        let (reply, answer) = oneshot::channel();
        let mtime = file.inner.lock().write_time();
        let (file, bytes, _under_way) = (file.clone(), bytes.clone(), UnderWay::start(file));
        self.writes.committer.append(Append { file, extents, bytes, stored, mtime, reply, _under_way });
        let gone = |_| Error::new(ErrorKind::Internal, "the client has been shut down");
        deadline.bound("committing the append", answer).await?.map_err(gone)?
    }

    /// Writes and syncs one piece, and moves to a new chunk whenever one fails.
    pub(crate) async fn store(self: &Arc<Self>, file: &Arc<FileState>, lane: Lane, part: &Bytes) -> Result<Stored> {
        let replication = file.inner.lock().attr.replication;
        let pack = self.writes.pack(replication);
        let slot = if lane == Lane::Stream { &file.stream } else { &*pack };
        loop {
            let (owner, stored) = oneshot::channel();
            let piece = Piece { owner: Owner::Direct(owner), runs: vec![vec![part.clone()]], sync: true };
            slot.append(self, lane, replication, piece).await?;
            if let Ok(stored) = stored.await
                && stored.writer.sync(stored.at + part.len() as u32).await
            {
                return Ok(stored);
            }
        }
    }
}

impl Inner {
    /// A program that writes on after its data was lost would leave zeros in the place of that data.
    fn require_no_gap(&self, offset: u64) -> Result<()> {
        if self.size() < offset.min(self.lost_end) {
            return Err(Error::new(ErrorKind::SessionExpired, "the data before this offset was lost"));
        }
        Ok(())
    }

    /// The time of a write that happens now. It becomes the file's ctime, which must advance even if this machine's clock is
    /// behind the one that set it last.
    pub(super) fn write_time(&self) -> Timestamp {
        let Timestamp { secs, nanos } = self.attr.ctime;
        let next = match nanos {
            999_999_999.. => Timestamp { secs: secs.saturating_add(1), nanos: 0 },
            _ => Timestamp { secs, nanos: nanos + 1 },
        };
        now().max(next)
    }
}

/// Whether the leader has done only part of a truncation, as it does for a file with many extents. It has then changed
/// nothing else yet.
pub(crate) fn is_part(set: &SetAttr, after: &Attr) -> bool {
    set.size_bytes.is_some_and(|wanted| after.size_bytes > wanted)
}

/// Whether the request's grant is no longer valid, so that a new one may succeed.
pub(super) fn is_outdated(kind: ErrorKind) -> bool {
    matches!(kind, ErrorKind::CapabilityExpired | ErrorKind::SessionExpired)
}

pub(super) fn require_size(offset: u64, len: u64) -> Result<()> {
    match offset.checked_add(len) {
        Some(end) if end <= FILE_MAX => Ok(()),
        _ => Err(Error::new(
            ErrorKind::FileTooLarge,
            format!("the file would exceed the maximum size of {FILE_MAX} bytes"),
        )),
    }
}

/// While this guard lives, the file's last upload is synced at once.
pub(crate) struct Syncing<'a> {
    file: &'a FileState,
}

impl<'a> Syncing<'a> {
    pub fn start(file: &'a FileState) -> Syncing<'a> {
        file.inner.lock().syncing += 1;
        Syncing { file }
    }
}

impl Drop for Syncing<'_> {
    fn drop(&mut self) {
        self.file.inner.lock().syncing -= 1;
    }
}
