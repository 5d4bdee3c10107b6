//! Detects a namenode that has lost Raft state which it had acknowledged. `CONSISTENCY.md`, section 11.3, explains why
//! this is safe.
//!
//! Once a second, and more often while it starts, each namenode sends every other one its presence: the ID of its disk,
//! and the vote and log position that are durable there. The receiver records the highest values, and replies with its
//! record. A node that has less than its peers have recorded has lost acknowledged state, and stops. A starting node
//! takes no part in Raft until enough peers have recognised it.
//!
//! A namenode from before a restore stops too, and the others ignore it (section 13.5).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use dfs_meta::machine::backup::counter;
use dfs_proto::NodeId;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;
use tokio::time::Instant;
use tracing::{info, warn};

use super::claims::Claims;
use super::links::Links;
use super::log_store::{Durable, LogStore};
use super::network::{RaftReply, RaftRequest};
use super::types::{LogId, Member, Metrics, Vote};
use crate::fail_stop::FailStop;
use crate::store::hash::{StateHash, odd_one_out};
use crate::store::state::StateStore;

/// The interval between two rounds. Rounds are more frequent until this node has been recognised.
const PERIOD: Duration = Duration::from_secs(1);
const PERIOD_STARTING: Duration = Duration::from_millis(50);
/// The deadline for one exchange.
const DEADLINE: Duration = Duration::from_millis(500);
/// A starting node that a majority has recognised waits this long for the other peers, because one of them may know
/// more.
const PATIENCE: Duration = Duration::from_millis(1500);

/// What a namenode reports about itself.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Presence {
    /// The random ID chosen when its data directory was created.
    pub disk: u64,
    /// Its addresses and name, from its configuration.
    pub member: Member,
    /// Whether it has ever taken part in a group.
    pub initialized: bool,
    /// The highest vote that is on its disk.
    pub vote: Vote,
    /// Entries up to this one are committed, and on its disk.
    pub floor: Option<LogId>,
    /// Its state hashes at the last entries that requested a check.
    pub checks: Vec<(u64, StateHash)>,
}

/// What a peer knows about a namenode.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Opinion {
    pub role: Role,
    /// Whether the peer has ever taken part in a group.
    pub initialized: bool,
    pub memory: Option<Memory>,
    /// Set by a leader: the namenode has acknowledged the log up to this index under this vote.
    pub acknowledged: Option<(Vote, u64)>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
// The upgrade gate finds enums by name, and `dfs-proto` has another `Role`.
#[serde(rename = "PeerRole")]
pub enum Role {
    Member,
    /// Not a member, as far as the peer knows.
    Stranger,
    /// A member, but registered with another disk.
    OtherDisk,
    /// A former member, which can never rejoin.
    Retired,
}

/// The highest vote and log position that a namenode is known to have acknowledged. It is persisted lazily beside the
/// log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Memory {
    disk: u64,
    vote: Vote,
    floor: Option<LogId>,
}

impl Memory {
    /// Combines a node's presence with what it has acknowledged to this node as its leader. A follower applies an entry
    /// some time after it acknowledges it, and may be gone by then.
    fn of(said: &Presence, acknowledged: Option<LogId>) -> Memory {
        Memory { disk: said.disk, vote: said.vote, floor: said.floor.max(acknowledged) }
    }

    /// `None` if `said` is nothing new.
    fn grown(old: Option<Memory>, said: Memory) -> Option<Memory> {
        let new = match old {
            Some(old) if old.disk == said.disk => {
                let vote = if said.vote > old.vote { said.vote } else { old.vote };
                Memory { vote, floor: old.floor.max(said.floor), ..old }
            }
            // Ignore another disk under a known ID. The rows decide which disk the ID belongs to.
            Some(old) => old,
            None => said,
        };
        (old != Some(new)).then_some(new)
    }
}

