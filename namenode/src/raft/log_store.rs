//! Implements openraft's log storage on top of `store::log`.

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::ops::{Bound, RangeBounds};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use dfs_proto::codec;
use openraft::storage::{LogFlushed, RaftLogStorage};
use openraft::{AnyError, LogState, OptionalSend, RaftLogReader, StorageIOError};
use parking_lot::Mutex;
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::sync::watch;

use super::presence::Memory;
use super::types::{AppliedMark, Entry, LogId, StorageError, TypeConfig, Vote};
use crate::fail_stop::FailStop;
use crate::store::StoreError;
use crate::store::log::{LogChange, LogDb, Mark};
use crate::store::log_writer::{Busy, LogWriter};

/// The most bytes of entries in one append to a follower. With its envelope, the append stays far below
/// `limits::RAFT_FRAME_MAX`, and arrives within a heartbeat interval.
const PAYLOAD_BYTES_MAX: usize = 1 << 20;
/// The bytes of recent entries that are cached in memory. Nearly all entries that are applied or replicated are among
/// them, so neither waits for the database.
const RECENT_BYTES_MAX: usize = 16 << 20;

/// The bytes of entries that the check at startup reads at a time.
const CHECK_BYTES: usize = 4 << 20;

/// Cheap to clone; clones share the log.
#[derive(Clone)]
pub struct LogStore {
    me: u64,
    log: Arc<LogDb>,
    writer: LogWriter,
    recent: Arc<Mutex<Recent>>,
    disk: Disk,
    /// A committed log ID that is not persisted yet. The next append writes it.
    committed: Arc<Mutex<Option<LogId>>>,
    /// The applied position of the state that this log belongs to.
    applied: Option<watch::Receiver<AppliedMark>>,
}

/// What is certainly on this node's disk.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Durable {
    pub vote: Option<Vote>,
    /// The last entry, purged or not.
    pub last: Option<LogId>,
    /// The last entry that Raft may already count although it is not on the disk yet; `None` if all entries are synced.
    pub ahead: Option<LogId>,
}

impl Durable {
    /// The part of `committed` that rests only on synced entries. While this node leads, Raft counts its entries before
    /// they are synced, and a commit that depends on them must not be reported yet.
    pub fn certain(&self, committed: Option<LogId>) -> Option<LogId> {
        if self.ahead.is_some() { committed.min(self.last) } else { committed }
    }

    fn arrived(&mut self, last: LogId) {
        self.last = Some(last);
        self.ahead = self.ahead.filter(|ahead| last < *ahead);
    }
}

/// Tracks what is on the disk. Cheap to clone.
#[derive(Clone, Debug, Default)]
pub struct Disk {
    durable: watch::Sender<Durable>,
    busy: Busy,
    appended: Arc<AtomicU64>,
}

impl Disk {
    pub fn now(&self) -> Durable {
        *self.durable.borrow()
    }

    /// Bytes of the entries appended since the start.
    pub fn appended(&self) -> u64 {
        self.appended.load(Ordering::Relaxed)
    }

    /// How long the current write has taken so far.
    pub fn busy(&self) -> Duration {
        self.busy.lasts()
    }

    /// Waits until the entries up to `last` that Raft counted early are synced. Never returns if the write fails.
    pub async fn has(&self, last: LogId) {
        let certain = |durable: &Durable| durable.certain(Some(last)) == Some(last);
        self.durable.subscribe().wait_for(certain).await.expect("the sender lives in `self`");
    }
}

/// The newest entries, without a gap up to the end of the log. As openraft requires, they are readable from here before
/// they are synced.
#[derive(Default)]
struct Recent {
    entries: BTreeMap<u64, (Entry, usize)>,
    bytes: usize,
    /// Entries up to this index are synced, and may be evicted.
    synced: u64,
}

impl Recent {
    fn push(&mut self, entry: Entry, size: usize) {
        self.bytes += size;
        if let Some((_, old)) = self.entries.insert(entry.log_id.index, (entry, size)) {
            self.bytes -= old;
        }
    }

    fn synced(&mut self, index: u64) {
        self.synced = self.synced.max(index);
        while self.bytes > RECENT_BYTES_MAX
            && let Some(oldest) = self.entries.first_entry().filter(|oldest| *oldest.key() <= self.synced)
        {
            self.bytes -= oldest.remove().1;
        }
    }

