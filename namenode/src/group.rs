//! Runs membership changes of the Raft group on the leader. `raft::plan` decides their steps.
//!
//! Only one change runs at a time. The running change is soft state, so the caller repeats its request after an
//! election. The leader also completes interrupted changes, records the members' disks and addresses, and has their
//! states compared.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use dfs_meta::Command;
use dfs_meta::state::rows;
use dfs_proto::{ErrorKind, NodeId, WireError};
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::Instant;
use tracing::{info, warn};

use crate::namenode::Namenode;
use crate::raft::{Change, Picture, Steps, plan};

/// How long one request waits for a change before the caller has to ask again. It is shorter than a request's deadline.
const PATIENCE: Duration = Duration::from_secs(20);

/// The interval between comparisons of the members' states. Each comparison is a log entry.
const CHECK_PERIOD: Duration = Duration::from_secs(10);

/// The change that this leader is running, if any. It is soft state: the caller asks a new leader again.
#[derive(Default)]
pub struct Changes {
    running: Mutex<Option<Running>>,
    /// When this namenode last had the states compared.
    checked: Mutex<Option<Instant>>,
}

#[derive(Clone)]
struct Running {
    change: Change,
    /// The number of log entries that the new member lacks.
    lacks: Arc<AtomicU64>,
    outcome: watch::Receiver<Option<Result<(), WireError>>>,
}

impl Running {
    fn words(&self) -> String {
        match self.lacks.load(Ordering::Relaxed) {
            0 => self.change.words(),
            lacks => format!("{}, which is {lacks} log entries behind", self.change.words()),
        }
    }

    fn has_ended(&self) -> bool {
        self.outcome.borrow().is_some() || self.outcome.has_changed().is_err()
    }
}

impl Changes {
    /// Whether it is time to compare the states. If so, schedules the next comparison.
    fn is_due(&self) -> bool {
        let mut checked = self.checked.lock();
        let due = checked.is_none_or(|at| at.elapsed() >= CHECK_PERIOD);
        if due {
            *checked = Some(Instant::now());
        }
        due
    }

    /// A description of the running change.
    pub fn words(&self) -> Option<String> {
        self.running.lock().as_ref().filter(|running| !running.has_ended()).map(Running::words)
    }
}

/// Starts a change, or joins it if it is already running, and waits for it to end.
///
/// # Errors
/// `Unavailable` if the change takes too long or another one is running. Also the errors of `raft::plan` and of the
/// steps.
pub async fn change(namenode: &Arc<Namenode>, change: Change) -> Result<(), WireError> {
    namenode.leading()?;
    let mut outcome = {
        let mut current = namenode.changes.running.lock();
        match current.as_ref().filter(|running| !running.has_ended()) {
            Some(running) if running.change == change => running.outcome.clone(),
            Some(running) => {
                let text = format!("another membership change is in progress: {}", running.words());
                return Err(WireError::new(ErrorKind::InvalidArgument, text));
            }
            None => {
                let running = start(namenode, change);
                current.insert(running).outcome.clone()
            }
        }
    };
    match tokio::time::timeout(PATIENCE, outcome.wait_for(Option::is_some)).await {
        Ok(Ok(done)) => done.clone().unwrap_or(Ok(())),
        Ok(Err(_)) => Err(WireError::new(ErrorKind::Internal, "the membership change was interrupted")),
        Err(_) => Err(WireError::new(ErrorKind::Unavailable, "the membership change is still in progress; try again")),
    }
}

fn start(namenode: &Arc<Namenode>, change: Change) -> Running {
    let (sender, outcome) = watch::channel(None);
    let running = Running { change: change.clone(), lacks: Arc::default(), outcome };
    let (namenode, lacks) = (namenode.clone(), running.lacks.clone());
    tokio::spawn(async move {
        let done = run(&namenode, &change, &lacks).await;
        match &done {
            Ok(()) => info!(target: "audit", change = change.words(), "namenode membership changed"),
            Err(error) => warn!(change = change.words(), %error, "namenode membership change failed"),
        }
        sender.send_replace(Some(done));
    });
    running
}

