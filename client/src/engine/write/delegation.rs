//! Write-behind for appends and extensions. Both depend on the file's size, so they need the file's delegation: the
//! exclusive use that also comes with a journal. See `namenode/CONSISTENCY.md`, section 4.3.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use dfs_meta::machine::effects::Effects;
use dfs_proto::attr::mode_bits::SET_ID_BITS;
use dfs_proto::msg::meta::{Op, OpReply};
use dfs_proto::{Caller, InodeId, Timestamp, XattrKinds};
use futures::future::join_all;
use parking_lot::Mutex;
use tokio::time::Instant;
use tracing::debug;

use crate::boxed::Boxed;
use crate::cluster::session::{Session, session_lost};
use crate::deadline::Deadline;
use crate::engine::client::Client;
use crate::engine::rights::{Asking, Steps};
use crate::engine::write::file::require_size;
use crate::engine::write::journal;
use crate::engine::write::upload::ON_BEHALF_OF_GRANTS;
use crate::error::{Result, unexpected_answer};
use crate::inode::delegation::Delegation;
use crate::inode::dirty::{Mark, UPLOAD_MAX};
use crate::inode::state::{FileState, Inner, Journal, SYNCS_MIN};
use crate::mode::Fallocate;
use crate::rights::Return;
use crate::rights::delegations::Kind;

/// Delegated files at one time. The end of any session scans all of them.
const DELEGATIONS_MAX: usize = 256;

/// How often a return that waits for a commit checks whether its session has ended.
const SESSION_POLL: Duration = Duration::from_millis(100);

/// Files that were closed with uncommitted appends, each with its writes up to the last close.
#[derive(Default)]
pub(super) struct ClosedFiles(Mutex<BTreeMap<InodeId, (Arc<FileState>, Mark)>>);

impl ClosedFiles {
    pub fn forget_committed(&self) {
        self.0.lock().retain(|_, (file, mark)| !file.inner.lock().writes.is_done(*mark));
    }
}

impl Client {
    /// Appends across all clients, and returns before the commit if the file or its directory is delegated.
    pub async fn append_buffered(self: &Arc<Self>, file: &Arc<FileState>, bytes: Bytes) -> Result<()> {
        if self.delegated.is_wanted() && (1..=UPLOAD_MAX).contains(&(bytes.len() as u64)) {
            // Mounts take turns, and each turn is worth a delegation.
            if !self.rights.with(|table| table.is_shared(file.inode)) {
                let mut inner = file.inner.lock();
                let foreign_changes = inner.foreign_changes;
                inner.delegation.require_alone(foreign_changes);
            }
            let append = |inner: &mut Inner, time| inner.append_delegated(bytes.clone(), time);
            let needs_own = self.rights.has(Kind::Size, file.inode) || !self.delegated.holds(file.inode);
            if needs_own && self.buffer_delegated(file, bytes.len(), append).await?
                || self.append_held(file, &bytes).await?
            {
                return Ok(());
            }
        }
        Box::pin(self.append(file, bytes)).await.map(drop)
    }

    /// Buffers an append to a file in a delegated directory. `false` if the leader has to place it.
    async fn append_held(self: &Arc<Self>, file: &Arc<FileState>, bytes: &Bytes) -> Result<bool> {
        if !self.delegated.holds(file.inode) {
            return Ok(false);
        }
        let deadline = self.deadline();
        let _shared = deadline.bound("waiting for a change of the file's size", file.resize.read()).await?;
        let _one = deadline.bound("waiting for another append to the file", file.appending.lock()).await?;
        // An append that timed out may still be committed, and move the end of the file.
        if file.appends.load(Ordering::Acquire) > 0 {
            return Ok(false);
        }
        self.buffer(file, bytes.len(), deadline, |is_reserved| {
            self.delegated.with_held(file.inode, |attr| {
                let mut inner = file.inner.lock();
                inner.observe(&attr);
                let time = inner.write_time();
                inner.append_held(bytes.clone(), time).inspect(|_| self.record_buffered(file, &mut inner, is_reserved))
            })?
        })
        .await
    }

    /// Buffers an `fallocate` that only extends the file. `false` if the leader has to do it.
    pub async fn extend_buffered(
        self: &Arc<Self>,
        file: &Arc<FileState>,
        offset: u64,
        len: u64,
        how: Fallocate,
    ) -> Result<bool> {
        require_size(offset, len)?;
        if !self.delegated.is_wanted() || how.keep_size || len == 0 {
            return Ok(false);
        }
        let end = offset + len;
        let is_simple = {
            let inner = file.inner.lock();
            !is_privileged(&inner) && inner.only_extends(offset, end, how.zero)
        };
        let extend = |inner: &mut Inner, time| inner.extend_delegated((offset, end), how.zero, time);
        Ok(is_simple && self.buffer_delegated(file, 1, extend).await?)
    }

