//! The loop around a worker's steps: when they run, on which namenodes, and what follows a failure.

use std::sync::Arc;
use std::time::Duration;

use dfs_proto::WireError;
use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;

use crate::namenode::Namenode;

/// A background job. Its value is what it keeps between steps, and is reset whenever the job may not run.
pub trait Worker: Default + Send {
    /// The pause after an idle or a failed step.
    const INTERVAL: Duration;
    const RUNS_ON: RunsOn;
    /// The log message for a failed step.
    const FAILURE: &'static str;

    /// A signal that ends a pause early.
    fn wake_up(_: &Namenode) -> Option<&Notify> {
        None
    }

    fn step(&mut self, namenode: &Arc<Namenode>) -> impl Future<Output = Result<Step, WireError>> + Send;
}

pub enum RunsOn {
    EveryNamenode,
    Leader,
    LeaderOutsideSafeMode,
}

impl RunsOn {
    fn now(&self, namenode: &Namenode) -> bool {
        match self {
            RunsOn::EveryNamenode => true,
            RunsOn::Leader => namenode.leading().is_ok(),
            RunsOn::LeaderOutsideSafeMode => namenode.leading().is_ok() && !namenode.in_safe_mode(),
        }
    }
}

/// When the next step runs.
#[derive(Clone, Copy)]
pub enum Step {
    /// After the worker's interval.
    Idle,
    /// At once.
    Busy,
    After(Duration),
}

pub async fn run<W: Worker>(namenode: Arc<Namenode>, shutdown: CancellationToken) {
    let (mut worker, mut last) = (W::default(), Step::Idle);
    while pause(last, crate::ticks::aligned(W::INTERVAL), W::wake_up(&namenode), &shutdown).await {
        if !W::RUNS_ON.now(&namenode) {
            (worker, last) = (W::default(), Step::Idle);
            continue;
        }
        last = worker.step(&namenode).await.unwrap_or_else(|error| {
            super::log_retry(W::FAILURE, &error);
            Step::Idle
        });
    }
}

/// Waits until the next step is due. Returns false at shutdown.
async fn pause(last: Step, interval: Duration, wake_up: Option<&Notify>, shutdown: &CancellationToken) -> bool {
    match last {
        Step::Idle => rest(interval, wake_up, shutdown).await,
        Step::Busy => !shutdown.is_cancelled(),
        Step::After(pause) => rest(pause, wake_up, shutdown).await,
    }
}

/// Waits for `pause`, or until `wake_up` is notified. Returns false at shutdown.
pub async fn rest(pause: Duration, wake_up: Option<&Notify>, shutdown: &CancellationToken) -> bool {
    let due = async {
        match wake_up {
            Some(signal) => _ = tokio::time::timeout(pause, signal.notified()).await,
            None => tokio::time::sleep(pause).await,
        }
    };
    shutdown.run_until_cancelled(due).await.is_some()
}

#[cfg(test)]
mod tests {
    use std::cell::{Cell, RefCell};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn steps_run_often_only_while_there_is_work() {
        let (signal, shutdown) = (Notify::new(), CancellationToken::new());
        let (steps, results) = (Cell::new(0), RefCell::new(Vec::new()));
        let worker = async {
            let mut last = Step::Idle;
            while pause(last, Duration::from_secs(30), Some(&signal), &shutdown).await {
                steps.set(steps.get() + 1);
                last = results.borrow_mut().pop().unwrap_or(Step::Idle);
            }
        };
        let steps_within = async |seconds| {
            tokio::time::sleep(Duration::from_secs(seconds)).await;
            steps.take()
        };
        let script = async {
            assert_eq!(steps_within(100).await, 3);
            results.replace(vec![Step::After(Duration::from_secs(2)), Step::Busy, Step::Busy]);
            signal.notify_one();
            assert_eq!(steps_within(1).await, 3);
            assert_eq!(steps_within(20).await, 1);
            shutdown.cancel();
        };
        tokio::join!(worker, script);
        assert!(!pause(Step::Busy, Duration::ZERO, None, &shutdown).await);
    }
}
