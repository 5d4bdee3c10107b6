//! Stores all changes and gives up the session when an administrator evicts it. `CONSISTENCY.md`, section 6.7.

use std::sync::Arc;
use std::time::Duration;

use dfs_proto::SessionId;
use dfs_proto::msg::clients::ClientsRequest;
use tracing::{debug, warn};

use crate::cluster::leader::ATTEMPT;
use crate::deadline::Deadline;
use crate::engine::client::Client;
use crate::engine::loss::activity;
use crate::error::Result;

/// The leader waits this long for the changes.
const FLUSH: Duration = Duration::from_secs(10);
const POLL: Duration = Duration::from_millis(20);

pub(crate) fn leave_soon(client: &Arc<Client>, session: SessionId) {
    warn!(%session, "an administrator is evicting this session; its locks will be lost");
    let evicted = client.clone();
    client.spawn(async move {
        if let Err(error) = leave(&evicted, session).await {
            debug!(%session, %error, "failed to confirm the eviction; the session will expire");
        }
    });
}

async fn leave(client: &Arc<Client>, session: SessionId) -> Result<()> {
    let deadline = Deadline::after(FLUSH);
    // A busy mount would otherwise have new changes by the time that the old ones are stored.
    let _paused = deadline.bound("pausing changes", activity::pause(client)).await?;
    loop {
        let was_quiet = !activity::is_changing(client);
        if client.store_all_by(deadline).await && was_quiet && !activity::has_pending(client) {
            break;
        }
        if deadline.passed() {
            return Ok(());
        }
        tokio::time::sleep(POLL).await;
    }
    report(client, ClientsRequest::Flushed { session }).await?;
    client.session_expired(session);
    report(client, ClientsRequest::Released { session }).await
}

async fn report(client: &Client, request: ClientsRequest) -> Result<()> {
    client.group.call(&request, ATTEMPT, Deadline::after(ATTEMPT)).await?;
    Ok(())
}
