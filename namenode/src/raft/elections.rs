//! A second election timer, beside openraft's own.
//!
//! The timer of openraft 0.9 has three problems:
//!
//! * It chooses a node's election timeout once, at the start, so two nodes with nearly the same timeout split the vote
//!   repeatedly.
//! * A node that has lost an election because its log was shorter waits an extra two `election_timeout_max` each time
//!   until it starts another election, even if its log has caught up.
//! * Two candidates in one term refuse each other if one has the longer log and the other has the higher ID.
//!
//! When several leaders fail in a row, these delays add up to many seconds. So each node also measures how long it has
//! heard from no leader, with a new random timeout each time. It starts an election if a majority of the voters agrees;
//! see `prevote`.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use rand::RngExt;
use tokio::sync::{RwLock, watch};
use tokio::time::Instant;
use tracing::info;

use super::links::Links;
use super::log_store::Disk;
use super::node::RaftStatus;
use super::prevote;
use super::types::{LogId, Raft, Vote, VoteResponse};

/// How often the timer is checked.
const TICK: Duration = Duration::from_millis(20);
/// The same while no election can become due before the next check, and the disk is idle.
const IDLE_TICK: Duration = Duration::from_millis(100);
/// The pause before another election, after meeting a candidate whose log is no longer than this node's.
const AGAIN: Range<Duration> = Duration::from_millis(50)..Duration::from_millis(250);

/// The bounds of openraft's own timer. `max` is also how long a follower refuses votes after hearing from a leader,
/// which sends at least every `heartbeat`.
#[derive(Clone, Copy, Debug)]
pub struct Timeouts {
    pub heartbeat: Duration,
    pub min: Duration,
    pub max: Duration,
}

/// Tracks the messages from other nodes that decide when this node starts an election.
#[derive(Clone)]
pub struct Ear {
    heard: Arc<Mutex<Heard>>,
    /// Set once: a leader has been heard since this node was started.
    any: watch::Sender<bool>,
    /// Shared by the appends that Raft is handling, exclusive while an election is triggered.
    turn: Arc<RwLock<()>>,
}

struct Heard {
    timeouts: Timeouts,
    /// When to start an election if no leader is heard until then.
    election_at: Instant,
    /// Until this time, a leader may rely on this node not to vote for another.
    promised_until: Instant,
    /// When an append was last accepted.
    appended: Option<Instant>,
    /// The leader has been silent for an election timeout, and no majority has agreed to an election.
    has_lost_leader: bool,
}

impl Ear {
    pub fn new(timeouts: Timeouts, now: Instant) -> Ear {
        let heard = Heard { timeouts, election_at: now, promised_until: now, appended: None, has_lost_leader: false };
        let ear = Ear { heard: Arc::new(Mutex::new(heard)), any: watch::Sender::new(false), turn: Arc::default() };
        ear.put_off(now);
        ear
    }

    /// Records a message from a leader. No election starts until its lease has expired.
    pub fn leader(&self, now: Instant) {
        self.any.send_if_modified(|any| !std::mem::replace(any, true));
        self.put_off(now);
    }

    /// Has Raft handle an append. No election can start between Raft's acceptance and the recording of the promise
    /// here, because the leader derives its lease from the reply.
    pub async fn append<T>(&self, append: impl Future<Output = T>, is_accepted: impl FnOnce(&T) -> bool) -> T {
        let _turn = self.turn.read().await;
        let answer = append.await;
        if is_accepted(&answer) {
            let now = Instant::now();
            self.heard.lock().appended = Some(now);
            self.leader(now);
        }
        answer
    }

    /// Runs `elect`, unless a leader's lease may depend on this node. Raft itself does not check that.
    pub async fn start_election<T>(&self, elect: impl Future<Output = T>) -> Option<T> {
        let _turn = self.turn.try_write().ok()?;
        if self.is_promised(Instant::now()) { None } else { Some(elect.await) }
    }

    /// Whether Raft would refuse a vote because it has accepted an append recently.
    pub fn follows_a_leader(&self, now: Instant) -> bool {
        let heard = self.heard.lock();
        heard.appended.is_some_and(|appended| now < appended + heard.timeouts.max)
    }

    /// No majority has agreed to an election: this node asks again soon.
    fn objection(&self, now: Instant) {
        let mut heard = self.heard.lock();
        if now >= heard.promised_until {
            heard.election_at = now + draw(AGAIN);
            heard.has_lost_leader = true;
        }
    }

    /// Raft names the last leader until an election starts, which needs a majority.
    pub fn has_lost_leader(&self) -> bool {
        self.heard.lock().has_lost_leader
    }

    /// Runs work that a leader has requested. Raft receives no messages meanwhile, so the leader counts as heard.
    pub async fn at_work<T>(&self, work: impl Future<Output = T>) -> T {
        let mut work = std::pin::pin!(work);
        loop {
            self.leader(Instant::now());
            if let Ok(done) = tokio::time::timeout(TICK, &mut work).await {
                self.leader(Instant::now());
                return done;
            }
        }
    }

