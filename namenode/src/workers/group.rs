//! Runs the upkeep of the Raft group while this namenode leads.

use std::sync::Arc;
use std::time::Duration;

use tokio_util::sync::CancellationToken;
use tracing::debug;

use crate::group;
use crate::namenode::Namenode;

const PERIOD: Duration = Duration::from_millis(500);

pub async fn run(namenode: Arc<Namenode>, shutdown: CancellationToken) {
    loop {
        tokio::select! {
            () = shutdown.cancelled() => return,
            () = tokio::time::sleep(crate::ticks::aligned(PERIOD)) => {}
        }
        // The next tick retries after a failure.
        if let Err(error) = group::tend(&namenode).await {
            debug!(%error, "membership maintenance failed; will retry");
        }
    }
}
