//! The operations that keep running after a signal has ended their calls.
//!
//! Cancelling an operation could leave half of a change behind. The kernel unlocks the inode when it gets the answer,
//! however, so the mount itself must keep later calls from overtaking the operation.

use std::pin::Pin;
use std::time::Duration;

use dfs_proto::InodeId;
use parking_lot::Mutex;
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;

use super::errno::Errno;
use super::signals::{Fate, KILLED_WAIT, Kind, UNSEEN_WAIT};

/// While this many interrupted operations run, signals end no further call.
const INTERRUPTED_MAX: usize = 4096;

const POLL: Duration = Duration::from_millis(500);

/// Replaces the usual wait if an earlier call of the thread is still stuck. A killed process closes its files one by one.
const REPEATED_WAIT: Duration = Duration::from_millis(5);

/// A call from the kernel.
#[derive(Clone, Copy)]
pub struct Waiter {
    /// 0 if the mount cannot see the caller.
    pub thread: u32,
    pub kind: Kind,
    pub inode: InodeId,
    /// The directory in which a rename or a link creates a name.
    pub destination: Option<InodeId>,
}

impl Waiter {
    /// Whether this call must wait for an interrupted one. No change waits for a lock, because a lock request can wait for
    /// a release and for the pages of a write.
    fn follows(self, earlier: Waiter) -> bool {
        let conflicts = match earlier.kind {
            // The change may need a recall, which waits for the pages of reads and of write-back.
            Kind::Change => !matches!(self.kind, Kind::Read | Kind::WriteBack | Kind::GetXattr),
            Kind::Lock => matches!(self.kind, Kind::Lock | Kind::Close),
            // The kernel reuses the numbers of lock owners, so the close could release the lock of a new process.
            Kind::Close => self.kind == Kind::Lock,
            _ => false,
        };
        conflicts && (earlier.uses(self.inode) || self.destination.is_some_and(|inode| earlier.uses(inode)))
    }

    fn uses(self, inode: InodeId) -> bool {
        self.inode == inode || self.destination == Some(inode)
    }
}

/// The answer to a call. Only the first result reaches the kernel.
pub struct Answer<A>(Mutex<Option<A>>);

impl<A> Answer<A> {
    pub fn new(answer: A) -> Answer<A> {
        Answer(Mutex::new(Some(answer)))
    }

    /// A late result is dropped, which closes any file that it has opened.
    pub fn give<T>(&self, result: Result<T, Errno>)
    where
        A: FnOnce(Result<T, Errno>),
    {
        let answer = self.0.lock().take();
        if let Some(answer) = answer {
            answer(result);
        }
    }

    fn is_given(&self) -> bool {
        self.0.lock().is_none()
    }
}

/// Makes the answer also end the call's wait for a lock. The holder's unlock must not overtake an interrupted lock request,
/// so the two would wait for each other if the mount noticed a signal without the kernel's `INTERRUPT`.
pub fn cancelling<R>(wait: CancellationToken, answer: impl FnOnce(R)) -> impl FnOnce(R) {
    move |result| {
        wait.cancel();
        answer(result);
    }
}

/// The interrupted operations that a call must not overtake.
#[derive(Default)]
pub struct Earlier(Vec<CancellationToken>);

impl Earlier {
    pub async fn ended(self) {
        for operation in self.0 {
            operation.cancelled().await;
        }
    }
}

/// Each token is cancelled when its operation has ended.
#[derive(Default)]
pub struct Interrupted(Mutex<Vec<(Waiter, CancellationToken)>>);

/// Keeps an operation in [`Interrupted`].
struct Entry<'a>(&'a Interrupted, CancellationToken);

impl Drop for Entry<'_> {
    fn drop(&mut self) {
        self.1.cancel();
        self.0.0.lock().retain(|(_, ended)| !ended.is_cancelled());
    }
}

impl Interrupted {
    /// Call it when the request arrives, so that no two calls wait for each other.
    pub fn before(&self, waiter: Waiter) -> Earlier {
        let running = self.0.lock();
        Earlier(running.iter().filter(|(other, _)| waiter.follows(*other)).map(|(_, ended)| ended.clone()).collect())
    }

