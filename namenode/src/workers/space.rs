//! Watches the free space on this namenode's disk and manages its reserve, on the leader and on followers.

use std::sync::Arc;
use std::time::Duration;

use tokio_util::sync::CancellationToken;
use tracing::warn;

use crate::namenode::Namenode;

/// Within this time a disk must not fill by more than what RocksDB has set aside for its logs.
const TICK: Duration = Duration::from_millis(250);

pub async fn run(namenode: Arc<Namenode>, shutdown: CancellationToken) {
    let mut failed = false;
    loop {
        let me = namenode.clone();
        let looked = tokio::task::spawn_blocking(move || me.process.reserve.look()).await;
        if let Ok(Err(error)) = &looked
            && !failed
        {
            warn!(%error, "cannot reserve emergency disk space");
        }
        namenode.consensus.set_short_of_space(namenode.process.reserve.is_short());
        failed = matches!(looked, Ok(Err(_)));
        tokio::select! {
            () = shutdown.cancelled() => return,
            () = tokio::time::sleep(crate::ticks::aligned(TICK)) => {}
        }
    }
}