    /// Runs `write`, which buffers `len` bytes, under the file's delegation. Gets that first if the file is used often
    /// enough. Returns whether the bytes are buffered.
    async fn buffer_delegated(
        self: &Arc<Self>,
        file: &Arc<FileState>,
        len: usize,
        write: impl FnOnce(&mut Inner, Timestamp) -> Option<u64>,
    ) -> Result<bool> {
        let deadline = self.deadline();
        if !may_buffer(self, &file.inner.lock()) {
            let (takes_turns, now) = (self.rights.with(|table| table.is_shared(file.inode)), Instant::now());
            let is_wanted = |delegation: &mut Delegation| {
                takes_turns && delegation.is_wanted_again(now) || delegation.is_wanted(now)
            };
            if !is_wanted(&mut file.inner.lock().delegation) || self.rights.inodes(Kind::Size).len() >= DELEGATIONS_MAX
            {
                return Ok(false);
            }
            self.rights.with(|table| table.restart_turn(file.inode, now));
            // Goes on if the caller stops waiting, so that the client never loses track of a delegation.
            let (client, wanted) = (self.clone(), file.clone());
            let requested = tokio::spawn(async move {
                if let Err(error) = client.request_delegation(&wanted).await {
                    debug!(inode = %wanted.inode, %error, "failed to get the file's delegation");
                    wanted.inner.lock().delegation.refused(Instant::now());
                }
            });
            let _ = deadline.bound("requesting the file's delegation", requested).await?;
        }
        self.buffer(file, len, deadline, |is_reserved| {
            let mut inner = file.inner.lock();
            let time = inner.write_time();
            // Under the file's lock: a return or the end of the session either comes first, or finds these bytes.
            let freed = may_buffer(self, &inner).then(|| write(&mut inner, time))??;
            self.rights.with(|table| table.used(Kind::Size, file.inode, Instant::now()));
            self.record_buffered(file, &mut inner, is_reserved);
            Some(freed)
        })
        .await
    }

    /// Reserves space for `len` bytes and runs `write`, which returns the buffer space that it has freed, or `None` if it has
    /// buffered nothing.
    async fn buffer(
        self: &Arc<Self>,
        file: &Arc<FileState>,
        len: usize,
        deadline: Deadline,
        write: impl FnOnce(bool) -> Option<u64>,
    ) -> Result<bool> {
        let is_reserved = self.reserve_space(file, len, deadline).await?;
        self.reserve(file, len, deadline).await?;
        let freed = write(is_reserved);
        self.free(freed.unwrap_or(len as u64));
        self.upload_if_due(file);
        Ok(freed.is_some())
    }

    fn record_buffered(&self, file: &Arc<FileState>, inner: &mut Inner, is_reserved: bool) {
        inner.record_write(is_reserved);
        self.list_dirty(file, inner);
    }

    fn request_delegation<'a>(self: &'a Arc<Self>, file: &'a Arc<FileState>) -> Boxed<'a, Result<()>> {
        Box::pin(async move {
            let deadline = self.deadline();
            let _shared = deadline.bound("waiting for a change of the file's size", file.resize.read()).await?;
            let _no_append = deadline.bound("waiting for an append to the file", file.appending.lock()).await?;
            let keeping = deadline.bound("waiting for a sync of the file", file.keeping.lock()).await?;
            let session = self.session(deadline).await?;
            // An append that timed out may still be committed, and move the end of the file.
            let is_unsettled = file.appends.load(Ordering::Acquire) > 0
                || keeping.journal.as_ref().is_some_and(|journal| journal.session != session.id());
            if is_unsettled || may_buffer(self, &file.inner.lock()) {
                return Ok(());
            }
            self.wait_until_reported(file.inode).await?;
            let op = Op::BeginJournal { inode: file.inode, grant: self.grant(file, true).await?, chunk: None };
            let Some(asking) = Asking::begin(self, session.id(), Kind::Size, file.inode) else { return Ok(()) };
            match self.mutate_in(&session, &ON_BEHALF_OF_GRANTS, op, deadline).await {
                Ok(OpReply::Attr(attr)) => {
                    let mut inner = file.inner.lock();
                    // Otherwise this client may know of changes to the mode or the times that the leader does not.
                    if attr.version > inner.attr.version {
                        inner.observe(&attr);
                    }
                    inner.delegation.granted();
                    debug!(inode = %file.inode, "received the file's delegation");
                    asking.granted(None);
                    Ok(())
                }
                Ok(_) => Err(unexpected_answer("BeginJournal")),
                Err(failed) => {
                    if !failed.unknown {
                        asking.refused();
                    }
                    Err(failed.error)
                }
            }
        })
    }