    /// Runs `work`, which gives the answer, to its end. Answers with an error meanwhile if a signal ends the call. For a caller
    /// that the mount cannot see, `unseen` is cancelled by the kernel's `INTERRUPT`.
    pub async fn run<T, A, F>(
        &self,
        waiter: Waiter,
        unseen: Option<&CancellationToken>,
        answer: &Answer<A>,
        mut work: Pin<&mut F>,
    ) where
        A: FnOnce(Result<T, Errno>),
        F: Future<Output = ()>,
    {
        // Work that need not wait starts no timer.
        let entry = tokio::select! {
            biased;
            () = work.as_mut() => return,
            entry = self.await_signal(waiter, unseen, answer) => entry,
        };
        if entry.is_some() {
            tracing::debug!(thread = waiter.thread, "a signal ended the call, and its operation continues");
            // An unseen caller may survive the signal, and would repeat a change after EINTR.
            answer.give(Err(if unseen.is_some() { Errno::TIMED_OUT } else { Errno::INTERRUPTED }));
        }
        work.await;
        drop(entry);
    }

    /// `None` if no signal can end the call any more.
    async fn await_signal<A>(
        &self,
        waiter: Waiter,
        unseen: Option<&CancellationToken>,
        answer: &Answer<A>,
    ) -> Option<Entry<'_>> {
        if let Some(interrupt) = unseen {
            tokio::join!(sleep(UNSEEN_WAIT), interrupt.cancelled());
            return if answer.is_given() { None } else { self.add(waiter) };
        }
        if waiter.thread == 0 || !waiter.kind.has_caller() {
            return None;
        }
        let began = Instant::now();
        let is_repeated = self.0.lock().iter().any(|(other, _)| other.thread == waiter.thread);
        sleep(if is_repeated { REPEATED_WAIT } else { KILLED_WAIT }).await;
        // After an answer at the deadline, the thread has gone on to other calls.
        while !answer.is_given() {
            let patience = Fate::of(waiter.thread).patience(waiter.kind);
            if patience.is_some_and(|patience| is_repeated || began.elapsed() >= patience)
                && let Some(entry) = self.add(waiter)
            {
                return Some(entry);
            }
            sleep(POLL).await;
        }
        None
    }

    fn add(&self, waiter: Waiter) -> Option<Entry<'_>> {
        let mut running = self.0.lock();
        if running.len() >= INTERRUPTED_MAX {
            return None;
        }
        let ended = CancellationToken::new();
        running.push((waiter, ended.clone()));
        Some(Entry(self, ended))
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;
    use std::process::Command;

    use super::*;

    fn waiter(thread: u32, kind: Kind, inode: u64) -> Waiter {
        Waiter { thread, kind, inode: InodeId(inode), destination: None }
    }

    #[tokio::test(start_paused = true)]
    async fn the_calls_of_a_killed_process_end_early_and_later_calls_do_not_overtake_them() {
        let mut killed = Command::new("sleep").arg("600").spawn().unwrap();
        killed.kill().unwrap();
        let (interrupted, began) = (Interrupted::default(), Instant::now());
        // Returns the answer, and the seconds until the answer and until the end of the operation.
        let call = async |waiter: Waiter, start_ms: u64, takes_ms: u64| {
            sleep(Duration::from_millis(start_ms)).await;
            let (earlier, answered) = (interrupted.before(waiter), Mutex::new(None));
            let answer = Answer::new(|result: Result<(), Errno>| *answered.lock() = Some((result, began.elapsed())));
            let work = pin!(async {
                earlier.ended().await;
                sleep(Duration::from_millis(takes_ms)).await;
                answer.give(Ok(()));
            });
            interrupted.run(waiter, None, &answer, work).await;
            let (result, after) = answered.lock().take().unwrap();
            (result, after.as_secs(), began.elapsed().as_secs())
        };
        let (dead, live) = (killed.id(), std::process::id());
        let (quick, write, close, same_file, other_file) = tokio::join!(
            call(waiter(dead, Kind::Change, 1), 0, 500),
            call(waiter(dead, Kind::Change, 2), 0, 60_000),
            call(waiter(dead, Kind::Close, 3), 2000, 60_000),
            call(waiter(live, Kind::Change, 2), 2000, 0),
            call(waiter(live, Kind::Change, 4), 2000, 0),
        );
        killed.wait().unwrap();
        assert_eq!([write, close], [(Err(Errno::INTERRUPTED), 1, 60), (Err(Errno::INTERRUPTED), 2, 62)]);
        assert_eq!([quick, same_file, other_file], [(Ok(()), 0, 0), (Ok(()), 60, 60), (Ok(()), 2, 2)]);
        assert!(interrupted.0.lock().is_empty());
    }

    #[tokio::test(start_paused = true)]
    async fn a_killed_process_that_waits_for_a_lock_does_not_block_the_unlock() {
        let mut killed = Command::new("sleep").arg("600").spawn().unwrap();
        killed.kill().unwrap();
        let (interrupted, wait) = (Interrupted::default(), CancellationToken::new());
        let answer = Answer::new(cancelling(wait.clone(), |result: Result<(), Errno>| assert!(result.is_err())));
        let work = pin!(wait.cancelled());
        let request = interrupted.run(waiter(killed.id(), Kind::Lock, 1), None, &answer, work);
        let ended = tokio::time::timeout(Duration::from_secs(60), request).await;
        killed.wait().unwrap();
        assert!(ended.is_ok() && interrupted.before(waiter(1, Kind::Lock, 1)).0.is_empty());
    }

    #[tokio::test(start_paused = true)]
    async fn the_call_of_an_unseen_thread_ends_only_after_a_signal_and_a_long_wait() {
        for (signal_s, expected) in
            [(1, (Err(Errno::TIMED_OUT), 30)), (50, (Err(Errno::TIMED_OUT), 50)), (999, (Ok(()), 100))]
        {
            let (interrupted, interrupt, began) = (Interrupted::default(), CancellationToken::new(), Instant::now());
            let answered = Mutex::new(None);
            let answer =
                Answer::new(|result: Result<(), Errno>| *answered.lock() = Some((result, began.elapsed().as_secs())));
            let work = pin!(async {
                sleep(Duration::from_secs(100)).await;
                answer.give(Ok(()));
            });
            let signal = async {
                sleep(Duration::from_secs(signal_s)).await;
                interrupt.cancel();
            };
            tokio::join!(interrupted.run(waiter(0, Kind::Change, 1), Some(&interrupt), &answer, work), signal);
            assert_eq!(*answered.lock(), Some(expected));
        }
    }

    #[test]
    fn a_call_waits_only_for_conflicting_calls_on_its_inodes() {
        let kinds = [Kind::Query, Kind::Read, Kind::Change, Kind::Lock, Kind::Close, Kind::Release, Kind::WriteBack];
        let followers = |earlier: Kind| {
            kinds.into_iter().filter(|kind| waiter(1, *kind, 1).follows(waiter(2, earlier, 1))).collect::<Vec<_>>()
        };
        assert_eq!(followers(Kind::Change), [Kind::Query, Kind::Change, Kind::Lock, Kind::Close, Kind::Release]);
        assert_eq!(followers(Kind::Lock), [Kind::Lock, Kind::Close]);
        assert_eq!(followers(Kind::Close), [Kind::Lock]);
        assert!(followers(Kind::Query).is_empty());
        let rename = Waiter { destination: Some(InodeId(2)), ..waiter(1, Kind::Change, 1) };
        let create = waiter(2, Kind::Change, 2);
        assert!(create.follows(rename) && rename.follows(create));
    }

    #[test]
    fn the_number_of_interrupted_operations_is_limited() {
        let (interrupted, query) = (Interrupted::default(), waiter(1, Kind::Query, 1));
        interrupted.0.lock().resize(INTERRUPTED_MAX - 1, (query, CancellationToken::new()));
        let last = interrupted.add(query);
        assert!(last.is_some() && interrupted.add(query).is_none());
        drop(last);
        assert!(interrupted.add(query).is_some());
    }
}
