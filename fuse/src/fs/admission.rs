//! Limits how many operations run, and how long they may take.

use std::future::Future;
use std::pin::pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use dfs_metrics::Sample;
use dfs_rpc::fair_queue::FairQueue;
use tokio::sync::{RwLock, RwLockReadGuard, RwLockWriteGuard};
use tokio::time::timeout;

use super::errno::Errno;
use super::interrupted::Earlier;

/// The most concurrent operations on the cluster. Others wait, at a few hundred bytes each. The kernel bounds their
/// number: one for each thread that is in a system call, and 192 in the background. Interrupted operations have their
/// own limit.
const RUNNING_MAX: usize = 1024;

/// Leaves the other users a quarter of the streams of the connection to the leader.
const RUNNING_SHARE: usize = 192;

const IDLE_POLL: Duration = Duration::from_millis(5);

/// Where a request waits while the mount is paused.
#[derive(Clone, Copy)]
pub enum Gate {
    /// Closes first: taking a lock can invalidate the kernel's pages, and so wait for a read or a write.
    Locks,
    Others,
}

/// The calls that share a queue, by user. A call can wait for a recall that needs calls of the later classes, so it must
/// not use up their share.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Class {
    Metadata(u32),
    Data(u32),
    WriteBack,
}

/// Held from before a request has any effect until it is answered.
pub type Pass<'a> = RwLockReadGuard<'a, ()>;

/// While it lives, every request is either answered or has had no effect.
pub type Paused<'a> = [RwLockWriteGuard<'a, ()>; 2];

pub struct Admission {
    gates: [RwLock<()>; 2],
    running: FairQueue<Class>,
    /// `None` means no deadline.
    deadline: Option<Duration>,
    /// The mount is ending, and starts no operation.
    is_closed: AtomicBool,
    /// The mount has begun to store its changes for the last time, so no operation may succeed.
    is_drained: AtomicBool,
}

impl Admission {
    /// `deadline` is a last resort. It should exceed the client's own, which gives better errors.
    pub fn new(deadline: Option<Duration>) -> Admission {
        Admission {
            gates: Default::default(),
            running: FairQueue::new(RUNNING_MAX, RUNNING_SHARE),
            deadline,
            is_closed: AtomicBool::new(false),
            is_drained: AtomicBool::new(false),
        }
    }

    /// Runs an operation and answers it. At the deadline it answers with ETIMEDOUT.
    ///
    /// The operation then still runs to its end, because cancelling it could leave half of a change behind. It keeps
    /// its slot, so the number of stuck operations stays bounded.
    pub async fn run<T>(
        &self,
        earlier: Earlier,
        gate: Gate,
        class: Class,
        operation: impl Future<Output = Result<T, Errno>>,
        answer: impl FnOnce(Result<T, Errno>),
    ) {
        let mut operation = pin!(async {
            // The earlier operations may still need a pass and a slot.
            earlier.ended().await;
            let pass = self.pass(gate).await;
            let _place = self.running.acquire(class, 1).await;
            let result = if self.is_closed() { Err(Errno::NOT_CONNECTED) } else { operation.await };
            (if self.is_drained.load(Ordering::SeqCst) { result.and(Err(Errno::ABORTED)) } else { result }, pass)
        });
        let Some(deadline) = self.deadline else {
            let (result, _pass) = operation.await;
            return answer(result);
        };
        match timeout(deadline, &mut operation).await {
            Ok((result, _pass)) => answer(result),
            Err(_) => {
                tracing::warn!(deadline_ms = deadline.as_millis() as u64, "operation timed out");
                answer(Err(Errno::TIMED_OUT));
                // A handle that opens too late is dropped with the result, which closes it.
                drop(operation.await);
            }
        }
    }

    pub fn has_deadline(&self) -> bool {
        self.deadline.is_some()
    }