/// Fails with the reason if a peer's opinion shows that this namenode was removed or has lost acknowledged state. It
/// must then be replaced.
pub fn judge(me: &Durable, disk: u64, opinion: &Opinion) -> Result<(), String> {
    match opinion.role {
        Role::Retired => {
            return Err("this namenode was removed from the group, and its id cannot be reused".into());
        }
        Role::OtherDisk => {
            return Err("this namenode's id is registered to a different disk, so its Raft state is lost".into());
        }
        Role::Member | Role::Stranger => {}
    }
    let less = |what: &str, known: String, have: String| {
        Err(format!(
            "the Raft {what} on this disk is older than what this namenode acknowledged earlier (acknowledged: \
             {known}; on disk: {have})"
        ))
    };
    let shown = |id: Option<LogId>| id.map_or("nothing".to_owned(), |id| format!("entry {}", id.index));
    if let Some(memory) = opinion.memory {
        if memory.disk != disk {
            return Err("this namenode was last seen with a different disk, so its Raft state is lost".into());
        }
        if me.vote.is_none_or(|vote| vote < memory.vote) && memory.vote != Vote::default() {
            let have = me.vote.map_or("none".to_owned(), |vote| format!("{vote}"));
            return less("vote", format!("{}", memory.vote), have);
        }
        if me.last < memory.floor {
            return less("log", shown(memory.floor), shown(me.last));
        }
    }
    // Entries that another leader has truncated since are no loss, so only acknowledgements under the current vote
    // count.
    if let Some((vote, index)) = opinion.acknowledged
        && me.vote.is_some_and(|mine| mine.leader_id() == vote.leader_id())
        && me.last.is_none_or(|last| last.index < index)
    {
        return less("log", format!("entry {index}"), shown(me.last));
    }
    Ok(())
}

/// The evidence that decides whether a starting node may take part in Raft.
struct Start<'a> {
    me: u64,
    initialized: bool,
    voters: &'a [BTreeSet<u64>],
    /// Members and configured peers, without this node.
    others: &'a BTreeSet<u64>,
    /// The opinions of the peers that have answered.
    opinions: &'a BTreeMap<u64, Opinion>,
    waited: Duration,
}

impl Start<'_> {
    fn is_over(&self) -> bool {
        let all = self.others.iter().all(|id| self.opinions.contains_key(id));
        if !self.initialized {
            // An empty node may start if the group lists it as a member, or if no group exists anywhere.
            let groups = self.opinions.values().filter(|opinion| opinion.initialized);
            let calls = groups.clone().any(|opinion| opinion.role == Role::Member);
            return calls || (all && groups.count() == 0);
        }
        let heard = |id: &u64| *id == self.me || self.opinions.contains_key(id);
        let majority = |set: &BTreeSet<u64>| set.iter().filter(|id| heard(id)).count() * 2 > set.len();
        // No voters: the membership has not been read from the log yet.
        !self.voters.is_empty() && (all || (self.waited >= PATIENCE && self.voters.iter().all(majority)))
    }
}

/// The identity of this process.
#[derive(Clone, Debug)]
pub struct Own {
    pub node: u64,
    pub disk: u64,
    pub member: Member,
}

/// What this node knows of the others and of itself. Cheap to clone.
#[derive(Clone)]
pub struct Presences(Arc<Inner>);

struct Inner {
    own: Own,
    log: LogStore,
    state: Arc<StateStore>,
    metrics: watch::Receiver<Metrics>,
    fail: FailStop,
    /// Set once: this node has been recognised, and takes part.
    recognised: watch::Sender<bool>,
    /// The highest term that this process has had or seen.
    newest_term: AtomicU64,
    known: Mutex<Known>,
}

#[derive(Default)]
struct Known {
    /// Persisted on the disk.
    memories: BTreeMap<u64, Memory>,
    /// Each peer's last presence, and when it arrived.
    said: BTreeMap<u64, (Presence, Instant)>,
    floor: Option<LogId>,
    /// Why peers refuse this empty namenode, with their terms. It cannot tell at once whether they predate a restore.
    objections: BTreeMap<u64, (u64, String)>,
    /// This namenode's disk is nearly full.
    is_short_of_space: bool,
    /// The members that get no log entries, because their disks are nearly full.
    paused: BTreeSet<u64>,
}

impl Presences {
    pub fn new(
        own: Own,
        log: LogStore,
        state: Arc<StateStore>,
        metrics: watch::Receiver<Metrics>,
        fail: FailStop,
    ) -> anyhow::Result<Presences> {
        let memories = log.memories()?;
        let known = Mutex::new(Known { memories, ..Known::default() });
        let recognised = watch::channel(false).0;
        let newest_term = AtomicU64::new(0);
        Ok(Presences(Arc::new(Inner { own, log, state, metrics, fail, recognised, newest_term, known })))
    }

    /// Whether the peers have recognised this node, so that it may vote and replicate the log.
    pub fn is_recognised(&self) -> bool {
        *self.0.recognised.borrow()
    }

    /// Waits until this node is recognised.
    pub async fn recognised(&self) {
        self.0.recognised.subscribe().wait_for(|recognised| *recognised).await.expect("the sender lives in `self`");
    }

