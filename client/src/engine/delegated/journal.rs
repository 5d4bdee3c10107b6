//! The session's journal. The sending task writes the front of the queue to it, so that a sync waits only for datanodes,
//! and later sends many records as one command. See `namenode/CONSISTENCY.md`, section 17.

use std::sync::Arc;
use std::time::Duration;

use dfs_proto::limits::BATCH_STEPS_MAX;
use dfs_proto::msg::blame::root_for_writers;
use dfs_proto::msg::junctions::{FLUSH_VALID_S, SPANNING_FLUSHES};
use dfs_proto::msg::meta::{Op, OpReply, Step};
use dfs_proto::msg::qualifier::Qualifier;
use dfs_proto::msg::session_journal::{FIRST_RECORD, PENDING_BYTES_MAX};
use dfs_proto::{ErrorKind, SessionId, codec};
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep};
use tracing::{debug, error};

use super::Busy;
use super::send::PAUSE;
use super::state::Sending;
use crate::chunk::writer::{ChunkWriter, Shape, Stored};
use crate::engine::client::Client;
use crate::engine::write::record::Record;
use crate::error::{Error, Result};
use crate::heat::Heat;

/// Commits in a short time after which the client starts a journal. Starting and sealing one takes three.
const COMMITS_MIN: u32 = 8;

/// Each record earns one unit, and each command with records costs `SEND_COST`. The journal ends without credit, because a
/// record that is sent at once has only added a wait.
const CREDIT_MAX: u32 = 16;
const SEND_COST: u32 = 2;

/// Names must not depend on one disk.
const COPIES_MIN: usize = 2;

/// The pause between two checks of the lagging replicas.
const LAG_POLL: Duration = Duration::from_millis(1);

/// The pause after the leader has refused a journal.
const REFUSED_PAUSE: Duration = Duration::from_secs(30);

#[derive(Default)]
pub(super) struct SessionJournal {
    /// Locked while a record is written, and while records are sent.
    current: tokio::sync::Mutex<Option<Journal>>,
    demand: Mutex<Demand>,
    /// A sync waits for a record.
    pub wanted: Notify,
}

#[derive(Default)]
struct Demand {
    heat: Heat<COMMITS_MIN>,
    is_starting: bool,
    /// The journal's chunk and its replication, until the chunk is found closed.
    open: Option<(Arc<ChunkWriter>, u8)>,
    /// The commits that it has saved.
    saved: u32,
    /// The latest flush for a snapshot or a backup of several metadata groups.
    spanning_flush: Option<Instant>,
}

struct Journal {
    session: SessionId,
    writer: Arc<ChunkWriter>,
    replication: u8,
    /// The number and the offset of the next record.
    next: u64,
    end: u32,
    credit: u32,
    pending: Pending,
}

/// The records that the leader lacks.
#[derive(Default)]
struct Pending {
    steps: Vec<Step>,
    encoded_bytes: usize,
    /// One for each record. They keep the chunk from being sealed.
    stored: Vec<Stored>,
}

impl Pending {
    fn has_room(&self, steps: usize, encoded_bytes: usize) -> bool {
        self.steps.len() + steps < BATCH_STEPS_MAX && self.encoded_bytes + encoded_bytes <= PENDING_BYTES_MAX
    }
}

impl SessionJournal {
    /// A snapshot of several groups would lack a record, but could have a later sync in another group.
    pub fn record_flush(&self, number: u64) {
        if number >= SPANNING_FLUSHES {
            self.demand.lock().spanning_flush = Some(Instant::now());
        }
    }

    fn is_suspended(&self) -> bool {
        self.demand.lock().spanning_flush.is_some_and(|flush| flush.elapsed().as_secs() <= FLUSH_VALID_S)
    }

