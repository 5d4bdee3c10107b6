//! The coordinator of the two-phase commit, which is group 0's leader. `consistency/groups.md`, section 18.8.

pub mod instant;
pub mod participant;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use dfs_meta::inspect::junctions;
use dfs_meta::machine::junctions::spans::Span;
use dfs_meta::machine::junctions::targets::Prepare;
use dfs_meta::machine::transactions::outcomes::{Inquiry, Outcomes};
use dfs_meta::machine::transactions::{self, Decision, TransactionCommand};
use dfs_meta::state::rows;
use dfs_meta::state::rows::junctions::TransactionId;
use dfs_proto::msg::backup::BackupManifest;
use dfs_proto::msg::groups::{Contact, GROUPS_MAX, GroupId};
use dfs_proto::msg::junctions::{JunctionId, JunctionReply, JunctionRequest};
use dfs_proto::msg::policy::Policy;
use dfs_proto::{ErrorKind, InodeId, Name, SnapshotId, WireError, codec};
use futures::future::{join_all, try_join_all};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::sync::{Mutex, MutexGuard};

use super::delegations;
use super::groups::{self, spread};
use crate::leader::{PAUSE_MAX, Recall, WritePause};
use crate::namenode::Namenode;

/// For a step that flushes clients or recalls delegations, each of which can take 10 s.
const SLOW_STEP: Duration = Duration::from_secs(25);

/// A namenode's soft state about transactions.
#[derive(Default)]
pub struct Transactions {
    /// The coordinator runs one transaction at a time.
    turn: Mutex<()>,
    /// Keeps an older policy from overtaking a newer one on its way to a group.
    sending_policies: [Mutex<()>; GROUPS_MAX],
    flushed: parking_lot::Mutex<Option<participant::Flushed>>,
    pub pause: WritePause,
    /// Held from the switch of a moving tree until its new group knows which keys reach it.
    pub switching: tokio::sync::RwLock<()>,
}

/// The content of `JunctionRequest::Step`. The reply is `Done` unless another is named.
#[derive(Clone, Serialize, Deserialize, Debug)]
pub enum Step {
    /// Reply: `Prepared`.
    Prepare(TransactionId, Box<Prepare>),
    /// Flushes the clients, and starts no journal or snapshot until the transaction ends. Reply: `Flushed`.
    Flush(TransactionId),
    /// Asks for the first free snapshot number from this one on. Reply: `Number`.
    Number(SnapshotId),
    TakePart(Span, Name),
    /// Reply: `Pinned`.
    Pin {
        id: TransactionId,
        name: String,
        location: String,
    },
    Resume(TransactionId),
    /// Ends the flush and the pause of an aborted transaction early.
    Cancel(TransactionId),
    /// Reply: `Inquiry`.
    Inquire,
    Finish(Outcomes),
    /// Copies the policy of a junction's parent.
    Inherit(JunctionId, Policy),
}

#[derive(Serialize, Deserialize, Debug)]
pub enum StepReply {
    Done,
    Prepared { owner: u32 },
    Flushed { late: u32 },
    Number(SnapshotId),
    Pinned(Box<BackupManifest>),
    Inquiry(Inquiry),
}

pub fn encode(message: &impl Serialize) -> Result<Vec<u8>, WireError> {
    codec::encode(message).map_err(|error| WireError::new(ErrorKind::Internal, error.to_string()))
}

pub fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, WireError> {
    codec::decode(bytes).map_err(|error| WireError::new(ErrorKind::Malformed, error.to_string()))
}

/// The error for any result but the expected reply.
pub fn failure<T>(result: Result<T, WireError>) -> WireError {
    result.err().unwrap_or_else(spread::unexpected)
}

/// Makes the client repeat its request if a new delegation or an election was in the way.
pub fn repeatable(error: WireError) -> WireError {
    let is_passing = error.kind == ErrorKind::Delegated || error.kind.retryable();
    if is_passing { WireError::new(ErrorKind::Unavailable, error.message) } else { error }
}

/// Logs one step, and recalls `directory` if its delegation is in the way.
async fn log(namenode: &Arc<Namenode>, step: TransactionCommand, directory: Option<InodeId>) -> Result<(), WireError> {
    match directory {
        Some(directory) => delegations::propose_recalling(namenode, directory, step.into()).await?,
        None => drop(namenode.propose(step.into()).await?),
    }
    dfs_rpc::memory::Simulated::step_logged(&namenode.process.config.network);
    Ok(())
}

pub async fn turn(namenode: &Namenode) -> MutexGuard<'_, ()> {
    namenode.transactions.turn.lock().await
}

/// If it is dropped undecided, `abort_abandoned` or the next transaction aborts it.
pub struct Transaction<'a> {
    pub id: TransactionId,
    namenode: &'a Arc<Namenode>,
    _turn: MutexGuard<'a, ()>,
}

impl<'a> Transaction<'a> {
    pub async fn begin(
        namenode: &'a Arc<Namenode>,
        turn: MutexGuard<'a, ()>,
        after: TransactionId,
        new: Option<JunctionId>,
    ) -> Result<Transaction<'a>, WireError> {
        let id = namenode.read(|view| transactions::next_id(view, after, namenode.consensus.now()))?;
        log(namenode, TransactionCommand::Begin(id, new), None).await?;
        Ok(Transaction { id, namenode, _turn: turn })
    }

    /// `directory` is the one that the commit changes. An abort has no effect after a commit whose reply was lost.
    pub async fn decide(self, vote: Result<Decision, WireError>, directory: Option<InodeId>) -> Result<(), WireError> {
        let committed = async { log(self.namenode, TransactionCommand::Commit(self.id, vote?), directory).await }.await;
        if committed.is_err() {
            log(self.namenode, TransactionCommand::Abort(self.id), None).await?;
        }
        committed.map_err(repeatable)
    }
}

