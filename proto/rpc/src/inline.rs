//! Inline tasks: futures that continue on the thread that wakes them.
//!
//! A small request passes through several tasks, and waking a thread for the next one costs more than its work. So when
//! one inline task wakes another, the same thread polls that one next. Such a series of polls is a *batch*. A batch
//! leaves its tasks to the runtime when it has many of them or moves bulk data, so a busy process uses all its cores.
//!
//! An inline task must not block, because no other thread may be awake to serve sockets and timers meanwhile.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Wake, Waker};

use parking_lot::{Mutex, MutexGuard};
use tokio::runtime::{Handle, Id, RuntimeFlavor};
use tokio::sync::oneshot;

/// The tasks that may wait in one batch, and the polls after which it ends.
const QUEUED_MAX: usize = 4;
const POLLS_MAX: usize = 32;

/// Encrypting this much takes longer than waking a thread.
const BULK_BYTES: usize = 96 << 10;

/// After a task has moved bulk data, the runtime schedules it this many times.
const BULK_POLLS: u8 = 4;

pub type Work = Pin<Box<dyn Future<Output = ()> + Send>>;

/// Makes `work` an inline task of the runtime that polls the result. Dropping the result drops `work`.
///
/// Other inline tasks run within the polls of the result, so it must not be inside the scope of a task-local value.
pub fn task(work: Work) -> Work {
    Box::pin(async move {
        match threaded_runtime() {
            Some(runtime) => Owner(Task::new(runtime, Phase::Scheduled, work)).await,
            None => work.await,
        }
    })
}

/// Starts `work` as an inline task on this thread, which is not one of the runtime's.
pub fn start(runtime: &Handle, work: Work) {
    let _context = runtime.enter();
    in_batch(runtime, || Task::new(runtime.clone(), Phase::Queued, work).poll());
}

/// Starts `work` on a thread that may block. An inline task that awaits the result continues on that thread.
pub fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> Pin<Box<dyn Future<Output = io::Result<T>> + Send>> {
    let Some(runtime) = threaded_runtime() else {
        let task = tokio::task::spawn_blocking(work);
        return Box::pin(async { task.await.map_err(io::Error::other) });
    };
    let (sender, receiver) = oneshot::channel();
    tokio::task::spawn_blocking(move || {
        let result = work();
        in_batch(&runtime, || drop(sender.send(result)));
    });
    Box::pin(async { receiver.await.map_err(|_| io::Error::other("the thread panicked or was stopped")) })
}

/// Records that the current task has sent or received data.
pub(crate) fn count_bytes(bytes: usize) {
    with_batch(|batch| batch.bytes += bytes);
}

/// A runtime with a single thread has no wake-ups to save, and a simulation relies on its order.
fn threaded_runtime() -> Option<Handle> {
    Some(Handle::current()).filter(|runtime| runtime.runtime_flavor() != RuntimeFlavor::CurrentThread)
}

struct Batch {
    runtime: Id,
    queue: VecDeque<Arc<Task>>,
    bytes: usize,
}

thread_local! {
    static BATCH: RefCell<Option<Batch>> = const { RefCell::new(None) };
}

fn with_batch<T>(apply: impl FnOnce(&mut Batch) -> T) -> Option<T> {
    BATCH.try_with(|batch| batch.borrow_mut().as_mut().map(apply)).ok().flatten()
}

fn is_bulk() -> bool {
    with_batch(|batch| batch.bytes >= BULK_BYTES).unwrap_or(false)
}

/// Calls `first`, and then polls the inline tasks that are woken on this thread.
fn in_batch(runtime: &Handle, first: impl FnOnce()) {
    let _end =
        BatchEnd { outer: BATCH.replace(Some(Batch { runtime: runtime.id(), queue: VecDeque::new(), bytes: 0 })) };
    first();
    let next = || with_batch(|batch| (batch.bytes < BULK_BYTES).then(|| batch.queue.pop_front())?).flatten();
    std::iter::from_fn(next).take(POLLS_MAX).for_each(|task| task.poll());
}

/// Passes the rest of a batch to the runtime.
struct BatchEnd {
    outer: Option<Batch>,
}

