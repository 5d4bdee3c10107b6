//! Forgets what only snapshots had that were removed. `dfs_meta::past` says what that is.

use std::sync::Arc;
use std::time::Duration;

use dfs_meta::past::{self, Swept};
use dfs_meta::{Body, rows};
use dfs_proto::WireError;
use dfs_proto::limits::PAST_FORGOTTEN_MAX;
use tokio_util::sync::CancellationToken;
use tracing::info;

use crate::namenode::Namenode;

/// Whoever leads looks so often whether something was left undone.
const TICK: Duration = Duration::from_secs(30);

pub async fn run(namenode: Arc<Namenode>, shutdown: CancellationToken) {
    loop {
        tokio::select! {
            () = shutdown.cancelled() => return,
            () = namenode.sweep_wanted.notified() => {}
            () = tokio::time::sleep(TICK) => {}
        }
        if namenode.leading().is_err() {
            continue;
        }
        if let Err(error) = sweep(&namenode, &shutdown).await {
            super::log_retry("cannot clean up after removed snapshots", &error);
        }
    }
}

/// Goes through everything that was noted for snapshots, if one was removed since the last time.
async fn sweep(namenode: &Arc<Namenode>, shutdown: &CancellationToken) -> Result<(), WireError> {
    let Some(row) = namenode.read(rows::snapshots_row)?.filter(|row| row.removed > row.swept) else { return Ok(()) };
    let (mut swept, mut forgotten, mut is_last) = (Swept::default(), 0, false);
    while !is_last && !shutdown.is_cancelled() {
        let mut at = swept;
        let found = move |view: &dyn dfs_meta::View| Ok((past::needless(view, PAST_FORGOTTEN_MAX, &mut at)?, at));
        let keys;
        ((keys, is_last), swept) = namenode.read_long(found).await?;
        forgotten += keys.len();
        if is_last || !keys.is_empty() {
            namenode.propose(Body::ForgetPast { keys, swept: is_last.then_some(row.removed) }).await?;
        }
    }
    info!(target: "audit", rows = forgotten, "cleaned up the metadata of removed snapshots");
    Ok(())
}
