//! A simulated datanode. It speaks the real protocol with its own certificate and socket, and stores only chunk numbers.

use std::collections::VecDeque;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use anyhow::{Context, Result, bail};
use dfs_proto::chunk::digest_shard;
use dfs_proto::limits::{CHUNK_MAX, DIGEST_SHARDS, SHARD_PAGE_MAX};
use dfs_proto::msg::node::{Heartbeat, NodeReply, NodeRequest, Order, Outcome, ReplicaReport, VolumeStatus};
use dfs_proto::msg::requests::{MetaReply, MetaRequest};
use dfs_proto::{ChunkId, Epoch, Timestamp};
use dfs_rpc::{Connection, Endpoint, Network, Target, Tls, call};
use tokio::sync::{Semaphore, watch};
use tokio::task::JoinSet;
use tokio::time::Instant;

/// As a real datanode: the interval between heartbeats, and the least time between two.
const INTERVAL: Duration = Duration::from_secs(1);
const GAP: Duration = Duration::from_millis(50);
/// As a real datanode: how long it waits for the reply to a heartbeat or a report, and for orders.
const CALL_DEADLINE: Duration = Duration::from_secs(3);
const AWAIT_DEADLINE: Duration = Duration::from_secs(15);
/// On a busy machine, a connection may time out more than once.
const REGISTRATION_DEADLINE: Duration = Duration::from_secs(60);
pub const VOLUMES: u64 = 12;
/// The epoch of every chunk that `dfs synthesize` creates.
const EPOCH: Epoch = Epoch(2);

pub fn digest(chunk: ChunkId) -> u64 {
    dfs_proto::chunk::replica_digest(chunk, EPOCH, CHUNK_MAX)
}

/// The copy orders that all datanodes have received.
#[derive(Clone, Copy, Default)]
pub struct Copies {
    pub count: u64,
    pub first: Option<Instant>,
    pub last: Option<Instant>,
}

/// What the datanodes share with the benchmark.
pub struct World {
    pub namenode: Target,
    /// If all datanodes connected at once on one machine, every handshake would time out.
    pub handshakes: Semaphore,
    pub volume_bytes: u64,
    pub copy_ms: AtomicU64,
    pub copies: watch::Sender<Copies>,
    pub failed_heartbeats: AtomicU64,
}

pub struct Datanode {
    world: Arc<World>,
    endpoint: Endpoint,
    connection: Option<Connection>,
    addr: SocketAddr,
    rack: String,
    shards: Vec<Vec<u32>>,
    digests: Vec<u64>,
    pub replicas: u64,
    /// With the time at which each copy ends.
    copying: VecDeque<(ChunkId, Instant)>,
    outcomes: Vec<Outcome>,
    /// When it sent the last heartbeat that the namenode answered.
    pub last_heartbeat: Instant,
}

impl Datanode {
    pub fn new(world: Arc<World>, tls: &Tls, rack: String) -> Result<Datanode> {
        let endpoint = Endpoint::server(&Network::Udp, tls, (Ipv4Addr::LOCALHOST, 0).into(), &[])?;
        Ok(Datanode {
            world,
            addr: endpoint.local_addr()?,
            endpoint,
            connection: None,
            rack,
            shards: vec![Vec::new(); DIGEST_SHARDS],
            digests: vec![0; DIGEST_SHARDS],
            replicas: 0,
            copying: VecDeque::new(),
            outcomes: Vec::new(),
            last_heartbeat: Instant::now(),
        })
    }

    /// Adds a replica that it does not have.
    pub fn add(&mut self, chunk: ChunkId, digest: u64) {
        self.shards[digest_shard(chunk)].push(chunk.0 as u32);
        self.digests[digest_shard(chunk)] ^= digest;
        self.replicas += 1;
    }

    fn find(&self, chunk: ChunkId) -> Option<usize> {
        self.shards[digest_shard(chunk)].iter().position(|held| u64::from(*held) == chunk.0)
    }

    /// Makes the namenode store its address, and disconnects.
    pub async fn register(&mut self) -> Result<()> {
        let deadline = Instant::now() + REGISTRATION_DEADLINE;
        loop {
            let answered = self.beat().await.map(drop);
            self.disconnect();
            if answered.is_ok() || Instant::now() >= deadline {
                return answered.context("a simulated datanode cannot register");
            }
            tokio::time::sleep(GAP).await;
        }
    }

    /// Sends heartbeats from `start` on and obeys the replies. Once `stop` is set it falls silent, as a machine that has
    /// lost power does: its socket stays open for as long as the caller keeps it.
    pub async fn serve(mut self, start: Instant, stop: Arc<AtomicBool>) -> Datanode {
        let mut awaiting = JoinSet::new();
        tokio::time::sleep_until(start).await;
        while !stop.load(Ordering::Relaxed) {
            match self.beat().await {
                Ok(connection) if awaiting.is_empty() => {
                    awaiting.spawn(async move { ask(&connection, NodeRequest::AwaitOrders).await.is_ok() });
                }
                Ok(_) => {}
                Err(_) => {
                    self.world.failed_heartbeats.fetch_add(1, Ordering::Relaxed);
                    self.disconnect();
                }
            }
            let due = Instant::now() + INTERVAL;
            tokio::time::sleep(GAP).await;
            tokio::select! {
                () = tokio::time::sleep_until(self.copying.front().map_or(due, |(_, end)| due.min(*end))) => {}
                Some(Ok(true)) = awaiting.join_next() => {}
            }
        }
        self
    }