impl Drop for BatchEnd {
    fn drop(&mut self) {
        let was_bulk = is_bulk();
        for task in BATCH.replace(self.outer.take()).into_iter().flat_map(|batch| batch.queue) {
            if was_bulk {
                task.state.lock().bulk_polls = BULK_POLLS;
            }
            task.schedule();
        }
    }
}

struct Task {
    runtime: Handle,
    state: Mutex<State>,
    /// `None` once it has ended or its owner was dropped.
    work: Mutex<Option<Work>>,
}

struct State {
    phase: Phase,
    /// Wakes the [`Owner`]. A task from [`start`] gets one only when it first needs the runtime.
    owner: Option<Waker>,
    bulk_polls: u8,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Phase {
    Idle,
    /// One thread has taken it, and will poll or schedule it.
    Queued,
    /// Its owner will poll it.
    Scheduled,
    Running {
        is_woken: bool,
    },
    Ended,
}

impl Task {
    fn new(runtime: Handle, phase: Phase, work: Work) -> Arc<Task> {
        let state = Mutex::new(State { phase, owner: None, bulk_polls: 0 });
        Arc::new(Task { runtime, state, work: Mutex::new(Some(work)) })
    }

    fn poll(self: &Arc<Task>) {
        self.state.lock().phase = Phase::Running { is_woken: false };
        let has_ended = self.poll_work();
        let mut state = self.state.lock();
        state.bulk_polls = if is_bulk() { BULK_POLLS } else { state.bulk_polls.saturating_sub(1) };
        if has_ended {
            state.phase = Phase::Ended;
            let owner = state.owner.take();
            drop(state);
            owner.into_iter().for_each(Waker::wake);
        } else if state.phase == (Phase::Running { is_woken: true }) {
            self.resume(state);
        } else {
            state.phase = Phase::Idle;
        }
    }

    /// Returns whether the work has ended. A panic ends it without harm to the other tasks of the batch.
    fn poll_work(self: &Arc<Task>) -> bool {
        let (mut slot, waker) = (self.work.lock(), Waker::from(self.clone()));
        let work = slot.take();
        let poll = || {
            let mut work = work?;
            work.as_mut().poll(&mut Context::from_waker(&waker)).is_pending().then_some(work)
        };
        *slot = catch_unwind(AssertUnwindSafe(poll)).ok().flatten();
        slot.is_none()
    }

    /// Adds the task to this thread's batch if possible, and otherwise schedules it.
    fn resume(self: &Arc<Task>, mut state: MutexGuard<'_, State>) {
        state.phase = Phase::Queued;
        let may_stay = state.bulk_polls == 0;
        drop(state);
        let join = |batch: &mut Batch| {
            let fits = may_stay && batch.runtime == self.runtime.id() && batch.queue.len() < QUEUED_MAX;
            fits.then(|| batch.queue.push_back(self.clone()))
        };
        if with_batch(join).flatten().is_none() {
            self.schedule();
        }
    }

    fn schedule(self: &Arc<Task>) {
        let mut state = self.state.lock();
        state.phase = Phase::Scheduled;
        let owner = state.owner.clone();
        drop(state);
        match owner {
            Some(owner) => owner.wake(),
            None => drop(self.runtime.spawn(Owner(self.clone()))),
        }
    }
}

impl Wake for Task {
    fn wake(self: Arc<Task>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Task>) {
        let mut state = self.state.lock();
        match state.phase {
            Phase::Idle => self.resume(state),
            Phase::Running { .. } => state.phase = Phase::Running { is_woken: true },
            Phase::Queued | Phase::Scheduled | Phase::Ended => {}
        }
    }
}

/// The future through which the runtime polls and cancels an inline task.
struct Owner(Arc<Task>);

impl Future for Owner {
    type Output = ();

    fn poll(self: Pin<&mut Owner>, context: &mut Context<'_>) -> Poll<()> {
        let mut state = self.0.state.lock();
        state.owner = Some(context.waker().clone());
        let is_scheduled = state.phase == Phase::Scheduled;
        drop(state);
        if is_scheduled {
            in_batch(&self.0.runtime, || self.0.poll());
        }
        if self.0.state.lock().phase == Phase::Ended { Poll::Ready(()) } else { Poll::Pending }
    }
}

impl Drop for Owner {
    fn drop(&mut self) {
        let work = self.0.work.lock().take();
        drop(work);
    }
}

#[cfg(test)]
mod tests;