    /// Another node's recent presence.
    pub fn said(&self, node: u64) -> Option<Presence> {
        let known = self.0.known.lock();
        known.said.get(&node).filter(|(_, at)| at.elapsed() < 4 * PERIOD).map(|(said, _)| said.clone())
    }

    pub fn is_short_of_space(&self) -> bool {
        self.0.known.lock().is_short_of_space
    }

    pub fn set_short_of_space(&self, is_short: bool) {
        self.0.known.lock().is_short_of_space = is_short;
    }

    pub fn is_paused(&self, node: u64) -> bool {
        self.0.known.lock().paused.contains(&node)
    }

    /// Returns the previous set.
    pub fn set_paused(&self, members: BTreeSet<u64>) -> BTreeSet<u64> {
        std::mem::replace(&mut self.0.known.lock().paused, members)
    }

    pub fn own(&self) -> &Own {
        &self.0.own
    }

    /// This node's presence.
    pub fn tell(&self) -> Presence {
        let inner = &self.0;
        let durable = inner.log.durable();
        let applied = inner.metrics.borrow().last_applied;
        let mut known = inner.known.lock();
        // An applied entry is committed, but may be durable only on other nodes' disks.
        if durable.last >= applied {
            known.floor = known.floor.max(applied);
        }
        Presence {
            disk: inner.own.disk,
            member: inner.own.member.clone(),
            initialized: durable.last.is_some() || durable.vote.is_some(),
            vote: durable.vote.unwrap_or_default(),
            floor: known.floor,
            checks: inner.state.checks(),
        }
    }

    /// What this node knows of `peer`.
    pub fn opinion(&self, peer: u64, disk: Option<u64>) -> Opinion {
        let inner = &self.0;
        let metrics = inner.metrics.borrow().clone();
        let ids = inner.state.read(dfs_meta::state::rows::namenode_ids).unwrap_or_else(|fault| {
            inner.fail.fail(fault.to_string());
            Default::default()
        });
        let row = ids.0.iter().find(|row| row.node == NodeId(peer));
        let member = metrics.membership_config.nodes().any(|(id, _)| *id == peer);
        let role = match row {
            Some(row) if row.retired => Role::Retired,
            Some(row) if disk.is_some_and(|disk| disk != row.disk) => Role::OtherDisk,
            _ if member => Role::Member,
            _ => Role::Stranger,
        };
        let matched = metrics.replication.as_ref().and_then(|all| all.get(&peer).copied().flatten());
        Opinion {
            role,
            initialized: inner.log.durable().last.is_some(),
            memory: inner.known.lock().memories.get(&peer).copied(),
            acknowledged: matched.map(|matched| (metrics.vote, matched.index)),
        }
    }

    /// Handles a peer's presence and its opinion of this node: records the first and checks the second. Returns this
    /// node's presence and its opinion of the peer.
    pub fn meet(&self, peer: u64, said: Presence, opinion: &Opinion) -> (Presence, Opinion) {
        let (told, mut answer) = (self.tell(), self.opinion(peer, Some(said.disk)));
        let term = said.vote.leader_id().term;
        self.take_in(peer, said, opinion);
        if self.predates_a_restore(term) {
            // This role makes the peer stop.
            answer.role = Role::Retired;
        }
        (told, answer)
    }

    /// Returns whether the peer's opinion counts for the start of this namenode.
    fn take_in(&self, peer: u64, said: Presence, opinion: &Opinion) -> bool {
        let (inner, term) = (&self.0, said.vote.leader_id().term);
        if !self.compare_restores(peer, term) {
            return false;
        }
        let durable = inner.log.durable();
        if let Err(reason) = judge(&durable, inner.own.disk, opinion) {
            let reason = format!(
                "namenode {peer} reports that {reason}; run `dfs namenode replace {}` to replace this namenode",
                inner.own.member.name
            );
            if durable.vote.is_none() && !self.is_recognised() {
                inner.known.lock().objections.insert(peer, (term, reason));
                return false;
            }
            inner.fail.fail(reason);
        }
        inner.known.lock().said.insert(peer, (said, Instant::now()));
        self.remember(peer);
        self.compare_states();
        true
    }

