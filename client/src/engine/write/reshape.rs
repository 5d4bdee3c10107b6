//! `fallocate` and range copies, which share extents instead of moving data where possible.
//!
//! They act on committed data, so the client commits its own writes first and blocks new ones meanwhile.

use std::sync::Arc;

use dfs_proto::msg::meta::{Op, OpReply};
use dfs_proto::{Caller, ErrorKind};

use crate::boxed::Boxed;
use crate::clock::now;
use crate::deadline::Deadline;
use crate::engine::client::Client;
use crate::engine::open::Handle;
use crate::engine::write::file::{is_outdated, require_size};
use crate::error::{Error, Result, unexpected_answer};
use crate::inode::dirty::UPLOAD_MAX;
use crate::inode::state::FileState;
use crate::mode::Fallocate;

/// Shorter ranges are copied, because a permanent extra extent costs more than writing the bytes again.
const SHARE_MIN: u64 = 4 << 10;

/// Bytes copied through this client before it asks again whether what follows can be shared.
const COPY_MAX: u64 = 8 << 20;

impl Client {
    pub async fn fallocate(
        self: &Arc<Self>,
        caller: &Caller,
        file: &Arc<FileState>,
        offset: u64,
        len: u64,
        how: Fallocate,
    ) -> Result<()> {
        require_size(offset, len)?;
        let deadline = self.deadline();
        let _alone = deadline.bound("waiting for writes to the file to finish", file.resize.write()).await?;
        self.end_journal(file, deadline).await?;
        if how.zero {
            // Also commit the data that is about to be zeroed, because it may determine the file's size.
            self.flush(file, deadline).await?;
        }
        let mut done = 0;
        while done < len {
            let op = Op::Fallocate {
                inode: file.inode,
                grant: self.grant(file, true).await?,
                offset: offset + done,
                len: len - done,
                zero: how.zero,
                keep_size: how.keep_size,
            };
            // A later commit of earlier writes must not turn the mtime back.
            file.inner.lock().redate_writes(now());
            let allocated = self.ranged(caller, file, op).await;
            if allocated.is_ok() {
                let mut inner = file.inner.lock();
                let mtime = inner.attr.mtime;
                inner.redate_writes(mtime);
            }
            match allocated {
                Ok(0) => return Err(unexpected_answer("Fallocate")),
                Ok(more) => done += more,
                Err(error) => open_again(error, &[file], deadline)?,
            }
        }
        Ok(())
    }

    /// Shares or copies a prefix of the range, and returns its length. That is 0 only at the end of the source.
    pub async fn copy_range(
        self: &Arc<Self>,
        caller: &Caller,
        from: &Handle,
        source_offset: u64,
        to: &Arc<FileState>,
        offset: u64,
        len: u64,
    ) -> Result<u64> {
        require_size(offset, len)?;
        require_size(source_offset, len)?;
        let end = from.file.inner.lock().merged_attr().size_bytes;
        let left = len.min(end.saturating_sub(source_offset));
        if Arc::ptr_eq(&from.file, to) && source_offset < offset + left && offset < source_offset + left {
            return Err(Error::new(ErrorKind::InvalidArgument, "the source and target ranges overlap"));
        }
        if left >= SHARE_MIN {
            // The leader would clone from whichever snapshot has this inode number now.
            if from.file.inode.snapshot().is_some() {
                Box::pin(from.client.require_same_snapshot(&from.file)).await?;
            }
            let shared = self.share(caller, from, source_offset, to, offset, left).await?;
            if shared > 0 {
                return Ok(shared);
            }
            // Copying byte by byte would fill a hole with data.
            let data = from.client.seek_data(&from.file, source_offset).await?;
            // Do not use `end`: the client may have only just learned that the file was truncated.
            let data = data.unwrap_or_else(|| from.file.inner.lock().merged_attr().size_bytes);
            let hole = data.saturating_sub(source_offset).min(left);
            if hole > 0 {
                self.fallocate(caller, to, offset, hole, Fallocate { zero: true, keep_size: false }).await?;
                return Ok(hole);
            }
        }
        self.copy(from, source_offset, to, offset, left.min(COPY_MAX)).await
    }

    /// Shares a prefix of the range, and returns its length. Returns 0 if sharing is not possible.
    pub async fn share(
        self: &Arc<Self>,
        caller: &Caller,
        from: &Handle,
        source_offset: u64,
        to: &Arc<FileState>,
        offset: u64,
        len: u64,
    ) -> Result<u64> {
        // A chunk belongs to one metadata group.
        if from.client.group_id() != self.group_id() {
            return Ok(0);
        }
        let from = &from.file;
        let deadline = self.deadline();
        // Lock only one of the two files, so that copies in opposite directions cannot deadlock.
        let _alone = deadline.bound("waiting for writes to the file to finish", to.resize.write()).await?;
        self.end_journal(to, deadline).await?;
        for file in [from, to] {
            if !file.inner.lock().writes.is_empty() {
                self.flush(file, deadline).await?;
            }
        }
        loop {
            let op = Op::CloneRange {
                source: from.inode,
                source_grant: self.grant(from, false).await?,
                source_offset,
                inode: to.inode,
                grant: self.grant(to, true).await?,
                offset,
                len,
            };
            match self.ranged(caller, to, op).await {
                Err(error) => open_again(error, &[from, to], deadline)?,
                done => return done,
            }
        }
    }

    /// Sends one command, and returns how much of its range the leader has done.
    async fn ranged(self: &Arc<Self>, caller: &Caller, file: &FileState, op: Op) -> Result<u64> {
        match self.mutate(caller, op).await? {
            OpReply::Ranged { attr, done_bytes } => {
                file.inner.lock().observe(&attr);
                Ok(done_bytes)
            }
            _ => Err(unexpected_answer("a range operation")),
        }
    }

    fn copy<'a>(
        self: &'a Arc<Self>,
        from: &'a Handle,
        source_offset: u64,
        to: &'a Arc<FileState>,
        offset: u64,
        len: u64,
    ) -> Boxed<'a, Result<u64>> {
        Box::pin(async move {
            let mut done = 0;
            while done < len {
                let bytes = from.client.read(from, source_offset + done, (len - done).min(UPLOAD_MAX) as usize).await?;
                let bytes = bytes.complete()?;
                if bytes.is_empty() {
                    break;
                }
                let read = bytes.len() as u64;
                self.write_within_quota(to, offset + done, bytes).await?;
                done += read;
            }
            Ok(done)
        })
    }
}

/// If the error says that the grants are invalid, because their key has been retired or their session has ended, makes
/// the next attempt reopen the files.
fn open_again(error: Error, files: &[&Arc<FileState>], deadline: Deadline) -> Result<()> {
    if !is_outdated(error.kind) || deadline.passed() {
        return Err(error);
    }
    for file in files {
        file.inner.lock().drop_grants();
    }
    Ok(())
}
