//! The state of one inode, shared by all of this client's handles on it.

mod saved;

use std::collections::VecDeque;
use std::sync::atomic::AtomicUsize;
use std::sync::{Arc, OnceLock, Weak};

use dfs_proto::{Attr, Caller, ChunkId, ErrorKind, Extent, Grant, InodeId, SessionId, Timestamp};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::sync::Notify;
use tokio::time::Instant;
use tokio_util::task::TaskTracker;

use crate::chunk::window::Window;
use crate::chunk::writer::ChunkWriter;
use crate::error::Error;
use crate::heat::Heat;
use crate::inode::allowance::ByteAllowance;
use crate::inode::content_hash::Hashing;
use crate::inode::delegation::Delegation;
use crate::inode::dirty::{Mark, WriteState};
use crate::inode::extent_map::ExtentMap;
use crate::inode::readahead::Blocks;
use crate::inode::truncations::Truncations;
use crate::inode::write_errors::Failures;
use crate::recorder::Recorded;
pub(crate) use saved::SavedFile;

/// A file gets a journal after this many syncs in a short time. Starting and ending a journal costs as much as a few
/// syncs.
pub(crate) const SYNCS_MIN: u32 = 4;

/// The client's cached state and pending operations for one inode.
pub(crate) struct FileState {
    pub inode: InodeId,
    pub inner: Mutex<Inner>,
    /// Notified when data is acknowledged or committed, or fails.
    pub progress: Notify,
    /// Writes hold this lock shared, and a change of size holds it exclusively.
    pub resize: tokio::sync::RwLock<()>,
    /// One append at a time.
    pub appending: tokio::sync::Mutex<()>,
    /// One request for the extents of a read at a time.
    pub locating: tokio::sync::Mutex<()>,
    /// Appends that may still be committed.
    pub appends: AtomicUsize,
    /// The file's own chunk.
    pub stream: Slot,
    /// The file's journal, if it has one. Locked while a record is in flight.
    pub keeping: tokio::sync::Mutex<Keeping>,
    /// The running calls that have pinned a token.
    pub calls: Mutex<TaskTracker>,
}