    /// Returns whether no restore separates this namenode from a peer in this term. Stops this one if it is the older.
    pub fn compare_restores(&self, peer: u64, term: u64) -> bool {
        let own = self.0.log.durable().vote.map_or(0, |vote| vote.leader_id().term);
        self.0.newest_term.fetch_max(own.max(term), Ordering::Relaxed);
        if self.predates_a_restore(own) {
            self.stop_as_outdated(&format!("namenode {peer} has been restored or recovered since"));
            return false;
        }
        !self.predates_a_restore(term)
    }

    /// An empty namenode has term 0, and can join any group.
    fn predates_a_restore(&self, term: u64) -> bool {
        term > 0 && counter::predates(term, self.0.newest_term.load(Ordering::Relaxed))
    }

    fn stop_as_outdated(&self, evidence: &str) {
        let name = &self.0.own.member.name;
        self.stop(format!(
            "{name} is from before a restore or recovery, and the cluster has continued without it ({evidence}); \
             disable this service, and replace {name} if `dfs status` still lists it"
        ));
    }

    fn stop(&self, reason: String) {
        if self.0.fail.reason().is_none() {
            self.0.fail.fail(reason);
        }
    }

    /// Why this empty namenode must not start, according to a peer that is not known to predate a restore.
    fn objection(&self) -> Option<String> {
        let known = self.0.known.lock();
        known.objections.values().find(|(term, _)| !self.predates_a_restore(*term)).map(|(_, reason)| reason.clone())
    }

    /// Stops this namenode if the others refuse it. Returns whether it may continue to start.
    fn check_refusals(&self, links: &Links, started: Instant) -> bool {
        // An empty namenode waits until an administrator confirms its key.
        if let Some(peer) = links.take_key_refusal().filter(|_| self.0.log.durable().last.is_some()) {
            self.stop_as_outdated(&format!("namenode {peer} reports that a restore has disabled this key"));
        }
        match self.objection() {
            Some(reason) if started.elapsed() >= PATIENCE => self.stop(reason),
            Some(_) => return false,
            None => {}
        }
        self.0.fail.reason().is_none()
    }

    /// Records what `peer` has acknowledged so far.
    fn remember(&self, peer: u64) {
        let inner = &self.0;
        let acknowledged = {
            let metrics = inner.metrics.borrow();
            let matched = metrics.replication.as_ref().and_then(|all| all.get(&peer).copied().flatten());
            // Another leader may truncate uncommitted entries, which is no loss.
            matched.min(metrics.last_applied)
        };
        let mut known = inner.known.lock();
        let Some((said, _)) = known.said.get(&peer) else { return };
        let old = known.memories.get(&peer).copied();
        if let Some(grown) = Memory::grown(old, Memory::of(said, acknowledged)) {
            known.memories.insert(peer, grown);
            inner.log.remember(&known.memories);
        }
    }

    /// Stops this node if a majority agrees on a state hash that differs from its own.
    fn compare_states(&self) {
        let inner = &self.0;
        let metrics = inner.metrics.borrow().clone();
        let voters: BTreeSet<u64> = metrics.membership_config.voter_ids().collect();
        let others: Vec<_> = {
            let known = inner.known.lock();
            let voting = known.said.iter().filter(|(id, _)| voters.contains(id) && **id != inner.own.node);
            voting.map(|(_, (said, _))| said.checks.clone()).collect()
        };
        let Some(index) = odd_one_out(&inner.state.checks(), &others, voters.len()) else { return };
        let name = &inner.own.member.name;
        let reason = format!(
            "the metadata of {name} differs from that of the other namenodes at log entry {index}, so it must \
             not serve requests; run `dfs namenode replace {name}` to replace this namenode"
        );
        if inner.fail.reason().is_none()
            && let Err(error) = inner.state.condemn(&reason)
        {
            warn!(%error, "cannot record on disk that this namenode's metadata has diverged");
        }
        inner.fail.fail(reason);
    }

    /// Stops asking the former members whose keys are revoked. The configuration may still name one, and its answer could
    /// otherwise make this namenode stop.
    fn forget_revoked(&self, links: &Links) {
        let rows = self.0.state.read(|view| {
            Ok::<_, dfs_meta::Fault>((
                dfs_meta::state::rows::namenode_ids(view)?,
                dfs_meta::state::rows::revoked(view)?,
            ))
        });
        match rows {
            Ok((ids, revoked)) => {
                let former = ids.0.iter().filter(|row| row.retired && revoked.contains(&row.node));
                former.for_each(|row| links.forget(row.node.0));
            }
            Err(fault) => self.0.fail.fail(fault.to_string()),
        }
    }

