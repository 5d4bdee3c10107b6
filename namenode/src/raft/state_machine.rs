//! Applies committed log entries to the state.

use std::sync::Arc;
use std::time::Duration;

use dfs_meta::machine::backup::BackupCommand;
use dfs_meta::machine::rules;
use dfs_meta::{Command, Event, Fault, StampedCommand};
use dfs_proto::codec;
use dfs_rpc::Moment;
use openraft::storage::RaftStateMachine;
use openraft::{AnyError, EntryPayload, LogIdOptionExt, OptionalSend, RaftSnapshotBuilder, StorageIOError};
use tokio::sync::{mpsc, watch};

use super::clock::Clock;
use super::log_store::LogStore;
use super::snapshot::{SnapshotFiles, Snapshots, decode_mark};
use super::types::{
    AppliedMark, Entry, LogId, Outcomes, Snapshot, SnapshotMeta, StorageError, StoredMembership, TypeConfig,
};
use crate::cores::Restricted;
use crate::fail_stop::FailStop;
use crate::leader::{CacheRegistry, Changed, Exports};
use crate::store::StoreError;
use crate::store::state::StateStore;

/// The most commands in one write batch. After a restart, the whole log since the last write may have to be applied at
/// once.
const COMMANDS_MAX: usize = 4096;

/// The pause between checks for enough free space for a snapshot.
const NO_SPACE_PAUSE: Duration = Duration::from_secs(5);

/// Up to this many bytes of commands are applied on the runtime's own thread, because a switch to a blocking thread
/// would take longer than the work.
const HERE_BYTES_MAX: usize = 2 << 10;
/// Short commands, such as those of a repair, can each read several rows from the disk while requests wait.
const HERE_COMMANDS_MAX: usize = 8;

/// Cheap to clone; clones share the state. The duration is what a simulation charges for each command.
#[derive(Clone)]
pub struct StateMachine(Arc<Inner>, Duration);

struct Inner {
    state: Arc<StateStore>,
    log: LogStore,
    snapshots: Snapshots,
    clock: Clock,
    /// Hints for the leader's workers. They are dropped when the channel is full, because the workers also poll.
    events: mpsc::Sender<Event>,
    cache_registry: Arc<CacheRegistry>,
    fail: FailStop,
    mark: watch::Sender<AppliedMark>,
    exports: Arc<Exports>,
}

impl StateMachine {
    pub fn new(
        state: Arc<StateStore>,
        log: &LogStore,
        snapshots: Snapshots,
        clock: Clock,
        events: mpsc::Sender<Event>,
        cache_registry: Arc<CacheRegistry>,
        fail: FailStop,
    ) -> Result<StateMachine, StoreError> {
        let mark = decode_mark(state.mark()?)?;
        let purged = log.purged()?;
        if purged > mark.last_applied {
            let index = |id: Option<LogId>| id.map_or(0, |id| id.index);
            return Err(StoreError::Damaged(format!(
                "Raft log entries are missing: the metadata store ends at entry {}, but the log starts after entry {}",
                index(mark.last_applied),
                index(purged)
            )));
        }
        clock.observe(mark.now);
        let (log, mark) = (log.clone(), watch::channel(mark).0);
        Ok(StateMachine(
            Arc::new(Inner {
                state,
                log,
                snapshots,
                clock,
                events,
                cache_registry,
                fail,
                mark,
                exports: Arc::default(),
            }),
            Duration::ZERO,
        ))
    }

    pub fn charging(self, command_cost: Duration) -> StateMachine {
        StateMachine(self.0, command_cost)
    }

    pub fn exports(&self) -> Arc<Exports> {
        self.0.exports.clone()
    }

    /// Subscribes to the applied position of the log.
    pub fn applied(&self) -> watch::Receiver<AppliedMark> {
        self.0.mark.subscribe()
    }

    /// Runs disk work on a blocking thread. A failure sets the fail-stop latch, which stops the node.
    async fn on_disk<T: Send + 'static>(
        &self,
        what: &'static str,
        work: impl FnOnce(&Inner) -> Result<T, StoreError> + Send + 'static,
    ) -> Result<T, StorageError> {
        let inner = self.0.clone();
        let result = tokio::task::spawn_blocking(move || work(&inner)).await;
        let reason = match result {
            Ok(Ok(value)) => return Ok(value),
            Ok(Err(error)) => format!("{what}: {error}"),
            Err(error) => format!("{what}: {error}"),
        };
        Err(self.failed(reason))
    }

    /// Sets the fail-stop latch, so that the node stops.
    fn failed(&self, reason: String) -> StorageError {
        self.0.fail.fail(reason.clone());
        StorageIOError::write_state_machine(AnyError::error(reason)).into()
    }
}