    /// Whether a leader has been heard since this node started. A leader that only the log names may be out of date.
    pub fn any_leader(&self) -> watch::Receiver<bool> {
        self.any.subscribe()
    }

    fn put_off(&self, now: Instant) {
        let mut heard = self.heard.lock();
        heard.promised_until = now + heard.timeouts.max;
        heard.has_lost_leader = false;
        // Another follower may have heard the leader up to a heartbeat later, and grants no vote until its own promise
        // expires. The range is many times the duration of a vote, so two nodes rarely start elections at once.
        // openraft alone would wait for a further fixed time between `min` and `max`.
        heard.election_at = now + heard.timeouts.max + draw(heard.timeouts.heartbeat..2 * heard.timeouts.heartbeat);
    }

    /// Reports that one write to this node's disk has `lasted` this long. Raft waits for the write and receives no
    /// messages meanwhile, so a working leader must get the chance to be heard first.
    fn disk_was_busy(&self, lasted: Duration, now: Instant) {
        let min = self.heard.lock().timeouts.min;
        if lasted >= min {
            self.put_off(now);
        }
    }

    /// Whether a leader's lease may depend on this node.
    fn is_promised(&self, now: Instant) -> bool {
        now < self.heard.lock().promised_until
    }

    /// This node has become a candidate or has voted for one. Gives that election time to succeed.
    pub fn election(&self, now: Instant) {
        let mut heard = self.heard.lock();
        heard.election_at = heard.election_at.max(now + draw(heard.timeouts.min..heard.timeouts.max));
    }

    /// Handles a voter's response to this node's candidacy `vote`, made with a log that ends at `last`.
    pub fn answer(&self, vote: &Vote, last: Option<LogId>, response: &VoteResponse, now: Instant) {
        let mut heard = self.heard.lock();
        if response.last_log_id <= last && response.vote > *vote {
            // The answer may be old, and a leader may have been heard since.
            heard.election_at = heard.election_at.min(heard.promised_until.max(now + draw(AGAIN)));
        }
    }

    /// The pause before the timer's next check. It ends when an election is due, so nodes with aligned timers still
    /// start elections at their different random times.
    fn pause(&self, is_idle: bool, now: Instant) -> Duration {
        let heard = self.heard.lock();
        // `election_at` never moves before `promised_until`. A write that counts in `disk_was_busy` spans a check.
        if is_idle && now + IDLE_TICK < heard.promised_until && 2 * IDLE_TICK <= heard.timeouts.min {
            crate::ticks::aligned(IDLE_TICK)
        } else {
            heard.election_at.saturating_duration_since(now).clamp(Duration::from_millis(1), TICK)
        }
    }

    /// Whether it is time to start an election. If so, schedules the next one.
    fn is_due(&self, now: Instant) -> bool {
        let due = now >= self.heard.lock().election_at;
        if due {
            self.election(now);
        }
        due
    }
}

fn draw(range: Range<Duration>) -> Duration {
    rand::rng().random_range(range)
}