pub(crate) struct Inner {
    /// The latest attributes from the namenode.
    pub attr: Attr,
    pub map: ExtentMap,
    pub blocks: Blocks,
    pub writes: WriteState,
    pub hashing: Hashing,
    pub delegation: Delegation,
    /// What quotas allow the client to buffer. `None` until the leader has been asked.
    pub allowance: Option<ByteAllowance>,
    /// Why the buffered bytes cannot be uploaded. They are dropped once the journaled ones are committed.
    pub upload_error: Option<Error>,
    /// The errors that have lost written data.
    pub failures: Failures,
    /// `Fact::Data`, from a write until its commit or a sync.
    pub recorded_data: Option<Recorded>,
    /// `Fact::WriteError`, from a loss until the last close.
    pub recorded_error: Option<Recorded>,
    /// Why the data of the open file was dropped on a full cluster, until a descriptor is closed.
    pub unreported: Option<Error>,
    /// A write or a sync has failed with `NoSpace` since the file was opened.
    pub got_no_space: bool,
    /// Where the data ended that a replay has lost since the file was opened, or 0.
    pub lost_end: u64,
    /// The user of all opens that can have written the uncommitted data. `None` if there are several, or it is unknown.
    pub writer: Option<u32>,
    /// The last write for which no space is reserved.
    unreserved: Option<Mark>,
    /// The writes up to the last close that did not wait for them.
    pub closed_early: Option<Mark>,
    /// The writes up to the last sync. Those in a journal stay in the buffer until their commit.
    pub synced: Option<Mark>,
    pub handles: usize,
    /// Counts a handle only while `handles` does, so a writer always makes the two differ.
    pub read_only_handles: usize,
    /// When the client last reported the file to the leader as closed, or as open only for reading.
    pub reported_no_writer: Option<Instant>,
    /// How many versions the client has seen that it did not produce alone.
    pub foreign_changes: u64,
    pub truncations: Truncations,
    /// A running truncation has dropped the buffered writes beyond this size. Reads must not return what those replaced.
    pub truncating_to: Weak<u64>,
    /// `attr` and the cached content come from a session that has expired.
    pub is_from_expired_session: bool,
    /// The file is open in a snapshot that is gone, and its inode number now names other content in a later one.
    pub is_superseded: bool,
    /// The file has no name, and the namenode keeps it for this session. The client releases it at the last close.
    pub nameless: bool,
    /// The session that opened the file under a write lease. A later session is unknown to the lease, and must not write.
    pub leased_in: Option<SessionId>,
    read: Permit,
    write: Permit,
    /// Whether an uploader task is running.
    pub uploading: bool,
    /// Whether a request for a grant to commit with is in flight.
    pub granting: bool,
    /// The writes up to these marks are to be committed as soon as they are acknowledged. The oldest mark comes first.
    pub commit_marks: VecDeque<Mark>,
    /// Syncs that wait until bytes are acknowledged.
    pub syncing: usize,
    /// The writes at a tick of the write-back clock, and the time of that tick. The field advances only once those
    /// writes are committed. `None` if the file had no uncommitted data at the last tick.
    pub aged: Option<(Mark, Instant)>,
    /// A truncation has removed data. Until the last handle is closed, a close waits for the data that replaces it.
    pub cut: bool,
    /// Whether the file is in the client's list of files with uncommitted data.
    pub listed: bool,
    pub read_note: Option<ReadNote>,
    /// The file's version at the namenode after this client's last change.
    pub stored_version: u64,
    /// The file's journal is ending, so the journaled data must be committed as soon as possible.
    pub journal_ends: bool,
    /// The journal that holds the latest journaled write.
    pub journaled_by: Weak<ChunkWriter>,
    /// Another client holds the file's delegation, so the commit is not retried before this time.
    pub commit_after: Option<Instant>,

    /// The file has lost its last name, and keeps its uncommitted bytes only until its queued close is sent.
    pub removed: bool,
    /// The next commit waits until these chunks are synced up to these offsets.
    pub awaits_sync: Vec<(ChunkId, u32)>,
}

/// The access that an open has established: the caller, and the namenode's open grant.
#[derive(Clone, Default, Serialize, Deserialize)]
struct Permit {
    caller: Option<Caller>,
    grant: Option<Grant>,
    /// The client has requested a grant for an open that it checked locally.
    #[serde(skip)]
    asked: bool,
    /// The namenode has granted this access once. A descriptor keeps its access even if the file's mode changes.
    proven: bool,
}

impl Permit {
    /// The caller as whom the client reopens the file when the grant is no longer valid.
    fn successor(&self) -> Option<Caller> {
        if self.proven { Some(Caller::ROOT) } else { self.caller.clone() }
    }
}

impl Inner {
    /// The attributes as this client's applications see them, including their uncommitted writes.
    pub fn merged_attr(&self) -> Attr {
        let mut attr = self.attr.clone();
        attr.size_bytes = self.size();
        // An overwrite counts twice until its commit, but the total never exceeds the size. Buffered bytes must count,
        // because programs treat a file that uses less than its size as sparse.
        attr.mapped_bytes = (attr.mapped_bytes + self.writes.bytes()).min(attr.size_bytes).max(attr.mapped_bytes);
        if let Some(read_at) = self.read_at() {
            attr.atime = attr.atime.max(read_at);
        }
        if let Some(mtime) = self.writes.mtime() {
            // Only a time that was set lies after the ctime, and the client commits its writes before that.
            attr.mtime = if attr.mtime > attr.ctime { mtime } else { attr.mtime.max(mtime) };
            attr.ctime = attr.ctime.max(mtime);
        }
        attr
    }

