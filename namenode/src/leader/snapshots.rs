//! Prepares for a snapshot: clients must have stored their pending changes, and no file may have a journal.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use dfs_proto::msg::junctions::SPANNING_FLUSHES;
use dfs_proto::{SessionId, WireError};
use parking_lot::Mutex;
use tokio::sync::{MutexGuard, Notify};
use tokio::time::Instant;

use super::CacheRegistry;

/// The snapshot goes ahead without a client that has not flushed after this long.
const STORE: Duration = Duration::from_secs(10);

/// The interval at which the leader tries again to ask a client that it could not reach.
const ASK_AGAIN: Duration = Duration::from_millis(100);

#[derive(Default)]
pub struct Snapshots {
    /// Admits one snapshot at a time.
    turn: tokio::sync::Mutex<()>,
    /// No journal may begin.
    taking: AtomicBool,
    /// The snapshot or backup covers several metadata groups, so no session journal may begin either.
    spans_groups: AtomicBool,
    /// The number of the latest flush, and the sessions that have confirmed it.
    asked: Mutex<(u64, BTreeSet<SessionId>)>,
    progress: Notify,
}

/// A guard for a snapshot in progress. No journal begins until it is dropped.
pub struct Taking<'a> {
    snapshots: &'a Snapshots,
    _turn: MutexGuard<'a, ()>,
}

impl Snapshots {
    /// `None` while another one is being taken.
    pub fn begin(&self) -> Option<Taking<'_>> {
        self.turn.try_lock().ok().map(|turn| self.take(turn))
    }

    /// As `begin`, but waits for the current one, and goes before all requests that arrive meanwhile.
    pub async fn begin_next(&self) -> Taking<'_> {
        self.take(self.turn.lock().await)
    }

    fn take<'a>(&'a self, turn: MutexGuard<'a, ()>) -> Taking<'a> {
        self.taking.store(true, Ordering::Release);
        Taking { snapshots: self, _turn: turn }
    }

    pub fn spans_groups(&self) -> bool {
        self.spans_groups.load(Ordering::Acquire)
    }

    pub fn is_taking(&self) -> bool {
        self.taking.load(Ordering::Acquire)
    }

    /// Records that a session has completed the flush with this number.
    pub fn stored(&self, session: SessionId, number: u64) {
        let mut asked = self.asked.lock();
        if asked.0 == number && asked.1.insert(session) {
            self.progress.notify_waiters();
        }
    }
}

impl Taking<'_> {
    pub fn span_groups(&self) {
        self.snapshots.spans_groups.store(true, Ordering::Release);
    }

    /// Makes all clients flush, and returns the sessions that did not confirm it in time. `clients` lists those that can
    /// write, each with whether it counts even while it has no watch stream.
    pub async fn store_all(
        &self,
        cache_registry: &CacheRegistry,
        clients: impl Fn() -> Result<BTreeMap<SessionId, bool>, WireError>,
    ) -> Result<BTreeSet<SessionId>, WireError> {
        let numbers = if self.snapshots.spans_groups() { SPANNING_FLUSHES..u64::MAX } else { 1..SPANNING_FLUSHES };
        let (number, mut streams) = (rand::random_range(numbers), BTreeMap::new());
        *self.snapshots.asked.lock() = (number, BTreeSet::new());
        let until = Instant::now() + STORE;
        let is_unconfirmed = |session: &SessionId| !self.snapshots.asked.lock().1.contains(session);
        loop {
            let progress = self.snapshots.progress.notified();
            cache_registry.ask_to_flush(number, &mut streams);
            let mut awaited = clients()?;
            awaited.retain(|session, is_required| {
                is_unconfirmed(session) && (*is_required || cache_registry.is_open(*session))
            });
            if awaited.is_empty() || Instant::now() >= until {
                return Ok(awaited.into_keys().collect());
            }
            let _ = tokio::time::timeout(ASK_AGAIN, progress).await;
        }
    }
}

impl Drop for Taking<'_> {
    fn drop(&mut self) {
        self.snapshots.spans_groups.store(false, Ordering::Release);
        self.snapshots.taking.store(false, Ordering::Release);
    }
}

#[cfg(test)]
mod tests {
    use dfs_rpc::Moment;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn who_does_not_say_in_time_that_everything_is_stored_is_left_behind() {
        let (snapshots, cache_registry) = (Snapshots::default(), CacheRegistry::default());
        let (_, mut quick) = cache_registry.begin(SessionId(1), Moment::now());
        let (_, _slow) = cache_registry.begin(SessionId(2), Moment::now());
        let taking = snapshots.begin().unwrap();
        assert!(snapshots.is_taking() && snapshots.begin().is_none());
        let answer = async {
            let number = quick.recv().await.unwrap().base.store;
            snapshots.stored(SessionId(2), number ^ 1);
            snapshots.stored(SessionId(1), number);
            // It is asked only once.
            quick.recv().await
        };
        let ended = tokio::select! {
            late = taking.store_all(&cache_registry, || Ok([1, 2].map(|id| (SessionId(id), false)).into())) => late.unwrap(),
            _ = answer => panic!("asked again"),
        };
        assert_eq!(ended, [SessionId(2)].into());
        drop(taking);
        assert!(!snapshots.is_taking());
    }

    #[tokio::test(start_paused = true)]
    async fn who_cannot_be_asked_yet_is_asked_later() {
        let (snapshots, cache_registry) = (Snapshots::default(), CacheRegistry::default());
        let taking = snapshots.begin().unwrap();
        let late = async {
            tokio::time::sleep(Duration::from_secs(3)).await;
            let (_, mut stream) = cache_registry.begin(SessionId(1), Moment::now());
            snapshots.stored(SessionId(1), stream.recv().await.unwrap().base.store);
            stream
        };
        let (left, _stream) =
            tokio::join!(taking.store_all(&cache_registry, || Ok([(SessionId(1), true)].into())), late);
        assert!(left.unwrap().is_empty());
    }

    #[tokio::test(start_paused = true)]
    async fn a_mount_is_asked_again_on_its_next_stream_and_a_reader_is_not_awaited() {
        let (snapshots, cache_registry) = (Snapshots::default(), CacheRegistry::default());
        let (_, mut first) = cache_registry.begin(SessionId(1), Moment::now());
        let _reader = cache_registry.begin(SessionId(2), Moment::now());
        let taking = snapshots.begin().unwrap();
        let mount = tokio::time::timeout(STORE, async {
            first.recv().await.unwrap();
            let (_, mut second) = cache_registry.begin(SessionId(1), Moment::now());
            snapshots.stored(SessionId(1), second.recv().await.unwrap().base.store);
        });
        let clients = || Ok([(SessionId(1), true), (SessionId(3), false)].into());
        assert!(tokio::join!(taking.store_all(&cache_registry, clients), mount).0.unwrap().is_empty());
    }
}