/// Runs until Raft ends.
pub async fn run(raft: Raft, ear: Ear, disk: Disk, links: Links, mut raft_status: watch::Receiver<RaftStatus>) {
    let patience = ear.heard.lock().timeouts.min;
    // A node that is alone must notice a new member soon, to stop openraft's own timer.
    let mut has_peers = false;
    loop {
        tokio::time::sleep(ear.pause(has_peers && disk.busy().is_zero(), Instant::now())).await;
        if raft_status.has_changed().is_err() {
            return;
        }
        let (leads, alone, node) = {
            let current = raft_status.borrow_and_update();
            // No other node could lead, or would listen to this one.
            let alone = current.members.len() <= 1 || !current.members.contains_key(&current.node);
            (current.leads(), alone, current.node)
        };
        has_peers = !alone;
        ear.disk_was_busy(disk.busy(), Instant::now());
        // openraft's own timer has no pre-vote, so it runs only where this one does not.
        raft.runtime_config().elect(alone);
        if leads || alone {
            ear.put_off(Instant::now());
        } else if ear.is_due(Instant::now()) {
            let before = raft_status.borrow().clone();
            let allowed = prevote::allows_election(&links, &before, disk.now().last, patience).await;
            if raft_status.borrow().term != before.term {
                // Another election has started meanwhile.
                continue;
            }
            let elect = async {
                info!(node, "no heartbeat from a leader; starting an election");
                raft.trigger().elect().await
            };
            if !allowed {
                ear.objection(Instant::now());
            } else if let Some(Err(_)) = ear.start_election(elect).await {
                return;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIN: Duration = Duration::from_millis(500);
    const MAX: Duration = Duration::from_millis(1000);
    const HEARTBEAT: Duration = Duration::from_millis(200);
    const TIMEOUTS: Timeouts = Timeouts { heartbeat: HEARTBEAT, min: MIN, max: MAX };

    #[test]
    fn the_timer_checks_rarely_only_while_no_election_can_be_due() {
        let start = Instant::now();
        let ear = Ear::new(TIMEOUTS, start);
        assert!(ear.pause(true, start) > 4 * TICK);
        assert_eq!(ear.pause(false, start), TICK);
        assert_eq!(ear.pause(true, start + MAX - IDLE_TICK), TICK);
        let election_at = ear.heard.lock().election_at;
        assert_eq!(ear.pause(true, election_at - TICK / 2), TICK / 2);
    }

    fn log_id(term: u64, index: u64) -> Option<LogId> {
        Some(LogId::new(openraft::CommittedLeaderId::new(term, 1), index))
    }

    #[test]
    fn a_leaders_lease_runs_out_before_anybody_stands() {
        let start = Instant::now();
        let ear = Ear::new(TIMEOUTS, start);
        assert!(!ear.is_due(start + MAX + HEARTBEAT - TICK));
        ear.leader(start + MAX);
        assert!(!ear.is_due(start + 2 * MAX + HEARTBEAT - TICK));
        assert!(ear.is_due(start + 2 * MAX + 2 * HEARTBEAT));
        assert!(!ear.is_due(start + 2 * MAX + 2 * HEARTBEAT + MIN - TICK));
        assert!(ear.is_due(start + 3 * MAX + 2 * HEARTBEAT));
    }

    #[test]
    fn a_node_that_its_own_disk_has_kept_from_hearing_listens_first() {
        let start = Instant::now();
        let ear = Ear::new(TIMEOUTS, start);
        ear.disk_was_busy(MIN - TICK, start + MAX);
        assert!(!ear.is_promised(start + MAX));
        ear.disk_was_busy(MIN, start + MAX);
        assert!(ear.is_promised(start + 2 * MAX - TICK));
        assert!(!ear.is_due(start + 2 * MAX + HEARTBEAT - TICK));
        assert!(ear.is_due(start + 2 * MAX + 2 * HEARTBEAT));
    }

    #[tokio::test(start_paused = true)]
    async fn a_node_that_installs_a_snapshot_does_not_stand_against_the_leader_that_sent_it() {
        let ear = Ear::new(TIMEOUTS, Instant::now());
        ear.at_work(async {
            for _ in 0..100 {
                tokio::time::sleep(TICK).await;
                assert!(!ear.is_due(Instant::now()));
            }
        })
        .await;
        tokio::time::sleep(MAX).await;
        assert!(!ear.is_due(Instant::now()));
        tokio::time::sleep(2 * HEARTBEAT).await;
        assert!(ear.is_due(Instant::now()));
    }

    #[test]
    fn a_node_without_a_majority_forgets_its_leader_until_it_hears_one() {
        let start = Instant::now();
        let ear = Ear::new(Timeouts { heartbeat: MAX / 10, min: MAX / 2, max: MAX }, start);
        ear.leader(start);
        ear.objection(start + MAX / 2);
        assert!(!ear.has_lost_leader());
        ear.objection(start + 2 * MAX);
        assert!(ear.has_lost_leader());
        ear.leader(start + 3 * MAX);
        assert!(!ear.has_lost_leader());
    }

    #[test]
    fn a_late_answer_to_an_old_candidature_does_not_break_the_promise_to_a_leader() {
        let start = Instant::now();
        let ear = Ear::new(TIMEOUTS, start);
        ear.leader(start + 3 * MAX);
        let theirs = VoteResponse::new(Vote::new(8, 3), log_id(6, 9), false);
        ear.answer(&Vote::new(8, 1), log_id(7, 9), &theirs, start + 3 * MAX);
        assert!(!ear.is_due(start + 4 * MAX - TICK));
        assert!(ear.is_due(start + 4 * MAX + AGAIN.end));
    }

    #[test]
    fn only_a_node_that_lost_to_a_shorter_log_tries_again_early() {
        let start = Instant::now();
        let (mine, theirs) = (Vote::new(8, 1), Vote::new(8, 3));
        let ear = Ear::new(TIMEOUTS, start);
        ear.election(start + 3 * MAX);
        ear.answer(&mine, log_id(7, 9), &VoteResponse::new(theirs, log_id(6, 9), false), start + 3 * MAX);
        assert!(ear.is_due(start + 3 * MAX + AGAIN.end));

        ear.election(start + 5 * MAX);
        ear.answer(&mine, log_id(6, 9), &VoteResponse::new(theirs, log_id(7, 9), false), start + 5 * MAX);
        assert!(!ear.is_due(start + 5 * MAX + AGAIN.end));
        assert!(ear.is_due(start + 6 * MAX));
    }

    #[tokio::test(start_paused = true)]
    async fn no_election_starts_while_an_append_is_handled_or_after_it_was_accepted() {
        let ear = Ear::new(TIMEOUTS, Instant::now());
        for accepted in [false, true] {
            tokio::time::sleep(2 * MAX).await;
            let during = ear.append(ear.start_election(async {}), |_| accepted).await;
            assert_eq!(during, None);
            assert_eq!(ear.start_election(async {}).await.is_none(), accepted);
            assert_eq!(ear.follows_a_leader(Instant::now()), accepted);
        }
        assert!(!ear.follows_a_leader(Instant::now() + MAX));
    }
}
