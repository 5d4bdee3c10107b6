//! Detects a disk that neither completes an operation nor fails it, as a cloud volume or a failing controller can.
//!
//! Each volume counts how long its oldest operation has waited, and the store reacts in three stages. `FORMAT.md` lists
//! them under "Disks that hang". A thread that waits for such a disk cannot be interrupted, so the store keeps further
//! threads away from the disk, and lets the callers of the blocked threads continue without them.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use dfs_proto::ChunkId;
use dfs_proto::msg::node::VolumeProblem;
use parking_lot::Mutex;
use tracing::{info, warn};

use super::volume::Volume;
use super::{Store, StoreError};

/// The interval at which the datanode calls `Store::watch_round`. Waits are counted in rounds and not by the clock, so a
/// process or a machine that was paused does not blame its disks.
pub const ROUND: Duration = Duration::from_secs(1);

/// After this wait, a volume is *stalled*. That is just before the append stream times out, so neither the writer's next
/// chunk nor the seal order for this one blocks another thread.
const STALLED_S: u64 = 4;

/// After this wait, a volume is *unresponsive*. It equals the deadline for a sync, which a busy disk still meets.
pub const UNRESPONSIVE_S: u64 = 10;

/// After this wait, a volume fails. It equals the kernel's timeout for hung tasks.
pub const HUNG_S: u64 = 120;

/// The operations in progress on one volume.
#[derive(Default)]
pub struct Watchdog {
    state: Mutex<State>,
    /// While a test holds this lock, every operation on the volume hangs.
    #[cfg(test)]
    pub hanging: Mutex<()>,
}

#[derive(Default)]
struct State {
    round: u64,
    /// The number of operations for each start. There are few different starts.
    pending: Vec<(Start, u32)>,
    /// Whether the log has called the volume unresponsive.
    is_logged: bool,
}

#[derive(Clone, Copy, PartialEq, Eq)]
struct Start {
    round: u64,
    is_read: bool,
}

/// An operation that is in progress until this is dropped.
#[must_use]
pub struct Pending<'a> {
    watch: &'a Watchdog,
    start: Start,
}

impl Watchdog {
    /// Watches one short operation, such as a write, a sync or the removal of a file.
    pub fn begin(&self) -> Pending<'_> {
        let pending = self.enter(&mut self.state.lock(), false);
        pending.after_faults()
    }

    /// Watches a read, or refuses it if an earlier read hangs. A frozen file system still serves reads, so a write that
    /// hangs does not prevent them.
    pub fn begin_read(&self) -> Result<Pending<'_>, StoreError> {
        let mut state = self.state.lock();
        if state.waited_s(|start| start.is_read) >= UNRESPONSIVE_S {
            return Err(StoreError::Stalled);
        }
        let pending = self.enter(&mut state, true);
        drop(state);
        Ok(pending.after_faults())
    }

    fn enter(&self, state: &mut State, is_read: bool) -> Pending<'_> {
        let start = Start { round: state.round, is_read };
        match state.pending.iter_mut().find(|(other, _)| *other == start) {
            Some((_, count)) => *count += 1,
            None => state.pending.push((start, 1)),
        }
        Pending { watch: self, start }
    }

    /// How long the oldest operation in progress has waited.
    pub fn waited_s(&self) -> u64 {
        self.state.lock().waited_s(|_| true)
    }

    pub fn is_stalled(&self) -> bool {
        self.waited_s() >= STALLED_S
    }

    pub fn is_unresponsive(&self) -> bool {
        self.waited_s() >= UNRESPONSIVE_S
    }

    /// Refuses work that can wait while the volume is stalled.
    pub fn require_progress(&self) -> Result<(), StoreError> {
        if self.is_stalled() { Err(StoreError::Stalled) } else { Ok(()) }
    }
}

impl State {
    fn waited_s(&self, counts: impl Fn(&Start) -> bool) -> u64 {
        let starts = self.pending.iter().map(|(start, _)| *start).filter(counts);
        starts.map(|start| self.round - start.round).max().unwrap_or(0)
    }
}

impl Pending<'_> {
    fn after_faults(self) -> Self {
        #[cfg(test)]
        drop(self.watch.hanging.lock());
        self
    }
}

