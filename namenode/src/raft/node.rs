//! `Consensus`, the interface to Raft for the rest of the namenode.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use dfs_meta::{Command, Event, Outcome};
use dfs_proto::{ErrorKind, Timestamp, WireError};
use dfs_rpc::Moment;
use openraft::error::{CheckIsLeaderError, ClientWriteError, Fatal, RaftError};
use openraft::{ServerState, SnapshotPolicy};
use tokio::sync::{mpsc, watch};
use tokio::time::Instant;
use tracing::{info, warn};

use super::barrier::Barrier;
use super::batcher::{Batcher, Kept};
use super::claims::Claims;
use super::clock::Clock;
use super::elections::{self, Ear, Timeouts};
use super::handover::Gate;
use super::lease::Lease;
use super::links::Links;
use super::log_store::LogStore;
use super::network::{Network, RaftServer};
use super::presence::{Own, Presences};
use super::retention::Retention;
use super::snapshot::Snapshots;
use super::state_machine::StateMachine;
use super::types::{Member, Metrics, Raft};
use crate::config::Config;
use crate::fail_stop::FailStop;
use crate::leader::{CacheRegistry, Exports};
use crate::store::log::LogDb;
use crate::store::state::StateStore;

/// How long a proposal may take. It cannot succeed without a quorum, and its outcome is unknown after the deadline.
const PROPOSE_DEADLINE: Duration = Duration::from_secs(10);
/// How long a requested snapshot may take.
const SNAPSHOT_DEADLINE: Duration = Duration::from_secs(60);
/// How often the request for a snapshot is repeated.
const SNAPSHOT_RETRY: Duration = Duration::from_secs(2);
/// How long Raft may take to stop.
const STOP_DEADLINE: Duration = Duration::from_secs(10);

/// Why a proposal or a read failed on this node.
#[derive(Clone, Debug, thiserror::Error)]
pub enum ProposeError {
    #[error("this namenode is not the leader")]
    NotLeader { leader: Option<u64> },
    /// This node was the leader, but another may have been elected. The caller should look for that one and not wait
    /// here.
    #[error("this namenode cannot reach a majority to confirm that it is still the leader")]
    Unconfirmed,
    #[error("{0}")]
    Unavailable(String),
    /// The command may or may not take effect.
    #[error("not committed within {} s: a majority of the namenodes cannot be reached", PROPOSE_DEADLINE.as_secs())]
    Timeout,
    /// The outcome is also unknown, and waiting longer would not reveal it.
    #[error("the leader changed while the request was in progress")]
    Overtaken,
}

impl From<ProposeError> for WireError {
    fn from(error: ProposeError) -> WireError {
        let (kind, leader) = match &error {
            ProposeError::NotLeader { leader } => (ErrorKind::NotLeader, *leader),
            ProposeError::Unconfirmed => (ErrorKind::NotLeader, None),
            ProposeError::Unavailable(_) => (ErrorKind::Unavailable, None),
            ProposeError::Timeout | ProposeError::Overtaken => (ErrorKind::Timeout, None),
        };
        WireError { leader, ..WireError::new(kind, error.to_string()) }
    }
}

/// This node's Raft status.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RaftStatus {
    pub node: u64,
    pub term: u64,
    pub leader: Option<u64>,
    pub last_log_index: u64,
    pub applied_index: u64,
    pub snapshot_index: u64,
    pub members: BTreeMap<u64, Member>,
    /// The sets that each need a majority for a decision: one, or two during a membership change.
    pub voters: Vec<BTreeSet<u64>>,
    /// On a leader, the last log index that each other member is known to have.
    pub matched: BTreeMap<u64, u64>,
}

impl RaftStatus {
    pub fn leads(&self) -> bool {
        self.leader == Some(self.node)
    }

    /// Whether the two differ only in their log positions.
    fn same_but_for_the_log(&self, other: &RaftStatus) -> bool {
        let part = |raft_status: &RaftStatus| {
            (raft_status.node, raft_status.term, raft_status.leader, raft_status.snapshot_index)
        };
        part(self) == part(other) && self.members == other.members && self.voters == other.voters
    }

