//! One Raft group's consensus, store and soft state on this namenode, shared by its server and its workers.
//!
//! Handlers and workers use [`Namenode`] to read rows and to propose commands. A failed read of the store stops the
//! process.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use dfs_meta::inspect::health::Known;
use dfs_meta::machine::transactions::is_client_change;
use dfs_meta::state::rows::{self, NodeDigestRow};
use dfs_meta::{Command, Fault, Outcome, Reply, View};
use dfs_planner::pressure::Pressure;
use dfs_planner::repair::{NodeView, Survey};
use dfs_proto::msg::admin::Liveness;
use dfs_proto::{ChunkId, ClusterId, ErrorKind, NodeId, WireError, release};
use dfs_rpc::Moment;
use parking_lot::Mutex;
use tokio::sync::{Notify, Semaphore};
use tokio::time::Instant;

use crate::activity::Accounts;
use crate::console::clients::CutOffs;
use crate::group::Changes;
use crate::leader::{
    CacheRegistry, CompactionHints, Encodings, Identities, LeaderTerm, Nodes, Opens, Recalls, Sessions, Snapshots,
    TermState,
};
use crate::process::Process;
use crate::raft::{Consensus, Kept};
use crate::server::groups::Groups;
use crate::server::queues::Queues;
use crate::server::transactions::Transactions;
use crate::server::upgrade::DatanodeReleases;
use crate::store::state::{Roster, StateStore};

/// If a loop that ticks several times a second has not ticked for this long, the process or the machine was paused.
const PAUSE: Duration = Duration::from_secs(2);
/// A leader that cannot reach a majority within this time does not report itself as the leader. It is longer than an
/// election takes.
const CONFIRM: Duration = Duration::from_secs(1);
/// Each comparison of a shard report takes a blocking thread, and applying the log needs those too.
const RECONCILING_MAX: usize = 4;
/// Proposals of each kind that repair may have waiting. They fit into one log entry, so a client's change waits for at
/// most that one, and is never refused because of them.
pub const REPAIR_PROPOSALS_MAX: usize = 256;

pub struct Namenode {
    pub process: Arc<Process>,
    pub cluster: ClusterId,
    pub consensus: Consensus,
    pub state: Arc<StateStore>,
    pub leader_term: LeaderTerm,
    pub term: TermState,
    pub sessions: Sessions,
    pub cache_registry: Arc<CacheRegistry>,
    pub nodes: Nodes,
    pub identities: Identities,
    pub datanode_releases: DatanodeReleases,
    /// Locked for a whole step, so only on blocking threads: see `crate::survey`.
    pub survey: Mutex<Survey>,
    pub compaction_hints: CompactionHints,
    pub encodings: Encodings,
    pub recalls: Recalls,
    pub snapshots: Snapshots,
    pub opens: Arc<Opens>,
    pub changes: Changes,
    pub groups: Groups,
    pub transactions: Transactions,
    pub accounts: Accounts,
    pub queues: Queues,
    pub cut_offs: CutOffs,
    /// Limits the shard reports that are compared with the rows at the same time.
    pub reconciling: Semaphore,
    /// Limits the new replicas that are proposed at the same time.
    pub adopting: Semaphore,
    /// Wakes the repair worker before its next tick, because a chunk may need a copy or a drop.
    pub repair_wanted: Notify,
    /// An unlinked inode is ready to be reclaimed.
    pub reclaim_wanted: Notify,
    /// A tree was detached.
    pub removal_wanted: Notify,
    /// A compaction may have made progress.
    pub compaction_wanted: Notify,
    /// A snapshot was removed.
    pub sweep_wanted: Notify,
    /// A backup was completed or removed.
    pub backups_changed: Notify,
    /// A session has left a journal, or a replica of one has answered.
    pub journals_wanted: Notify,
    /// Space is scarce, so entries are purged from the trash early.
    pub trash_is_short: AtomicBool,
    last_tick: Mutex<Instant>,
    /// The rows were seen without safe mode, which only an offline restore turns on.
    safe_mode_is_off: AtomicBool,
}

impl Namenode {
    /// Drops the leader's soft state of a session whose rows are gone.
    pub(crate) fn session_ended(&self, session: dfs_proto::SessionId) {
        self.sessions.closed(session);
        self.opens.ended(session);
        self.term.tokens.session_ended(session);
        self.term.space.session_ended(session);
        self.term.losses.session_ended(session);
        self.term.inquiries.session_ended(session);
        self.recalls.shared();
    }

