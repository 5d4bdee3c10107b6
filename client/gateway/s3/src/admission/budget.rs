//! Shares a resource between users, so that one user cannot take all of it.

use std::collections::HashMap;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::Notify;

/// A user gets more only while it holds less than this multiple of what is free. One user can therefore take three
/// quarters, a second three quarters of the rest, and busy users converge on equal shares.
const HELD_PER_FREE: u64 = 3;

pub struct Budget {
    state: Mutex<State>,
    released: Notify,
}

struct State {
    free: u64,
    held: HashMap<u32, u64>,
}

/// Returns its amount to the budget when it is dropped.
pub struct Share {
    budget: Arc<Budget>,
    uid: u32,
    amount: u64,
}

impl Budget {
    pub fn new(total: u64) -> Arc<Budget> {
        Arc::new(Budget { state: Mutex::new(State { free: total, held: HashMap::new() }), released: Notify::new() })
    }

    pub fn try_take(self: &Arc<Self>, uid: u32, amount: u64) -> Option<Share> {
        let mut state = self.state.lock();
        let held = state.held.get(&uid).copied().unwrap_or(0);
        if amount > 0 && (amount > state.free || held >= HELD_PER_FREE * state.free) {
            return None;
        }
        state.free -= amount;
        state.held.insert(uid, held + amount);
        Some(Share { budget: self.clone(), uid, amount })
    }

    pub async fn take(self: &Arc<Self>, uid: u32, amount: u64) -> Share {
        loop {
            let released = self.released.notified();
            match self.try_take(uid, amount) {
                Some(share) => return share,
                None => released.await,
            }
        }
    }
}

impl Drop for Share {
    fn drop(&mut self) {
        let mut state = self.budget.state.lock();
        state.free += self.amount;
        if let Some(held) = state.held.remove(&self.uid).filter(|held| *held > self.amount) {
            state.held.insert(self.uid, held - self.amount);
        }
        drop(state);
        self.budget.released.notify_waiters();
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    #[test]
    fn a_user_at_its_limit_leaves_a_share_for_the_next() {
        let budget = Budget::new(64);
        let shares = [1, 2, 3].map(|uid| std::iter::from_fn(|| budget.try_take(uid, 1)).collect::<Vec<_>>());
        assert_eq!(shares.each_ref().map(Vec::len), [48, 12, 3]);
        let mut waiting = Box::pin(budget.take(1, 64));
        assert!(waiting.as_mut().now_or_never().is_none());
        drop(shares);
        assert!(waiting.now_or_never().is_some());
        assert!(budget.state.lock().held.is_empty());
    }
}
