//! `Node`, the state that all tasks of a running datanode share.
//!
//! It includes the term, the capability keys and the clock of each metadata group's leader. The datanode ignores a
//! leader with an older term, unless the newer leader has been silent for `TERM_MEMORY`.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use dfs_proto::msg::groups::{GROUPS_MAX, GroupId};
use dfs_proto::msg::meta::ReplicaAt;
use dfs_proto::{
    Access, Capability, CapabilityKey, ChunkId, ErrorKind, NodeId, PeerIdentity, Plane, Refusal, Role, Timestamp,
    WireError, refusals,
};
use dfs_rpc::{Connection, Pool, RpcError, Target};
use parking_lot::RwLock;
use tokio::sync::{Semaphore, watch};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::activity::Meter;
use crate::approvals::Approvals;
use crate::clock::LeaderClock;
use crate::compression::Compression;
use crate::config::{Config, NamenodeAddr};
use crate::confirmation::Confirmations;
use crate::credentials::Revocations;
use crate::heartbeat::newest_backup::NewestBackup;
use crate::heartbeat::{GroupOutcomes, Sharing, group};
use crate::orders::Orders;
use crate::pacing::Clients;
use crate::queues::Queues;
use crate::reachability::PathChecks;
use crate::scrub::Wish;
use crate::serve::same_host::SameHostListener;
use crate::store::Store;
use crate::stripe::Prefetched;

/// The most concurrent append streams. Each holds the bytes of its window (`serve/window.rs`) and one file descriptor.
pub const APPEND_STREAMS_MAX: usize = 256;

/// The total number of bytes that the windows of all append streams may borrow.
const APPEND_SPARE_BYTES: usize = 64 << 20;

/// The most concurrent degraded reads. Each holds 1 MiB for each member of its stripe. They wait for reads on other
/// datanodes, so they cannot share the memory budget of ordinary reads.
const DECODINGS_MAX: usize = 12;

pub struct Node {
    pub config: Config,
    pub me: PeerIdentity,
    /// The advertised address of the data plane.
    pub addr: SocketAddr,
    /// A random number, chosen when the process starts, by which peers detect a restart.
    pub boot: u64,
    /// Why the leader has refused this process as a copy of a running datanode.
    pub refusal: watch::Sender<String>,
    pub store: Arc<Store>,
    pub pool: Pool,
    pub paths: PathChecks,
    pub orders: Orders,
    pub outcomes: GroupOutcomes,
    pub sharing: Sharing,
    pub scrub: Wish,
    pub compression: Compression,
    pub revocations: Revocations,
    pub confirmations: Confirmations,
    /// By metadata group.
    pub newest_backups: Vec<NewestBackup>,
    pub approvals: Approvals,
    pub meter: Meter,
    pub clients: Clients,
    pub queues: Queues,
    pub decodings: Semaphore,
    pub prefetched: Prefetched,
    /// For the members that this datanode reads to decode another.
    pub hedges: parking_lot::Mutex<dfs_rpc::hedges::HedgeBudget>,
    pub append_streams: Semaphore,
    pub append_spare: Arc<Semaphore>,
    /// Admits the clients on this machine to the Unix socket.
    pub same_host: SameHostListener,
    /// The namenodes of all metadata groups, as far as they are known.
    pub namenodes: watch::Sender<Vec<NamenodeAddr>>,
    /// Becomes true when the volumes have been scanned.
    pub scanned: watch::Sender<bool>,
    /// Cancelled when a graceful shutdown begins.
    pub leaving: CancellationToken,
    leaders: [RwLock<Leader>; GROUPS_MAX],
}

/// After this silence of its leader, a datanode follows a leader of any term, as it does after a restart. A restore can
/// lower the term if a clock was wrong.
const TERM_MEMORY: Duration = Duration::from_secs(60);

/// The last reply of one metadata group's leader.
#[derive(Default)]
struct Leader {
    term: u64,
    keys: Vec<CapabilityKey>,
    /// When a leader last replied.
    heard: Option<Instant>,
    clock: Option<LeaderClock>,
}

