//! The client's connections to datanodes, and what it has observed of each.

mod health;
mod reachability;
pub(crate) mod small_syncs;

use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::task::Poll;

use dfs_proto::msg::meta::ReplicaAt;
use dfs_proto::{ChunkId, NodeId, Plane, Role};
use dfs_rpc::{Connection, Pool, RpcError, Target};

use crate::config::NodeAddr;
use health::Nodes;
use reachability::Reachability;
use small_syncs::SmallSyncs;

/// Everything that the chunk layer needs to reach datanodes.
pub(crate) struct Datanodes {
    pub pool: Pool,
    pub health: Nodes,
    pub reachability: Arc<Reachability>,
    pub small_syncs: Arc<SmallSyncs>,
    names: HashMap<NodeId, String>,
}

impl Datanodes {
    pub fn new(pool: Pool, configured: &[NodeAddr]) -> Datanodes {
        let names = configured.iter().map(|node| (node.id, node.name.clone())).collect();
        Datanodes { pool, health: Nodes::default(), reachability: Arc::default(), small_syncs: Arc::default(), names }
    }

    /// How messages refer to a datanode: by its name if the configuration has one, otherwise by its ID.
    pub fn name(&self, node: NodeId) -> String {
        self.names.get(&node).cloned().unwrap_or_else(|| format!("datanode {node}"))
    }

    /// The pooled connection to a datanode, opened if there is none.
    pub async fn connect(&self, replica: &ReplicaAt) -> Result<Connection, RpcError> {
        let target = Target { plane: Plane::Data, role: Role::Datanode, node: replica.node, addr: replica.addr };
        let mut connecting = std::pin::pin!(self.pool.get(&target));
        let first = std::future::poll_fn(|context| Poll::Ready(connecting.as_mut().poll(context))).await;
        if !matches!(first, Poll::Ready(Ok(_))) {
            // The leader must not be told that the path to a revoked node is broken.
            self.pool.require_unrevoked(&target)?;
            self.reachability.connecting(self.pool.endpoint(), target);
        }
        match first {
            Poll::Ready(result) => result,
            Poll::Pending => connecting.await.inspect(|_| self.reachability.connected(replica.node)),
        }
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
        self.reachability.stopped.cancel();
        self.pool.endpoint().close().await;
    }
}