    /// A node that has not been recognised neither leads nor follows, whatever it did before it started. It also names
    /// no leader until it has heard from one, because the leader in its log may be gone for good.
    fn of(metrics: &Metrics, recognised: bool, heard: bool) -> RaftStatus {
        let matched = metrics.replication.iter().flatten();
        let leading = metrics.state == ServerState::Leader;
        RaftStatus {
            node: metrics.id,
            term: metrics.current_term,
            // A node that has just lost the leadership may still name itself.
            leader: metrics
                .current_leader
                .filter(|leader| recognised && if *leader == metrics.id { leading } else { heard }),
            last_log_index: metrics.last_log_index.unwrap_or(0),
            applied_index: metrics.last_applied.map_or(0, |id| id.index),
            snapshot_index: metrics.snapshot.map_or(0, |id| id.index),
            members: metrics.membership_config.nodes().map(|(id, member)| (*id, member.clone())).collect(),
            voters: metrics.membership_config.membership().get_joint_config().clone(),
            matched: matched.filter_map(|(id, matched)| Some((*id, (*matched)?.index))).collect(),
        }
    }
}

/// This node's handle on its Raft group. Cheap to clone.
#[derive(Clone)]
pub struct Consensus {
    pub exports: Arc<Exports>,
    pub(super) raft: Raft,
    pub(super) log_db: Arc<LogDb>,
    pub(super) batcher: Batcher,
    barrier: Barrier,
    lease: Lease,
    clock: Clock,
    pub(super) links: Links,
    pub(super) gate: Gate,
    pub(super) presences: Presences,
    pub(super) claims: Arc<Claims>,
    /// How long a follower refuses to vote for another node after it has accepted an append.
    pub(super) promise: Duration,
    raft_status: watch::Receiver<RaftStatus>,
    ear: Ear,
}

impl Consensus {
    /// Opens the log, recovers the applied state, and joins the group. `disk_id` is the random ID of the data directory.
    /// `events` receives hints from applied commands. The returned server answers the other namenodes.
    ///
    /// # Errors
    /// If a store cannot be opened or is damaged. The node must then be rebuilt from its peers.
    pub async fn start(
        config: &Config,
        disk_id: u64,
        state: Arc<StateStore>,
        links: Links,
        events: mpsc::Sender<Event>,
        cache_registry: Arc<CacheRegistry>,
        fail: FailStop,
    ) -> anyhow::Result<(Consensus, RaftServer)> {
        let (raft_config, data_dir) = (raft_config(config)?, &config.data_dir);
        let log = LogDb::open(&data_dir.join("log"))?;
        let log = LogStore::open(config.node, log, fail.clone())?;
        let clock = Clock::default();
        let snapshots = Snapshots::open(data_dir)?;
        let (disk, log_db) = (log.disk(), log.db());
        let machine =
            StateMachine::new(state.clone(), &log, snapshots, clock.clone(), events, cache_registry, fail.clone())?;
        let machine = machine.charging(dfs_rpc::memory::Simulated::of(&config.network).command_cost);
        let exports = machine.exports();
        let log = log.kept_for(machine.applied());
        let timeouts = Timeouts {
            heartbeat: Duration::from_millis(config.timers.heartbeat_interval_ms),
            min: Duration::from_millis(config.timers.election_timeout_min_ms),
            max: Duration::from_millis(config.timers.election_timeout_max_ms),
        };
        let ear = Ear::new(timeouts, Instant::now());
        let lease = Lease::new(timeouts.max);
        let gate = Gate::default();
        let network =
            Network::new(links.clone(), ear.clone(), lease.clone(), gate.clone(), disk.clone(), timeouts.heartbeat);
        let door = network.presences();
        let raft = Raft::new(config.node, Arc::new(raft_config), network, log.clone(), machine)
            .await
            .context("cannot start Raft from the stored state")?;
        let own = Own { node: config.node, disk: disk_id, member: config.member() };
        let presences = Presences::new(own, log, state, raft.metrics(), fail.clone())?;
        let claims = Arc::new(Claims::new(config.node, links.clone(), raft.metrics(), fail.clone()));
        // No other code sets it, so this cannot fail.
        let _ = door.set(presences.clone());
        // A node that has never been in a group has made no promise to a leader.
        let promise = if raft.is_initialized().await? { timeouts.max } else { Duration::ZERO };
        let silent_until = Instant::now() + promise;
        let trigger = raft.clone();
        let take_snapshot = move || {
            let raft = trigger.clone();
            async move { raft.trigger().snapshot().await }
        };
        let mut retention = Retention::new(config.snapshot_log_entries, config.log_keep_entries, data_dir.to_owned());
        let (written, peers) = (disk.clone(), presences.clone());
        let is_due = move |raft_status: &RaftStatus| {
            retention.is_snapshot_due(raft_status, written.appended(), |node| peers.said(node).is_some())
        };
        let (raft_status, applied_term) = follow(raft.metrics(), &presences, &ear, is_due, take_snapshot, fail);
        let elections = elections::run(raft.clone(), ear.clone(), disk.clone(), links.clone(), raft_status.clone());
        tokio::spawn(take_part(presences.clone(), silent_until, elections));
        tokio::spawn(follow_members(links.clone(), raft_status.clone()));
        tokio::spawn(presences.clone().run(links.clone(), claims.clone()));
        let batcher = Batcher::start(raft.clone(), clock.clone(), applied_term);
        let (unrecognised, pause) = (presences.clone(), batcher.pause());
        tokio::spawn(async move {
            unrecognised.recognised().await;
            drop(pause);
        });
        let consensus = Consensus {
            exports,
            log_db,
            lease: lease.clone(),
            batcher,
            barrier: Barrier::start(raft.clone()),
            clock,
            links,
            gate,
            presences: presences.clone(),
            claims: claims.clone(),
            promise: timeouts.max,
            raft_status: raft_status.clone(),
            raft: raft.clone(),
            ear: ear.clone(),
        };
        let receiving = Default::default();
        Ok((consensus, RaftServer { raft, ear, lease, disk, presences, claims, raft_status, silent_until, receiving }))
    }