/// Aborts the transaction of an earlier leader or of a cancelled request.
pub async fn abort_abandoned(namenode: &Arc<Namenode>) -> Result<(), WireError> {
    let Ok(_turn) = namenode.transactions.turn.try_lock() else { return Ok(()) };
    match namenode.read(rows::junctions::transactions)?.and_then(|row| row.undecided()) {
        Some(id) => log(namenode, TransactionCommand::Abort(id), None).await,
        None => Ok(()),
    }
}

/// The leader of another group.
pub struct Participant {
    namenode: Arc<Namenode>,
    group: GroupId,
    contact: Contact,
}

impl Participant {
    pub async fn find(namenode: &Arc<Namenode>, group: GroupId) -> Result<Participant, WireError> {
        groups::require_first(namenode)?;
        let Some(entry) = namenode.following_groups()?.into_iter().find(|entry| entry.group() == group) else {
            let text = "a junction needs one of the cluster's metadata groups other than group 0";
            return Err(WireError::new(ErrorKind::InvalidArgument, text));
        };
        let found = spread::patiently(group, || spread::find_leader(namenode, &entry)).await;
        // A leader that is cut off must not blame the other group.
        namenode.read_barrier().await?;
        Ok(Participant { namenode: namenode.clone(), group, contact: found?.contact })
    }

    pub async fn of_junctions(namenode: &Arc<Namenode>, all: &[JunctionId]) -> Result<Vec<Participant>, WireError> {
        let groups: BTreeSet<_> = all.iter().map(|junction| junction.group()).collect();
        try_join_all(groups.into_iter().map(|group| Participant::find(namenode, group))).await
    }

    pub async fn ask(&self, step: Step) -> Result<StepReply, WireError> {
        let within =
            if matches!(step, Step::Prepare(..) | Step::Flush(_) | Step::Inherit(..)) { SLOW_STEP } else { PAUSE_MAX };
        let request = JunctionRequest::Step(encode(&step)?);
        match spread::call(&self.namenode, &self.contact, request, within).await {
            Ok(JunctionReply::Step(reply)) => decode(&reply),
            other => {
                let error = repeatable(failure(other));
                Err(WireError::new(error.kind, format!("group {}: {error}", self.group)))
            }
        }
    }

    pub async fn inquire(&self) -> Result<Inquiry, WireError> {
        let StepReply::Inquiry(inquiry) = self.ask(Step::Inquire).await? else { return Err(spread::unexpected()) };
        Ok(inquiry)
    }

    /// Tells the group the outcomes of all that it has prepared, and what has changed above its junctions.
    pub async fn finish(&self) -> Result<(), WireError> {
        let (namenode, group) = (&self.namenode, self.group);
        let inquiry = self.inquire().await?;
        namenode.confirm_leading().await?;
        if inquiry.awaits_gates {
            let mut recall = Recall::new(namenode);
            while !recall.shared(junctions::delegations).await? {}
        }
        let (policies, outcomes) =
            namenode.read_long(move |view| Ok((inquiry.new_policies(view)?, inquiry.answer(view, group)?))).await?;
        self.ask(Step::Finish(outcomes)).await?;
        if policies.is_empty() { Ok(()) } else { self.send_policies().await }
    }

    /// Gives each of the group's junctions the present policy of its parent.
    pub async fn send_policies(&self) -> Result<(), WireError> {
        let _alone = self.namenode.transactions.sending_policies[self.group.index()].lock().await;
        let inquiry = self.inquire().await?;
        self.namenode.read_barrier().await?;
        for (junction, policy) in self.namenode.read_long(move |view| inquiry.new_policies(view)).await? {
            self.ask(Step::Inherit(junction, policy)).await?;
        }
        Ok(())
    }
}

/// The decision stands even if this fails, and the worker repeats it.
pub async fn try_finish(participants: &[Participant]) {
    join_all(participants.iter().map(Participant::finish)).await;
    if let Some(first) = participants.first() {
        let concerned = participants.iter().map(|participant| participant.group).collect();
        groups::access::send_to_each(&first.namenode, concerned).await;
    }
}

/// Waits until the groups with parts of a snapshot know of its lock.
pub async fn confirm_lock(namenode: &Arc<Namenode>, snapshot: SnapshotId) -> Result<(), WireError> {
    let Some(span) = namenode.read(|view| rows::junctions::span(view, snapshot))? else { return Ok(()) };
    let confirmed = async {
        let (listed, mut junctions) = (namenode.following_groups()?, span.junctions);
        junctions.retain(|junction| listed.iter().any(|entry| entry.group() == junction.group()));
        let participants = Participant::of_junctions(namenode, &junctions).await?;
        try_join_all(participants.iter().map(Participant::finish)).await
    };
    confirmed.await.map(drop).map_err(|error| WireError {
        message: format!("the snapshot is locked, but the lock does not yet protect the replication in {error}"),
        ..error
    })
}
