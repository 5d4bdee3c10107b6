//! Verifies every sealed replica once per scrub period, slowly, with all volumes in parallel.
//!
//! A replica becomes due half a period after its last successful verification. The due replicas are verified oldest
//! first, at a rate that would fit all replicas of the volume into the other half. Each is therefore verified at least
//! once a period, and rarely more than twice. A scrub request from an administrator makes every replica due that has
//! not been verified since the request. The request survives restarts.

use std::collections::{BTreeSet, HashMap};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use dfs_proto::ChunkId;
use dfs_proto::limits::CHUNK_MAX;
use dfs_proto::msg::node::{Outcome, ScrubStatus};
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::Instant;
use tracing::{Instrument, debug, info_span};

use crate::clock;
use crate::credentials::replace_file;
use crate::node::Node;
use crate::orders::rest;
use crate::pacing::Pacer;
use crate::store::{StoreError, Verdict};

/// The lowest read rate for a replica. The scrubber reads faster only if the deadline requires it.
const BYTES_PER_S_MIN: u64 = 8 << 20;

/// The longest wait between two checks for due replicas.
const LOOK_INTERVAL_S: u64 = 60;

/// After a transient read error, the scrubber skips the replica for this long.
const POSTPONED: Duration = Duration::from_secs(60);

/// Replicas that the scrubber takes from one listing of a volume. A listing visits every replica of the datanode.
const QUEUE_MAX: usize = 4096;

/// How often the datanode checks for new volumes to scrub.
const VOLUMES_LOOK: Duration = Duration::from_secs(5);

/// How fast a verification reads.
#[derive(Clone, Copy)]
pub enum Speed {
    /// As fast as the clients allow.
    Paced,
    /// A fixed rate regardless of clients, because the scrub period or a repair depends on it.
    BytesPerS(u64),
}

/// What the scrubber of a volume does next.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Step {
    /// Verify this replica, and start on the next one after this interval.
    Verify(ChunkId, Duration),
    Rest(Duration),
}

/// The replicas of a volume that were verified longest ago, with that time in seconds since 1970.
#[derive(Default)]
struct Queue {
    /// The oldest is last.
    oldest: Vec<(u64, ChunkId)>,
    /// The number of sealed replicas on the volume.
    replicas: usize,
    listed_s: u64,
}

impl Queue {
    fn of(mut oldest: Vec<(u64, ChunkId)>, now_s: u64) -> Queue {
        let replicas = oldest.len();
        if replicas > QUEUE_MAX {
            oldest.select_nth_unstable(QUEUE_MAX);
            oldest.truncate(QUEUE_MAX);
            oldest.shrink_to_fit();
        }
        oldest.sort_unstable_by(|a, b| b.cmp(a));
        Queue { oldest, replicas, listed_s: now_s }
    }

    /// Skips the replicas that are no longer as they were listed. Lists the volume again if none is left, and after
    /// `LOOK_INTERVAL_S`.
    fn refresh(
        &mut self,
        now_s: u64,
        is_unchanged: impl Fn(u64, ChunkId) -> bool,
        list: impl FnOnce() -> Vec<(u64, ChunkId)>,
    ) {
        while self.oldest.last().is_some_and(|(verified_s, chunk)| !is_unchanged(*verified_s, *chunk)) {
            self.oldest.pop();
        }
        if self.oldest.is_empty() || now_s.abs_diff(self.listed_s) >= LOOK_INTERVAL_S {
            *self = Queue::of(list(), now_s);
        }
    }
}

/// Decides the next step for a volume. Replicas that have not been verified since `asked_s` are due at once, and so are
/// the replicas of a volume that was added.
fn next_step(queue: &Queue, period_s: u64, asked_s: u64, now_s: u64) -> Step {
    let half = Duration::from_secs(period_s) / 2;
    let look = Duration::from_secs(LOOK_INTERVAL_S).min(half / 4);
    let Some((verified_s, chunk)) = queue.oldest.last() else { return Step::Rest(look) };
    // A verification before `asked_s` would not count, and would be repeated without a pause until then.
    let look = if now_s < asked_s { look.min(Duration::from_secs(asked_s - now_s)) } else { look };
    if *verified_s == 0 || (*verified_s < asked_s && asked_s <= now_s) {
        return Step::Verify(*chunk, Duration::ZERO);
    }
    // If the clock was set back a little, the replica only seems recently verified. After a larger step, `run` makes it
    // due.
    if Duration::from_secs(now_s.saturating_sub(*verified_s)) < half {
        return Step::Rest(look);
    }
    Step::Verify(*chunk, (half / queue.replicas as u32).min(look))
}

/// Scrubs every volume that is in use, and those that come into use. Dropping the future ends all these scrubs.
pub async fn run_all(node: Arc<Node>) {
    let mut volumes = JoinSet::new();
    let mut started = BTreeSet::new();
    loop {
        for volume in node.store.usable_volumes() {
            if started.insert(volume) {
                volumes.spawn(run(node.clone(), volume));
            }
        }
        tokio::time::sleep(VOLUMES_LOOK).await;
    }
}

