//! Runs openraft's storage test suite against the log and the state.

use std::panic::AssertUnwindSafe;
use std::path::Path;
use std::sync::Arc;

use futures::FutureExt;
use openraft::storage::RaftStateMachine;
use openraft::testing::{StoreBuilder, Suite};
use openraft::{EntryPayload, LogIdOptionExt, OptionalSend};
use tokio::sync::mpsc;

use super::clock::Clock;
use super::log_store::LogStore;
use super::snapshot::{SnapshotFiles, Snapshots};
use super::state_machine::StateMachine;
use super::types::{Entry, LogId, Outcomes, Snapshot, SnapshotMeta, StorageError, StoredMembership, TypeConfig};
use crate::fail_stop::FailStop;
use crate::store::log::LogDb;
use crate::store::state::StateStore;

fn open(dir: &Path, fail: FailStop) -> (LogStore, StateMachine) {
    let log = LogStore::open(9, LogDb::open(&dir.join("log")).unwrap(), fail.clone()).unwrap();
    let state = Arc::new(StateStore::open(&dir.join("state")).unwrap());
    let snapshots = Snapshots::open(dir).unwrap();
    let machine = StateMachine::new(state, &log, snapshots, Clock::default(), mpsc::channel(1).0, Arc::default(), fail);
    (log, machine.unwrap())
}

fn blank(log_id: LogId) -> Entry {
    Entry { log_id, payload: EntryPayload::Blank }
}

/// Applies blank entries in the gaps that the suite leaves, because the state machine asserts that there are none.
struct FillingGaps(StateMachine);

impl RaftStateMachine<TypeConfig> for FillingGaps {
    type SnapshotBuilder = StateMachine;

    async fn applied_state(&mut self) -> Result<(Option<LogId>, StoredMembership), StorageError> {
        self.0.applied_state().await
    }

    async fn apply<I>(&mut self, entries: I) -> Result<Vec<Outcomes>, StorageError>
    where
        I: IntoIterator<Item = Entry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let entries: Vec<Entry> = entries.into_iter().collect();
        if let Some(first) = entries.first().map(|entry| entry.log_id) {
            let missing = self.0.applied_state().await?.0.next_index()..first.index;
            let blanks: Vec<Entry> = missing.map(|index| blank(LogId { index, ..first })).collect();
            self.0.apply(blanks).await?;
        }
        self.0.apply(entries).await
    }

    async fn get_snapshot_builder(&mut self) -> StateMachine {
        self.0.get_snapshot_builder().await
    }

    async fn begin_receiving_snapshot(&mut self) -> Result<Box<SnapshotFiles>, StorageError> {
        self.0.begin_receiving_snapshot().await
    }

    async fn install_snapshot(&mut self, meta: &SnapshotMeta, files: Box<SnapshotFiles>) -> Result<(), StorageError> {
        self.0.install_snapshot(meta, files).await
    }

    async fn get_current_snapshot(&mut self) -> Result<Option<Snapshot>, StorageError> {
        self.0.get_current_snapshot().await
    }
}

struct Builder;

impl StoreBuilder<TypeConfig, LogStore, FillingGaps, tempfile::TempDir> for Builder {
    async fn build(&self) -> Result<(tempfile::TempDir, LogStore, FillingGaps), StorageError> {
        let dir = tempfile::tempdir().unwrap();
        let (log, machine) = open(dir.path(), FailStop::default());
        Ok((dir, log, FillingGaps(machine)))
    }
}

#[tokio::test]
async fn a_gap_in_the_applied_entries_stops_the_namenode() {
    let (dir, fail) = (tempfile::tempdir().unwrap(), FailStop::default());
    let (_log, mut machine) = open(dir.path(), fail.clone());
    machine.apply([blank(LogId::default())]).await.unwrap();
    let skipping = machine.apply([blank(LogId { index: 2, ..LogId::default() })]);
    assert!(AssertUnwindSafe(skipping).catch_unwind().await.is_err());
    assert!(fail.reason().is_some());
    assert_eq!(machine.applied_state().await.unwrap().0, Some(LogId::default()));
}

#[test]
fn log_and_state_machine_keep_every_promise_that_openraft_tests() {
    Suite::test_all(Builder).unwrap();
}
