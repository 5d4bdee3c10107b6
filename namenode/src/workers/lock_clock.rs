//! Advances the clock that ends locks. It reads no date. See CONSISTENCY.md, section 15.7.

use std::sync::Arc;
use std::time::Duration;

use dfs_meta::Command;
use dfs_meta::machine::history::protection::{ENDED_MAX, TICK_MAX_MS};
use dfs_meta::state::rows::protection::lock_clock;
use dfs_proto::WireError;
use tokio::time::Instant;

use super::driver::{RunsOn, Step, Worker};
use crate::namenode::Namenode;

/// The value of the lock clock after the last step, and the moment for which it stands.
#[derive(Default)]
pub struct LockClock(Option<(u64, Instant)>);

impl Worker for LockClock {
    const INTERVAL: Duration = Duration::from_millis(TICK_MAX_MS / 2);
    const RUNS_ON: RunsOn = RunsOn::LeaderOutsideSafeMode;
    const FAILURE: &'static str = "cannot advance the clock of the locks";

    async fn step(&mut self, namenode: &Arc<Namenode>) -> Result<Step, WireError> {
        let clock = namenode.read(lock_clock)?;
        // Another value means that another leader has counted a part of the time, or that the last tick was too long.
        self.0 = match self.0.take().filter(|(value_ms, _)| *value_ms == clock.elapsed_ms && clock.locks > 0) {
            Some((value_ms, at)) => {
                let passed_ms = at.elapsed().as_millis() as u64;
                namenode.propose(Command::TickLocks { to_ms: value_ms + passed_ms }).await?;
                Some((value_ms + passed_ms, at + Duration::from_millis(passed_ms)))
            }
            None => Some((clock.elapsed_ms, Instant::now())),
        };
        // More locks may be due than one tick ends.
        let ended = clock.locks.saturating_sub(namenode.read(lock_clock)?.locks);
        Ok(if ended > ENDED_MAX as u64 / 2 { Step::Busy } else { Step::Idle })
    }
}