    /// Whether a program has closed the file without waiting for its commit, or no handle is left. The kernel releases a
    /// handle only after `close` has returned.
    pub fn is_closed(&self) -> bool {
        self.handles == 0 || self.closed_early.is_some_and(|mark| !self.writes.is_done(mark))
    }

    /// Whether a close has returned without waiting, and nothing was written since.
    pub fn is_closed_early(&self) -> bool {
        self.closed_early == Some(self.writes.mark())
    }

    /// Whether a crash of this client would lose written data.
    pub fn has_unsynced(&self) -> bool {
        !self.writes.is_empty() && self.synced != Some(self.writes.mark())
    }

    /// Makes the next commit of the buffered writes set at least this mtime.
    pub fn redate_writes(&mut self, time: Timestamp) {
        if let Some(written) = self.writes.mtime() {
            self.writes.replace_mtime(Some(written.max(time)));
        }
    }

    /// Call after each write.
    pub fn record_write(&mut self, is_reserved: bool) {
        if !is_reserved {
            self.unreserved = Some(self.writes.mark());
        }
    }

    /// Whether space is reserved for all uncommitted data.
    pub fn is_reserved(&self) -> bool {
        self.unreserved.is_none_or(|mark| self.writes.is_done(mark))
    }

    /// Records an answer about this inode, and returns whether to ignore it. A snapshot never changes, so an answer
    /// that `differs` is about a later snapshot with the same inode numbers.
    pub fn record_superseded(&mut self, differs: bool) -> bool {
        self.is_superseded |= differs && self.handles > 0 && self.attr.inode.snapshot().is_some();
        self.is_superseded
    }

    pub fn require_not_superseded(&self) -> Result<(), Error> {
        match self.is_superseded {
            true => Err(Error::new(ErrorKind::Stale, "the file is still open in a snapshot that was removed")),
            false => Ok(()),
        }
    }

    /// Applies newer attributes, and drops what was cached of older content.
    pub fn observe(&mut self, attr: &Attr) {
        if self.record_superseded((attr.version, attr.mtime) != (self.attr.version, self.attr.mtime)) {
            return;
        }
        self.revalidate(attr);
        if attr.version < self.attr.version {
            return;
        }
        if attr.version > self.attr.version {
            self.foreign_changes += 1;
            self.truncations.note(self.attr.size_bytes, attr.size_bytes);
            self.map.clear();
            self.blocks.clear();
            // Another mount may have written a different range after the writes that are still buffered here.
            if attr.mtime <= attr.ctime {
                self.redate_writes(attr.mtime);
            }
        }
        self.attr = attr.clone();
    }

    /// Accepts the first attributes after an expired session whatever their version, and drops the cached content. The
    /// session may have ended with a restore, after which versions go back and repeat.
    fn revalidate(&mut self, attr: &Attr) {
        if std::mem::take(&mut self.is_from_expired_session) {
            self.foreign_changes += u64::from((attr.version, attr.mtime) != (self.attr.version, self.attr.mtime));
            self.map.clear();
            self.blocks.clear();
            self.hashing = Hashing::default();
            self.stored_version = self.stored_version.min(attr.version);
            self.attr = attr.clone();
        }
    }

    /// Applies the attributes after this client's own commit. The extent map is kept if no other client changed the
    /// file.
    pub fn observe_own(&mut self, attr: &Attr, extents: &[Extent]) {
        // The commit changes the ctime, but this client's earlier read already saw the committed data and still counts.
        if let Some(note) = self.read_note.as_mut().filter(|note| note.seen_ctime == self.attr.ctime) {
            note.seen_ctime = attr.ctime;
        }
        self.revalidate(attr);
        if attr.version == self.attr.version + 1 {
            self.map.overwrite(self.attr.version, attr.version, extents);
            self.blocks.clear();
            self.attr = attr.clone();
        } else {
            self.observe(attr);
        }
    }