    fn truncate(&mut self, from: u64) {
        let gone = self.entries.split_off(&from);
        self.bytes -= gone.values().map(|(_, size)| size).sum::<usize>();
        self.synced = self.synced.min(from.saturating_sub(1));
    }

    fn purge(&mut self, to: u64) {
        let kept = match to.checked_add(1) {
            Some(next) => self.entries.split_off(&next),
            None => BTreeMap::new(),
        };
        self.bytes = kept.values().map(|(_, size)| size).sum();
        self.entries = kept;
    }

    /// The entries of the range, if all of it is here.
    fn range(&self, from: u64, to: u64, bytes_max: usize) -> Option<Vec<Entry>> {
        self.entries.get(&from)?;
        let mut bytes = 0;
        let mut found = Vec::new();
        for (entry, size) in self.entries.range(from..to).map(|(_, row)| row) {
            bytes += size;
            found.push(entry.clone());
            if bytes >= bytes_max {
                break;
            }
        }
        Some(found)
    }
}

impl LogStore {
    /// `me` is this node's ID.
    pub fn open(me: u64, log: LogDb, fail: FailStop) -> Result<LogStore, StoreError> {
        let log = Arc::new(log);
        let writer = LogWriter::start(log.clone(), fail)?;
        let (recent, committed) = Default::default();
        let disk = Disk { busy: writer.busy(), ..Disk::default() };
        let store = LogStore { me, log, writer, recent, disk, committed, applied: None };
        let damaged = |error: StorageError| StoreError::Damaged(format!("cannot read the Raft log: {error}"));
        store.check_whole()?;
        let vote = store.read_mark(Mark::Vote).map_err(damaged)?;
        let last = store.last_log_id().map_err(damaged)?;
        store.disk.durable.send_modify(|durable| *durable = Durable { vote, last, ahead: None });
        Ok(store)
    }

    /// Reads every entry, and checks that the log has no gap and begins where it was purged. A gap would make other
    /// nodes believe that the missing entries never existed.
    fn check_whole(&self) -> Result<(), StoreError> {
        let mut next = self.purged()?.map_or(0, |purged| purged.index + 1);
        loop {
            let rows = self.log.entries(next, u64::MAX, CHECK_BYTES)?;
            if rows.is_empty() {
                return Ok(());
            }
            for (index, bytes) in rows {
                let entry: Entry = codec::decode_large(&bytes)
                    .map_err(|error| StoreError::Damaged(format!("cannot decode Raft log entry {index}: {error}")))?;
                if index != next || entry.log_id.index != index {
                    return Err(StoreError::Damaged(format!("the Raft log has a gap: entry {next} is missing")));
                }
                next += 1;
            }
        }
    }

    /// From now on, Raft purges no entry that this state has not applied.
    pub fn kept_for(self, applied: watch::Receiver<AppliedMark>) -> LogStore {
        LogStore { applied: Some(applied), ..self }
    }

    /// The last entry that was purged.
    pub fn purged(&self) -> Result<Option<LogId>, StoreError> {
        let damaged = |error: StorageError| StoreError::Damaged(format!("cannot read the Raft log: {error}"));
        self.read_mark(Mark::Purged).map_err(damaged)
    }

    /// Removes all entries up to `last`, which the state must already include.
    pub async fn cut(&self, last: LogId) -> Result<(), StorageError> {
        // The mark and the removal are one write, so the mark always explains the gap.
        let mark = LogChange::Mark(Mark::Purged, encode(&last)?);
        self.writer.write(vec![LogChange::Purge { to: last.index }, mark]).await.map_err(write_logs)?;
        self.recent.lock().purge(last.index);
        self.disk.durable.send_modify(|durable| durable.last = durable.last.max(Some(last)));
        Ok(())
    }

    pub fn durable(&self) -> Durable {
        self.disk.now()
    }

    /// This node's ID.
    pub fn node(&self) -> u64 {
        self.me
    }

    pub fn db(&self) -> Arc<LogDb> {
        self.log.clone()
    }

    pub fn disk(&self) -> Disk {
        self.disk.clone()
    }

