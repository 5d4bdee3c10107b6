//! The two places where work waits: files for the workers, and directories for the walkers.

use std::collections::VecDeque;
use std::mem::DropGuard;

use parking_lot::{Condvar, Mutex};

/// How far the walkers may be ahead, in about 30 MiB. A smaller copy knows its total almost at once.
const FILES_MAX: usize = 1 << 17;

/// Small files that a worker takes at once. They are opened with one request and stored with one wait.
const BATCH_MAX: usize = 64;
const BATCH_BYTES: u64 = 2 << 20;

/// A file of this size is copied alone, counts as `LARGE_WEIGHT` workers, and can be resumed.
pub const LARGE_BYTES: u64 = 1 << 20;
const LARGE_WEIGHT: usize = 4;

const DIRECTORIES_MAX: usize = 1 << 14;

pub struct Queue<T> {
    state: Mutex<State<T>>,
    workers: usize,
    batches: bool,
    has_work: Condvar,
    has_room: Condvar,
}

struct State<T> {
    /// With their sizes.
    items: VecDeque<(T, u64)>,
    busy: usize,
    closed: bool,
}

/// Counts a batch as in progress until it is dropped.
pub struct Busy<'a, T>(&'a Queue<T>, usize);

impl<T> Queue<T> {
    pub fn new(workers: usize, batches: bool) -> Queue<T> {
        let state = Mutex::new(State { items: VecDeque::new(), busy: 0, closed: false });
        Queue { state, workers, batches, has_work: Condvar::new(), has_room: Condvar::new() }
    }

    pub fn push(&self, item: T, bytes: u64) {
        let mut state = self.state.lock();
        self.has_room.wait_while(&mut state, |state| state.items.len() >= FILES_MAX && !state.closed);
        state.items.push_back((item, bytes));
        self.has_work.notify_one();
    }

    /// Nothing more will be pushed, or nothing more will be taken.
    pub fn close(&self) {
        self.state.lock().closed = true;
        self.has_work.notify_all();
        self.has_room.notify_all();
    }

    /// The next batch, or `None` at the end. A short queue gives small batches, so that all workers have work.
    pub fn take(&self) -> Option<(Vec<T>, Busy<'_, T>)> {
        let weight = |bytes: u64| if bytes < LARGE_BYTES { 1 } else { LARGE_WEIGHT.min(self.workers) };
        let mut state = self.state.lock();
        self.has_work.wait_while(&mut state, |state| match state.items.front() {
            Some((_, bytes)) => state.busy + weight(*bytes) > self.workers,
            None => !state.closed,
        });
        let (first, mut total) = state.items.pop_front()?;
        let weight = weight(total);
        let share = if self.batches && total < LARGE_BYTES { state.items.len() / self.workers + 1 } else { 1 };
        let mut batch = vec![first];
        while batch.len() < share.min(BATCH_MAX)
            && total < BATCH_BYTES
            && let Some((item, bytes)) = state.items.pop_front_if(|(_, bytes)| *bytes < LARGE_BYTES)
        {
            batch.push(item);
            total += bytes;
        }
        state.busy += weight;
        self.has_room.notify_all();
        Some((batch, Busy(self, weight)))
    }
}

impl<T> Drop for Busy<'_, T> {
    fn drop(&mut self) {
        let mut state = self.0.state.lock();
        state.busy -= self.1;
        if state.closed || self.1 > 1 {
            self.0.has_work.notify_all();
        } else if !state.items.is_empty() {
            self.0.has_work.notify_one();
        }
    }
}

/// Work that creates more work, taken depth first.
pub struct Stack<T> {
    /// The items, and how many are being visited.
    state: Mutex<(Vec<T>, usize)>,
    changed: Condvar,
}

impl<T> Stack<T> {
    pub fn new() -> Stack<T> {
        Stack { state: Mutex::new((Vec::new(), 0)), changed: Condvar::new() }
    }

    /// Returns the item if the stack is full; the caller then visits it itself.
    pub fn offer(&self, item: T) -> Option<T> {
        let mut state = self.state.lock();
        if state.0.len() >= DIRECTORIES_MAX {
            return Some(item);
        }
        state.0.push(item);
        self.changed.notify_one();
        None
    }

    /// Visits items until none is left and no other thread can add one.
    pub fn drain(&self, visit: impl Fn(T)) {
        loop {
            let mut state = self.state.lock();
            self.changed.wait_while(&mut state, |(items, visiting)| items.is_empty() && *visiting > 0);
            let Some(item) = state.0.pop() else { return };
            state.1 += 1;
            drop(state);
            let _visiting = DropGuard::new(self, |stack| {
                let mut state = stack.state.lock();
                state.1 -= 1;
                if state.1 == 0 {
                    stack.changed.notify_all();
                }
            });
            visit(item);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn small_files_are_batched_and_large_files_are_not() {
        let queue = Queue::new(1, true);
        [1, 1, LARGE_BYTES, 1].into_iter().chain([0; 70]).for_each(|bytes| queue.push((), bytes));
        queue.close();
        let sizes: Vec<usize> = std::iter::from_fn(|| queue.take().map(|(batch, _)| batch.len())).collect();
        assert_eq!(sizes, [2, 1, 64, 7]);
    }
}