    /// Stamps a command with the time, replicates and applies it, and returns its outcome. `kept` is dropped when the
    /// command is applied or can no longer be applied while this node leads in this term, even if that is after the
    /// deadline.
    ///
    /// # Errors
    /// After `NotLeader` or `Timeout`, the command may or may not have taken effect. Repeat it if it is idempotent.
    pub async fn propose(&self, command: Command, kept: Option<Kept>) -> Result<Outcome, ProposeError> {
        let proposal = self.batcher.propose(command, kept);
        tokio::time::timeout(PROPOSE_DEADLINE, proposal).await.unwrap_or(Err(ProposeError::Timeout))
    }

    /// Waits until this node is confirmed as the leader, and has applied everything that was committed before the call.
    pub async fn read_barrier(&self) -> Result<(), ProposeError> {
        self.barrier.pass().await
    }

    /// For how long from `now` this node is certain to lead in `term`. If it has applied everything committed before
    /// that term, its state then includes every acknowledged change, and a read needs no round trip.
    pub fn lease(&self, term: u64, now: Moment) -> Duration {
        let raft_status = self.raft_status.borrow();
        self.lease.remaining(raft_status.node, term, &raft_status.voters, now)
    }

    /// The leader, as far as this node knows.
    pub fn leader(&self) -> Option<u64> {
        self.raft_status.borrow().leader
    }

    /// Whether the namenode that `leader` names has fallen silent.
    pub fn has_lost_leader(&self) -> bool {
        self.ear.has_lost_leader()
    }

    pub fn queued_proposals(&self) -> usize {
        self.batcher.queued()
    }

    pub fn raft_status(&self) -> RaftStatus {
        self.raft_status.borrow().clone()
    }

    /// Subscribes to the Raft status. A change of only the log positions sends no notification, so poll for that.
    pub fn watch(&self) -> watch::Receiver<RaftStatus> {
        self.raft_status.clone()
    }

    /// The leader's clock.
    pub fn now(&self) -> Timestamp {
        self.clock.now()
    }

    /// The clock behind `now`.
    pub fn clock(&self) -> &Clock {
        &self.clock
    }

    /// Whether another namenode answers.
    pub fn reachable(&self, node: u64) -> bool {
        self.links.reachable(node)
    }

    /// Whether this node has ever taken part in a group.
    pub async fn is_initialized(&self) -> Result<bool, ProposeError> {
        self.raft.is_initialized().await.map_err(|e| ProposeError::Unavailable(e.to_string()))
    }

    /// Forms the group. This happens once in a cluster's life, on one node.
    ///
    /// # Errors
    /// `Exists` if this node has any Raft state; `InvalidArgument` if it is not among the members.
    pub async fn initialize(&self, members: BTreeMap<u64, Member>) -> Result<(), WireError> {
        self.raft.initialize(members).await.map_err(|error| match error {
            RaftError::APIError(openraft::error::InitializeError::NotAllowed(_)) => {
                WireError::new(ErrorKind::Exists, "this namenode already belongs to a group")
            }
            RaftError::APIError(error) => WireError::new(ErrorKind::InvalidArgument, error.to_string()),
            RaftError::Fatal(error) => WireError::new(ErrorKind::Internal, error.to_string()),
        })
    }

    /// Waits until this node leads; returns whether it does by the deadline.
    pub async fn wait_to_lead(&self, deadline: Duration) -> bool {
        let mut raft_status = self.raft_status.clone();
        let elected = tokio::time::timeout(deadline, raft_status.wait_for(RaftStatus::leads)).await;
        matches!(elected, Ok(Ok(_)))
    }

