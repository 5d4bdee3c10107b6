//! Records acknowledged changes that the client could not store, until the programs and an administrator know of them.
//! See `namenode/CONSISTENCY.md`, section 6.6.
//!
//! `paths` names the files, and `folder` keeps their data on the local disk. `expiry` takes the pending changes of an
//! expired session, `order` places their data among their steps, and `replay` stores them. `kept` leaves them to the next
//! mount if this one ends first. `restart` carries the losses over to the next process of a mount, and
//! `activity` tells the leader whether anything is pending.

pub(crate) mod activity;
mod expiry;
mod folder;
mod kept;
mod known;
mod order;
mod paths;
mod replay;
mod restart;
mod sync_errors;

use std::collections::{HashMap, HashSet};
use std::path::PathBuf;
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use bytes::Bytes;
use dfs_proto::msg::meta::Op;
use dfs_proto::msg::requests::{MetaReply, MetaRequest};
use dfs_proto::msg::write_behind::LossReport;
use dfs_proto::{Attr, Caller, ErrorKind, InodeId, Name, Timestamp};
use parking_lot::{Mutex, ReentrantMutex};
use tokio::sync::watch;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tracing::{debug, error, warn};

use crate::deadline::Deadline;
use crate::engine::client::Client;
use crate::engine::delegated::Unsent;
use crate::engine::locks::reclaim::LockOwners;
use crate::error::{Error, Result, expect_reply};
use crate::inode::state::FileState;
use crate::inode::write_errors::Failures;
use crate::recorder::{Fact, Recorded, Recorder};
use folder::Folder;
use paths::Paths;
pub(crate) use restart::SavedLosses;

/// How long a report waits for the leader, and how often the client repeats it to learn of an acknowledgement.
const REPORT: Duration = Duration::from_secs(3);

/// What the client needs to know about the mount that it serves.
pub struct MountInfo {
    /// The directory at the top of the mount.
    pub root: InodeId,
    /// The log names files by their paths below this directory.
    pub mountpoint: PathBuf,
    /// The local directory in which the client creates its recovery folder.
    pub recovery: Option<PathBuf>,
    /// Without them, the client does not reclaim the locks of an expired session.
    pub lock_owners: Option<Weak<dyn LockOwners>>,
}

/// The clients of all metadata groups share it.
pub(crate) struct Mount {
    clients: Mutex<Vec<Weak<Client>>>,
    mountpoint: PathBuf,
    paths: Mutex<Paths>,
    folder: Arc<Folder>,
    /// The recovery folders with kept changes that this mount has replayed, or cannot replay.
    examined: Mutex<HashSet<PathBuf>>,
    lock_owners: Option<Weak<dyn LockOwners>>,
}

impl Mount {
    pub fn new(MountInfo { root, mountpoint, recovery, lock_owners }: MountInfo) -> Arc<Mount> {
        let (paths, folder) = (Mutex::new(Paths::new(root, &mountpoint)), Arc::new(Folder::new(recovery)));
        Arc::new(Mount {
            clients: Mutex::default(),
            mountpoint,
            paths,
            folder,
            examined: Mutex::default(),
            lock_owners,
        })
    }

    pub fn add(self: &Arc<Self>, client: &Arc<Client>) {
        client.losses.tally.lock().mount = rand::random();
        client.losses.mount.get_or_init(|| self.clone());
        self.clients.lock().push(Arc::downgrade(client));
    }

    fn clients(&self) -> Vec<Arc<Client>> {
        self.clients.lock().iter().filter_map(Weak::upgrade).collect()
    }
}

#[derive(Default)]
pub(crate) struct Losses {
    mount: OnceLock<Arc<Mount>>,
    /// Held from the moment at which changes are dropped until their loss or their replay is recorded. Taken before any
    /// other lock.
    pub dropping: ReentrantMutex<()>,
    tally: Mutex<Tally>,
    /// The number of replays in progress. Each change that they finish also wakes the receivers.
    replays: watch::Sender<usize>,
    /// The process is about to end, so replays record their changes as lost.
    abandoned: CancellationToken,
    pub recorder: Recorder,
    pub activity: activity::Activity,
}

