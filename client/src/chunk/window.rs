//! Bounds the unacknowledged bytes of one file's stream, over all its chunks.
//!
//! When the window is longer than the rest of a chunk, the writer starts the next chunk while the earlier ones are still
//! being sent. A fast writer thus fills up to three chunks at once, and each holds a contiguous part of the file.

use std::sync::Arc;

use dfs_proto::NodeId;
use dfs_proto::limits::CHUNK_MAX;
use dfs_proto::msg::meta::ReplicaAt;
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::Instant;

use crate::chunk::writer::{PIECE_COST_MIN, WINDOW};
use crate::cluster::datanodes::small_syncs::SmallSyncs;
use crate::flow::{Flow, Start};

pub(crate) const WINDOW_MAX: usize = 2 * CHUNK_MAX as usize;

/// The smallest window while the same client makes small synced writes.
const BESIDE_SYNCS_MIN: u64 = 2 << 20;

pub(crate) struct Window {
    max_bytes: u64,
    state: Mutex<State>,
    freed: Notify,
}

#[derive(Default)]
struct State {
    flow: Flow,
    in_flight_bytes: u64,
    first_nodes: Vec<NodeId>,
    /// The chunks are not all on the same datanodes, so filling several at once uses more disks.
    is_spread: bool,
}

impl State {
    fn wanted_bytes(&self, is_beside_syncs: bool) -> u64 {
        if is_beside_syncs {
            return self.flow.short_window_bytes().max(BESIDE_SYNCS_MIN);
        }
        let wanted = if self.is_spread { self.flow.window_max_bytes() } else { self.flow.window_bytes() };
        wanted.max(WINDOW as u64)
    }
}

/// A part of the window, until it is dropped.
pub(crate) struct InFlight {
    window: Arc<Window>,
    bytes: u64,
    start: Start,
}

impl Window {
    pub fn new(max_bytes: usize) -> Arc<Window> {
        Arc::new(Window {
            max_bytes: max_bytes.clamp(WINDOW, WINDOW_MAX) as u64,
            state: Mutex::default(),
            freed: Notify::new(),
        })
    }

    /// Waits until the datanodes have acknowledged enough, or have failed. Only the file's uploader calls this.
    pub async fn take(self: &Arc<Self>, len: usize, small_syncs: &SmallSyncs) -> InFlight {
        let bytes = len.clamp(PIECE_COST_MIN, WINDOW) as u64;
        loop {
            {
                let mut state = self.state.lock();
                let wanted = state.wanted_bytes(small_syncs.are_active());
                if state.in_flight_bytes + bytes <= wanted.clamp(bytes, self.max_bytes) {
                    state.in_flight_bytes += bytes;
                    return InFlight { window: self.clone(), bytes, start: state.flow.start(Instant::now()) };
                }
            }
            self.freed.notified().await;
        }
    }
}

impl InFlight {
    pub fn acked(self, replicas: &[ReplicaAt]) {
        let mut state = self.window.state.lock();
        state.flow.delivered(self.start, self.bytes, Instant::now());
        if state.first_nodes.is_empty() {
            state.first_nodes = replicas.iter().map(|replica| replica.node).collect();
        }
        state.is_spread |= replicas.iter().any(|replica| !state.first_nodes.contains(&replica.node));
    }
}

impl Drop for InFlight {
    fn drop(&mut self) {
        self.window.state.lock().in_flight_bytes -= self.bytes;
        self.window.freed.notify_one();
    }
}
