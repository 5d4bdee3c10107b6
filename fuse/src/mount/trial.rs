//! Finds out whether this user can mount, and what the kernel offers, without a cluster.

use std::io;
use std::time::Duration;

use tokio::time::timeout;

use super::point::on_own_thread;
use super::staging::Staging;
use crate::adapter::kernel::Kernel;
use crate::adapter::probe::probe;
use crate::probe::short_reads_lower_size;

const DEADLINE: Duration = Duration::from_secs(20);

/// Mounts an empty file system on a temporary directory, and removes both. `None` if there is no such directory or no time.
pub async fn trial_mount() -> Option<io::Result<Kernel>> {
    let trial = || {
        let staging = Staging::create().ok()?;
        Some(probe(&staging.point()).map(|mut kernel| {
            kernel.short_reads_lower_size = Some(short_reads_lower_size());
            kernel
        }))
    };
    timeout(DEADLINE, on_own_thread(trial)).await.ok()??
}