    /// The replication of the files that the journal takes. `None` if there is no journal.
    pub fn replication(&self) -> Option<u8> {
        let Demand { heat, open, saved, .. } = &mut *self.demand.lock();
        if open.take_if(|(writer, _)| writer.is_closed()).is_some() {
            heat.ended(std::mem::take(saved));
        }
        open.as_ref().map(|(_, replication)| *replication)
    }
}

/// A call needs a commit that a journal would save. Starts one if that happens often.
pub(super) fn record_commit(client: &Arc<Client>, replication: u8) {
    let journal = &client.delegated.journal;
    if journal.replication().is_some()
        || journal.is_suspended()
        || client.key.is_restricted()
        || client.writes.are_behind()
    {
        return;
    }
    let mut demand = journal.demand.lock();
    if demand.heat.rises(Instant::now()) && !std::mem::replace(&mut demand.is_starting, true) {
        let client = client.clone();
        tokio::spawn(async move {
            if let Some(Err(error)) = client.stopped.run_until_cancelled(start(&client, replication)).await {
                debug!(%error, "failed to start the session's journal");
                client.stopped.run_until_cancelled(sleep(REFUSED_PAUSE)).await;
            }
            client.delegated.journal.demand.lock().is_starting = false;
        });
    }
}

async fn start(client: &Arc<Client>, replication: u8) -> Result<()> {
    let (session, required) =
        (client.session(client.deadline()).await?.id(), client.required_copies(replication).await?);
    if required < COPIES_MIN {
        return Err(Error::new(ErrorKind::NotSupported, "the files have too few copies"));
    }
    let writer = client.start_writer(client.new_chunk(replication, false).await?, Shape::FanOut, required);
    let mut current = client.delegated.journal.current.lock().await;
    if let Some(earlier) = &mut *current {
        earlier.send_pending(client).await;
    }
    let pending = Pending::default();
    let journal = Journal { session, writer, replication, next: FIRST_RECORD, end: 0, credit: CREDIT_MAX, pending };
    if let Err(error) = journal.send(client, Vec::new()).await {
        journal.writer.close().await;
        return Err(error);
    }
    client.delegated.journal.demand.lock().open = Some((journal.writer.clone(), replication));
    *current = Some(journal);
    Ok(())
}

/// Gives the leader the pending records, if the position `up_to` depends on them. Returns whether it does.
pub(super) async fn send_records(client: &Arc<Client>, up_to: u64) -> bool {
    let is_due = client.delegated.state.read().journaled.is_some_and(|journaled| journaled.sent < up_to);
    if is_due && let Some(journal) = &mut *client.delegated.journal.current.lock().await {
        journal.send_pending(client).await;
    }
    is_due
}

/// Writes the queue up to this position as one record. `false` if the caller has to send it to the leader.
pub(super) async fn write_record(client: &Arc<Client>, up_to: u64) -> bool {
    let mut current = client.delegated.journal.current.lock().await;
    let Some(journal) = current.as_mut().filter(|journal| !journal.writer.is_closed()) else { return false };
    let ((steps, sending), owner) = {
        let state = client.delegated.state.read();
        (state.next(up_to), state.owner())
    };
    let mut record = Record::new(journal.session, journal.writer.chunk(), journal.end);
    let is_written = owner == Some(journal.session)
        && !client.delegated.journal.is_suspended()
        && journal.fill(client, &mut record, sending)
        && journal.write(client, &mut record, steps, sending).await;
    if !is_written {
        record.cancel(client);
        return false;
    }
    let attrs = {
        let mut state = client.delegated.state.write();
        record.outcomes.drain(..).map(|(attr, written)| state.committed(sending, attr, written)).collect()
    };
    record.committed(client, attrs);
    client.delegated.state.write().done(sending);
    client.delegated.progress.notify_waiters();
    client.delegated.state.read().durable() >= up_to
}