    /// Exchanges presences with all peers until Raft ends.
    pub async fn run(self, links: Links, claims: Arc<Claims>) {
        let started = Instant::now();
        self.forget_revoked(&links);
        // Before any exchange, which would tell a copy to replace the healthy original.
        if !claims.claim(links.nodes()).await {
            return;
        }
        let mut metrics = self.0.metrics.clone();
        let mut opinions = BTreeMap::new();
        loop {
            self.forget_revoked(&links);
            let recognised = self.is_recognised();
            // The original may have started just after this process.
            let is_moving = recognised && claims.pending_move(self.0.own.node, &self.0.own.member).is_some();
            if is_moving && !claims.claim(links.nodes()).await {
                return;
            }
            let asked = links.nodes().into_iter().filter(|id| recognised || !opinions.contains_key(id));
            let answers = futures::future::join_all(asked.map(|id| self.exchange(&links, id))).await;
            opinions.extend(answers.into_iter().flatten());
            if self.check_refusals(&links, started) && !recognised && self.may_start(&links, &opinions, started) {
                // These peers may have been down at the first claim.
                if !claims.claim(opinions.keys().copied().collect()).await {
                    return;
                }
                if self.check_refusals(&links, started) {
                    info!(node = self.0.own.node, peers = opinions.len(), "membership confirmed by the group");
                    self.0.recognised.send_replace(true);
                }
            }
            if !recognised {
                // Their opinions may change: a peer without a group may have joined one.
                opinions.retain(|_, opinion| opinion.role == Role::Member);
            }
            tokio::time::sleep(if self.is_recognised() { PERIOD } else { PERIOD_STARTING }).await;
            if metrics.has_changed().is_err() {
                return;
            }
            metrics.mark_unchanged();
        }
    }

    /// Sends a last presence to all peers before this node stops, so that they know exactly what it had.
    pub async fn say_goodbye(&self, links: &Links) {
        futures::future::join_all(links.nodes().into_iter().map(|id| self.exchange(links, id))).await;
    }

    /// Whether this node may take part from now on.
    fn may_start(&self, links: &Links, opinions: &BTreeMap<u64, Opinion>, started: Instant) -> bool {
        let metrics = self.0.metrics.borrow().clone();
        let membership = metrics.membership_config.membership();
        let mut others: BTreeSet<u64> = links.nodes().into_iter().collect();
        others.extend(membership.nodes().map(|(id, _)| *id));
        others.remove(&self.0.own.node);
        let start = Start {
            me: self.0.own.node,
            initialized: self.0.log.durable().last.is_some(),
            voters: membership.get_joint_config(),
            others: &others,
            opinions,
            waited: started.elapsed(),
        };
        start.is_over()
    }

