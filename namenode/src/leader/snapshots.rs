//! What has to come before a snapshot is taken: everything that clients have done is stored, and no file has a journal.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use dfs_proto::{SessionId, WireError};
use parking_lot::Mutex;
use tokio::sync::{Notify, Semaphore, SemaphorePermit};
use tokio::time::Instant;

use super::Watches;

/// A client that has not stored everything after so long is left behind.
const STORE: Duration = Duration::from_secs(10);

/// Who could not be asked is asked again after so long.
const ASK_AGAIN: Duration = Duration::from_millis(100);

pub struct Snapshots {
    /// Snapshots are taken one after the other.
    turn: Semaphore,
    /// No journal may begin.
    taking: AtomicBool,
    /// Under which number sessions were asked last, and which have not answered yet.
    asked: Mutex<(u64, BTreeSet<SessionId>)>,
    progress: Notify,
}

impl Default for Snapshots {
    fn default() -> Snapshots {
        Snapshots {
            turn: Semaphore::new(1),
            taking: AtomicBool::new(false),
            asked: Mutex::default(),
            progress: Notify::new(),
        }
    }
}

/// A snapshot is being taken. Until this is dropped no journal begins.
pub struct Taking<'a> {
    snapshots: &'a Snapshots,
    _turn: SemaphorePermit<'a>,
}

impl Snapshots {
    /// `None` while another one is being taken.
    pub fn begin(&self) -> Option<Taking<'_>> {
        let turn = self.turn.try_acquire().ok()?;
        self.taking.store(true, Ordering::Release);
        Some(Taking { snapshots: self, _turn: turn })
    }

    /// As `begin`, but waits for the current one, and goes before all requests that arrive meanwhile.
    pub async fn begin_next(&self) -> Option<Taking<'_>> {
        let turn = self.turn.acquire().await.ok()?;
        self.taking.store(true, Ordering::Release);
        Some(Taking { snapshots: self, _turn: turn })
    }

    pub fn is_taking(&self) -> bool {
        self.taking.load(Ordering::Acquire)
    }

    /// A session has stored everything that it had done when it was asked under this number.
    pub fn stored(&self, session: SessionId, number: u64) {
        let mut asked = self.asked.lock();
        if asked.0 == number && asked.1.remove(&session) {
            self.progress.notify_waiters();
        }
    }
}

impl Taking<'_> {
    /// Has all clients store what they have done so far. Answers how many have not said in time that they have. `busy` tells
    /// the sessions that have something to store for all that the rows say: those that cannot be asked at the moment are
    /// asked when they can.
    pub async fn store_all(
        &self,
        watches: &Watches,
        busy: impl Fn() -> Result<Vec<SessionId>, WireError>,
    ) -> Result<usize, WireError> {
        let number = rand::random::<u64>().max(1);
        let mut reached: BTreeSet<SessionId> = BTreeSet::new();
        *self.snapshots.asked.lock() = (number, BTreeSet::new());
        let until = Instant::now() + STORE;
        loop {
            let progress = self.snapshots.progress.notified();
            tokio::pin!(progress);
            progress.as_mut().enable();
            let busy = busy()?;
            let waits_for = {
                // Held until they are noted: some may answer at once.
                let mut asked = self.snapshots.asked.lock();
                let asked_now = watches.have_stored(number, &reached);
                reached.extend(&asked_now);
                asked.1.extend(asked_now);
                // Who has ended has nothing to store.
                asked.1.retain(|session| watches.is_open(*session) || busy.contains(session));
                asked.1.len() + busy.iter().filter(|session| !reached.contains(session)).count()
            };
            if waits_for == 0 || Instant::now() >= until {
                return Ok(waits_for);
            }
            tokio::select! {
                () = progress => {}
                () = tokio::time::sleep(ASK_AGAIN) => {}
            }
        }
    }
}

impl Drop for Taking<'_> {
    fn drop(&mut self) {
        self.snapshots.taking.store(false, Ordering::Release);
    }
}

#[cfg(test)]
mod tests {
    use dfs_rpc::Moment;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn who_does_not_say_in_time_that_everything_is_stored_is_left_behind() {
        let (snapshots, watches) = (Snapshots::default(), Watches::default());
        let (_, mut quick) = watches.begin(SessionId(1), Moment::now());
        let (_, _slow) = watches.begin(SessionId(2), Moment::now());
        let taking = snapshots.begin().unwrap();
        assert!(snapshots.is_taking() && snapshots.begin().is_none());
        let answer = async {
            let number = quick.recv().await.unwrap().store;
            snapshots.stored(SessionId(2), number ^ 1);
            snapshots.stored(SessionId(1), number);
            // It is asked once only.
            quick.recv().await
        };
        let ended = tokio::select! {
            late = taking.store_all(&watches, || Ok(Vec::new())) => late.unwrap(),
            _ = answer => panic!("asked again"),
        };
        assert_eq!(ended, 1);
        drop(taking);
        assert!(!snapshots.is_taking());
    }

    #[tokio::test(start_paused = true)]
    async fn who_cannot_be_asked_yet_is_asked_later() {
        let (snapshots, watches) = (Snapshots::default(), Watches::default());
        let taking = snapshots.begin().unwrap();
        let late = async {
            tokio::time::sleep(Duration::from_secs(3)).await;
            let (_, mut stream) = watches.begin(SessionId(1), Moment::now());
            snapshots.stored(SessionId(1), stream.recv().await.unwrap().store);
            stream
        };
        let (left, _stream) = tokio::join!(taking.store_all(&watches, || Ok(vec![SessionId(1)])), late);
        assert_eq!(left.unwrap(), 0);
    }
}