    /// Whether this node has created these entries itself, as the leader according to its persisted vote. No other node
    /// can send entries of that leader, and a later leader has another vote.
    ///
    /// False until an entry of its term is on the disk. Otherwise `Durable::certain` could name an entry of an older
    /// term, which a majority of copies does not commit (figure 8 of the Raft paper).
    fn leads(&self, entries: &[Entry]) -> bool {
        let durable = self.durable();
        let Some(vote) = durable.vote.filter(Vote::is_committed) else { return false };
        let leader = vote.leader_id();
        let own = |id: LogId| id.leader_id.term == leader.term && id.leader_id.node_id == leader.node_id;
        leader.node_id == self.me && durable.last.is_some_and(own) && entries.iter().all(|entry| own(entry.log_id))
    }

    /// The persisted records of the other nodes' progress.
    pub fn memories(&self) -> Result<BTreeMap<u64, Memory>, StoreError> {
        let damaged = |error: StorageError| StoreError::Damaged(format!("cannot read the Raft log: {error}"));
        Ok(self.read_mark(Mark::Peers).map_err(damaged)?.unwrap_or_default())
    }

    /// Persists those records lazily. They are only a second safeguard, and the nodes repeat the information.
    pub fn remember(&self, memories: &BTreeMap<u64, Memory>) {
        // If the queue is full, a later call writes newer records.
        if let Ok(bytes) = codec::encode(memories) {
            self.writer.try_write_lazily(vec![LogChange::Mark(Mark::Peers, bytes)]);
        }
    }

    fn last_log_id(&self) -> Result<Option<LogId>, StorageError> {
        let last = match self.log.last().map_err(read_logs)? {
            Some((_, bytes)) => Some(codec::decode_large::<Entry>(&bytes).map_err(read_logs)?.log_id),
            None => None,
        };
        Ok(last.max(self.read_mark(Mark::Purged)?))
    }

    fn entries(&self, from: u64, to: u64, bytes_max: usize) -> Result<Vec<Entry>, StorageError> {
        if from >= to {
            return Ok(Vec::new());
        }
        if let Some(found) = self.recent.lock().range(from, to, bytes_max) {
            return Ok(found);
        }
        let rows = self.log.entries(from, to, bytes_max).map_err(read_logs)?;
        let mut found: Vec<Entry> =
            rows.iter().map(|(_, bytes)| codec::decode_large(bytes).map_err(read_logs)).collect::<Result<_, _>>()?;
        // The end of the range may not be written yet: it goes on where the database ends.
        let next = found.last().map_or(from, |entry| entry.log_id.index + 1);
        let bytes: usize = rows.iter().map(|(_, bytes)| bytes.len()).sum();
        if bytes < bytes_max && next < to {
            found.extend(self.recent.lock().range(next, to, bytes_max - bytes).unwrap_or_default());
        }
        Ok(found)
    }

    fn read_mark<T: DeserializeOwned>(&self, mark: Mark) -> Result<Option<T>, StorageError> {
        let bytes = self.log.mark(mark).map_err(read_logs)?;
        bytes.map(|bytes| codec::decode(&bytes).map_err(read_logs)).transpose()
    }
}

impl RaftLogReader<TypeConfig> for LogStore {
    async fn try_get_log_entries<RB: RangeBounds<u64> + Clone + Debug + OptionalSend>(
        &mut self,
        range: RB,
    ) -> Result<Vec<Entry>, StorageError> {
        let from = match range.start_bound() {
            Bound::Included(from) => *from,
            Bound::Excluded(before) => before.saturating_add(1),
            Bound::Unbounded => 0,
        };
        let to = match range.end_bound() {
            Bound::Included(last) => last.saturating_add(1),
            Bound::Excluded(to) => *to,
            Bound::Unbounded => u64::MAX,
        };
        self.entries(from, to, usize::MAX)
    }

    async fn limited_get_log_entries(&mut self, start: u64, end: u64) -> Result<Vec<Entry>, StorageError> {
        self.entries(start, end, PAYLOAD_BYTES_MAX)
    }
}

impl RaftLogStorage<TypeConfig> for LogStore {
    type LogReader = LogStore;

    async fn get_log_state(&mut self) -> Result<LogState<TypeConfig>, StorageError> {
        let last_purged_log_id: Option<LogId> = self.read_mark(Mark::Purged)?;
        let newest = self.recent.lock().entries.last_key_value().map(|(_, (entry, _))| entry.log_id);
        let last_log_id = match newest {
            Some(newest) => Some(newest),
            None => self.last_log_id()?,
        };
        Ok(LogState { last_purged_log_id, last_log_id })
    }

