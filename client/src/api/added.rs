//! Requests that are newer than version 0.3.0.

use dfs_proto::internal::{AddedReply, AddedRequest};

use crate::api::dfs::Dfs;
use crate::cluster::leader::ATTEMPT;
use crate::error::Result;

/// Sends a request to the leader, and repeats it until the deadline if there is no reply.
///
/// # Errors
/// `NotSupported` until the upgrade is finalized, unless the request is exempt.
pub async fn ask_leader(dfs: &Dfs, request: AddedRequest) -> Result<AddedReply> {
    Ok(dfs.client.group.call(&request, ATTEMPT, dfs.client.deadline()).await?)
}