impl Drop for Pending<'_> {
    fn drop(&mut self) {
        self.watch.state.lock().pending.retain_mut(|(start, count)| {
            *count -= u32::from(*start == self.start);
            *count > 0
        });
    }
}

impl Store {
    /// Counts one more round for every operation in progress. Returns the working volumes that have waited long enough
    /// to fail. This does not block.
    pub fn watch_round(&self) -> Vec<Arc<Volume>> {
        for volume in self.volumes() {
            volume.watch.state.lock().round += 1;
        }
        for volume in self.working_volumes() {
            let is_unresponsive = volume.watch.is_unresponsive();
            let was_unresponsive = std::mem::replace(&mut volume.watch.state.lock().is_logged, is_unresponsive);
            match (was_unresponsive, is_unresponsive) {
                (false, true) => warn!(volume = %volume.path().display(), "volume is not responding"),
                (true, false) => info!(volume = %volume.path().display(), "volume is responding again"),
                _ => {}
            }
        }
        self.working_volumes().filter(|volume| volume.watch.waited_s() >= HUNG_S).collect()
    }

    /// Fails a volume that `watch_round` has returned.
    pub fn fail_hung(&self, volume: &Volume) {
        self.fail_volume(volume, format!("its disk did not respond for {HUNG_S} s"));
    }

    /// Whether every working volume is unresponsive.
    pub fn is_unresponsive(&self) -> bool {
        self.working_volumes().all(|volume| volume.watch.is_unresponsive())
    }

    /// Whether threads are blocked on any volume, which may have failed since.
    pub fn has_unresponsive_volume(&self) -> bool {
        self.volumes.read().iter().any(|volume| volume.watch.is_unresponsive())
    }

    /// The path of each working volume that takes no new data, with the cause if its status does not show it.
    pub fn volume_problems(&self) -> Vec<(String, VolumeProblem)> {
        let describe = |volume: Arc<Volume>| {
            let problem = match volume.watch.waited_s() {
                waited_s @ UNRESPONSIVE_S.. => VolumeProblem::Unresponsive { waited_s },
                _ => volume.space_problem()?,
            };
            Some((volume.path().display().to_string(), problem))
        };
        self.working_volumes().filter_map(describe).collect()
    }

    /// Whether a change of the chunk that began now would wait for a stalled disk.
    pub fn would_stall(&self, chunk: ChunkId) -> bool {
        // The store does not change the files of a failed volume.
        let is_stalled = |volume: Arc<Volume>| volume.check().is_ok() && volume.watch.is_stalled();
        self.volume_with(chunk).is_some_and(is_stalled) || self.is_change_blocked(chunk)
    }

    /// Whether an incoming copy of the chunk, or the holder of its gate, is waiting for an unresponsive disk.
    pub fn is_change_blocked(&self, chunk: ChunkId) -> bool {
        self.copying.volume_of(chunk).is_some_and(|volume| volume.watch.is_unresponsive())
            || (self.gates.held_for(chunk).is_some_and(|held| held.as_secs() >= STALLED_S)
                && self.has_unresponsive_volume())
    }

    /// As `is_change_blocked`, but also if the chunk's replica is on an unresponsive volume.
    pub fn is_blocked(&self, chunk: ChunkId) -> bool {
        self.volume_with(chunk).is_some_and(|volume| volume.watch.is_unresponsive()) || self.is_change_blocked(chunk)
    }

    /// Waits for work on a chunk, but gives up if it takes a round and the chunk is blocked. A thread that the work has
    /// started then continues alone.
    pub async fn unless_blocked<T>(
        &self,
        chunk: ChunkId,
        work: impl Future<Output = Result<Result<T, StoreError>, StoreError>>,
    ) -> Result<T, StoreError> {
        let mut work = pin!(work);
        loop {
            match tokio::time::timeout(ROUND, &mut work).await {
                Ok(result) => return result.flatten(),
                Err(_) if self.is_blocked(chunk) => return Err(StoreError::Stalled),
                Err(_) => {}
            }
        }
    }

    /// The working volumes that are not stalled.
    pub(super) fn responsive_volumes(&self) -> impl Iterator<Item = Arc<Volume>> {
        self.working_volumes().filter(|volume| !volume.watch.is_stalled())
    }

    fn volume_with(&self, chunk: ChunkId) -> Option<Arc<Volume>> {
        self.chunks.get(chunk).map(|replica| self.volume_of(&replica))
    }
}