async fn run(namenode: &Arc<Namenode>, change: &Change, lacks: &AtomicU64) -> Result<(), WireError> {
    namenode.read_barrier().await?;
    let steps = steps(namenode, change)?;
    if steps.hand_over {
        let leader = namenode.consensus.hand_over(None).await?;
        let error = WireError::new(
            ErrorKind::NotLeader,
            format!("namenode {leader} is now the leader and must complete the change"),
        );
        return Err(WireError { leader: Some(leader), ..error });
    }
    if let Some((id, member)) = steps.learn {
        let said = namenode.consensus.contact(id, &member).await?;
        if said.initialized && !namenode.consensus.raft_status().members.contains_key(&id) {
            let text =
                format!("namenode {id} already has data; a new namenode must start with an empty data directory");
            return Err(WireError::new(ErrorKind::InvalidArgument, text));
        }
        if namenode.is_finalized() {
            crate::server::upgrade::require_current(namenode, id)?;
        }
        namenode.propose(Command::AdmitNamenode { node: NodeId(id), disk: said.disk }).await?;
        namenode.consensus.teach(id, member, |entries| lacks.store(entries, Ordering::Relaxed)).await?;
        lacks.store(0, Ordering::Relaxed);
    }
    if steps.voters.is_some() {
        // The group may have changed while the new member caught up.
        if let Some(voters) = self::steps(namenode, change)?.voters {
            namenode.consensus.set_voters(voters).await?;
        }
    }
    if let Some(node) = steps.forget {
        namenode.consensus.forget(node).await?;
    }
    if let Some(node) = steps.retire {
        namenode.propose(Command::RetireNamenode { node: NodeId(node) }).await?;
    }
    namenode.consensus.forget_strangers();
    Ok(())
}

fn steps(namenode: &Arc<Namenode>, change: &Change) -> Result<Steps, WireError> {
    let used = used(namenode)?;
    let raft_status = namenode.consensus.raft_status();
    let reachable = |id| namenode.consensus.reachable(id);
    plan(change, &Picture { raft_status: &raft_status, used: &used, reachable: &reachable })
}

/// Every namenode ID that was ever used, and whether it is retired.
pub fn used(namenode: &Namenode) -> Result<BTreeMap<u64, bool>, WireError> {
    let ids = namenode.read(rows::namenode_ids)?;
    let mut used: BTreeMap<u64, bool> = ids.0.iter().map(|row| (row.node.0, row.retired)).collect();
    for id in namenode.consensus.raft_status().members.keys() {
        used.entry(*id).or_insert(false);
    }
    Ok(used)
}

/// Has the members' states compared periodically, unless nothing was applied since the last comparison.
async fn check_state(namenode: &Arc<Namenode>) -> Result<(), WireError> {
    let last = namenode.state.checks().last().map_or(0, |(index, _)| *index);
    if namenode.consensus.raft_status().applied_index == last || !namenode.changes.is_due() {
        return Ok(());
    }
    namenode.propose(Command::CheckState).await.map(|_| ())
}

/// The leader's upkeep of the group. It completes a joint configuration that an earlier leader left, and records the
/// members' disks and current addresses.
pub async fn tend(namenode: &Arc<Namenode>) -> Result<(), WireError> {
    if namenode.leading().is_err() || namenode.changes.words().is_some() {
        return Ok(());
    }
    let raft_status = namenode.consensus.raft_status();
    if let [_, .., last] = &raft_status.voters[..] {
        let last: BTreeSet<u64> = last.clone();
        info!(voters = ?last, "completing an interrupted membership change");
        return namenode.consensus.set_voters(last).await;
    }
    let ids = namenode.read(rows::namenode_ids)?;
    let unknown: Vec<u64> =
        raft_status.members.keys().copied().filter(|id| !ids.0.iter().any(|row| row.node == NodeId(*id))).collect();
    if !unknown.is_empty() {
        // An older release sends no presence, and could not read these commands.
        let said: BTreeMap<_, _> =
            raft_status.members.keys().filter_map(|id| Some((*id, namenode.consensus.presence(*id)?.disk))).collect();
        if said.len() < raft_status.members.len() {
            return Ok(());
        }
        for id in unknown {
            namenode.propose(Command::AdmitNamenode { node: NodeId(id), disk: said[&id] }).await?;
        }
    }
    check_state(namenode).await?;
    for (id, member) in &raft_status.members {
        let Some(said) = namenode.consensus.presence(*id) else { continue };
        let reachable = !said.member.addr.ip().is_unspecified()
            && said.member.raft_addr.is_some_and(|addr| !addr.ip().is_unspecified());
        if reachable && said.member != *member && namenode.consensus.claims().may_move(*id, &said.member).await {
            namenode.consensus.move_member(*id, said.member).await?;
        }
    }
    Ok(())
}