async fn run(node: Arc<Node>, volume: usize) {
    let mut postponed: HashMap<ChunkId, Instant> = HashMap::new();
    let (mut wished, mut queue) = (node.scrub.asked_s.subscribe(), Queue::default());
    loop {
        let asked_s = *wished.borrow_and_update();
        postponed.retain(|_, since| since.elapsed() < POSTPONED);
        let is_unchanged = |verified_s: u64, chunk: ChunkId| {
            let replica = node.store.get(chunk).filter(|_| !postponed.contains_key(&chunk));
            replica.is_some_and(|replica| replica.is_sealed_on(volume) && replica.verified_s == verified_s)
        };
        queue.refresh(clock::now_s(), is_unchanged, || {
            let mut replicas = node.store.chunks.sealed_on(volume);
            let future_s = clock::now_s() + LOOK_INTERVAL_S;
            if replicas.iter().any(|(verified_s, _)| *verified_s > future_s) {
                node.store.distrust_after(future_s);
                replicas = node.store.chunks.sealed_on(volume);
            }
            replicas.retain(|(_, chunk)| !postponed.contains_key(chunk));
            replicas
        });
        let rest = match next_step(&queue, node.config.scrub_period_s, asked_s, clock::now_s()) {
            Step::Rest(rest) => {
                queue = Queue::default();
                rest
            }
            Step::Verify(chunk, pause) => {
                // The rate lets a full chunk finish in half of the pause, which starts now.
                let speed = match pause.as_millis() as u64 {
                    0 => Speed::Paced,
                    pause_ms => Speed::BytesPerS((2 * u64::from(CHUNK_MAX) * 1000 / pause_ms).max(BYTES_PER_S_MIN)),
                };
                let begun = Instant::now();
                if !scrub(&node, chunk, speed).instrument(info_span!("scrub", %chunk, volume)).await {
                    postponed.insert(chunk, Instant::now());
                }
                pause.saturating_sub(begun.elapsed())
            }
        };
        // A new request ends the pause.
        let _ = tokio::time::timeout(rest, wished.changed()).await;
    }
}

/// Verifies one replica, and returns whether the verification reached a result.
async fn scrub(node: &Arc<Node>, chunk: ChunkId, speed: Speed) -> bool {
    match verify(node, chunk, speed).await {
        Ok(Verdict::Damaged { epoch, reason }) => node.outcomes.push(Outcome::Bad { chunk, epoch, reason }),
        Ok(Verdict::Whole { .. }) => {}
        Ok(Verdict::Changed) => return false,
        Err(StoreError::Damaged { reason, .. }) => {
            if let Some(replica) = node.store.get(chunk) {
                node.outcomes.push(Outcome::Bad { chunk, epoch: replica.epoch, reason });
            }
        }
        Err(error) => {
            debug!(%error, "cannot scrub the replica");
            return false;
        }
    }
    true
}

/// An administrator's request for a full scrub, stored in a file beside the register of volumes.
pub struct Wish {
    path: PathBuf,
    /// The leader's number for the request, so that a repeated order does not restart the scrub.
    last: tokio::sync::Mutex<u64>,
    /// Replicas that have not been verified since this time are due. It is in seconds since 1970 by this datanode's
    /// clock, or 0 without a request.
    asked_s: watch::Sender<u64>,
    status: Mutex<ScrubStatus>,
}

impl Wish {
    /// Loads the request from before a restart. An unreadable file counts as no request, since the administrator can
    /// repeat it.
    pub fn load(data_dir: &Path) -> Wish {
        let path = data_dir.join("SCRUB");
        let text = std::fs::read_to_string(&path).unwrap_or_default();
        let mut numbers = text.split_whitespace().map(|word| word.parse().unwrap_or(0));
        let last = numbers.next().unwrap_or(0);
        let asked_s = watch::channel(numbers.next().unwrap_or(0)).0;
        Wish { path, last: last.into(), asked_s, status: Mutex::default() }
    }

    /// Accepts a request and stores it.
    ///
    /// # Errors
    /// Fails if the file cannot be written. The request is in force anyway.
    pub async fn ask(&self, wish: u64, now_s: u64) -> io::Result<()> {
        let mut last = self.last.lock().await;
        if *last == wish {
            return Ok(());
        }
        *last = wish;
        // Verification times are whole seconds, so a verification in the current second may have preceded the request.
        let asked_s = now_s + 1;
        self.asked_s.send_replace(asked_s);
        replace_file(&self.path, format!("{wish} {asked_s}\n")).await
    }

    /// The scrub's progress, as of the last `note`.
    pub fn status(&self) -> ScrubStatus {
        *self.status.lock()
    }

    /// Caches the scrub's progress. Computing it visits every replica, which is too expensive for each heartbeat to
    /// each namenode.
    pub fn note(&self, status: ScrubStatus) {
        *self.status.lock() = status;
    }

