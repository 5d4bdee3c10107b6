//! The fair queues of a datanode: one for the memory of reads, and one for each disk.
//!
//! A job holds a disk's permit only while a thread works on it, so a slow peer or another disk cannot block the queue.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use dfs_proto::{Capability, NodeId, Role};
use dfs_rpc::fair_queue::{FairQueue, Permit};
use dfs_rpc::memory::Simulated;
use dfs_rpc::{Connection, Network};
use parking_lot::Mutex;
use tokio::time::Instant;

/// The total bytes that reads may hold between the disk and the network. Appends do not share this budget: they wait
/// for other datanodes, and two datanodes that waited for each other's memory would deadlock.
const READ_MEMORY_BYTES: usize = 256 << 20;
const READ_MEMORY_SHARE_BYTES: usize = 64 << 20;

/// The total bytes of the jobs in flight on one disk.
const DISK_BYTES: usize = 64 << 20;
/// Enough to keep a disk busy, and a few milliseconds of work for a fast one.
const DISK_SHARE_BYTES: usize = 4 << 20;
/// A shorter job counts as this much, so a share is at most 64 jobs.
const JOB_BYTES_MIN: usize = 64 << 10;

const LONG_BYTES: usize = 256 << 10;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Client {
    key: NodeId,
    /// `None` if another datanode forwards the request.
    machine: Option<IpAddr>,
}

impl Client {
    pub fn of(connection: &Connection, capability: &Capability) -> Client {
        let machine = (connection.peer().role != Role::Datanode).then(|| connection.peer_ip());
        Client { key: capability.holder, machine }
    }
}

/// A client, and whether its request is long. A datanode does not know the users of a mount, so it lets short requests
/// overtake the streams of the same client.
type Class = (Client, bool);

pub struct Queues {
    read_memory: FairQueue<Class>,
    /// By the number of the volume.
    disks: Mutex<BTreeMap<usize, Arc<Disk>>>,
    /// The time for 1 MiB. Zero outside a simulation.
    simulated_cost: Duration,
}

struct Disk {
    queue: FairQueue<Class>,
    /// A simulated disk runs one job at a time.
    busy_until: Mutex<Instant>,
}

impl Queues {
    pub fn new(network: &Network) -> Queues {
        Queues {
            read_memory: FairQueue::new(READ_MEMORY_BYTES, READ_MEMORY_SHARE_BYTES),
            disks: Mutex::default(),
            simulated_cost: Simulated::of(network).disk_cost,
        }
    }

    pub async fn read_memory(&self, client: Client, bytes: usize) -> Permit<Class> {
        self.read_memory.acquire((client, bytes >= LONG_BYTES), bytes).await
    }

    /// A job without a volume needs no permit, because it fails without using a disk.
    pub async fn disk(&self, volume: Option<usize>, client: Client, bytes: usize) -> Option<Permit<Class>> {
        let new = || {
            Arc::new(Disk { queue: FairQueue::new(DISK_BYTES, DISK_SHARE_BYTES), busy_until: Instant::now().into() })
        };
        let disk = self.disks.lock().entry(volume?).or_insert_with(new).clone();
        let permit = disk.queue.acquire((client, bytes >= LONG_BYTES), bytes.max(JOB_BYTES_MIN)).await;
        if !self.simulated_cost.is_zero() {
            let done = {
                let mut until = disk.busy_until.lock();
                *until = Instant::now().max(*until) + self.simulated_cost * bytes as u32 / (1 << 20);
                *until
            };
            tokio::time::sleep_until(done).await;
        }
        Some(permit)
    }
}
