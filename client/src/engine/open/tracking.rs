//! Keeps the leader informed of this client's open files. The leader records opens itself. The client reports closes
//! later in batches, and all open files when a new leader asks.

use std::collections::{BTreeSet, HashMap};
use std::sync::{Arc, Weak};
use std::time::Duration;

use dfs_proto::InodeId;
use dfs_proto::limits::OPENS_PAGE_MAX;
use dfs_proto::msg::requests::MetaRequest;
use parking_lot::Mutex;
use tokio::sync::{Notify, Semaphore};
use tokio::time::Instant;
use tracing::debug;

use super::readers::Readers;
use super::repeated::RepeatedOpens;
use crate::boxed::Boxed;
use crate::cluster::leader::ATTEMPT;
use crate::cluster::session::Session;
use crate::deadline::Deadline;
use crate::engine::client::Client;
use crate::error::Result;

/// How long the client collects closed inodes for one report. The deletion of a file that is unlinked meanwhile is
/// delayed by as much.
const COLLECT: Duration = Duration::from_millis(500);

#[derive(Default)]
pub(crate) struct OpenFiles {
    inodes: Mutex<Inodes>,
    /// Notified when a file is closed.
    closed: Notify,
    /// A file was closed under a quota with little left, which its removal by another client may have to free.
    urgent: Notify,
    /// Notified when a report of closed inodes is answered, or a release has ended.
    reported: Notify,
    /// Notified when the last open of an inode that was in flight has ended.
    opens_ended: Notify,
    /// Allows one report at a time, so that an inode is not reported as closed after it has been reopened.
    pub reporting: tokio::sync::Mutex<()>,
    pub(super) readers: Readers,
    pub(super) repeated: RepeatedOpens,
    pub(super) removed_closes: RemovedCloses,
}

/// Limits the removed files that are being closed at once. A process can close thousands without waiting for any, and
/// their requests must leave streams of the connection for other requests and for the session's renewal.
pub(super) struct RemovedCloses(pub Semaphore);

impl Default for RemovedCloses {
    fn default() -> RemovedCloses {
        RemovedCloses(Semaphore::new(64))
    }
}

#[derive(Default)]
struct Inodes {
    /// The number of opens in flight for each inode.
    opening: HashMap<InodeId, usize>,
    /// The inodes that have no handle left, and that the leader still counts as open.
    closed: BTreeSet<InodeId>,
    /// The inodes in the report in flight.
    reporting: BTreeSet<InodeId>,
    /// The reports of closed files and the announcements of open ones that have begun.
    reports: u64,
    /// An entry for each [`Releasing`].
    releasing: Vec<InodeId>,
    /// One of `closed` was open for writing, so the leader lets no other session cache its attributes.
    has_written: bool,
}

/// While it lives, the inode counts as open.
pub(crate) struct Opening {
    client: Arc<Client>,
    pub inode: InodeId,
}

impl Drop for Opening {
    fn drop(&mut self) {
        let open_files = &self.client.open_files;
        let mut inodes = open_files.inodes.lock();
        if let Some(count) = inodes.opening.get_mut(&self.inode) {
            *count -= 1;
            if *count == 0 {
                inodes.opening.remove(&self.inode);
                open_files.opens_ended.notify_waiters();
            }
        }
        drop(inodes);
        // The leader may have recorded the open even though no handle resulted.
        if !self.client.holds(self.inode) {
            open_files.closed(self.inode);
        }
    }
}

/// While it lives, opens of a removed file wait. The leader would answer them, and then delete the file with its release.
pub(crate) struct Releasing {
    open_files: Arc<OpenFiles>,
    pub inode: InodeId,
}

impl Drop for Releasing {
    fn drop(&mut self) {
        let releasing = &mut self.open_files.inodes.lock().releasing;
        if let Some(at) = releasing.iter().position(|inode| *inode == self.inode) {
            releasing.swap_remove(at);
        }
        self.open_files.reported.notify_waiters();
    }
}

impl OpenFiles {
    /// Whether an open is in flight.
    pub fn is_opening(&self, inode: InodeId) -> bool {
        self.inodes.lock().opening.contains_key(&inode)
    }

    /// Whether the inode is closed and the leader may not know that yet.
    pub fn is_unreported(&self, inode: InodeId) -> bool {
        let inodes = self.inodes.lock();
        inodes.closed.contains(&inode) || inodes.reporting.contains(&inode)
    }