    fn disconnect(&mut self) {
        if let Some(connection) = self.connection.take() {
            connection.close();
        }
    }

    async fn connect(&mut self) -> Result<Connection> {
        if let Some(connection) = &self.connection {
            return Ok(connection.clone());
        }
        let _turn = self.world.handshakes.acquire().await?;
        let connection = self.endpoint.connect(&self.world.namenode).await?;
        self.connection = Some(connection.clone());
        Ok(connection)
    }

    async fn beat(&mut self) -> Result<Connection> {
        let connection = self.connect().await?;
        let sent = Instant::now();
        while let Some(&(chunk, _)) = self.copying.front().filter(|(_, end)| *end <= sent) {
            self.copying.pop_front();
            if self.find(chunk).is_none() {
                self.add(chunk, digest(chunk));
            }
            self.outcomes.push(Outcome::Copied { chunk, epoch: EPOCH, len: CHUNK_MAX });
        }
        let reply = match ask(&connection, NodeRequest::Heartbeat(Box::new(self.heartbeat()))).await? {
            NodeReply::Heartbeat(reply) => reply,
            other => bail!("unexpected reply: {other:?}"),
        };
        self.last_heartbeat = sent;
        if reply.leading {
            self.outcomes.clear();
        }
        reply.orders.into_iter().for_each(|order| self.obey(order));
        for shard in reply.want_shards {
            self.report(&connection, shard).await?;
        }
        Ok(connection)
    }

    fn heartbeat(&self) -> Heartbeat {
        let (total_bytes, chunks) = (self.world.volume_bytes, self.replicas / VOLUMES);
        let free_bytes = total_bytes.saturating_sub(self.replicas * u64::from(CHUNK_MAX) / VOLUMES);
        let volume = |number| {
            let path = format!("/srv/dfs/disk{number}");
            VolumeStatus { path, total_bytes, free_bytes, chunks, failed: None, draining: false }
        };
        let now = dfs_rpc::since_1970();
        Heartbeat {
            boot: 1,
            addr: self.addr,
            volumes: (1..=VOLUMES).map(volume).collect(),
            digests: self.digests.clone(),
            open: Vec::new(),
            outcomes: self.outcomes.clone(),
            copying: self.copying.iter().map(|(chunk, _)| *chunk).collect(),
            scanned: true,
            leaving: false,
            now: Timestamp { secs: now.as_secs() as i64, nanos: now.subsec_nanos() },
            skew: None,
            scrub: Default::default(),
            sync_latency: Default::default(),
            rack: self.rack.clone(),
        }
    }

    fn obey(&mut self, order: Order) {
        match order {
            Order::Copy { chunk, .. } => {
                let now = Instant::now();
                self.copying
                    .push_back((chunk, now + Duration::from_millis(self.world.copy_ms.load(Ordering::Relaxed))));
                self.world.copies.send_modify(|copies| {
                    *copies = Copies { count: copies.count + 1, first: copies.first.or(Some(now)), last: Some(now) };
                });
            }
            Order::Delete { chunk, epoch } => {
                if let Some(at) = self.find(chunk) {
                    self.shards[digest_shard(chunk)].swap_remove(at);
                    self.digests[digest_shard(chunk)] ^= digest(chunk);
                    self.replicas -= 1;
                }
                self.outcomes.push(Outcome::Deleted { chunk, epoch });
            }
            Order::Verify { chunk, epoch, len } => self.outcomes.push(match self.find(chunk) {
                Some(_) => Outcome::Verified { chunk, epoch, len },
                None => Outcome::Bad { chunk, epoch, reason: "the replica is missing".to_owned() },
            }),
            // The other orders concern chunk data, which a simulated datanode does not have.
            _ => {}
        }
    }

    async fn report(&self, connection: &Connection, shard: u16) -> Result<()> {
        let (held, digest) = (&self.shards[usize::from(shard)], self.digests[usize::from(shard)]);
        let replica =
            |chunk: &u32| ReplicaReport { chunk: ChunkId((*chunk).into()), epoch: EPOCH, len: CHUNK_MAX, sealed: true };
        let pages = held.len().div_ceil(SHARD_PAGE_MAX).max(1);
        for page in 0..pages {
            let replicas = held.iter().skip(page * SHARD_PAGE_MAX).take(SHARD_PAGE_MAX).map(replica).collect();
            let last = page + 1 == pages;
            ask(connection, NodeRequest::ShardReport { shard, digest, page: page as u32, last, replicas }).await?;
        }
        Ok(())
    }
}

async fn ask(connection: &Connection, request: NodeRequest) -> Result<NodeReply> {
    let deadline = if matches!(request, NodeRequest::AwaitOrders) { AWAIT_DEADLINE } else { CALL_DEADLINE };
    match call(connection, &MetaRequest::Node(request), deadline).await? {
        MetaReply::Node(reply) => Ok(reply),
        other => bail!("unexpected reply: {other:?}"),
    }
}