    async fn get_log_reader(&mut self) -> Self::LogReader {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &Vote) -> Result<(), StorageError> {
        if let Some(saved) = self.durable().vote {
            assert!(saved.leader_id() <= vote.leader_id(), "the vote would go back from {saved} to {vote}");
        }
        let mark = LogChange::Mark(Mark::Vote, encode(vote)?);
        let written = self.writer.write(vec![mark]).await;
        written.map_err(|e| StorageIOError::write_vote(AnyError::error(e)))?;
        self.disk.durable.send_modify(|durable| durable.vote = Some(*vote));
        Ok(())
    }

    async fn read_vote(&mut self) -> Result<Option<Vote>, StorageError> {
        // openraft would let a restarted node keep leading in its old term. But followers may have entries of that term
        // that never reached this disk, and the node must not create different entries with their IDs.
        let vote: Option<Vote> = self.read_mark(Mark::Vote)?;
        Ok(vote.map(|vote| match vote.leader_id() {
            leader if leader.node_id == self.me => Vote::new(leader.term, leader.node_id),
            _ => vote,
        }))
    }

    async fn save_committed(&mut self, committed: Option<LogId>) -> Result<(), StorageError> {
        // The value is only a hint for the next start, so it gets no write of its own. After a crash, the node learns
        // the commit index again from the leader.
        *self.committed.lock() = committed;
        Ok(())
    }

    async fn read_committed(&mut self) -> Result<Option<LogId>, StorageError> {
        let unwritten = *self.committed.lock();
        Ok(unwritten.max(self.read_mark::<Option<LogId>>(Mark::Committed)?.flatten()))
    }

    async fn append<I>(&mut self, entries: I, callback: LogFlushed<TypeConfig>) -> Result<(), StorageError>
    where
        I: IntoIterator<Item = Entry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let entries: Vec<Entry> = entries.into_iter().collect();
        // The entries can come from the network, so a gap is an error and not a failed assertion.
        if !entries.is_sorted_by(|before, entry| before.log_id.index.checked_add(1) == Some(entry.log_id.index)) {
            return Err(write_logs("the appended Raft entries are not consecutive"));
        }
        let leads = self.leads(&entries);
        let mut changes = Vec::with_capacity(entries.len() + 1);
        let mut last = None;
        if let Some(committed) = self.committed.lock().take() {
            changes.push(LogChange::Mark(Mark::Committed, encode(&Some(committed))?));
        }
        for entry in entries {
            let bytes = encode(&entry)?;
            last = Some(entry.log_id);
            let size = bytes.len();
            self.disk.appended.fetch_add(size as u64, Ordering::Relaxed);
            changes.push(LogChange::Append { index: entry.log_id.index, entry: bytes });
            self.recent.lock().push(entry, size);
        }
        // openraft waits for the callback before it sends the entries to the followers. A leader calls it early, so
        // that replication overlaps its own sync. Any result of that early count waits for the sync; see
        // `Durable::certain`.
        let (now, later) = if leads { (Some(callback), None) } else { (None, Some(callback)) };
        if leads {
            self.disk.durable.send_modify(|durable| durable.ahead = last);
        }
        let (recent, disk) = (self.recent.clone(), self.disk.clone());
        let done = move |result: Result<(), String>| {
            if let (Ok(()), Some(last)) = (&result, last) {
                recent.lock().synced(last.index);
                disk.durable.send_modify(|durable| durable.arrived(last));
            }
            if let Some(callback) = later {
                callback.log_io_completed(result.map_err(std::io::Error::other));
            }
        };
        self.writer.send(changes, Box::new(done)).await;
        if let Some(callback) = now {
            let failed = self.writer.failure().map(std::io::Error::other);
            callback.log_io_completed(failed.map_or(Ok(()), Err));
        }
        Ok(())
    }

    async fn truncate(&mut self, log_id: LogId) -> Result<(), StorageError> {
        let applied = self.applied.as_ref().and_then(|applied| applied.borrow().last_applied);
        for kept in [applied, *self.committed.lock()].into_iter().flatten() {
            assert!(kept.index < log_id.index, "truncating at {log_id} would remove the committed entry {kept}");
        }
        self.recent.lock().truncate(log_id.index);
        self.writer.write(vec![LogChange::Truncate { from: log_id.index }]).await.map_err(write_logs)?;
        let last = self.last_log_id()?;
        self.disk.durable.send_modify(|durable| (durable.last, durable.ahead) = (last, None));
        Ok(())
    }

    async fn purge(&mut self, log_id: LogId) -> Result<(), StorageError> {
        // openraft calls this when it has requested the installation of a snapshot, not when that is complete. The
        // installation purges the log itself, so a crash before it leaves the state and the log unchanged.
        match &self.applied {
            Some(applied) if applied.borrow().last_applied < Some(log_id) => Ok(()),
            _ => self.cut(log_id).await,
        }
    }
}