    /// The inodes that the leader may regard as open although they have no handle.
    pub fn unsettled(&self) -> Vec<InodeId> {
        let inodes = self.inodes.lock();
        inodes.closed.iter().chain(&inodes.reporting).chain(inodes.opening.keys()).copied().collect()
    }

    /// A number that changes with each report or announcement. `None` while a report of closed files is in flight.
    pub(super) fn finished_reports(&self) -> Option<u64> {
        let inodes = self.inodes.lock();
        inodes.reporting.is_empty().then_some(inodes.reports)
    }

    /// Starts the collection period of the next report.
    pub(super) fn schedule_report(&self) {
        self.closed.notify_one();
    }

    /// Reports the closed files without collecting more.
    pub fn hurry(&self) {
        self.urgent.notify_one();
    }

    /// Called before a rename, which often publishes a file that was just written. Its readers then need no recall.
    pub fn hurry_if_written(&self) {
        if std::mem::take(&mut self.inodes.lock().has_written) {
            self.hurry();
        }
    }

    /// As `closed`, if the handle was open for writing.
    pub fn closed_written(&self, inode: InodeId) {
        self.inodes.lock().has_written = true;
        self.closed(inode);
    }

    /// The last handle is closed.
    pub fn closed(&self, inode: InodeId) {
        self.inodes.lock().closed.insert(inode);
        self.closed.notify_one();
    }
}

impl Client {
    /// Returns a guard to hold from before an open is sent until its handle exists. Waits while a report of the inode's
    /// close is in flight.
    pub(crate) async fn opening(self: &Arc<Self>, inode: InodeId) -> Opening {
        loop {
            let reported = self.open_files.reported.notified();
            if let Some(opening) = self.try_opening(inode) {
                return opening;
            }
            reported.await;
        }
    }

    /// As `opening`, if there is nothing to wait for.
    pub(crate) fn try_opening(self: &Arc<Self>, inode: InodeId) -> Option<Opening> {
        let mut inodes = self.open_files.inodes.lock();
        if inodes.reporting.contains(&inode) || inodes.releasing.contains(&inode) {
            return None;
        }
        *inodes.opening.entry(inode).or_default() += 1;
        Some(Opening { client: self.clone(), inode })
    }

    /// Waits for the opens of a removed file that are under way, each of which has a deadline. `None` if the file is open.
    pub(crate) async fn releasing(&self, inode: InodeId) -> Option<Releasing> {
        loop {
            let ended = self.open_files.opens_ended.notified();
            {
                let mut inodes = self.open_files.inodes.lock();
                if self.files.is_open(inode) {
                    return None;
                }
                if !inodes.opening.contains_key(&inode) {
                    inodes.releasing.push(inode);
                    return Some(Releasing { open_files: self.open_files.clone(), inode });
                }
            }
            ended.await;
        }
    }

    /// Whether the inode has a handle, or a prefetched or cached open.
    pub(crate) fn holds(&self, inode: InodeId) -> bool {
        self.ahead.holds(inode) || self.cached_opens.holds(inode) || self.files.is_open(inode)
    }

    /// Whether the leader may count the inode as open in this session.
    pub(crate) fn is_open_at_leader(&self, inode: InodeId) -> bool {
        self.open_files.is_opening(inode) || self.holds(inode) || self.open_files.is_unreported(inode)
    }

    /// Starts the task that reports closed files. Must be called within a tokio runtime.
    pub(crate) fn start_reporting(self: &Arc<Self>) {
        self.spawn(report(Arc::downgrade(self)));
    }

    /// Tells the leader which files are closed. It runs as a task, because opens wait until it has ended.
    pub(crate) async fn report_closed_now(self: &Arc<Self>) {
        let client = self.clone();
        let _ = tokio::spawn(async move { client.report_closed().await }).await;
    }

