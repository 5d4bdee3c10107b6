//! Finds out whether this user can mount, and what the kernel offers, without a cluster.

use std::io;
use std::time::Duration;

use tokio::time::timeout;

use super::point::on_own_thread;
use super::staging::Staging;
use crate::adapter::kernel::Kernel;
use crate::adapter::probe::probe;

const DEADLINE: Duration = Duration::from_secs(20);

/// Mounts an empty file system on a temporary directory, and removes both. `None` if there is no such directory or no time.
pub async fn trial_mount() -> Option<io::Result<Kernel>> {
    let trial = || Staging::create().ok().map(|staging| probe(&staging.point()));
    timeout(DEADLINE, on_own_thread(trial)).await.ok()??
}
