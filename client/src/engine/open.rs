//! Opens and closes files, and keeps their grants valid.

pub(crate) mod cached;
mod lookup;
pub(crate) mod prefetch;
mod readers;
mod repeated;
mod scan;
pub(crate) mod tracking;

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};

use dfs_proto::msg::meta::{Answer, Op, OpenedFile, Query};
use dfs_proto::{Attr, Caller, ErrorKind, Grant, InodeId};
use parking_lot::Mutex;
use tracing::debug;

use crate::boxed::Boxed;
use crate::cluster::session::session_lost;
use crate::engine::client::Client;
use crate::engine::rights;
use crate::engine::write::journal;
use crate::error::{Error, Result, unexpected_answer};
use crate::inode::readahead::Sequential;
use crate::inode::state::FileState;
use crate::inode::write_errors::{Failures, Heard};
use crate::mode::OpenMode;
use crate::rights::delegations::Kind;

/// One open of a file.
pub(crate) struct Handle {
    pub client: Arc<Client>,
    pub file: Arc<FileState>,
    pub mode: OpenMode,
    /// The user against whose rate limit its reads and writes count.
    pub charged_uid: AtomicU32,
    /// Where this handle has been reading.
    pub sequential: Mutex<Sequential>,
    /// Lock order: the file's `inner`, then this.
    pub heard: Mutex<Heard>,
    pub changes: Changes,
}

/// Counts the calls that have changed a file through one handle, so that a close without changes waits for nothing.
#[derive(Default)]
pub(crate) struct Changes {
    made: AtomicU64,
    synced: AtomicU64,
}

impl Changes {
    /// Call it after the change.
    pub fn note(&self) {
        self.made.fetch_add(1, Ordering::AcqRel);
    }

    /// Call it before a sync, and pass the result to `synced` if that succeeds.
    pub fn count(&self) -> u64 {
        self.made.load(Ordering::Acquire)
    }

    pub fn synced(&self, count: u64) {
        self.synced.fetch_max(count, Ordering::AcqRel);
    }

    pub fn are_unsynced(&self) -> bool {
        self.count() > self.synced.load(Ordering::Acquire)
    }
}

impl Handle {
    /// The caller has attached the file.
    pub fn new(client: Arc<Client>, file: Arc<FileState>, mode: OpenMode, charged_uid: u32, heard: Heard) -> Handle {
        file.inner.lock().read_only_handles += usize::from(!mode.write);
        Handle {
            client,
            file,
            mode,
            charged_uid: charged_uid.into(),
            sequential: Mutex::default(),
            heard: Mutex::new(heard),
            changes: Changes::default(),
        }
    }

    /// The write error, if any, that the call `by` must still report to this handle.
    pub fn report(&self, by: impl FnOnce(&mut Failures, &mut Heard) -> Option<Error>) -> Result<()> {
        by(&mut self.file.inner.lock().failures, &mut self.heard.lock()).map_or(Ok(()), Err)
    }
}

fn is_short_of_quota(file: &FileState) -> bool {
    file.inner.lock().allowance.as_ref().is_some_and(|allowance| allowance.is_short())
}

impl Drop for Handle {
    fn drop(&mut self) {
        self.file.inner.lock().read_only_handles -= usize::from(!self.mode.write);
        let was_last = self.client.files.detach(&self.file);
        if self.mode.write && !was_last {
            self.client.record_presumed_writers(&[self.file.inode]);
        }
        if !was_last {
            return;
        }
        self.client.record_unreported(&self.file);
        match self.mode.write {
            true => self.client.open_files.closed_written(self.file.inode),
            false => self.client.open_files.closed(self.file.inode),
        }
        if self.mode.write && is_short_of_quota(&self.file) {
            self.client.open_files.hurry();
        }
        // Outside a runtime the process is ending, and the end of the session does the rest.
        if tokio::runtime::Handle::try_current().is_ok() {
            self.client.last_closed(&self.file);
        }
    }
}