    pub fn new(
        process: Arc<Process>,
        cluster: ClusterId,
        consensus: Consensus,
        state: Arc<StateStore>,
        cache_registry: Arc<CacheRegistry>,
        groups: Groups,
    ) -> Self {
        let nodes = Nodes::new(process.config.timers.patience(), Instant::now());
        Namenode {
            process,
            cluster,
            consensus,
            state,
            leader_term: LeaderTerm::default(),
            term: TermState::default(),
            sessions: Sessions::default(),
            cache_registry,
            nodes,
            identities: Identities::default(),
            datanode_releases: DatanodeReleases::default(),
            survey: Mutex::default(),
            queues: Queues::default(),
            cut_offs: CutOffs::default(),
            reconciling: Semaphore::new(RECONCILING_MAX),
            adopting: Semaphore::new(REPAIR_PROPOSALS_MAX),
            compaction_hints: CompactionHints::default(),
            encodings: Encodings::default(),
            recalls: Recalls::default(),
            snapshots: Snapshots::default(),
            opens: Arc::default(),
            changes: Changes::default(),
            groups,
            transactions: Transactions::default(),
            accounts: Accounts::new(Instant::now()),
            repair_wanted: Notify::new(),
            reclaim_wanted: Notify::new(),
            removal_wanted: Notify::new(),
            compaction_wanted: Notify::new(),
            sweep_wanted: Notify::new(),
            backups_changed: Notify::new(),
            journals_wanted: Notify::new(),
            trash_is_short: AtomicBool::new(false),
            last_tick: Mutex::new(Instant::now()),
            safe_mode_is_off: AtomicBool::new(false),
        }
    }

    /// The term in which this node leads.
    ///
    /// # Errors
    /// `NotLeader` or, shortly after an election, `Unavailable`.
    pub fn leading(&self) -> Result<u64, WireError> {
        self.leader_term.require(self.process.config.node, self.consensus.leader())
    }

    /// As `leading`, and waits until the rows include everything that was committed before the call.
    pub async fn confirm_leading(&self) -> Result<u64, WireError> {
        let term = self.leading()?;
        self.read_barrier().await.map(|()| term)
    }

    /// Whether the cluster was restored or recovered, and has not left safe mode. Only a leader may ask.
    pub fn in_safe_mode(&self) -> bool {
        if self.safe_mode_is_off.load(Ordering::Relaxed) {
            return false;
        }
        // Until a namenode leads, it can still receive a restored state, or have the entry of a recovery to apply.
        let is_current = self.leader_term.term().is_some();
        let is_off = matches!(self.read(rows::safe_mode), Ok(None));
        self.safe_mode_is_off.fetch_or(is_off && is_current, Ordering::Relaxed);
        !is_off
    }

    /// Whether the newest rules are in force. Until then, the previous release may be running beside this one.
    pub fn is_finalized(&self) -> bool {
        self.state.is_finalized()
    }

    /// Reads the current rows. A failed read sets the fail-stop latch, which ends the process.
    pub fn read<T>(&self, read: impl FnOnce(&dyn View) -> Result<T, Fault>) -> Result<T, WireError> {
        self.state.read(read).map_err(|fault| self.faulted(&fault))
    }

