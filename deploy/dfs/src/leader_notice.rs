//! Tells the user when a command is waiting because the cluster has no leader.
//!
//! It probes over its own connection, and prints one note for each outage.

use std::convert::Infallible;
use std::time::Duration;

use dfs_cli::context::Context;
use dfs_client::{Dfs, Options};
use tokio::time::{sleep, timeout};

/// A command that ends sooner sends no probe.
const FIRST_PROBE: Duration = Duration::from_millis(500);

/// Together with `FIRST_PROBE`, the two seconds after which the user is told.
const PROBE_TIMEOUT: Duration = Duration::from_millis(1500);

const BETWEEN_PROBES: Duration = Duration::from_secs(2);

/// Runs beside a command and prints one note for each outage. It has its own connection, so it covers every verb that
/// reads the cluster file, and a slow request to a working leader does not trigger it.
pub async fn announce_outages(context: &Context) -> Infallible {
    sleep(FIRST_PROBE).await;
    let dfs = loop {
        if let Some(config) = context.loaded_config()
            && let Ok(dfs) = Dfs::connect(config, Options::default()).await
        {
            break dfs;
        }
        sleep(BETWEEN_PROBES).await;
    };
    loop {
        // A task of its own, because the command may block this one, for example on a full pipe.
        let dfs = dfs.clone();
        let mut probe = tokio::spawn(async move {
            while dfs.admin().leader().await.is_err() {
                sleep(BETWEEN_PROBES).await
            }
        });
        if timeout(PROBE_TIMEOUT, &mut probe).await.is_err() {
            context.out.note("waiting for a leader: a majority of the namenodes must be running and reachable");
            let _ = probe.await;
        }
        sleep(BETWEEN_PROBES).await;
    }
}