    /// When this client last read the file, unless the file has changed since.
    pub fn read_at(&self) -> Option<Timestamp> {
        self.read_note.filter(|note| note.seen_ctime == self.attr.ctime).map(|note| note.at)
    }

    /// The caller in whose name the client reopens the file to get a new grant.
    pub fn reopener(&mut self, write: bool) -> Option<Caller> {
        self.permit(write).successor()
    }

    /// A user that has opened the file, preferably for this access. It stands in for root if the key does not allow root.
    pub fn opener(&self, write: bool) -> Caller {
        let permits = if write { [&self.write, &self.read] } else { [&self.read, &self.write] };
        let user = permits.into_iter().find_map(|permit| permit.caller.as_ref().filter(|caller| caller.uid != 0));
        user.cloned().unwrap_or(Caller::ROOT)
    }

    /// Must precede the other effects of an open for writing.
    pub fn record_writer(&mut self, uid: u32) {
        let is_alone = self.write.caller.is_none() || (self.handles == 0 && self.writes.is_empty());
        self.writer = (is_alone || self.writer == Some(uid)).then_some(uid);
        if self.handles == 0 {
            self.lost_end = 0;
        }
    }

    fn permit(&mut self, write: bool) -> &mut Permit {
        if write { &mut self.write } else { &mut self.read }
    }

    pub fn grant(&self, write: bool, session: SessionId) -> Option<Grant> {
        let permit = if write { &self.write } else { &self.read };
        permit.grant.clone().filter(|grant| grant.session == session)
    }

    /// Lets the client itself read the file's extents. Handles check their own mode.
    pub fn allow_own_reads(&mut self) {
        self.read.caller.get_or_insert(Caller::ROOT);
    }

    /// Drops the grants, which the namenode no longer accepts because their key has been retired.
    pub fn drop_grants(&mut self) {
        for permit in [&mut self.read, &mut self.write] {
            permit.grant = None;
            permit.asked = false;
        }
    }

    /// Stores a grant that arrived after the open that it proves.
    pub fn prove(&mut self, grant: Grant) {
        for (allowed, write) in [(grant.read, false), (grant.write, true)] {
            let permit = self.permit(write);
            if allowed && permit.caller.is_some() {
                (permit.grant, permit.proven) = (Some(grant.clone()), true);
            }
        }
    }

    /// Returns the callers that have opened the file without a grant, each with its read and write access, and marks
    /// their grants as requested. If the file is closed, its pending writes and reads are committed and reported as its
    /// last user.
    pub fn take_unproven(&mut self) -> Vec<(Caller, bool, bool)> {
        let mut unproven = Vec::new();
        let is_open = self.handles > 0;
        let (reads, writes) = (is_open || self.read_note.is_some(), is_open || !self.writes.is_empty());
        for (permit, read, write) in [(&mut self.read, reads, false), (&mut self.write, false, writes)] {
            if (read || write)
                && let Some(caller) = permit.caller.clone().filter(|_| permit.grant.is_none() && !permit.asked)
            {
                permit.asked = true;
                unproven.push((caller, read, write));
            }
        }
        unproven
    }

    /// The end of a read of `len` bytes, limited to the size of the file.
    pub fn end_of_read(&self, offset: u64, len: usize) -> u64 {
        let end = self.size().min(offset.saturating_add(len as u64));
        self.truncating_to.upgrade().map_or(end, |size| end.min(*size))
    }

    /// Whether this client's uncommitted writes cover all of `[start, end)`.
    pub fn has_written(&self, start: u64, end: u64) -> bool {
        start < end
            && matches!(&self.writes.overlay(start, end)[..], [(at, bytes)] if *at == start && bytes.len() as u64 == end - start)
    }

    /// Whether the file is open, but has neither a handle for writing nor uncommitted data.
    pub fn is_only_read(&self) -> bool {
        self.handles > 0 && self.handles == self.read_only_handles && self.writes.is_empty()
    }