    /// Closes a file without waiting for its buffered appends. `false` if the caller has to commit them.
    pub(crate) fn close_delegated(&self, file: &Arc<FileState>) -> bool {
        let mark = {
            let inner = file.inner.lock();
            if !inner.delegation.has_appends() || is_privileged(&inner) {
                return false;
            }
            inner.writes.mark()
        };
        self.writes.closed.0.lock().insert(file.inode, (file.clone(), mark));
        true
    }

    /// If `op` changes a name, first commits the files that `close_delegated` has closed: a name must not survive a crash
    /// without them. Data that the datanodes do not take within the operation deadline delays only one operation.
    pub(crate) async fn commit_closed_before(self: &Arc<Self>, op: &Op) {
        if self.writes.closed.0.lock().is_empty() || Effects::of(op).touched.names.is_empty() {
            return;
        }
        let closed: Vec<_> = self.writes.closed.0.lock().values().cloned().collect();
        let deadline = Deadline::after(self.options.op_deadline);
        // An error is reported through the file.
        join_all(closed.iter().map(|(file, _)| self.flush(file, deadline))).await;
        let mut waiting = self.writes.closed.0.lock();
        for (file, mark) in closed {
            if waiting.get(&file.inode).is_some_and(|(_, last)| *last == mark) {
                waiting.remove(&file.inode);
            }
        }
    }
}

fn may_buffer(client: &Client, inner: &Inner) -> bool {
    let session = client.sessions.current().filter(|_| inner.delegation.is_buffering()).map(|session| session.id());
    session.is_some_and(|session| client.rights.with(|table| table.holds(Kind::Size, inner.attr.inode, session)))
}

pub(crate) struct SizeReturn {
    inode: InodeId,
    file: Option<Arc<FileState>>,
    /// Buffered appends have fixed offsets, so the writes up to here must be in the file before another client can append.
    buffered: Option<Mark>,
}

impl Steps for SizeReturn {
    async fn drain(client: &Arc<Client>, order: &Return) -> SizeReturn {
        let inode = order.inodes[0];
        let Some(file) = client.files.get(inode) else { return SizeReturn { inode, file: None, buffered: None } };
        let mut keeping = file.keeping.lock().await;
        let uses = client.rights.with(|table| table.usage(Kind::Size, inode, Instant::now()).uses);
        let buffered = {
            let mut inner = file.inner.lock();
            let buffered = inner.delegation.end(uses, Instant::now()).then(|| inner.writes.force());
            buffered.inspect(|mark| inner.commit_up_to(*mark))
        };
        client.kick_uploader(&file);
        if let Some(Journal { writer, records, .. }) = keeping.journal.take() {
            keeping.heat.ended(records);
            if records >= SYNCS_MIN && journal::goes_with_locks(client, inode) {
                keeping.useful_turn = Some(Instant::now());
            }
            writer.close().await;
        }
        drop(keeping);
        SizeReturn { inode, file: Some(file), buffered }
    }

    /// Commits the journaled writes and the buffered appends.
    async fn store(&self, client: &Arc<Client>, session: &Arc<Session>) -> Result<()> {
        let Some(file) = &self.file else { return Ok(()) };
        loop {
            let progress = file.progress.notified();
            let owes_journaled_writes = {
                let mut inner = file.inner.lock();
                inner.journal_ends = inner.writes.owes_journaled_writes();
                inner.journal_ends
            };
            if !owes_journaled_writes {
                client.fail_if_upload_failed(file);
                if self.buffered.is_none_or(|mark| file.inner.lock().writes.is_done(mark)) {
                    return Ok(());
                }
            }
            if client.sessions.get(session.id()).is_none() {
                return Err(session_lost());
            }
            client.commit_soon();
            let _ = tokio::time::timeout(SESSION_POLL, progress).await;
        }
    }

    async fn send(&self, client: &Arc<Client>, session: &Arc<Session>) -> Result<()> {
        client
            .mutate_in(session, &Caller::ROOT, Op::Undelegate { inodes: vec![self.inode] }, client.deadline())
            .await?;
        Ok(())
    }

    fn finish(&mut self, _: &Arc<Client>) {
        self.file.iter().for_each(|file| file.inner.lock().journal_ends = false);
    }
}

/// Whether a change of the content also removes set-ID bits or a capability, which only the leader does.
fn is_privileged(inner: &Inner) -> bool {
    inner.attr.mode & SET_ID_BITS != 0 || inner.attr.xattrs.contains(XattrKinds::CAPABILITY)
}