    /// Takes a snapshot of the applied state, and purges the log up to it.
    pub async fn snapshot(&self) -> Result<(), ProposeError> {
        let failed = |error: Fatal<u64>| ProposeError::Unavailable(error.to_string());
        let applied = self.raft_status().applied_index;
        let mut raft_status = self.raft_status.clone();
        let taken = async {
            loop {
                // Raft ignores the trigger while it builds another snapshot, which may be of an earlier state.
                self.raft.trigger().snapshot().await.map_err(failed)?;
                let done = raft_status.wait_for(|raft_status| raft_status.snapshot_index >= applied);
                match tokio::time::timeout(SNAPSHOT_RETRY, done).await {
                    Ok(Ok(_)) => return Ok(()),
                    Ok(Err(_)) => return Err(ProposeError::Unavailable("this namenode is stopping".into())),
                    Err(_) => {}
                }
            }
        };
        tokio::time::timeout(SNAPSHOT_DEADLINE, taken).await.map_err(|_| ProposeError::Timeout)??;
        self.raft.trigger().purge_log(applied).await.map_err(failed)
    }

    /// Stops Raft. Nothing is applied after this returns.
    pub async fn stop(&self) {
        if self.presences.is_recognised() {
            self.presences.say_goodbye(&self.links).await;
        }
        match tokio::time::timeout(STOP_DEADLINE, self.raft.shutdown()).await {
            Ok(Ok(())) => {}
            Ok(Err(error)) => warn!(%error, "Raft did not shut down cleanly"),
            Err(_) => warn!("timed out waiting for Raft to shut down"),
        }
    }
}

/// Delays elections after a start, which openraft would allow at once. The node must not vote for itself while a leader
/// may rely on its promise from before the restart, or before its peers have recognised it.
async fn take_part(presences: Presences, silent_until: Instant, elections: impl Future<Output = ()>) {
    presences.recognised().await;
    tokio::time::sleep_until(silent_until).await;
    elections.await;
}

/// Keeps the links pointed at the members' current addresses.
async fn follow_members(links: Links, mut raft_status: watch::Receiver<RaftStatus>) {
    let mut known = BTreeMap::new();
    loop {
        let members = raft_status.borrow_and_update().members.clone();
        if members != known {
            for (node, member) in &members {
                links.reach(*node, member.raft_addr);
            }
            links.forget_all_but(&members.keys().copied().collect());
            known = members;
        }
        if raft_status.changed().await.is_err() {
            return;
        }
    }
}

fn raft_config(config: &Config) -> anyhow::Result<openraft::Config> {
    let raft = openraft::Config {
        cluster_name: config.cluster.clone(),
        heartbeat_interval: config.timers.heartbeat_interval_ms,
        election_timeout_min: config.timers.election_timeout_min_ms,
        election_timeout_max: config.timers.election_timeout_max_ms,
        // The module `elections` decides when openraft's own timer may run.
        enable_elect: false,
        // openraft passes this on only as a hint. A transfer is limited by its progress instead.
        install_snapshot_timeout: 60_000,
        // A payload is bounded by bytes as well: see `LogStore::limited_get_log_entries`.
        max_payload_entries: 1024,
        // `follow` triggers them.
        snapshot_policy: SnapshotPolicy::Never,
        max_in_snapshot_log_to_keep: config.log_keep_entries,
        purge_batch_size: 1024.min(config.snapshot_log_entries),
        ..openraft::Config::default()
    };
    raft.validate().context("invalid Raft settings")
}