    /// As `read`, on a blocking thread.
    pub fn read_long<T: Send + 'static>(
        self: &Arc<Self>,
        read: impl FnOnce(&dyn View) -> Result<T, Fault> + Send + 'static,
    ) -> impl Future<Output = Result<T, WireError>> {
        self.blocking(move |me| me.read(read))
    }

    /// As `read_long`, for a reader that also needs the soft state.
    pub fn read_long_with<T: Send + 'static>(
        self: &Arc<Self>,
        read: impl FnOnce(&Namenode, &dyn View) -> Result<T, Fault> + Send + 'static,
    ) -> impl Future<Output = Result<T, WireError>> {
        self.blocking(move |me| me.read(|view| read(me, view)))
    }

    /// Runs `work` on a blocking thread.
    pub async fn blocking<T: Send + 'static>(
        self: &Arc<Self>,
        work: impl FnOnce(&Namenode) -> Result<T, WireError> + Send + 'static,
    ) -> Result<T, WireError> {
        let me = self.clone();
        tokio::task::spawn_blocking(move || work(&me))
            .await
            .unwrap_or_else(|error| Err(WireError::new(ErrorKind::Internal, error.to_string())))
    }

    /// The registered datanodes and their admin states, from a cache.
    pub fn roster(&self) -> Result<Arc<Roster>, WireError> {
        self.state.roster().map_err(|fault| self.faulted(&fault))
    }

    /// Stops the process because the store cannot be read.
    pub fn faulted(&self, fault: &Fault) -> WireError {
        self.process.fail.fail(fault.to_string());
        WireError::new(ErrorKind::Internal, fault.to_string())
    }

    /// Compares the datanodes' last digests with these rows.
    pub fn agreement<'a>(&'a self, view: &'a dyn View) -> Agreement<'a> {
        Agreement { nodes: &self.nodes, view, counted: BTreeMap::new() }
    }

    /// Waits until this leader has applied everything that was committed before the call.
    pub async fn read_barrier(&self) -> Result<(), WireError> {
        if !self.lease(Moment::now()).is_zero() {
            return Ok(());
        }
        Ok(self.consensus.read_barrier().await?)
    }

    /// The leader, as far as this namenode can tell. A leader that was deposed or cut off may not know that yet, so it
    /// returns `None` unless a majority confirms it.
    pub async fn known_leader(&self) -> Option<u64> {
        let leader = self.consensus.leader();
        let is_own = leader == Some(self.process.config.node);
        if is_own && !matches!(tokio::time::timeout(CONFIRM, self.read_barrier()).await, Ok(Ok(()))) {
            return None;
        }
        leader.filter(|_| is_own || !self.consensus.has_lost_leader())
    }

    /// The rest of the leader lease from `now`. During it, this namenode is certain to lead, and its rows include every
    /// acknowledged change.
    pub fn lease(&self, now: Moment) -> Duration {
        self.leader_term.term().map_or(Duration::ZERO, |term| self.consensus.lease(term, now))
    }

    /// Called for each heartbeat and each request of a session. Without a majority this namenode can renew no session,
    /// so the session leases must stop running.
    pub fn record_contact(&self) {
        if !self.lease(Moment::now()).is_zero() {
            self.sessions.record_contact(Instant::now());
        }
    }

    /// Replicates a command and returns its reply. A refusal by the state machine is returned as an error.
    pub async fn propose(&self, command: Command) -> Result<Reply, WireError> {
        self.propose_keeping(command, None).await
    }

    /// As `propose`. `kept` is dropped only when the command is applied or can no longer be applied in this term, even
    /// if the caller has stopped waiting.
    pub async fn propose_keeping(&self, command: Command, kept: Option<Kept>) -> Result<Reply, WireError> {
        // Before genesis, all members are known to run this release.
        if !self.is_finalized()
            && let Some(variant) = release::new_variant(&command)
            && self.read(rows::config)?.is_some()
        {
            return Err(variant.refusal());
        }
        if let Some(end) = self.transactions.pause.end().filter(|_| is_client_change(&command)) {
            let term = self.leading()?;
            Box::pin(self.transactions.pause.wait(end)).await;
            // The command may depend on the soft state of that term.
            if self.leading()? != term {
                return Err(WireError::new(ErrorKind::Unavailable, "the leader has changed"));
            }
        }
        let outcome: Outcome = self.consensus.propose(command, kept).await?;
        outcome
    }

    /// Workers call this before they draw conclusions from silence. The time during which this process was paused must
    /// not count against datanodes or sessions.
    pub fn notice_pause(&self) {
        let now = Instant::now();
        let pause = now.saturating_duration_since(std::mem::replace(&mut *self.last_tick.lock(), now));
        if pause >= PAUSE {
            tracing::warn!(
                pause_ms = pause.as_millis() as u64,
                "the namenode process was paused; extending heartbeat deadlines"
            );
            self.nodes.forgive(pause);
        }
    }

    /// The liveness of a datanode.
    pub fn liveness(&self, node: NodeId) -> Liveness {
        self.nodes.liveness(node, Instant::now())
    }

    pub fn is_live(&self, node: NodeId) -> bool {
        self.liveness(node) == Liveness::Live
    }

    /// Whether the datanode is live, and its replica is not known to be damaged or missing.
    pub fn is_good(&self, chunk: ChunkId, node: NodeId) -> bool {
        self.is_live(node) && !self.term.repair_state.is_bad(chunk, node)
    }

    /// Calls `judge` with what this namenode knows about the health of datanodes and replicas.
    pub fn with_health<T>(&self, judge: impl FnOnce(Known<'_>) -> T) -> T {
        judge(Known {
            live: &|node| self.is_live(node),
            bad: &|chunk, node| self.term.repair_state.is_bad(chunk, node),
        })
    }

    /// All datanodes as the repair planner sees them.
    pub fn node_views(&self, view: &dyn View) -> Result<Vec<NodeView>, Fault> {
        Ok(self.nodes.for_repair(&self.datanodes(view)?, &rows::admin_states(view)?, Instant::now()))
    }

    pub fn pressure(&self, view: &dyn View) -> Result<Pressure, Fault> {
        let Some(config) = rows::config(view)? else { return Ok(Pressure::Ample) };
        Ok(Pressure::of(&self.node_views(view)?, config.default_replication, config.min_copies))
    }

    /// Every registered datanode.
    pub fn datanodes(&self, view: &dyn View) -> Result<Vec<NodeId>, Fault> {
        Ok(rows::datanodes(view)?.into_iter().map(|(node, _)| node).collect())
    }
}

/// Which datanodes have what the rows count there. Each digest row is read once.
pub struct Agreement<'a> {
    nodes: &'a Nodes,
    view: &'a dyn View,
    counted: BTreeMap<(NodeId, usize), u64>,
}

impl Agreement<'_> {
    /// Whether the datanode's last digest of a shard shows exactly the sealed replicas that the rows count there.
    pub fn holds(&mut self, node: NodeId, shard: usize) -> Result<bool, Fault> {
        let counted = match self.counted.entry((node, shard)) {
            Entry::Occupied(known) => *known.get(),
            Entry::Vacant(unknown) => {
                *unknown.insert(rows::get(self.view, &NodeDigestRow::key(node, shard))?.map_or(0, |row| row.digest))
            }
        };
        Ok(self.nodes.digest(node, shard) == Some(counted))
    }
}