#[derive(Default)]
struct Tally {
    /// The ID under which the leader knows these losses.
    mount: u64,
    recorded: Option<Recorded>,
    /// What `store_all` reports.
    failures: Failures,
    /// When this process learned of the last one.
    last_at: Option<Instant>,
    /// How many of them an administrator has acknowledged.
    acknowledged: u64,
    /// How many of them the leader has recorded.
    confirmed: u64,
    /// The count in the last report to the leader, and its time.
    reported: Option<(u64, Instant)>,
    /// What the next sync of each inode reports, until all losses are acknowledged.
    sync_errors: HashMap<InodeId, (Error, Option<Recorded>)>,
}

/// The uncommitted data of a file, taken out of the write buffer.
pub(crate) struct Unsaved {
    file: Arc<FileState>,
    /// By file offset.
    pieces: Vec<(u64, Bytes)>,
    /// The offsets of the pieces that the leader may have committed.
    in_doubt: Vec<u64>,
    /// The mtimes of the commit and the journal records that the leader may have applied.
    sent_times: Vec<Timestamp>,
    /// The file's size with the pieces.
    size_bytes: u64,
    /// The attributes under which the pieces were written, and without them.
    attr: Attr,
    /// The user who opens the file again if the key cannot act as root.
    opener: Caller,
    mtime: Option<Timestamp>,
    is_open: bool,
    /// A `close` has returned without waiting for the data.
    is_closed: bool,
    /// The file has no name any more.
    is_removed: bool,
    /// The directory and the name under which the mount last saw the file.
    entry: Option<(InodeId, Name)>,
    /// The index of the step that must not be replayed before this data. `None` if the data follows all steps.
    before_step: Option<usize>,
    _recorded: Option<Recorded>,
}

impl Losses {
    /// The mount's top has moved to another metadata group.
    pub fn set_root(&self, root: InodeId) {
        if let Some(mount) = self.mount.get() {
            mount.paths.lock().root = root;
        }
    }

    pub fn is_mount(&self) -> bool {
        self.mount.get().is_some()
    }

    pub fn lock_owners(&self) -> Option<Arc<dyn LockOwners>> {
        self.mount.get()?.lock_owners.as_ref()?.upgrade()
    }

    pub fn path(&self, inode: InodeId) -> String {
        self.mount.get().map_or_else(|| format!("inode {inode}"), |mount| mount.paths.lock().of(inode))
    }

    /// A change as the log shows it; `None` for a step that changes nothing that a program sees.
    fn describe(&self, op: &Op) -> Option<String> {
        let entry = |parent: &InodeId, name: &Name| format!("{}/{name}", self.path(*parent));
        Some(match op {
            Op::MakeMasked { parent, name, .. } | Op::Link { parent, name, .. } => {
                format!("the creation of {}", entry(parent, name))
            }
            Op::Unlink { parent, name, .. } | Op::Rmdir { parent, name } => {
                format!("the removal of {}", entry(parent, name))
            }
            Op::Rename { from_parent, from_name, to_parent, to_name, .. } => {
                format!("the rename of {} to {}", entry(from_parent, from_name), entry(to_parent, to_name))
            }
            Op::SetAttr { inode, .. } | Op::SetXattr { inode, .. } | Op::RemoveXattr { inode, .. } => {
                format!("a change of the attributes of {}", self.path(*inode))
            }
            _ => return None,
        })
    }

    /// Logs and counts one lost change, and returns the error that reports it.
    fn record(&self, what: &str, cause: &Error) -> Error {
        error!(%cause, "lost {what}");
        let error = cause.clone().context(format!("lost {what}"));
        self.change_tally(|tally| tally.failures.note(error.clone()));
        error
    }

    fn change_tally(&self, change: impl FnOnce(&mut Tally)) {
        let mut tally = self.tally.lock();
        let before = tally.failures.count();
        change(&mut tally);
        let (mount, lost, acknowledged) = (tally.mount, tally.failures.count(), tally.acknowledged);
        if lost > before {
            tally.last_at = Some(Instant::now());
        }
        let fact = Fact::Losses { mount, lost, acknowledged };
        tally.recorded = if lost > acknowledged { self.recorder.record(fact) } else { None };
        if lost == acknowledged {
            tally.sync_errors.clear();
        }
    }

    /// Makes the file's descriptors fail after a crash, if it has any.
    pub fn record_write_error(&self, file: &FileState) {
        let mut inner = file.inner.lock();
        if inner.handles > 0 {
            inner.recorded_error = self.recorder.record(Fact::WriteError(file.inode));
        }
    }
}

