//! Tells the leader which of its presumed writers only read, so that they do not delay the move of a tree. The leader
//! presumes a writer from an announcement or an open for writing until the file's last close. `CONSISTENCY.md`, section 20.5.

use std::collections::BTreeSet;
use std::sync::Arc;

use dfs_proto::limits::{OPENS_PAGE_MAX, OPENS_PER_SESSION_MAX};
use dfs_proto::msg::migration::{MigrationReply, MigrationRequest};
use dfs_proto::{Caller, InodeId, SessionId};
use parking_lot::Mutex;
use tokio::time::Instant;
use tracing::debug;

use super::Handle;
use crate::cluster::leader::ATTEMPT;
use crate::deadline::Deadline;
use crate::engine::client::Client;
use crate::error::{Result, unexpected_answer};

#[derive(Default)]
pub(crate) struct Readers {
    /// The files to report unasked, because the client has no stream on which the leader could ask.
    unreported: Mutex<BTreeSet<InodeId>>,
    reporting: tokio::sync::Mutex<()>,
}

impl Client {
    /// Notes that the leader may wrongly presume a writer of these files.
    pub(crate) fn record_presumed_writers(&self, inodes: &[InodeId]) {
        if !inodes.is_empty() && !self.cache.takes_inquiries() {
            self.open_files.readers.unreported.lock().extend(inodes);
            self.open_files.schedule_report();
        }
    }

    /// Starts a report if one of the noted files is open only for reading.
    pub(crate) fn report_noted_readers(self: &Arc<Self>) {
        let noted = std::mem::take(&mut *self.open_files.readers.unreported.lock());
        let (busy, mut readers): (Vec<_>, Vec<_>) = noted.into_iter().partition(|inode| self.is_changing(*inode));
        self.record_presumed_writers(&busy);
        readers.retain(|inode| self.files.get(*inode).is_some_and(|file| file.inner.lock().is_only_read()));
        if let Some(session) = self.sessions.current().filter(|_| !readers.is_empty()) {
            self.report_readers_soon(session.id(), readers);
        }
    }

    /// Reports all readers in the background. After a failure, the session's next renewal tries again for the `noted` files.
    pub(crate) fn report_readers_soon(self: &Arc<Self>, session: SessionId, noted: Vec<InodeId>) {
        let client = self.clone();
        self.spawn(async move {
            let readers = &client.open_files.readers;
            let Ok(_alone) = readers.reporting.try_lock() else { return client.record_presumed_writers(&noted) };
            if let Err(error) = client.report_readers(session).await {
                debug!(%error, "failed to report the files that are open only for reading");
                readers.unreported.lock().extend(noted);
            }
        });
    }

    async fn report_readers(&self, session: SessionId) -> Result<()> {
        let mut after = None;
        for _ in 0..OPENS_PER_SESSION_MAX.div_ceil(OPENS_PAGE_MAX) {
            let request = MigrationRequest::ListWriters { session, after };
            let reply = self.group.call(&request, ATTEMPT, Deadline::after(ATTEMPT)).await?;
            let MigrationReply::Writers { version, mut inodes } = reply else {
                return Err(unexpected_answer("ListWriters"));
            };
            after = inodes.get(OPENS_PAGE_MAX - 1).copied();
            inodes.retain(|inode| self.mark_if_only_read(*inode));
            if !inodes.is_empty() {
                let request = MigrationRequest::ReportReaders { session, version, inodes };
                self.group.call(&request, ATTEMPT, Deadline::after(ATTEMPT)).await?;
            }
            if after.is_none() {
                break;
            }
        }
        Ok(())
    }

    /// Whether the file is being opened, or has changes that the leader lacks.
    fn is_changing(&self, inode: InodeId) -> bool {
        self.open_files.is_opening(inode)
            || self.delegated.keeps(inode)
            || self.files.get(inode).is_some_and(|file| !file.inner.lock().writes.is_empty())
    }

    /// An open counts as under way until it has its handle, so the order of these checks misses none.
    fn mark_if_only_read(&self, inode: InodeId) -> bool {
        if self.is_changing(inode) {
            self.record_presumed_writers(&[inode]);
            return false;
        }
        let Some(file) = self.files.get(inode) else { return false };
        let mut inner = file.inner.lock();
        let is_only_read = inner.is_only_read();
        if is_only_read {
            inner.reported_no_writer = Some(Instant::now());
        }
        is_only_read
    }

    /// Repeats an open by name that `began` before the client reported the file as closed or as only read. The client
    /// could not hold that report back, because it learns the inode only from the reply.
    pub(crate) async fn confirm_writer(
        self: &Arc<Self>,
        caller: &Caller,
        handle: &Handle,
        began: Instant,
    ) -> Result<()> {
        let reported = handle.file.inner.lock().reported_no_writer;
        if handle.mode.write && reported.is_some_and(|reported| reported >= began) {
            self.open(caller, handle.file.inode, handle.mode).await?;
        }
        Ok(())
    }
}
