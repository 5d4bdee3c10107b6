//! Checks the network paths to the datanodes that the namenodes assign, and reports the results. See `PROTOCOL.md`,
//! section 6, "Path checks".
//!
//! The checks use their own socket, and only two failed handshakes in a row count as a failure.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use dfs_proto::msg::meta::ReplicaAt;
use dfs_proto::msg::reachability::{
    DOUBTS_MAX, PathReply, PathReport, PathRequest, PathResult, RELAYED_MAX, RESULTS_MAX,
};
use dfs_proto::{NodeId, Plane, Role};
use dfs_rpc::{Connection, Endpoint, RpcError, Target, call_namenode, other_addresses};
use futures::future::join_all;
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::node::{Node, data_target};

/// The least time between two checks of one datanode, and between two steps of the cursor.
const PERIOD: Duration = Duration::from_secs(5);
/// Longer than the time to the end of the next check, if that succeeds.
const SUCCESS_KEPT: Duration = Duration::from_secs(12);
/// Longer than it takes to repeat `RESULTS_MAX` failed checks.
const FAILURE_KEPT: Duration = Duration::from_secs(600);
/// The namenodes on which the checking socket itself is tested.
const CONTROLS_MAX: usize = 3;

pub struct PathChecks {
    /// The checks do not use the data port. A firewall that admits only replies would admit a data port to which its
    /// datanode has sent packets.
    endpoint: Endpoint,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    results: BTreeMap<NodeId, Checked>,
    running: BTreeSet<NodeId>,
    doubts: Vec<NodeId>,
    /// With the time of its last step.
    cursor: Option<(NodeId, Instant)>,
    namenodes: BTreeMap<NodeId, Vec<SocketAddr>>,
}

struct Checked {
    target: ReplicaAt,
    began: Instant,
    failing_since: Option<Instant>,
}

impl PathChecks {
    pub fn new(endpoint: Endpoint) -> PathChecks {
        PathChecks { endpoint, state: Mutex::default() }
    }

    /// Asks for a check after a failed connection. The address came from a client, so the failure itself proves nothing.
    pub fn doubt(&self, node: NodeId) {
        let doubts = &mut self.state.lock().doubts;
        if doubts.len() < DOUBTS_MAX && !doubts.contains(&node) {
            doubts.push(node);
        }
    }
}

impl State {
    fn report(&mut self, node: &Node) -> PathReport {
        self.results
            .retain(|_, it| it.began.elapsed() < if it.failing_since.is_some() { FAILURE_KEPT } else { SUCCESS_KEPT });
        self.namenodes.retain(|id, addrs| !addrs.is_empty() && node.namenodes.borrow().iter().any(|it| it.id == *id));
        let age_ms = |at: Instant| u32::try_from(at.elapsed().as_millis()).unwrap_or(u32::MAX);
        let result = |it: &Checked| PathResult {
            target: it.target,
            age_ms: age_ms(it.began),
            failing_ms: it.failing_since.map(age_ms),
        };
        let mut results: Vec<_> = self.results.values().map(result).collect();
        results.sort_by_key(|result| result.age_ms);
        results.truncate(RESULTS_MAX);
        PathReport {
            boot: node.boot,
            addr: node.addr,
            other_addrs: other_addresses::of(node.me.cluster, node.id()),
            results,
            doubts: std::mem::take(&mut self.doubts),
            cursor: self.cursor.get_or_insert((node.id(), Instant::now())).0,
            namenodes: self.namenodes.clone().into_iter().take(RELAYED_MAX).collect(),
        }
    }

    /// Returns whether a check of this datanode is due, and then counts it as running.
    fn begin(&mut self, target: ReplicaAt) -> bool {
        let is_due =
            self.results.get(&target.node).is_none_or(|it| it.target != target || it.began.elapsed() >= PERIOD);
        is_due && self.running.len() < RESULTS_MAX && self.running.insert(target.node)
    }

    fn end(&mut self, target: ReplicaAt, began: Instant, works: bool) {
        self.running.remove(&target.node);
        let earlier = self.results.get(&target.node).and_then(|it| it.failing_since);
        let failing_since = (!works).then(|| earlier.unwrap_or_else(Instant::now));
        self.results.insert(target.node, Checked { target, began, failing_since });
    }
}

/// Reports to one namenode, and starts the checks that it assigns.
pub async fn exchange(node: &Arc<Node>, namenode: &Connection, deadline: Duration) -> Result<(), RpcError> {
    if node.leaving.is_cancelled() {
        return Ok(());
    }
    let request = PathRequest::Report(Box::new(node.paths.state.lock().report(node)));
    let reply = call_namenode(namenode, &request, deadline).await?;
    let PathReply::Assigned { mut targets, next, other_addrs } = reply else { return Ok(()) };
    // A connection within this machine passes no firewall.
    targets.retain(|target| !node.paths.endpoint.is_own(target.addr.ip()));
    let mut state = node.paths.state.lock();
    state.namenodes.insert(namenode.peer().id, other_addrs);
    if let Some(next) = next.filter(|_| state.cursor.is_none_or(|(_, moved)| moved.elapsed() >= PERIOD)) {
        state.cursor = Some((next, Instant::now()));
    }
    for target in targets.into_iter().filter(|target| state.begin(*target)) {
        let (node, began) = (node.clone(), Instant::now());
        tokio::spawn(async move {
            if let Some(works) = node.leaving.run_until_cancelled(Box::pin(check(&node, data_target(&target)))).await {
                node.paths.state.lock().end(target, began, works);
            }
        });
    }
    Ok(())
}

/// Only two failed handshakes in a row count as a failure.
async fn check(node: &Node, target: Target) -> bool {
    let own = &node.paths.endpoint;
    if connects(own, target).await {
        return true;
    }
    // A firewall without connection tracking may drop the replies to every port here but the data port.
    let namenodes = node.namenodes.borrow().clone();
    let remote = namenodes.into_iter().filter(|it| !own.is_own(it.addr.ip())).take(CONTROLS_MAX);
    let controls: Vec<_> = remote
        .map(|it| connects(own, Target { plane: Plane::Meta, role: Role::Namenode, node: it.id, addr: it.addr }))
        .collect();
    let (works, controls) = tokio::join!(connects(own, target), join_all(controls));
    let gets_replies = controls.is_empty() || controls.contains(&true);
    works || (!gets_replies && connects(node.pool.endpoint(), target).await)
}

async fn connects(endpoint: &Endpoint, target: Target) -> bool {
    endpoint.connect(&target).await.map(|connection| connection.close()).is_ok()
}
