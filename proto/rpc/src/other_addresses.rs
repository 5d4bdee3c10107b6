//! The addresses that nodes have in other networks. As with host names, the process tries all of a node's addresses, and
//! the certificate decides which is the node.

use std::collections::HashMap;
use std::net::SocketAddr;
use std::sync::LazyLock;

use dfs_proto::msg::reachability::OTHER_ADDRESSES_MAX;
use dfs_proto::{ClusterId, NodeId, PeerIdentity};
use serde::Deserialize;
use tokio::sync::watch;
use tokio::task::JoinSet;

use crate::address::{self, Address};
use crate::error::RpcError;
use crate::route;

/// The key `also_advertise` of a node's configuration file.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(transparent)]
pub struct OtherAddresses(Vec<Address>);

type Known = HashMap<(ClusterId, NodeId), Vec<SocketAddr>>;

/// At most one entry for each node of the clusters that this process uses.
static KNOWN: LazyLock<watch::Sender<Known>> = LazyLock::new(watch::Sender::default);

/// Records a node's other addresses. Connection attempts in progress use them too.
pub fn learn(cluster: ClusterId, node: NodeId, mut addrs: Vec<SocketAddr>) {
    addrs.truncate(OTHER_ADDRESSES_MAX);
    KNOWN.send_if_modified(|known| match addrs.is_empty() {
        true => known.remove(&(cluster, node)).is_some(),
        false => known.insert((cluster, node), addrs).is_none(),
    });
}

pub fn of(cluster: ClusterId, node: NodeId) -> Vec<SocketAddr> {
    KNOWN.borrow().get(&(cluster, node)).cloned().unwrap_or_default()
}

impl OtherAddresses {
    /// The addresses, if other machines can connect to each of them.
    pub fn checked(&self) -> Result<Vec<SocketAddr>, String> {
        if self.0.len() > OTHER_ADDRESSES_MAX {
            return Err(format!("`also_advertise` can have at most {OTHER_ADDRESSES_MAX} addresses"));
        }
        let check = |&Address(addr): &Address| match addr.ip().is_unspecified() || addr.port() == 0 {
            true => Err(format!("`also_advertise` has {addr}, to which other machines cannot connect")),
            false => address::require_resolved(addr).map(|()| addr),
        };
        self.0.iter().map(check).collect()
    }

    /// Records the addresses as those of the node that this process runs.
    pub fn learn_as_own(&self, me: PeerIdentity, listen: SocketAddr) -> Result<(), String> {
        let addrs = self.checked()?;
        // Any other address may be forwarded to `listen`.
        let is_unserved =
            |addr: &&SocketAddr| !listen.ip().is_unspecified() && addr.ip() != listen.ip() && route::is_own(addr.ip());
        if let Some(addr) = addrs.iter().find(is_unserved) {
            return Err(format!(
                "`also_advertise` has {addr}, but the node listens only on {listen}; give `listen` a wildcard address"
            ));
        }
        learn(me.cluster, me.id, addrs);
        Ok(())
    }
}

/// Runs `main`, and at the same time connects to the peer's other addresses. The first connection wins.
pub(crate) async fn dial<T, F>(
    peer: PeerIdentity,
    main: impl Future<Output = Result<T, RpcError>>,
    connect: impl Fn(SocketAddr) -> F,
) -> Result<T, RpcError>
where
    T: Send + 'static,
    F: Future<Output = Result<T, RpcError>> + Send + 'static,
{
    let (mut main, mut known) = (Box::pin(main), KNOWN.subscribe());
    let learned = async { known.wait_for(|known| known.contains_key(&(peer.cluster, peer.id))).await.is_ok() };
    tokio::select! {
        biased;
        _ = learned => {}
        result = &mut main => return result,
    }
    let mut others: JoinSet<_> = of(peer.cluster, peer.id).into_iter().map(connect).collect();
    let mut other = std::pin::pin!(async {
        loop {
            if let Ok(Ok(connection)) = others.join_next().await? {
                return Some(connection);
            }
        }
    });
    tokio::select! {
        result = &mut main => match result {
            Ok(connection) => Ok(connection),
            Err(error) => other.await.ok_or(error),
        },
        connection = &mut other => match connection {
            Some(connection) => Ok(connection),
            None => main.await,
        },
    }
}
