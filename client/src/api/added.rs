//! Requests that are newer than version 0.3.0.

use dfs_proto::msg::added::{AddedReply, AddedRequest};

use crate::api::dfs::Dfs;
use crate::cluster::leader::ATTEMPT;
use crate::error::Result;

/// Sends a request to the leader, and repeats it until the deadline if there is no reply.
///
/// # Errors
/// `NotSupported` for a request that the previous release does not have, until the upgrade is finalized.
pub async fn ask_leader(dfs: &Dfs, request: AddedRequest) -> Result<AddedReply> {
    // The leader waits for the other metadata groups, and then names a silent one.
    let attempt = if matches!(request, AddedRequest::ConfirmKeys(_)) { 3 * ATTEMPT } else { ATTEMPT };
    Ok(dfs.client.group.call(&request, attempt, dfs.client.deadline()).await?)
}
