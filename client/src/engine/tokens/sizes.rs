//! Passes the size of an extended file to the kernels of other mounts. See `namenode/CONSISTENCY.md`, section 16.4.

use std::time::Duration;

use dfs_proto::msg::requests::MetaRequest;
use dfs_proto::msg::tokens::FromMount;
use dfs_proto::release::PREVIOUS_RULES;
use dfs_proto::{ErrorKind, InodeId};
use tokio::time::Instant;

use crate::cluster::leader::ATTEMPT;
use crate::deadline::Deadline;
use crate::engine::client::Client;
use crate::error::Result;

/// How long a call waits for other mounts because of a size: longer than a dead mount's lease, and shorter than a call's deadline.
pub const SIZES_WAIT: Duration = Duration::from_secs(20);

/// Under older rules, the leader refuses `AnnounceSize`, and readers get the size within about a second.
const ANNOUNCEMENT_RULES: u32 = 10;
const _: () = assert!(ANNOUNCEMENT_RULES > PREVIOUS_RULES);

/// Returns when the other mounts that have the file open know its size. They recall a token for that, so the caller pins none.
pub(crate) async fn announce(client: &Client, inode: InodeId) -> Result<()> {
    let is_alone = client.rights.with(|table| table.is_alone(inode, Instant::now())) || client.delegated.holds(inode);
    let Some(session) = client.sessions.current().filter(|_| !is_alone) else { return Ok(()) };
    let request = MetaRequest::AnnounceSize { session: session.id(), inode };
    match Box::pin(client.group.call(&request, ATTEMPT, Deadline::after(SIZES_WAIT))).await {
        Err(failed) if failed.error.kind != ErrorKind::NotSupported => Err(failed.error),
        _ => Ok(()),
    }
}

/// Answers the leader's `Extended` with this number.
pub(super) fn extended(client: &Client, inode: InodeId, stream: u64, number: u64) {
    let Some(kernel) = client.tokens.kernel.get() else { return };
    let (tokens, refreshed) = (client.tokens.clone(), kernel.refresh_size(inode));
    tokio::spawn(async move {
        refreshed.await;
        tokens.answer(stream, FromMount::Noted { number });
    });
}
