//! Records whether programs are waiting for small synced writes. The client's streams then keep fewer bytes in flight,
//! because a small write queues behind those bytes in the network and on the datanodes.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

/// A program that syncs in a loop starts its next write within this time.
const NEXT_EXPECTED: Duration = Duration::from_millis(50);

#[derive(Default)]
pub(crate) struct SmallSyncs(Mutex<State>);

#[derive(Default)]
struct State {
    in_flight: usize,
    last_ended: Option<Instant>,
}

/// One small synced write is in flight until this is dropped.
pub(crate) struct SmallSync(Arc<SmallSyncs>);

impl SmallSyncs {
    pub fn start(self: &Arc<Self>) -> SmallSync {
        self.0.lock().in_flight += 1;
        SmallSync(self.clone())
    }

    pub fn are_active(&self) -> bool {
        let state = self.0.lock();
        state.in_flight > 0 || state.last_ended.is_some_and(|ended| ended.elapsed() < NEXT_EXPECTED)
    }
}

impl Drop for SmallSync {
    fn drop(&mut self) {
        let mut state = self.0.0.lock();
        state.in_flight -= 1;
        state.last_ended = Some(Instant::now());
    }
}