impl Client {
    /// `name` in `parent` leads to this inode.
    pub(crate) fn record_name(&self, parent: InodeId, name: &Name, attr: &Attr) {
        let Some(mount) = self.losses.mount.get() else { return };
        if mount.paths.lock().note(parent, name, attr) {
            let mut in_use = Vec::new();
            for client in mount.clients() {
                in_use.extend(client.files.open_inodes());
                in_use.extend(client.writes.dirty_files().iter().map(|file| file.inode));
            }
            mount.paths.lock().evict(&in_use);
        }
    }

    pub(crate) fn record_rename(&self, from: (InodeId, &Name), to: (InodeId, &Name), exchanges: bool) {
        let Some(mount) = self.losses.mount.get() else { return };
        let known = [self.delegated.target_of(to.0, to.1), self.delegated.target_of(from.0, from.1)];
        mount.paths.lock().renamed(from, to, exchanges, known);
    }

    /// Empties the file's write buffer.
    pub(crate) fn take_unsaved(&self, file: &Arc<FileState>) -> Unsaved {
        let entry = self.losses.mount.get().and_then(|mount| mount.paths.lock().place(file.inode).cloned());
        let inner = file.inner.lock();
        let unsaved = Unsaved {
            file: file.clone(),
            pieces: inner.writes.overlay(0, u64::MAX),
            in_doubt: inner.writes.in_doubt(),
            sent_times: inner.writes.sent_times().to_vec(),
            size_bytes: inner.merged_attr().size_bytes,
            attr: inner.attr.clone(),
            opener: inner.opener(true),
            mtime: inner.writes.mtime(),
            is_open: inner.handles > 0,
            is_closed: inner.is_closed(),
            is_removed: inner.nameless || inner.removed,
            entry,
            before_step: None,
            _recorded: inner.recorded_data.clone(),
        };
        self.discard_locked(file, inner);
        unsaved
    }

    /// The data will not be stored. The caller has told the file's descriptors.
    pub(crate) fn data_lost(&self, unsaved: Unsaved, cause: &Error) {
        self.losses.record_write_error(&unsaved.file);
        let path = self.losses.path(unsaved.file.inode);
        let matters = !unsaved.pieces.is_empty() && !unsaved.is_removed;
        let mount = self.losses.mount.get();
        if !matters || !unsaved.is_closed && mount.is_none() || !self.delegated.is_wanted() && mount.is_none() {
            return warn!(%path, %cause, "written data was lost");
        }
        if !unsaved.is_closed && cause.kind == ErrorKind::NoSpace {
            // This is how a full cluster refuses a write, provided that the program gets the error.
            unsaved.file.inner.lock().unreported = Some(cause.clone());
            return warn!(%path, %cause, "written data was lost");
        }
        let error = self.losses.record(&format!("data written to {path}"), cause);
        if unsaved.is_closed {
            self.delegated.fail_next_sync(error);
        }
        if let Some(mount) = mount {
            mount.folder.keep_data(path, unsaved.pieces, unsaved.size_bytes);
        }
    }

    /// A descriptor is being closed. Many programs ignore the result, so a loss that only `close` reports is recorded.
    pub(crate) fn record_unreported(&self, file: &FileState) {
        if file.inner.lock().failures.count() == 0 {
            return;
        }
        // The descriptor may have learned of the loss before `data_lost` has run.
        let _dropping = self.losses.dropping.lock();
        let unreported = {
            let mut inner = file.inner.lock();
            inner.unreported.take().filter(|_| !inner.got_no_space)
        };
        if let Some(cause) = unreported {
            self.losses.record(&format!("data written to {}", self.losses.path(file.inode)), &cause);
        }
    }

    /// A truncation has failed after the client dropped the buffered data behind the new end.
    pub(crate) fn record_cut_data(&self, file: &FileState, cause: &Error) {
        if self.losses.is_mount() {
            self.losses.record_write_error(file);
            self.losses.record(&format!("data written to {}", self.losses.path(file.inode)), cause);
        }
    }

    /// Returns the error that reports the lost step, if it was a change.
    fn step_lost(&self, unsent: &Unsent, cause: &Error) -> Option<Error> {
        let what = self.losses.describe(&unsent.step.op)?;
        let error = self.losses.record(&what, cause);
        unsent.affected().for_each(|inode| self.losses.fail_next_sync_of(inode, &error));
        if let Some(mount) = self.losses.mount.get() {
            mount.folder.keep_change(what);
        }
        Some(error)
    }

