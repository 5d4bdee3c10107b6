//! Sends any request to the leader.

use std::borrow::Borrow;

use dfs_proto::msg::calls::Call;
use dfs_proto::msg::requests::MetaRequest;

use crate::api::dfs::Dfs;
use crate::cluster::leader::ATTEMPT;
use crate::error::Result;

impl Dfs {
    /// Sends a request to the leader, and repeats it until the deadline if there is no reply.
    ///
    /// # Errors
    /// `NotSupported` for a request that the previous release does not have, until the upgrade is finalized.
    pub async fn ask_leader<C: Call>(&self, request: C) -> Result<C::Reply> {
        // The leader waits for the other metadata groups, and then names a silent one.
        let attempt =
            if matches!(request.request().borrow(), MetaRequest::ConfirmKeys(_)) { 3 * ATTEMPT } else { ATTEMPT };
        Ok(self.client.group.call(&request, attempt, self.client.deadline()).await?)
    }
}