impl Client {
    /// Opens a regular file.
    pub fn open<'a>(
        self: &'a Arc<Self>,
        caller: &'a Caller,
        inode: InodeId,
        mode: OpenMode,
    ) -> Boxed<'a, Result<Handle>> {
        Box::pin(async move {
            let leader_decides = self.delegated.unless_held(inode);
            if leader_decides.is_none() {
                let mask = mode.mask();
                if let Answer::Attr(attr) = self.query(caller, Query::Access { inode, mask }).await?
                    && let Some(handle) = self.opened_locally(caller, &attr, mode, false)?
                {
                    return Ok(handle);
                }
            }
            let before = self.tokens.before_open(self.group.leader());
            let covered = |handle: Handle| {
                self.tokens.opened(inode, before, self.group.leader());
                // All handles of an inode share their caches, also in the kernel.
                let is_current = handle.file.inner.lock().require_not_superseded();
                is_current.map(|()| handle)
            };
            let only_read = mode.read && !mode.write;
            if only_read && self.cached_opens.holds(inode) {
                // Renews the cache lease if it has expired. The open reports any error that persists.
                if let Err(error) = self.getattr(caller, inode).await
                    && error.kind.retryable()
                {
                    return Err(error);
                }
            }
            if only_read && let Some(handle) = self.open_from_ahead(caller, inode, mode) {
                return covered(handle);
            }
            if mode.write
                && leader_decides.is_some()
                && let Some(handle) = self.repeat_open(caller, inode, mode)
            {
                return covered(handle);
            }
            let sent = self.sending_open(inode, before).filter(|_| mode.write);
            let (_opening, OpenedFile { attr, grant, front }) = match only_read {
                true => (self.opening(inode).await, self.open_with_next(caller, inode).await?),
                false => self.open_at_leader(caller, inode, mode, || self.opening(inode)).await?,
            };
            if let Some(sent) = sent {
                self.keep_for_repeating(sent, caller, &attr, &grant);
            }
            let handle = self.opened(caller, &attr, &grant, mode);
            self.learn_front(&handle.file, front);
            covered(handle)
        })
    }

    /// Waits while the file's tree is paused for a move. The result of `guard` lives only during an attempt, so that the
    /// client can report an earlier close of the file in between.
    async fn open_at_leader<G: Future>(
        self: &Arc<Self>,
        caller: &Caller,
        inode: InodeId,
        mode: OpenMode,
        guard: impl Fn() -> G,
    ) -> Result<(G::Output, OpenedFile)> {
        const POLL: std::time::Duration = std::time::Duration::from_millis(100);
        let deadline = self.deadline();
        loop {
            let guard = guard().await;
            match self.query(caller, Query::Open { inode, read: mode.read, write: mode.write }).await {
                Ok(Answer::Opened(opened)) => return Ok((guard, opened)),
                Ok(_) => return Err(unexpected_answer("Open")),
                Err(error) if error.kind == ErrorKind::WouldBlock => drop(guard),
                Err(error) => return Err(error),
            }
            deadline.bound("waiting for the move of a tree", tokio::time::sleep(POLL)).await?;
        }
    }

    /// A handle on a file that the namenode has just opened for this client.
    pub fn opened(self: &Arc<Self>, caller: &Caller, attr: &Attr, grant: &Grant, mode: OpenMode) -> Handle {
        self.handle(caller, self.files.attach(attr, caller, grant), mode)
    }

    /// A handle on a file in a delegated directory, which the caller may open or has just `made`. `None` if the file is
    /// no longer delegated.
    pub fn opened_locally(
        self: &Arc<Self>,
        caller: &Caller,
        attr: &Attr,
        mode: OpenMode,
        made: bool,
    ) -> Result<Option<Handle>> {
        let caller = &*self.key.caller(caller);
        let mask = if made { 0 } else { mode.mask() };
        // From here on, a task that returns the file's directory or changes its mode reports the file as open.
        let attach = || self.files.attach_unproven(attr, caller, mode);
        let file = self.delegated.while_accessible(caller, attr.inode, mask, attach)?;
        Ok(file.map(|file| self.handle(caller, file, mode)))
    }

    fn handle(self: &Arc<Self>, caller: &Caller, file: Arc<FileState>, mode: OpenMode) -> Handle {
        let heard = file.inner.lock().failures.heard();
        Handle::new(self.clone(), file, mode, caller.uid, heard)
    }

    /// Checks that the range may be read. That needs a grant, unless the file is in a delegated directory and buffered
    /// writes cover the whole range.
    pub async fn require_readable(self: &Arc<Self>, file: &FileState, offset: u64, len: usize) -> Result<()> {
        // Take the two locks one after the other, as in `require_writable`.
        let here = {
            let inner = file.inner.lock();
            inner.is_readable() && inner.has_written(offset, inner.end_of_read(offset, len))
        };
        if here && self.delegated.holds(file.inode) {
            return Ok(());
        }
        self.grant(file, false).await.map(|_| ())
    }

    /// Checks that the file may be written. That needs a grant, but a file in a delegated directory needs it only for
    /// the commit.
    pub async fn require_writable(self: &Arc<Self>, file: &FileState) -> Result<()> {
        // Take the two locks one after the other, because a task that holds the lock of the delegated directories
        // examines open files.
        let writable = file.inner.lock().is_writable();
        if writable && self.delegated.holds(file.inode) {
            return Ok(());
        }
        self.grant(file, true).await.map(|_| ())
    }

    /// A grant of the current session. After a session has expired, the client reopens the file to get one.
    pub fn grant<'a>(self: &'a Arc<Self>, file: &'a FileState, write: bool) -> Boxed<'a, Result<Grant>> {
        Box::pin(async move {
            crate::engine::delegated::syncs::await_content(self, file.inode, self.deadline()).await?;
            file.inner.lock().require_not_superseded()?;
            let known = || self.sessions.current().and_then(|session| file.inner.lock().grant(write, session.id()));
            if let Some(grant) = known() {
                return Ok(grant);
            }
            // The grant may come with the reply to the queued changes.
            self.wait_until_reported(file.inode).await?;
            if let Some(grant) = known() {
                return Ok(grant);
            }
            let caller = {
                let mut inner = file.inner.lock();
                inner.reopener(write).map(|root| if self.key.lacks_root() { inner.opener(write) } else { root })
            };
            let caller = caller.ok_or_else(|| {
                let access = if write { "writing" } else { "reading" };
                Error::new(ErrorKind::InvalidArgument, format!("the file is not open for {access}"))
            })?;
            if !write
                && let Some(session) = self.sessions.current()
                && let Some(grant) = self.grant_from_ahead(file, &caller, session.id())
            {
                return Ok(grant);
            }
            debug!(inode = %file.inode, write, "requesting a new grant for an open file");
            let OpenedFile { attr, grant, front } = match write {
                false => self.open_with_next(&caller, file.inode).await?,
                true => self.open_at_leader(&caller, file.inode, OpenMode::WRITE, || std::future::ready(())).await?.1,
            };
            let mut inner = file.inner.lock();
            if write && inner.leased_in.is_some_and(|session| session != grant.session) {
                return Err(session_lost());
            }
            inner.observe(&attr);
            inner.require_not_superseded()?;
            inner.take_grant(&caller, &grant);
            drop(inner);
            self.learn_front(file, front);
            Ok(grant)
        })
    }

    /// The attributes as this client's applications see them, including the changes that the namenode lacks.
    pub fn merged(&self, attr: Attr) -> Attr {
        self.files.merge(self.delegated.current(attr))
    }

    /// The inode has lost its last name while open here.
    pub async fn lost_its_name(self: &Arc<Self>, inode: InodeId) {
        let Some(file) = self.files.get(inode) else { return };
        let still_open = {
            let mut inner = file.inner.lock();
            inner.nameless = true;
            inner.handles > 0
        };
        if !still_open {
            Box::pin(self.close_nameless(&file)).await;
        }
    }

    /// Starts a task only if something has to wait, because waking a thread costs more than the rest of a close.
    fn last_closed(self: &Arc<Self>, file: &Arc<FileState>) {
        let (is_log, is_nameless) = {
            let inner = file.inner.lock();
            (inner.delegation.has_appends(), inner.nameless)
        };
        let is_in_turn = journal::goes_with_locks(self, file.inode);
        if (is_log || is_in_turn && journal::is_journaled(self, file.inode)) && !is_nameless {
            // It will probably be opened again. Timers commit its data, close its chunk and return its delegation.
            return;
        }
        rights::give_up(self, Kind::Size, file.inode);
        if self.delegated.has_journal()
            && !is_in_turn
            && let Ok(mut keeping) = file.keeping.try_lock()
        {
            // The session's journal suits a file that is opened for each sync.
            keeping.heat.restart();
        }
        let (client, file) = (self.clone(), file.clone());
        if is_nameless {
            tokio::spawn(async move {
                let _permit = client.open_files.removed_closes.0.acquire().await;
                // Boxed, so that the tasks that wait are small.
                Box::pin(client.close_nameless(&file)).await;
            });
            return;
        }
        file.inner.lock().writes.handle_stream_closed();
        if !self.delegated.holds(file.inode) {
            self.start_writeback(&file);
        }
        if file.stream.is_in_use(&file) {
            tokio::spawn(async move { file.stream.close_when_uploaded(&file).await });
        }
    }

    async fn close_nameless(self: &Arc<Self>, file: &Arc<FileState>) {
        if self.delegated.holds(file.inode) {
            // The client decides the release locally and at once. Until then, a caller that has just looked the file up
            // may open and read it.
            let Some(_releasing) = self.releasing(file.inode).await else { return };
            self.release(file).await;
            if self.files.is_open(file.inode) {
                // A caller has opened the file in time, so its close releases the file.
                file.inner.lock().nameless = true;
                return;
            }
        } else {
            // Another client may have the file open. The file reports an error to its next user, if it has one.
            let _ = self.end_journal(file, self.deadline()).await;
            let _ = self.flush(file, self.deadline()).await;
        }
        // If a program has opened it meanwhile, its close leads here again.
        let Some(_releasing) = self.releasing(file.inode).await else { return };
        self.discard_removed(file);
        file.stream.close().await;
        self.release(file).await;
        self.files.forget(file.inode);
    }

    async fn release(self: &Arc<Self>, file: &FileState) {
        if !std::mem::take(&mut file.inner.lock().nameless) {
            return;
        }
        if let Err(error) = self.mutate(&Caller::ROOT, Op::Release { inodes: vec![file.inode] }).await {
            // The end of the session releases it.
            debug!(inode = %file.inode, %error, "failed to release a removed file");
        } else if is_short_of_quota(file) {
            self.delegated.report_soon();
        }
    }
}
