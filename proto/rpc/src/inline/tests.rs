use std::sync::mpsc;
use std::thread::{ThreadId, current};
use std::time::Duration;

use tokio::runtime::{Builder, Runtime};

use super::*;

const DEADLINE: Duration = Duration::from_secs(60);

fn runtime() -> Runtime {
    Builder::new_multi_thread().worker_threads(2).enable_time().build().unwrap()
}

/// Starts `count` tasks, lets `wake` resume them, and returns how many continued on this thread.
fn resumed_here(runtime: &Runtime, count: usize, wake: impl FnOnce(Vec<oneshot::Sender<()>>)) -> usize {
    let (report, threads) = mpsc::channel::<ThreadId>();
    let waiting = |_| {
        let ((signal, signalled), report) = (oneshot::channel(), report.clone());
        let work = async move {
            let _ = signalled.await;
            report.send(current().id()).unwrap();
        };
        start(runtime.handle(), Box::pin(work));
        signal
    };
    wake((0..count).map(waiting).collect());
    (0..count).filter(|_| threads.recv_timeout(DEADLINE).unwrap() == current().id()).count()
}

#[test]
fn a_few_tasks_continue_on_the_thread_of_the_task_that_woke_them() {
    let runtime = runtime();
    let wake = |signals| start(runtime.handle(), Box::pin(async move { drop(signals) }));
    assert_eq!(resumed_here(&runtime, 1, wake), 1);
    assert_eq!(resumed_here(&runtime, 20, wake), QUEUED_MAX);
}

#[test]
fn bulk_data_other_runtimes_and_plain_threads_leave_a_task_to_its_runtime() {
    let (runtime, other) = (runtime(), runtime());
    let bulk = |signals| async move {
        drop(signals);
        count_bytes(BULK_BYTES);
    };
    assert_eq!(resumed_here(&runtime, 2, |signals| start(runtime.handle(), Box::pin(bulk(signals)))), 0);
    assert_eq!(resumed_here(&runtime, 2, |signals| start(other.handle(), Box::pin(async move { drop(signals) }))), 0);
    assert_eq!(resumed_here(&runtime, 2, drop), 0);
}

#[test]
fn a_panic_ends_only_its_own_task() {
    let runtime = runtime();
    let fail = |signals| async move {
        drop(signals);
        panic!("expected by the test");
    };
    assert_eq!(resumed_here(&runtime, 2, |signals| start(runtime.handle(), Box::pin(fail(signals)))), 2);
    assert!(runtime.block_on(async { blocking::<()>(|| panic!("expected by the test")).await }).is_err());
}

#[test]
fn a_task_that_always_wakes_itself_releases_its_thread_and_can_be_cancelled() {
    let (held, released) = mpsc::channel::<()>();
    let restless = std::future::poll_fn(move |context| {
        let _held = &held;
        context.waker().wake_by_ref();
        Poll::Pending
    });
    let limited = async { tokio::time::timeout(Duration::from_millis(10), task(Box::pin(restless))).await };
    assert!(runtime().block_on(limited).is_err());
    assert_eq!(released.try_recv(), Err(mpsc::TryRecvError::Disconnected));
}

#[test]
fn no_wake_up_is_lost_between_threads() {
    let (runtime, total, (report, ended)) = (runtime(), Arc::new(tokio::sync::Mutex::new(0)), mpsc::channel());
    for number in 0..16 {
        let (total, report) = (total.clone(), report.clone());
        let work = Box::pin(async move {
            for round in 0..500 {
                let step = blocking(|| 1).await.unwrap();
                let mut total = total.lock().await;
                match round % 50 {
                    0 => count_bytes(BULK_BYTES),
                    1 => tokio::task::yield_now().await,
                    _ => {}
                }
                *total += step;
            }
            report.send(()).unwrap();
        });
        if number % 2 == 0 { start(runtime.handle(), work) } else { drop(runtime.spawn(task(work))) }
    }
    (0..16).for_each(|_| ended.recv_timeout(DEADLINE).unwrap());
    assert_eq!(*total.blocking_lock(), 16 * 500);
}