impl Journal {
    /// Adds the data of all files that were closed among the steps.
    fn fill(&self, client: &Client, record: &mut Record, sending: Sending) -> bool {
        let closed = client.delegated.state.write().begin_record(sending);
        closed.into_iter().filter_map(|inode| client.writes.dirty_file(inode)).all(|file| {
            let Some(before) = client.delegated.state.write().add_to_record(sending, file.inode) else { return false };
            let busy = Busy { delegated: client.delegated.clone(), inodes: vec![file.inode] };
            before.replication == self.replication && record.add(client, &file, &before, busy)
        })
    }

    /// Returns whether the steps and the record's data are durable.
    async fn write(
        &mut self,
        client: &Arc<Client>,
        record: &mut Record,
        mut steps: Vec<Step>,
        sending: Sending,
    ) -> bool {
        let (caller, commit) = (root_for_writers(record.writers()), record.commit().await);
        steps.extend(commit.map(|commit| Step { caller, ..client.delegated.state.write().commit_step(commit) }));
        if steps.is_empty() {
            return true;
        }
        let Ok(encoded) = codec::encode(&steps) else { return false };
        if !self.pending.has_room(steps.len(), encoded.len()) {
            self.send_pending(client).await;
        }
        if !self.pending.has_room(steps.len(), encoded.len()) {
            return false;
        }
        let encoded_bytes = encoded.len();
        record.push(Some(self.next), vec![encoded.into()]);
        let Some(stored) = self.writer.append_record(std::mem::take(&mut record.bytes)).await else {
            self.writer.close().await;
            return false;
        };
        assert_eq!(stored.at, self.end, "only this task appends to the journal");

        // The next command passes this number even after a failure, so that a replay cannot apply the steps a second time.
        (self.next, self.end) = (self.next + 1, record.end);
        self.pending.stored.push(stored);
        self.pending.encoded_bytes += encoded_bytes;
        client.delegated.state.write().mark_journaled(sending, record.len());
        let is_synced = self.writer.sync_record(self.end).await && self.writer.acknowledge(self.end);
        if !is_synced || client.delegated.state.read().is_lost(sending) {
            self.send_pending(client).await;
            return false;
        }
        self.pending.steps.extend(steps);
        true
    }

    async fn send_pending(&mut self, client: &Arc<Client>) {
        let Pending { mut steps, stored, .. } = std::mem::take(&mut self.pending);
        if stored.is_empty() {
            return;
        }
        // A lane that stalls fails after its own deadline.
        while self.writer.holds_up_commit() {
            sleep(LAG_POLL).await;
        }
        let chunk = self.writer.chunk_commit(true, false);
        self.writer.handle_committed(chunk.len);
        let lengthen = Op::Commit { chunks: vec![chunk], files: Vec::new(), hashes: Some(Vec::new()) };
        steps.insert(0, client.delegated.state.write().commit_step(lengthen));

        let records = stored.len() as u32;
        self.credit = (self.credit + records).saturating_sub(SEND_COST).min(CREDIT_MAX);
        client.delegated.journal.demand.lock().saved += records - 1;
        while let Err(error) = self.send(client, steps.clone()).await {
            if error.kind == ErrorKind::SessionExpired {
                break;
            }
            if error.kind != ErrorKind::NoSpace && !error.kind.retryable() {
                error!(%error, records, "the leader rejected the records of the session's journal");
                client.abandon_session(self.session).await;
            }
            sleep(PAUSE).await;
        }
        if self.credit == 0 {
            self.writer.close().await;
        }
        drop(stored);
        client.delegated.state.write().journal_sent();
        client.delegated.progress.notify_waiters();
        client.commit_soon();
    }

    async fn send(&self, client: &Arc<Client>, steps: Vec<Step>) -> Result<()> {
        let qualifier = Qualifier::Journaled { chunk: self.writer.chunk(), next: self.next };
        if let OpReply::Batch { grants } =
            client.mutate_for_delegation(self.session, Op::Batch { steps }, Some(&qualifier)).await?
        {
            grants.into_iter().for_each(|grant| client.granted(grant));
        }
        Ok(())
    }
}