fn encode<T: Serialize>(value: &T) -> Result<Vec<u8>, StorageError> {
    codec::encode(value).map_err(|e| StorageIOError::write_logs(AnyError::error(e)).into())
}

fn read_logs(error: impl ToString) -> StorageError {
    StorageIOError::read_logs(AnyError::error(error)).into()
}

fn write_logs(error: impl ToString) -> StorageError {
    StorageIOError::write_logs(AnyError::error(error)).into()
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;
    use std::time::Duration;

    use futures::FutureExt;
    use openraft::storage::RaftLogStorageExt;
    use openraft::{CommittedLeaderId, EntryPayload};

    use super::*;

    const ME: u64 = 1;
    /// The timeout for events that happen at once or never.
    const DEADLINE: Duration = Duration::from_secs(10);

    fn id(term: u64, node: u64, index: u64) -> LogId {
        LogId::new(CommittedLeaderId::new(term, node), index)
    }

    fn entry(log_id: LogId) -> Entry {
        Entry { log_id, payload: EntryPayload::Blank }
    }

    fn open(dir: &tempfile::TempDir) -> LogStore {
        LogStore::open(ME, LogDb::open(dir.path()).unwrap(), FailStop::default()).unwrap()
    }

    /// Keeps the disk busy until the result is dropped.
    async fn hold(log: &LogStore) -> mpsc::Sender<()> {
        let (release, held) = mpsc::channel();
        let (begun, wait) = tokio::sync::oneshot::channel();
        let busy = move |_: Result<(), String>| {
            begun.send(()).unwrap();
            assert!(held.recv().is_err());
        };
        log.writer.send(Vec::new(), Box::new(busy)).await;
        wait.await.unwrap();
        release
    }

    #[tokio::test]
    async fn a_leaders_own_entries_count_at_once_and_show_when_they_are_on_its_disk() {
        let dir = tempfile::tempdir().unwrap();
        let mut log = open(&dir);
        log.save_vote(&Vote::new_committed(3, ME)).await.unwrap();
        log.blocking_append([entry(id(3, ME, 0))]).await.unwrap();
        log.disk().has(id(3, ME, 0)).await;
        let busy = hold(&log).await;
        let appended = log.blocking_append([entry(id(3, ME, 1)), entry(id(3, ME, 2))]);
        tokio::time::timeout(DEADLINE, appended).await.unwrap().unwrap();
        // The entries can be replicated, but nothing may depend on them yet.
        assert_eq!(log.limited_get_log_entries(1, 3).await.unwrap().len(), 2);
        let durable = log.durable();
        assert_eq!(durable.last, Some(id(3, ME, 0)));
        assert_eq!(durable.certain(Some(id(3, ME, 2))), Some(id(3, ME, 0)));
        assert_eq!(durable.certain(None), None);
        let disk = log.disk();
        assert_eq!(disk.has(id(3, ME, 1)).now_or_never(), None);
        drop(busy);
        tokio::time::timeout(DEADLINE, disk.has(id(3, ME, 2))).await.unwrap();
        assert_eq!(log.durable().certain(Some(id(3, ME, 2))), Some(id(3, ME, 2)));
    }

    #[tokio::test]
    async fn what_others_send_counts_when_it_is_on_the_disk() {
        let dir = tempfile::tempdir().unwrap();
        let mut log = open(&dir);
        // This node led in term 2, and another one leads now. The entries may include old ones of its own.
        log.save_vote(&Vote::new_committed(2, ME)).await.unwrap();
        log.save_vote(&Vote::new_committed(3, 2)).await.unwrap();
        let busy = hold(&log).await;
        let mut appended = Box::pin(log.blocking_append([entry(id(2, ME, 0)), entry(id(3, 2, 1))]));
        assert!(appended.as_mut().now_or_never().is_none());
        drop(busy);
        tokio::time::timeout(DEADLINE, appended).await.unwrap().unwrap();
        assert_eq!(log.durable(), Durable { last: Some(id(3, 2, 1)), ahead: None, ..log.durable() });
    }

    #[tokio::test]
    async fn the_log_is_cut_behind_a_snapshot_when_the_state_has_it() {
        let dir = tempfile::tempdir().unwrap();
        let (state, applied) = watch::channel(AppliedMark { last_applied: Some(id(3, 2, 1)), ..Default::default() });
        {
            let mut log = open(&dir).kept_for(applied);
            log.blocking_append((0..4).map(|index| entry(id(3, 2, index)))).await.unwrap();
            log.purge(id(3, 2, 0)).await.unwrap();
            // A snapshot is being installed.
            log.purge(id(3, 2, 9)).await.unwrap();
        }
        let log = open(&dir);
        assert_eq!(log.purged().unwrap(), Some(id(3, 2, 0)));
        assert_eq!(log.durable().last, Some(id(3, 2, 3)));
        state.send_replace(AppliedMark { last_applied: Some(id(3, 2, 9)), ..Default::default() });
        log.kept_for(state.subscribe()).purge(id(3, 2, 9)).await.unwrap();
        assert_eq!(open(&dir).purged().unwrap(), Some(id(3, 2, 9)));
    }

    #[tokio::test]
    #[should_panic(expected = "the vote would go back")]
    async fn a_vote_never_goes_back_even_after_a_restart() {
        let dir = tempfile::tempdir().unwrap();
        open(&dir).save_vote(&Vote::new(4, 2)).await.unwrap();
        let _ = open(&dir).save_vote(&Vote::new_committed(3, 2)).await;
    }

    #[tokio::test]
    #[should_panic(expected = "would remove the committed entry")]
    async fn an_applied_entry_is_never_truncated() {
        let dir = tempfile::tempdir().unwrap();
        let (_state, applied) = watch::channel(AppliedMark { last_applied: Some(id(3, 2, 1)), ..Default::default() });
        let mut log = open(&dir).kept_for(applied);
        log.blocking_append((0..4).map(|index| entry(id(3, 2, index)))).await.unwrap();
        log.truncate(id(3, 2, 2)).await.unwrap();
        assert_eq!(log.durable().last, Some(id(3, 2, 1)));
        let _ = log.truncate(id(3, 2, 1)).await;
    }

    #[tokio::test]
    async fn entries_with_a_gap_are_refused() {
        let dir = tempfile::tempdir().unwrap();
        let mut log = open(&dir);
        assert!(log.blocking_append([entry(id(3, 2, 0)), entry(id(3, 2, 2))]).await.is_err());
        assert_eq!(log.get_log_state().await.unwrap().last_log_id, None);
    }

    #[tokio::test]
    async fn a_leader_that_was_restarted_does_not_lead_in_its_old_term() {
        let dir = tempfile::tempdir().unwrap();
        for (saved, read) in [
            (Vote::new_committed(3, ME), Vote::new(3, ME)),
            (Vote::new(4, ME), Vote::new(4, ME)),
            (Vote::new_committed(5, 2), Vote::new_committed(5, 2)),
        ] {
            open(&dir).save_vote(&saved).await.unwrap();
            let mut log = open(&dir);
            assert_eq!(log.read_vote().await.unwrap(), Some(read));
            // What it reports about its disk is the vote that it saved.
            assert_eq!(log.durable().vote, Some(saved));
        }
    }

    #[tokio::test]
    async fn the_first_entry_of_a_term_counts_only_when_it_is_on_the_disk() {
        let dir = tempfile::tempdir().unwrap();
        let mut log = open(&dir);
        log.blocking_append([entry(id(2, ME, 0))]).await.unwrap();
        log.save_vote(&Vote::new_committed(4, ME)).await.unwrap();
        let (disk, busy) = (log.disk(), hold(&log).await);
        let mut appended = Box::pin(log.blocking_append([entry(id(4, ME, 1))]));
        assert!(appended.as_mut().now_or_never().is_none());
        assert_eq!(disk.now().ahead, None);
        drop(busy);
        tokio::time::timeout(DEADLINE, appended).await.unwrap().unwrap();
        assert_eq!(disk.now().last, Some(id(4, ME, 1)));
    }
}
