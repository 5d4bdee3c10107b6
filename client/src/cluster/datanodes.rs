//! The client's connections to datanodes, and what it has observed of each.

mod health;

use std::net::IpAddr;

use dfs_proto::msg::meta::ReplicaAt;
use dfs_proto::{ChunkId, Plane, Role};
use dfs_rpc::{Connection, Pool, RpcError, Target};

use health::Nodes;

/// Everything that the chunk layer needs to reach datanodes.
pub(crate) struct Datanodes {
    pool: Pool,
    pub health: Nodes,
}

impl Datanodes {
    pub fn new(pool: Pool) -> Datanodes {
        Datanodes { pool, health: Nodes::default() }
    }

    /// The pooled connection to a datanode, opened if there is none.
    pub async fn connect(&self, replica: &ReplicaAt) -> Result<Connection, RpcError> {
        self.pool
            .get(&Target { plane: Plane::Data, role: Role::Datanode, node: replica.node, addr: replica.addr })
            .await
    }

    /// Whether the address belongs to this host.
    pub fn is_local(&self, ip: IpAddr) -> bool {
        self.pool.endpoint().is_own(ip)
    }

    /// The order in which to ask replicas for the bytes from `start` on.
    pub fn read_order(&self, chunk: ChunkId, start: u32, replicas: &[ReplicaAt]) -> Vec<ReplicaAt> {
        self.health.order(chunk, start, replicas, |ip| self.is_local(ip))
    }

    /// The order in which a write pipeline passes through the replicas.
    pub fn chain(&self, replicas: &[ReplicaAt]) -> Vec<ReplicaAt> {
        self.health.chain(replicas, |ip| self.is_local(ip))
    }

    pub async fn close(&self) {
        self.pool.endpoint().close().await;
    }
}
