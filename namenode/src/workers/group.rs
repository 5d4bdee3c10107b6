//! Runs the upkeep of the Raft group while this namenode leads.

use std::sync::Arc;
use std::time::Duration;

use tokio_util::sync::CancellationToken;
use tracing::debug;

use super::driver::rest;
use crate::group;
use crate::namenode::Namenode;

const PERIOD: Duration = Duration::from_millis(500);

pub async fn run(namenode: Arc<Namenode>, shutdown: CancellationToken) {
    while rest(crate::ticks::aligned(PERIOD), None, &shutdown).await {
        // The next tick retries after a failure.
        if let Err(error) = group::tend(&namenode).await {
            debug!(%error, "membership maintenance failed; will retry");
        }
    }
}