    pub fn asked_s(&self) -> u64 {
        *self.asked_s.borrow()
    }
}

/// Reads one replica from the disk at the given speed, and verifies every frame.
pub async fn verify(node: &Arc<Node>, chunk: ChunkId, speed: Speed) -> Result<Verdict, StoreError> {
    let mut pacer = Pacer::new(&node.clients, Duration::MAX);
    let mut verification = node.store.blocking(move |store| store.begin_verification(chunk)).await??;
    loop {
        let step = node.store.blocking(move |store| (store.step_verification(&mut verification), verification));
        let more;
        (more, verification) = step.await?;
        match speed {
            // Also after the last batch, which is the only one of a small replica.
            Speed::Paced => pacer.rest().await,
            Speed::BytesPerS(rate) if more => tokio::time::sleep(rest(1 << 20, rate)).await,
            Speed::BytesPerS(_) => {}
        }
        if !more {
            return node.store.blocking(move |store| store.end_verification(verification)).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn every_replica_is_verified_within_the_period_and_none_before_half_of_it(
            ages in prop::collection::vec(0u64..1000, 1..40), period_s in 2000u64..100_000,
        ) {
            let start = 1_000_000u64;
            let mut now = Duration::from_secs(start);
            let mut replicas: Vec<_> =
                ages.iter().enumerate().map(|(i, age)| (start - age, ChunkId(i as u64))).collect();
            while now.as_secs() < start + 3 * period_s {
                let rest = match next_step(&Queue::of(replicas.clone(), 0), period_s, 0, now.as_secs()) {
                    Step::Rest(rest) => rest,
                    Step::Verify(chunk, rest) => {
                        let entry = &mut replicas[chunk.0 as usize];
                        prop_assert!(now.as_secs() - entry.0 >= period_s / 2);
                        entry.0 = now.as_secs();
                        rest
                    }
                };
                prop_assert!(rest > Duration::ZERO);
                now += rest;
                // The polling interval and the rounding to seconds can add this much.
                let slack = LOOK_INTERVAL_S + replicas.len() as u64 + 1;
                prop_assert!(replicas.iter().all(|(at, _)| now.as_secs() - at <= period_s + slack));
            }
        }
    }

    #[test]
    fn what_was_not_verified_since_the_wish_is_due_at_once_oldest_first() {
        let replicas = [(900, ChunkId(1)), (800, ChunkId(2)), (1000, ChunkId(3))];
        assert_eq!(
            next_step(&Queue::of(replicas.to_vec(), 0), 1 << 20, 1000, 1000),
            Step::Verify(ChunkId(2), Duration::ZERO)
        );
        assert!(matches!(next_step(&Queue::of(replicas[2..].to_vec(), 0), 1 << 20, 1000, 1000), Step::Rest(_)));
    }

    #[test]
    fn a_requested_scrub_waits_until_its_verifications_count() {
        let queue = Queue::of(vec![(999, ChunkId(1))], 0);
        assert_eq!(next_step(&queue, 1 << 20, 1000, 999), Step::Rest(Duration::from_secs(1)));
    }

    #[test]
    fn a_scrub_lists_the_volume_once_for_thousands_of_replicas_and_takes_the_oldest_first() {
        const NOW_S: u64 = 1_000_000;
        let count = 3 * QUEUE_MAX as u64 - 1;
        let mut verified: Vec<u64> = (0..count).rev().collect();
        let (mut queue, mut listings, mut order) = (Queue::default(), 0, Vec::new());
        loop {
            let list = || {
                listings += 1;
                verified.iter().copied().zip((0..).map(ChunkId)).collect()
            };
            queue.refresh(NOW_S, |verified_s, chunk| verified[chunk.0 as usize] == verified_s, list);
            let Step::Verify(chunk, _) = next_step(&queue, 1 << 30, NOW_S, NOW_S) else { break };
            verified[chunk.0 as usize] = NOW_S;
            order.push(chunk.0);
        }
        assert!(order.into_iter().eq((0..count).rev()));
        assert_eq!(listings, 3);
        queue.refresh(NOW_S + LOOK_INTERVAL_S, |_, _| true, Vec::new);
        assert!(queue.oldest.is_empty(), "an old listing is replaced");
    }

    #[tokio::test]
    async fn a_wish_is_kept_and_its_repetition_does_not_begin_again() {
        let dir = tempfile::tempdir().unwrap();
        let wish = Wish::load(dir.path());
        assert_eq!(wish.asked_s(), 0);
        wish.ask(7, 100).await.unwrap();
        wish.ask(7, 200).await.unwrap();
        assert_eq!(Wish::load(dir.path()).asked_s(), 101);
        wish.ask(8, 200).await.unwrap();
        assert_eq!(wish.asked_s(), 201);
    }

    #[test]
    fn a_clock_that_was_set_back_verifies_nothing_twice() {
        assert!(matches!(next_step(&Queue::of(vec![(5000, ChunkId(1))], 0), 1000, 0, 10), Step::Rest(_)));
    }
}
