//! What the leader knows about the network paths to the nodes.

use dfs_proto::NodeId;
use dfs_proto::msg::reachability::{PathProblem, PathReply, PathRequest};
use dfs_rpc::other_addresses;

use crate::api::admin::Admin;
use crate::api::dfs::Dfs;
use crate::error::{Result, expect_reply};

impl Admin<'_> {
    /// The running datanodes that some nodes or clients cannot reach.
    pub async fn network_problems(self) -> Result<Vec<PathProblem>> {
        let reply = self.dfs.ask_leader(PathRequest::Problems).await?;
        expect_reply!(reply, PathReply::Problems(problems) => problems, "Problems")
    }
}

impl Dfs {
    /// Makes this process also try the other addresses of a datanode, or else of all namenodes. Returns whether the leader
    /// has named any.
    pub async fn learn_addresses(&self, datanode: Option<NodeId>) -> bool {
        let reply = self.ask_leader(PathRequest::Addresses(datanode)).await;
        let Ok(PathReply::Addresses(listed)) = reply else { return false };
        let has_any = listed.iter().any(|(_, addrs)| !addrs.is_empty());
        listed.into_iter().for_each(|(node, addrs)| other_addresses::learn(self.client.config.cluster, node, addrs));
        has_any
    }
}