    /// Whether a handle was opened for reading, with or without a grant.
    pub fn is_readable(&self) -> bool {
        self.read.caller.is_some()
    }

    /// Whether a handle was opened for writing, with or without a grant.
    pub fn is_writable(&self) -> bool {
        self.write.caller.is_some()
    }

    /// Records an open that has no grant yet. An earlier caller may have lost permission since it closed the file. The
    /// leader may also refuse a pending grant request for that caller, or for an earlier open by this caller.
    pub fn take_unproven_open(&mut self, caller: &Caller, write: bool) {
        let permit = self.permit(write);
        if permit.grant.is_none() {
            *permit = Permit { caller: Some(caller.clone()), ..Permit::default() };
        }
    }

    pub fn take_grant(&mut self, caller: &Caller, grant: &Grant) {
        for (allowed, write) in [(grant.read, false), (grant.write, true)] {
            if allowed {
                *self.permit(write) =
                    Permit { caller: Some(caller.clone()), grant: Some(grant.clone()), asked: false, proven: true };
            }
        }
    }
}

impl FileState {
    pub fn new(attr: Attr) -> FileState {
        FileState {
            inode: attr.inode,
            inner: Mutex::new(Inner {
                map: ExtentMap::default(),
                blocks: Blocks::default(),
                attr,
                writes: WriteState::default(),
                hashing: Hashing::default(),
                delegation: Delegation::default(),
                allowance: None,
                upload_error: None,
                failures: Failures::default(),
                recorded_data: None,
                recorded_error: None,
                unreported: None,
                got_no_space: false,
                lost_end: 0,
                writer: None,
                unreserved: None,
                closed_early: None,
                synced: None,
                handles: 0,
                read_only_handles: 0,
                reported_no_writer: None,
                foreign_changes: 0,
                truncations: Truncations::default(),
                truncating_to: Weak::new(),
                is_from_expired_session: false,
                is_superseded: false,
                nameless: false,
                leased_in: None,
                read: Permit::default(),
                write: Permit::default(),
                uploading: false,
                granting: false,
                commit_marks: VecDeque::new(),
                syncing: 0,
                aged: None,
                cut: false,
                listed: false,
                read_note: None,
                stored_version: 0,
                journal_ends: false,
                journaled_by: Weak::new(),
                commit_after: None,

                removed: false,
                awaits_sync: Vec::new(),
            }),
            progress: Notify::new(),
            resize: tokio::sync::RwLock::new(()),
            appending: tokio::sync::Mutex::new(()),
            locating: tokio::sync::Mutex::new(()),
            appends: AtomicUsize::new(0),
            stream: Slot::default(),
            keeping: tokio::sync::Mutex::default(),
            calls: Mutex::default(),
        }
    }
}

/// Records that this client has read the file, and the file's state at that time.
#[derive(Clone, Copy)]
pub(crate) struct ReadNote {
    /// A file with another ctime has changed since, or its times were set.
    pub seen_ctime: Timestamp,
    pub at: Timestamp,
}

/// A file's journal, if it has one. Locked while a record is being written, and while the journal begins or ends.
#[derive(Default)]
pub(crate) struct Keeping {
    pub journal: Option<Journal>,
    pub heat: Heat<SYNCS_MIN>,
    /// When the last journal ended that paid for itself within one turn with the file's locks.
    pub useful_turn: Option<Instant>,
}

pub(crate) struct Journal {
    pub session: SessionId,
    pub writer: Arc<ChunkWriter>,
    pub records: u32,
}

/// The open chunk that uploads of one kind go to.
#[derive(Default)]
pub(crate) struct Slot {
    pub writer: tokio::sync::Mutex<Option<Arc<ChunkWriter>>>,
    /// Only a file's stream has one.
    pub window: OnceLock<Arc<Window>>,
}