impl Node {
    pub fn new(config: Config, addr: SocketAddr, store: Arc<Store>, pool: Pool, paths: PathChecks) -> Node {
        Node {
            me: config.identity(),
            queues: Queues::new(&config.network),
            scrub: Wish::load(&config.data_dir),
            sharing: Sharing::load(&config.data_dir),
            revocations: Revocations::load(&config.data_dir, &pool),
            confirmations: Confirmations::load(&config.data_dir, pool.endpoint().tls()),
            newest_backups: GroupId::all().map(|group| NewestBackup::load(&config.data_dir, group)).collect(),
            namenodes: watch::channel(group::first_contacts(&config)).0,
            config,
            addr,
            boot: rand::random(),
            refusal: watch::channel(String::new()).0,
            store,
            pool,
            paths,
            orders: Orders::default(),
            outcomes: GroupOutcomes::default(),
            compression: Compression::default(),
            approvals: Approvals::default(),
            meter: Meter::default(),
            clients: Clients::default(),
            decodings: Semaphore::new(DECODINGS_MAX),
            prefetched: Prefetched::default(),
            hedges: Default::default(),
            append_streams: Semaphore::new(APPEND_STREAMS_MAX),
            append_spare: Arc::new(Semaphore::new(APPEND_SPARE_BYTES)),
            same_host: SameHostListener::new(),
            scanned: watch::channel(false).0,
            leaving: CancellationToken::new(),
            leaders: Default::default(),
        }
    }

    /// Adopts a leader's term, keys and time, unless a newer leader has replied recently. Returns whether it did.
    pub fn follow(&self, group: GroupId, term: u64, keys: Vec<CapabilityKey>, sent: Timestamp) -> bool {
        let mut leader = self.leaders[group.index()].write();
        if term < leader.term && leader.heard.is_some_and(|heard| heard.elapsed() < TERM_MEMORY) {
            return false;
        }
        leader.term = term;
        leader.heard = Some(Instant::now());
        leader.clock = Some(LeaderClock::new(sent));
        // If the leader has no key yet, the known keys stay valid.
        if !keys.is_empty() {
            leader.keys = keys;
        }
        true
    }

    /// Makes the capabilities of a removed group invalid.
    pub fn forget_leader(&self, group: GroupId) {
        *self.leaders[group.index()].write() = Leader::default();
    }

    /// `None` until a leader has answered.
    pub fn leader_clock(&self, group: GroupId) -> Option<LeaderClock> {
        self.leaders[group.index()].read().clock
    }

    /// Whether no leader of the group has replied within `time`.
    pub fn is_unled_for(&self, group: GroupId, time: Duration) -> bool {
        self.leaders[group.index()].read().heard.is_none_or(|heard| heard.elapsed() >= time)
    }

    /// Checks a capability against the datanodes' secret. Requests go through `serve::admission` instead.
    pub fn check_capability(
        &self,
        peer: &PeerIdentity,
        capability: &Capability,
        chunk: ChunkId,
        access: Access,
    ) -> Result<(), WireError> {
        if peer.role == Role::Namenode {
            return Err(refusals::wrong_role(peer.role, "data requests"));
        }
        self.revocations.check(peer.id)?;
        // Another datanode may forward the append of a revoked client.
        self.revocations.check(capability.holder)?;
        let leader = self.leaders[GroupId::of_chunk(chunk).index()].read();
        let Some(clock) = leader.clock.filter(|_| !leader.keys.is_empty()) else {
            return Err(WireError::new(
                ErrorKind::Unavailable,
                "this datanode has not yet heard from a leader namenode",
            ));
        };
        capability.check_from(peer, &leader.keys, chunk, access, clock.earliest()).map_err(|refusal| {
            let kind = match refusal {
                Refusal::Expired | Refusal::UnknownKey => ErrorKind::CapabilityExpired,
                Refusal::Forged | Refusal::Mismatch => ErrorKind::Forbidden,
            };
            WireError::new(kind, format!("capability for chunk {chunk}: {refusal}"))
        })
    }

    pub fn capability_key(&self, group: GroupId, number: u32) -> Option<CapabilityKey> {
        self.leaders[group.index()].read().keys.iter().find(|key| key.number == number).cloned()
    }

    /// The pooled connection to another datanode.
    pub async fn connect(&self, target: &Target) -> Result<Connection, RpcError> {
        self.pool.get(target).await.inspect_err(|_| self.paths.doubt(target.node))
    }

    /// Waits until the volumes have been scanned.
    pub async fn scan_ended(&self) {
        // This fails only if the sender is dropped, and the node owns the sender.
        let _ = self.scanned.subscribe().wait_for(|scanned| *scanned).await;
    }

    pub fn id(&self) -> NodeId {
        self.me.id
    }
}

/// The target for a connection to another datanode's data plane.
pub fn data_target(replica: &ReplicaAt) -> Target {
    Target { plane: Plane::Data, role: Role::Datanode, node: replica.node, addr: replica.addr }
}