/// Derives the Raft status and the last applied term from openraft's metrics, and takes a snapshot when one is due.
/// Sets the fail-stop latch if Raft dies. Ends when Raft does.
fn follow<S, F>(
    mut metrics: watch::Receiver<Metrics>,
    presences: &Presences,
    ear: &Ear,
    mut is_snapshot_due: impl FnMut(&RaftStatus) -> bool + Send + 'static,
    take_snapshot: S,
    fail: FailStop,
) -> (watch::Receiver<RaftStatus>, watch::Receiver<u64>)
where
    S: Fn() -> F + Send + Sync + 'static,
    F: Future<Output = Result<(), Fatal<u64>>> + Send,
{
    let (ear, presences) = (ear.clone(), presences.clone());
    let (sender, receiver) = watch::channel(RaftStatus::of(&metrics.borrow().clone(), false, false));
    let (applied, applied_term) = watch::channel(0);
    tokio::spawn(async move {
        // Its sender lives in `ear`, so it does not close before Raft's metrics do.
        let mut any_leader = ear.any_leader();
        loop {
            // Cloned out at once: holding the borrow blocks Raft.
            let current = metrics.borrow_and_update().clone();
            let recognised = presences.is_recognised();
            let heard = *any_leader.borrow_and_update();
            let raft_status = RaftStatus::of(&current, recognised, heard);
            if let Err(error) = &current.running_state {
                if !matches!(error, Fatal::Stopped) {
                    fail.fail(format!("Raft stopped: {error}"));
                }
                sender.send_replace(RaftStatus { leader: None, ..raft_status });
                return;
            }
            if is_snapshot_due(&raft_status) {
                info!(applied = raft_status.applied_index, "taking a Raft snapshot");
                if let Err(error) = take_snapshot().await {
                    warn!(%error, "failed to start a Raft snapshot");
                }
            }
            let term = current.last_applied.map_or(0, |last| last.leader_id.term);
            applied.send_if_modified(|old| std::mem::replace(old, term) != term);
            // The metrics change several times for each entry, but subscribers care only about the leader and the
            // members.
            sender.send_if_modified(|old| {
                let changed = !old.same_but_for_the_log(&raft_status);
                *old = raft_status;
                changed
            });
            let changed = tokio::select! {
                changed = metrics.changed() => changed,
                () = presences.recognised(), if !recognised => Ok(()),
                changed = any_leader.changed(), if !heard => changed,
            };
            if changed.is_err() {
                // After any other kind of end, its last metrics would give the reason.
                fail.fail("the Raft task panicked");
                sender.send_modify(|raft_status| raft_status.leader = None);
                return;
            }
        }
    });
    (receiver, applied_term)
}

pub(super) fn write_error(error: RaftError<u64, ClientWriteError<u64, Member>>) -> ProposeError {
    match error {
        RaftError::APIError(ClientWriteError::ForwardToLeader(forward)) => {
            ProposeError::NotLeader { leader: forward.leader_id }
        }
        other => ProposeError::Unavailable(other.to_string()),
    }
}

pub(super) fn read_error(error: RaftError<u64, CheckIsLeaderError<u64, Member>>) -> ProposeError {
    match error {
        RaftError::APIError(CheckIsLeaderError::ForwardToLeader(forward)) => {
            ProposeError::NotLeader { leader: forward.leader_id }
        }
        RaftError::APIError(CheckIsLeaderError::QuorumNotEnough(_)) => ProposeError::Unconfirmed,
        RaftError::Fatal(error) => ProposeError::Unavailable(error.to_string()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_namenode_whose_raft_panics_stops() {
        let dir = tempfile::tempdir().unwrap();
        let fail = FailStop::default();
        let (raft, metrics) = watch::channel(Metrics::new_initial(1));
        let log = LogStore::open(1, LogDb::open(&dir.path().join("log")).unwrap(), fail.clone()).unwrap();
        let state = Arc::new(StateStore::open(&dir.path().join("state")).unwrap());
        let own = Own { node: 1, disk: 7, member: Member::default() };
        let presences = Presences::new(own, log, state, metrics.clone(), fail.clone()).unwrap();
        let second = Duration::from_secs(1);
        let ear = Ear::new(Timeouts { heartbeat: second, min: second, max: 2 * second }, Instant::now());
        let (raft_status, _) = follow(metrics, &presences, &ear, |_| false, || async { Ok(()) }, fail.clone());
        // A panic only drops the sender, while an orderly stop first publishes its reason.
        drop(raft);
        let reason = tokio::time::timeout(PROPOSE_DEADLINE, fail.failed()).await.unwrap();
        assert!(reason.contains("panicked"), "{reason}");
        assert_eq!(raft_status.borrow().leader, None);
    }

    #[test]
    fn the_leader_that_a_log_names_is_nobody_until_one_is_heard() {
        let mut metrics = Metrics::new_initial(1);
        metrics.state = ServerState::Follower;
        metrics.current_leader = Some(2);
        assert_eq!(RaftStatus::of(&metrics, true, false).leader, None);
        assert_eq!(RaftStatus::of(&metrics, true, true).leader, Some(2));
        assert_eq!(RaftStatus::of(&metrics, false, true).leader, None);
        // A leader does not need to hear from a leader. A node that led before its restart does not lead.
        metrics.current_leader = Some(1);
        assert_eq!(RaftStatus::of(&metrics, true, true).leader, None);
        metrics.state = ServerState::Leader;
        assert_eq!(RaftStatus::of(&metrics, true, false).leader, Some(1));
    }
}