    /// Records the namespace changes that were dropped from the queue.
    fn record_dropped_steps(&self) {
        let _dropping = self.losses.dropping.lock();
        for (steps, cause) in self.delegated.take_dropped() {
            for unsent in &steps {
                self.step_lost(unsent, &cause);
            }
        }
    }

    /// Fails once after each loss, when the recovery folder and the leader have it.
    pub(crate) async fn check_losses(self: &Arc<Self>) -> Result<()> {
        self.record_dropped_steps();
        if let Some(mount) = self.losses.mount.get() {
            mount.folder.written().await;
            self.report_losses().await;
            Box::pin(activity::settle(self)).await;
        }
        let failures = &mut self.losses.tally.lock().failures;
        let mut heard = failures.heard();
        failures.report_sync(&mut heard).map_or(Ok(()), Err)
    }

    /// Gives up all pending changes, because the process is about to end.
    pub(crate) async fn abandon_pending(self: &Arc<Self>, cause: &Error) {
        for file in self.writes.dirty_files() {
            self.fail_file(&file, cause);
        }
        self.delegated.drop_queue(cause);
        self.losses.abandoned.cancel();
        // A cancelled replay waits for nothing.
        let _ = self.await_replay(Deadline::NEVER).await;
        self.record_dropped_steps();
        if let Some(mount) = self.losses.mount.get() {
            mount.folder.written().await;
        }
    }

    /// A sentence about the losses that no administrator has acknowledged. It names no file.
    pub(crate) fn loss_summary(&self) -> Option<String> {
        let (mount, mut count) = (self.losses.mount.get()?, 0);
        for client in mount.clients() {
            let tally = client.losses.tally.lock();
            count += tally.failures.count() - tally.acknowledged;
        }
        let kept = mount.folder.summary(count);
        let changes = if count == 1 { "change" } else { "changes" };
        (count > 0).then(|| format!("{count} acknowledged {changes} could not be stored{kept}"))
    }

    /// The age of a mount's latest loss, unless an administrator has acknowledged it.
    pub(crate) fn time_since_loss(&self) -> Option<Duration> {
        self.record_dropped_steps();
        let tally = self.losses.tally.lock();
        tally
            .last_at
            .filter(|_| self.losses.is_mount() && tally.failures.count() > tally.acknowledged)
            .map(|at| at.elapsed())
    }

    /// Called periodically.
    pub(crate) fn look_after_losses(self: &Arc<Self>) {
        self.record_dropped_steps();
        let tally = self.losses.tally.lock();
        let lost = tally.failures.count();
        let is_due = tally.reported.is_none_or(|(count, at)| count < lost || at.elapsed() >= REPORT);
        if is_due && lost > tally.acknowledged && !self.stopped.is_cancelled() {
            let client = self.clone();
            tokio::spawn(async move { client.report_losses().await });
        }
    }

    pub(crate) async fn report_losses(self: &Arc<Self>) {
        if !self.losses.is_mount() {
            return;
        }
        let (mount, lost, acknowledged) = {
            let mut tally = self.losses.tally.lock();
            tally.reported = Some((tally.failures.count(), Instant::now()));
            (tally.mount, tally.failures.count(), tally.acknowledged)
        };
        if lost == acknowledged {
            return;
        }
        let reported = async {
            let deadline = Deadline::after(REPORT);
            let report = LossReport { mount, lost, acknowledged };
            let session = match self.session(deadline).await {
                // A revoked key opens no session, but may report for the one that the revocation ended.
                Err(error) if error.kind == ErrorKind::Forbidden => self.session_files.last().ok_or(error)?,
                session => session?.id(),
            };
            let request = MetaRequest::ReportLoss { session, report };
            let reply = self.group.call(&request, REPORT, deadline).await?;
            expect_reply!(reply, MetaReply::LossesAcknowledged(count) => count, "ReportLoss")
        };
        match reported.await {
            Ok(count) => self.losses.change_tally(|tally| {
                (tally.confirmed, tally.acknowledged) =
                    (tally.confirmed.max(lost), tally.acknowledged.max(count.min(lost)));
            }),
            Err(error) => debug!(%error, "failed to report lost changes to the leader"),
        }
    }
}