    pub async fn pass(&self, gate: Gate) -> Pass<'_> {
        self.gates[gate as usize].read().await
    }

    pub async fn pass_in_time(&self, gate: Gate) -> Result<Pass<'_>, Errno> {
        timeout(self.deadline.unwrap_or(Duration::MAX), self.pass(gate)).await.map_err(|_| Errno::TIMED_OUT)
    }

    /// Holds back new requests, and waits for the running ones.
    pub async fn pause(&self) -> Paused<'_> {
        [self.gates[Gate::Locks as usize].write().await, self.gates[Gate::Others as usize].write().await]
    }

    pub fn sample(&self, sample: &Sample) {
        let running = self.running.used() as u64;
        sample.level("dfs_mount_running_operations", "Calls from the kernel that are in progress.", running);
    }

    pub fn is_running(&self) -> bool {
        self.running.used() > 0
    }

    pub fn is_closed(&self) -> bool {
        self.is_closed.load(Ordering::SeqCst)
    }

    /// Refuses new operations, and waits for the running ones. Those that take longer than `patience` fail. Every operation
    /// that succeeds has therefore finished before this returns.
    pub async fn close(&self, patience: Duration) {
        self.is_closed.store(true, Ordering::SeqCst);
        let idle = async {
            while self.running.used() > 0 {
                tokio::time::sleep(IDLE_POLL).await;
            }
        };
        if timeout(patience, idle).await.is_err() {
            tracing::warn!("timed out waiting for running operations during unmount");
        }
        self.is_drained.store(true, Ordering::SeqCst);
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_stuck_operation_is_answered_at_the_deadline_and_still_runs_to_its_end() {
        let admission = Admission::new(Some(Duration::from_secs(40)));
        let finished = AtomicBool::new(false);
        let mut answered = None;
        let started = tokio::time::Instant::now();
        admission
            .run(
                Earlier::default(),
                Gate::Others,
                Class::Metadata(0),
                async {
                    tokio::time::sleep(Duration::from_secs(100)).await;
                    finished.store(true, Ordering::Relaxed);
                    Ok(())
                },
                |result| answered = Some((result, started.elapsed())),
            )
            .await;
        assert_eq!(answered, Some((Err(Errno::TIMED_OUT), Duration::from_secs(40))));
        assert!(finished.load(Ordering::Relaxed));
    }

    #[tokio::test(start_paused = true)]
    async fn a_hard_mount_waits_for_ever() {
        let admission = Admission::new(None);
        let mut answered = None;
        let day = Duration::from_secs(86_400);
        let operation = async {
            tokio::time::sleep(day).await;
            Ok(())
        };
        admission
            .run(Earlier::default(), Gate::Others, Class::Metadata(0), operation, |result| answered = Some(result))
            .await;
        assert_eq!(answered, Some(Ok(())));
    }

    #[tokio::test(start_paused = true)]
    async fn no_operation_succeeds_after_the_mount_has_closed() {
        let admission = Admission::new(None);
        let call = async |start, seconds| {
            tokio::time::sleep(Duration::from_secs(start)).await;
            let operation = tokio::time::sleep(Duration::from_secs(seconds)).map(Ok);
            let mut answered = None;
            admission
                .run(Earlier::default(), Gate::Others, Class::Metadata(0), operation, |result| answered = Some(result))
                .await;
            answered.unwrap()
        };
        let close = tokio::time::sleep(Duration::from_secs(1)).then(|()| admission.close(Duration::from_secs(10)));
        let (quick, slow, late, ()) = tokio::join!(call(0, 5), call(0, 20), call(2, 0), close);
        assert_eq!([quick, slow, late], [Ok(()), Err(Errno::ABORTED), Err(Errno::NOT_CONNECTED)]);
    }

    #[tokio::test]
    async fn a_pause_lets_reads_through_until_the_lock_requests_have_ended() {
        let admission = Admission::new(None);
        let locking = admission.pass(Gate::Locks).await;
        let mut pausing = pin!(admission.pause());
        assert!(pausing.as_mut().now_or_never().is_none());
        assert!(admission.pass(Gate::Locks).now_or_never().is_none());
        assert!(admission.pass(Gate::Others).now_or_never().is_some());
        drop(locking);
        let paused = pausing.await;
        let mut held =
            pin!(admission.run(Earlier::default(), Gate::Others, Class::Metadata(0), async { Ok(()) }, |_| {}));
        assert!(held.as_mut().now_or_never().is_none());
        drop(paused);
        assert!(held.now_or_never().is_some());
    }

    #[tokio::test]
    async fn the_stuck_calls_of_one_user_block_neither_another_user_nor_write_back() {
        let admission = Admission::new(None);
        let stuck = |_| {
            Box::pin(admission.run::<()>(
                Earlier::default(),
                Gate::Others,
                Class::Data(1),
                std::future::pending(),
                |_| {},
            ))
        };
        let mut calls: Vec<_> = (0..2 * RUNNING_MAX).map(stuck).map(tokio::task::unconstrained).collect();
        assert!(calls.iter_mut().all(|call| call.now_or_never().is_none()));
        for class in [Class::Data(2), Class::WriteBack] {
            assert!(
                admission
                    .run(Earlier::default(), Gate::Others, class, async { Ok(()) }, |_| {})
                    .now_or_never()
                    .is_some()
            );
        }
    }
}