impl Inner {
    /// Applies entries in order, and returns the outcomes of each. Several entries share a write batch. A crash between
    /// two batches is the same as a crash between two entries.
    fn apply(&self, entries: Vec<Entry>) -> Result<Vec<Outcomes>, StoreError> {
        let mut replies = Vec::with_capacity(entries.len());
        let mut group = Group::default();
        let first = self.mark.borrow().last_applied.next_index();
        for (next, entry) in (first..).zip(entries) {
            assert_eq!(entry.log_id.index, next, "Raft entries must be applied in order and without gaps");
            let (mut count, mut has_pin) = (0, false);
            let log_id = entry.log_id;
            match entry.payload {
                EntryPayload::Blank => group.last_applied = Some(log_id),
                EntryPayload::Membership(membership) => {
                    group.last_applied = Some(log_id);
                    group.membership = Some(StoredMembership::new(Some(log_id), membership));
                }
                EntryPayload::Normal(batch) => {
                    let commands = batch
                        .decode()
                        .map_err(|e| StoreError::Damaged(format!("cannot decode Raft log entry {}: {e}", log_id)))?;
                    count = commands.len();
                    has_pin = commands.iter().any(|command| pinned(command).is_some());
                    if commands.iter().any(|command| command.command == Command::CheckState) {
                        // The hash must cover exactly the entries before this one, however the log is divided into
                        // batches.
                        self.apply_group(std::mem::take(&mut group), &mut replies)?;
                        group.check = Some(log_id.index);
                    }
                    group.last_applied = Some(log_id);
                    group.commands.extend(commands);
                }
            }
            group.counts.push(count);
            // A backup's view ends with the entry of its pin on every namenode.
            if has_pin || group.commands.len() >= COMMANDS_MAX {
                self.apply_group(std::mem::take(&mut group), &mut replies)?;
            }
        }
        self.apply_group(group, &mut replies)?;
        Ok(replies)
    }

    fn apply_group(&self, group: Group, replies: &mut Vec<Outcomes>) -> Result<(), StoreError> {
        let Some(last_applied) = group.last_applied else {
            return Ok(());
        };
        let _restricted = group.is_repair().then(Restricted::begin);
        let latest = self.state.latest();
        let damaged = |fault: Fault| StoreError::Damaged(fault.0);
        let check = match group.check {
            Some(index) if rules::state_is_comparable(&latest).map_err(damaged)? => Some(index),
            _ => None,
        };
        let mut applied = dfs_meta::apply(&latest, &group.commands).map_err(damaged)?;
        assert_eq!(applied.outcomes.len(), group.commands.len(), "every command must have one outcome");
        for ((command, outcome), changed) in group.commands.iter().zip(&applied.outcomes).zip(&mut applied.changed) {
            let locked = dfs_meta::machine::effects::locked_file(&command.command).filter(|_| outcome.is_ok());
            changed.extend(locked.map(dfs_proto::msg::caching::locks_of));
        }
        let mut next = AppliedMark { last_applied: Some(last_applied), ..self.mark.borrow().clone() };
        if let Some(membership) = group.membership {
            next.membership = membership;
        }
        next.now = group.commands.iter().map(|command| command.now).fold(next.now, Ord::max);
        let bytes = codec::encode(&next).map_err(|e| StoreError::Damaged(e.to_string()))?;
        // The sessions that cache the changed inodes are recorded before any reader can see the new rows.
        let changed = group.commands.iter().zip(&applied.changed).map(|(command, inodes)| Changed {
            request: command.command.request(),
            inodes,
            parents: dfs_meta::machine::effects::changed_parents(&command.command),
        });
        let notices = self.cache_registry.about_to_change(changed, Moment::now());
        latest.write(&applied.changes, &bytes, check)?;
        self.cache_registry.tell(notices);
        for (command, outcome) in group.commands.iter().zip(&applied.outcomes) {
            if let (Some(name), Ok(_)) = (pinned(command), outcome) {
                self.exports.freeze(name, &self.state).map_err(damaged)?;
            }
        }
        self.clock.observe(next.now);
        self.mark.send_replace(next);
        for event in applied.events {
            if self.events.try_send(event).is_err() {
                break;
            }
        }
        let mut outcomes = applied.outcomes.into_iter();
        replies.extend(group.counts.iter().map(|count| Outcomes { each: outcomes.by_ref().take(*count).collect() }));
        Ok(())
    }
}

fn pinned(command: &StampedCommand) -> Option<&str> {
    if let Command::Backup(BackupCommand::Pin { name, .. }) = &command.command { Some(name) } else { None }
}

/// Entries that are applied together.
#[derive(Default)]
struct Group {
    commands: Vec<StampedCommand>,
    /// The number of commands in each entry, in order.
    counts: Vec<usize>,
    last_applied: Option<LogId>,
    membership: Option<StoredMembership>,
    /// The first entry asks for the hash of the state before it.
    check: Option<u64>,
}

