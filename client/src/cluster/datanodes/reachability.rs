//! Follows up a datanode that is slow to connect: learns its other addresses, and tells the leaders if none works.

use std::collections::HashMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use dfs_proto::NodeId;
use dfs_proto::msg::reachability::{PathReply, PathRequest};
use dfs_rpc::{Endpoint, Target, other_addresses};
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use parking_lot::Mutex;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;

use crate::cluster::leader::Group;

/// A handshake in a local network takes less, so it costs no request.
const SLOW: Duration = Duration::from_millis(100);
/// Less than a write waits for a handshake, so that a command reports before it exits.
const HANDSHAKE: Duration = Duration::from_millis(2500);
const REQUEST: Duration = Duration::from_secs(1);
/// The pause before the client tries a reported datanode again.
const RETRY: Duration = Duration::from_secs(5);

#[derive(Default)]
pub(crate) struct Reachability {
    groups: Mutex<Vec<Weak<Group>>>,
    /// The datanodes that are being followed up, and whether a connection has succeeded since.
    followed: Mutex<HashMap<NodeId, bool>>,
    pub stopped: CancellationToken,
}

impl Reachability {
    pub fn report_to(&self, group: &Arc<Group>) {
        let mut groups = self.groups.lock();
        groups.retain(|group| group.strong_count() > 0);
        groups.push(Arc::downgrade(group));
    }

    /// The follow-up has its own task, because a reader abandons the connection when another replica answers.
    pub fn connecting(self: &Arc<Self>, endpoint: &Endpoint, target: Target) {
        if self.followed.lock().insert(target.node, false).is_some() {
            return;
        }
        let (me, endpoint) = (self.clone(), endpoint.clone());
        tokio::spawn(async move {
            me.stopped.run_until_cancelled(Box::pin(me.follow_up(&endpoint, target))).await;
            me.followed.lock().remove(&target.node);
        });
    }

    pub fn connected(&self, node: NodeId) {
        self.followed.lock().entry(node).and_modify(|is_connected| *is_connected = true);
    }

    fn is_connected(&self, node: NodeId) -> bool {
        self.followed.lock().get(&node) == Some(&true)
    }

    /// Ends when the datanode answers or is down, or when the client cannot reach the namenodes either.
    async fn follow_up(&self, endpoint: &Endpoint, target: Target) {
        let (node, mut has_reported) = (target.node, false);
        sleep(SLOW).await;
        while has_reported || !self.is_connected(node) {
            let mut replies = self.ask(&PathRequest::Addresses(Some(node))).filter_map(std::future::ready);
            let Some(PathReply::Addresses(mut listed)) = replies.next().await else { return };
            drop(replies);
            let Some((_, addrs)) = listed.pop() else { return };
            other_addresses::learn(endpoint.identity().cluster, node, addrs);
            let attempt = timeout(HANDSHAKE, endpoint.connect(&target)).await.ok().and_then(Result::ok);
            let has_failed = attempt.map(|connection| connection.close()).is_none() && !self.is_connected(node);
            if has_failed || has_reported {
                self.ask(&PathRequest::Attempt { node, has_failed }).count().await;
            }
            if !has_failed {
                return;
            }
            has_reported = true;
            sleep(RETRY).await;
        }
    }

    /// Asks the last known leader of each group once.
    fn ask(&self, request: &PathRequest) -> FuturesUnordered<impl Future<Output = Option<PathReply>> + use<>> {
        let ask = |group: Arc<Group>| {
            let request = request.clone();
            async move { group.attempt(group.leader(), &request, REQUEST).await.ok() }
        };
        self.groups.lock().iter().filter_map(Weak::upgrade).map(ask).collect()
    }
}
