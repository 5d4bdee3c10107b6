//! Keeps concurrent reads of adjacent blocks from a local disk in order. Threads would otherwise overtake each other,
//! and the kernel reads ahead in large requests only for sequential access.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Condvar, Mutex};

/// How long a reader waits for the one before it. The order matters only for speed.
const PATIENCE: Duration = Duration::from_millis(500);

/// One reader's place in the order, until it is dropped.
pub(crate) struct Turn {
    before: Option<Arc<End>>,
    end: Arc<End>,
}

/// Whether a turn is over.
#[derive(Default)]
pub(crate) struct End {
    is_here: Mutex<bool>,
    came: Condvar,
}

impl Turn {
    /// The turn that follows `before`, or begins at once if that is `None`.
    pub fn behind(before: Option<Arc<End>>) -> Turn {
        Turn { before, end: Arc::default() }
    }

    pub fn end(&self) -> Arc<End> {
        self.end.clone()
    }

    /// Blocks until this turn begins, or the previous one has taken too long.
    pub fn wait(&self) {
        self.wait_at_most(PATIENCE);
    }

    fn wait_at_most(&self, patience: Duration) {
        if let Some(before) = &self.before {
            let mut is_over = before.is_here.lock();
            before.came.wait_while_for(&mut is_over, |is_over| !*is_over, patience);
        }
    }

    #[cfg(test)]
    pub fn follows(&self, other: &Turn) -> bool {
        self.before.as_ref().is_some_and(|before| Arc::ptr_eq(before, &other.end))
    }
}

impl Drop for Turn {
    fn drop(&mut self) {
        *self.end.is_here.lock() = true;
        self.end.came.notify_all();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn turns_come_one_behind_the_other() {
        let mut given = vec![Turn::behind(None)];
        for _ in 0..3 {
            given.push(Turn::behind(given.last().map(Turn::end)));
        }
        let order = Mutex::new(Vec::new());
        std::thread::scope(|scope| {
            for (number, turn) in given.into_iter().enumerate().rev() {
                let order = &order;
                scope.spawn(move || {
                    turn.wait_at_most(Duration::from_secs(60));
                    order.lock().push(number);
                });
            }
        });
        assert_eq!(order.into_inner(), [0, 1, 2, 3]);
    }

    #[test]
    fn nobody_waits_for_ever() {
        let hangs = Turn::behind(None);
        Turn::behind(Some(hangs.end())).wait_at_most(Duration::from_millis(1));
    }
}
