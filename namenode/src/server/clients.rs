//! Dispatches the requests of `dfs locks` and `dfs clients evict`, and the clients' answers.

use std::sync::Arc;

use dfs_proto::msg::clients::{ClientsReply, ClientsRequest};
use dfs_proto::{ErrorKind, NodeId, WireError};
use tokio::time::Instant;

use super::{eviction, lock_list};
use crate::namenode::Namenode;

pub async fn answer(namenode: &Arc<Namenode>, key: NodeId, request: ClientsRequest) -> Result<ClientsReply, WireError> {
    namenode.confirm_leading().await?;
    match request {
        ClientsRequest::Locks { only } => return lock_list::list(namenode, only).await.map(ClientsReply::Locks),
        ClientsRequest::Evict { session } => {
            return eviction::evict(namenode, session).await.map(ClientsReply::Evicted);
        }
        ClientsRequest::ReportLocks { report, .. } if !report.is_within_limits() => {
            return Err(WireError::new(ErrorKind::Malformed, "the report has too many locks or too long a name"));
        }
        ClientsRequest::ReportLocks { session, report } => {
            namenode.term.inquiries.reported(session, report, Instant::now());
        }
        ClientsRequest::Flushed { session } => eviction::flushed(namenode, session)?,
        ClientsRequest::Released { session } => namenode.sessions.released(session, key),
    }
    Ok(ClientsReply::Done)
}