impl Group {
    /// Whether this is a long run of changes to replicas, with no change of a client among them.
    fn is_repair(&self) -> bool {
        let is_repair = |command: &StampedCommand| {
            matches!(command.command, Command::AddReplica { .. } | Command::DropReplica { .. })
        };
        self.commands.len() > HERE_COMMANDS_MAX && self.commands.iter().all(is_repair)
    }
}

impl RaftStateMachine<TypeConfig> for StateMachine {
    type SnapshotBuilder = StateMachine;

    async fn applied_state(&mut self) -> Result<(Option<LogId>, StoredMembership), StorageError> {
        let mark = self.0.mark.borrow();
        Ok((mark.last_applied, mark.membership.clone()))
    }

    async fn apply<I>(&mut self, entries: I) -> Result<Vec<Outcomes>, StorageError>
    where
        I: IntoIterator<Item = Entry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let entries: Vec<Entry> = entries.into_iter().collect();
        if let Some(last) = entries.last() {
            if last.log_id.leader_id.node_id != self.0.log.node() {
                // On a follower, no request waits for these entries, but the leader waits for the acknowledgement of
                // later ones. The tasks that send it were woken at the same time, so they go first.
                tokio::task::yield_now().await;
            }
            let disk = self.0.log.disk();
            // A leader counts an entry before it is synced, so wait for the sync. If that fails, the log writer has set
            // the reason.
            tokio::select! {
                biased;
                () = disk.has(last.log_id) => {}
                reason = self.0.fail.failed() => {
                    return Err(StorageIOError::write_logs(AnyError::error(reason)).into());
                }
            }
        }
        const WHAT: &str = "failed to apply the Raft log";
        let batches = || {
            entries.iter().filter_map(|entry| match &entry.payload {
                EntryPayload::Normal(batch) => Some(batch),
                _ => None,
            })
        };
        if !self.1.is_zero() {
            tokio::time::sleep(self.1 * batches().map(|batch| batch.count() as u32).sum()).await;
        }
        let few = batches().map(|batch| batch.len()).sum::<usize>() <= HERE_BYTES_MAX
            && batches().map(|batch| batch.count()).sum::<usize>() <= HERE_COMMANDS_MAX;
        if few && self.0.state.takes_writes() {
            let applied = self.0.fail.stop_on_panic(WHAT, || self.0.apply(entries));
            return applied.map_err(|error| self.failed(format!("{WHAT}: {error}")));
        }
        self.on_disk(WHAT, move |inner| inner.apply(entries)).await
    }

    async fn get_snapshot_builder(&mut self) -> Self::SnapshotBuilder {
        self.clone()
    }

    async fn begin_receiving_snapshot(&mut self) -> Result<Box<SnapshotFiles>, StorageError> {
        let files =
            self.on_disk("failed to receive a Raft snapshot", |inner| inner.snapshots.begin_receiving()).await?;
        Ok(Box::new(files))
    }

    async fn install_snapshot(
        &mut self,
        meta: &SnapshotMeta,
        snapshot: Box<SnapshotFiles>,
    ) -> Result<(), StorageError> {
        let (meta, last) = (meta.clone(), meta.last_log_id);
        self.on_disk("failed to install a Raft snapshot", move |inner| {
            let applied = inner.mark.borrow().last_applied;
            assert!(applied <= last, "a Raft snapshot at {last:?} would undo the entries up to {applied:?}");
            inner.exports.clear();
            let mark = inner.snapshots.install(&meta, &snapshot, &inner.state)?;
            inner.clock.observe(mark.now);
            inner.mark.send_replace(mark);
            Ok(())
        })
        .await?;
        // The log must be purged up to the snapshot before the leader learns that this node has it.
        match last {
            Some(last) => self.0.log.cut(last).await,
            None => Ok(()),
        }
    }

    async fn get_current_snapshot(&mut self) -> Result<Option<Snapshot>, StorageError> {
        Ok(self.0.snapshots.current())
    }
}

impl RaftSnapshotBuilder<TypeConfig> for StateMachine {
    async fn build_snapshot(&mut self) -> Result<Snapshot, StorageError> {
        let mut told = false;
        loop {
            let attempt = |inner: &Inner| match inner.state.has_space_for_checkpoint()? {
                true => inner.snapshots.build(&inner.state).map(Some),
                false => Ok(None),
            };
            let attempt = move |inner: &Inner| match attempt(inner) {
                Err(error) if error.is_no_space() => Ok(None),
                outcome => outcome,
            };
            if let Some(snapshot) = self.on_disk("failed to take a Raft snapshot", attempt).await? {
                tracing::info!(snapshot = %snapshot.meta, "Raft snapshot taken");
                return Ok(snapshot);
            }
            if !told {
                tracing::warn!(
                    "not enough free space for a Raft snapshot; the Raft log will grow until space is freed"
                );
                told = true;
            }
            tokio::time::sleep(NO_SPACE_PAUSE).await;
        }
    }
}