    fn report_closed(self: &Arc<Self>) -> Boxed<'_, ()> {
        Box::pin(async move {
            let Some(session) = self.sessions.current() else { return };
            let _alone = self.open_files.reporting.lock().await;
            loop {
                let page = self.take_closed();
                if page.is_empty() {
                    return;
                }
                let request = MetaRequest::Closed { session: session.id(), inodes: page.clone() };
                let reported = self.group.call(&request, ATTEMPT, Deadline::after(ATTEMPT)).await;
                for file in page.iter().filter_map(|inode| self.files.get(*inode)) {
                    file.inner.lock().reported_no_writer = Some(Instant::now());
                }
                // The leader has left these in the cache while other mounts could write them.
                self.tokens.closed(&page).into_iter().for_each(|inode| self.cache.forget(inode));
                self.open_files.inodes.lock().reporting.clear();
                self.open_files.reported.notify_waiters();
                if let Err(failed) = reported {
                    // The next report includes these again, and a new leader asks for all open files anyway.
                    debug!(error = %failed.error, "failed to report closed files to the leader");
                    self.open_files.inodes.lock().closed.extend(page);
                    return;
                }
                // An open by name can cross the report, because the client learns its inode only from the reply.
                let again: Vec<_> = page.into_iter().filter(|inode| self.holds(*inode)).collect();
                if !again.is_empty() {
                    let request = MetaRequest::Announce { session: session.id(), inodes: again.clone(), last: false };
                    if let Err(failed) = self.group.call(&request, ATTEMPT, Deadline::after(ATTEMPT)).await {
                        debug!(error = %failed.error, "failed to report reopened files to the leader");
                    }
                    self.record_presumed_writers(&again);
                }
            }
        })
    }

    /// Takes a page of closed inodes, whose opens wait from now on. It leaves out reopened files. It also leaves out
    /// files with unsent changes, because the report makes the leader delete an unlinked file.
    fn take_closed(&self) -> Vec<InodeId> {
        let mut inodes = self.open_files.inodes.lock();
        let (mut page, mut later, mut reopened) = (Vec::new(), Vec::new(), Vec::new());
        while page.len() < OPENS_PAGE_MAX
            && let Some(inode) = inodes.closed.pop_first()
        {
            if inodes.opening.contains_key(&inode) || self.holds(inode) {
                reopened.push(inode);
                continue;
            }
            // The report ends the file's tokens, which its buffered writes still need.
            let is_needed = self.delegated.keeps(inode) || self.writes.dirty_file(inode).is_some();
            if is_needed { later.push(inode) } else { page.push(inode) }
        }
        inodes.has_written &= !later.is_empty();
        if !later.is_empty() {
            inodes.closed.extend(later);
            self.open_files.closed.notify_one();
        }
        inodes.reporting = page.iter().copied().collect();
        inodes.reports += u64::from(!page.is_empty());
        drop(inodes);
        reopened.retain(|inode| self.files.get(*inode).is_none_or(|file| file.inner.lock().is_writable()));
        self.record_presumed_writers(&reopened);
        page
    }

    /// Reports all open files to a new leader.
    pub(crate) fn announce<'a>(self: &'a Arc<Self>, session: &'a Session) -> Boxed<'a, Result<()>> {
        Box::pin(async move {
            let _alone = self.open_files.reporting.lock().await;
            self.open_files.inodes.lock().reports += 1;
            // Read these before the handles, into which another task may be turning them.
            let mut open = [self.ahead.inodes(), self.cached_opens.inodes()].concat();
            open.extend(self.files.open_inodes());
            {
                let inodes = self.open_files.inodes.lock();
                open.extend(inodes.opening.keys());
                // The leader would otherwise delete an unlinked file before its queued changes arrive, and then refuse
                // those and all later ones.
                open.extend(inodes.closed.iter().filter(|inode| self.delegated.keeps(**inode)));
            }
            open.extend(self.delegated.replaced());
            open.sort_unstable();
            open.dedup();
            let mut pages = open.chunks(OPENS_PAGE_MAX).peekable();
            loop {
                let inodes = pages.next().unwrap_or_default().to_vec();
                let last = pages.peek().is_none();
                let request = MetaRequest::Announce { session: session.id(), inodes, last };
                self.group.call(&request, ATTEMPT, Deadline::after(ATTEMPT)).await?;
                if last {
                    self.record_presumed_writers(&open);
                    return Ok(());
                }
            }
        })
    }
}

async fn report(client: Weak<Client>) {
    loop {
        let Some(open_files) = client.upgrade().map(|client| client.open_files.clone()) else { return };
        open_files.closed.notified().await;
        let _ = tokio::time::timeout(COLLECT, open_files.urgent.notified()).await;
        let Some(client) = client.upgrade() else { return };
        client.report_closed().await;
        client.report_noted_readers();
    }
}