    async fn exchange(&self, links: &Links, peer: u64) -> Option<(u64, Opinion)> {
        let disk = self.said(peer).map(|said| said.disk);
        let request = RaftRequest::Presence(Box::new((self.tell(), self.opinion(peer, disk))));
        match links.call(peer, &request, DEADLINE).await {
            Ok(RaftReply::Presence(told)) => {
                let (said, opinion) = *told;
                self.take_in(peer, said, &opinion).then_some((peer, opinion))
            }
            Ok(_) => {
                warn!(peer, "unexpected reply to a membership check");
                None
            }
            Err(_) => {
                // The peer may have stopped without a last presence, right after an acknowledgement.
                self.remember(peer);
                None
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn log_id(term: u64, index: u64) -> Option<LogId> {
        Some(LogId::new(openraft::CommittedLeaderId::new(term, 1), index))
    }

    fn durable(term: u64, index: u64) -> Durable {
        Durable { vote: Some(Vote::new_committed(term, 1)), last: log_id(term, index), ahead: None }
    }

    fn memory(term: u64, index: u64) -> Option<Memory> {
        Some(Memory { disk: 7, vote: Vote::new_committed(term, 1), floor: log_id(term, index) })
    }

    fn opinion(memory: Option<Memory>) -> Opinion {
        Opinion { role: Role::Member, initialized: true, memory, acknowledged: None }
    }

    #[test]
    fn who_has_all_that_others_remember_is_itself() {
        for memory in [None, memory(4, 10), memory(5, 9), memory(5, 10)] {
            assert_eq!(judge(&durable(5, 10), 7, &opinion(memory)), Ok(()));
        }
        // An empty node that no peer knows.
        let empty = Durable::default();
        let nothing = Some(Memory { disk: 7, vote: Vote::default(), floor: None });
        assert_eq!(judge(&empty, 7, &opinion(nothing)), Ok(()));
        assert_eq!(judge(&empty, 7, &Opinion { role: Role::Stranger, ..opinion(None) }), Ok(()));
    }

    #[test]
    fn an_older_copy_of_a_disk_is_found_out_by_its_vote_and_by_its_log() {
        assert!(judge(&durable(5, 10), 7, &opinion(memory(5, 11))).is_err());
        assert!(judge(&durable(5, 10), 7, &opinion(memory(6, 3))).is_err());
        // It voted for another node in this term, and has lost that vote.
        let voted = Memory { vote: Vote::new(6, 3), ..memory(5, 10).unwrap() };
        assert!(judge(&durable(5, 10), 7, &opinion(Some(voted))).is_err());
    }

    #[test]
    fn an_empty_disk_under_a_known_number_is_found_out() {
        let empty = Durable::default();
        assert!(judge(&empty, 8, &opinion(memory(5, 10))).is_err());
        assert!(judge(&empty, 7, &opinion(memory(5, 10))).is_err());
        for role in [Role::OtherDisk, Role::Retired] {
            assert!(judge(&empty, 8, &Opinion { role, ..opinion(None) }).is_err());
        }
    }

    #[test]
    fn what_the_present_leader_was_told_counts_and_what_a_deposed_one_was_told_may_be_gone() {
        let acknowledged =
            |term, index| Opinion { acknowledged: Some((Vote::new_committed(term, 1), index)), ..opinion(None) };
        assert!(judge(&durable(5, 10), 7, &acknowledged(5, 11)).is_err());
        assert_eq!(judge(&durable(5, 10), 7, &acknowledged(5, 10)), Ok(()));
        assert_eq!(judge(&durable(6, 10), 7, &acknowledged(5, 11)), Ok(()));
    }

    #[test]
    fn a_memory_only_grows_and_does_not_change_its_disk() {
        let said = |term, index, disk| Presence {
            disk,
            member: Member::default(),
            initialized: true,
            vote: Vote::new_committed(term, 1),
            floor: log_id(term, index),
            checks: Vec::new(),
        };
        let told = |term, index, disk| Memory::of(&said(term, index, disk), None);
        let grown = Memory::grown(None, told(5, 10, 7)).unwrap();
        assert_eq!(Some(grown), memory(5, 10));
        assert_eq!(Memory::grown(Some(grown), told(5, 9, 7)), None);
        assert_eq!(Memory::grown(Some(grown), told(9, 99, 8)), None);
        assert_eq!(Memory::grown(Some(grown), told(6, 11, 7)), memory(6, 11));
        // It has acknowledged more to its leader than it has applied.
        assert_eq!(Memory::grown(Some(grown), Memory::of(&said(5, 10, 7), log_id(5, 60))), memory(5, 60));
        assert_eq!(Memory::grown(Some(grown), Memory::of(&said(5, 10, 7), log_id(5, 9))), None);
    }

    fn start(initialized: bool, heard: &[(u64, Role, bool)], waited: Duration) -> bool {
        let opinions = heard.iter().map(|(id, role, initialized)| {
            (*id, Opinion { role: *role, initialized: *initialized, memory: None, acknowledged: None })
        });
        let voters = [BTreeSet::from([1, 2, 3])];
        let start = Start {
            me: 1,
            initialized,
            voters: if initialized { &voters } else { &[] },
            others: &BTreeSet::from([2, 3]),
            opinions: &opinions.collect(),
            waited,
        };
        start.is_over()
    }

    #[test]
    fn a_member_waits_for_all_others_and_for_a_majority_only_so_long() {
        let (two, three) = ((2, Role::Member, true), (3, Role::Member, true));
        assert!(start(true, &[two, three], Duration::ZERO));
        assert!(!start(true, &[two], Duration::ZERO));
        assert!(start(true, &[two], PATIENCE));
        assert!(!start(true, &[], 100 * PATIENCE));
    }

    #[test]
    fn an_empty_node_begins_with_a_group_that_knows_it_or_where_there_is_none() {
        let hour = Duration::from_secs(3600);
        assert!(start(false, &[(2, Role::Member, true)], Duration::ZERO));
        assert!(start(false, &[(2, Role::Stranger, false), (3, Role::Stranger, false)], Duration::ZERO));
        assert!(!start(false, &[(2, Role::Stranger, false)], hour));
        assert!(!start(false, &[(2, Role::Stranger, true), (3, Role::Stranger, false)], hour));
    }
}
