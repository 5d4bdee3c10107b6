//! How long the end of a mount waits for each of its steps. `SEMANTICS.md`, "Unmounting".

use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use tokio::process::Command;
use tokio::time::timeout;

/// How long systemd may take to report its state.
const ASK: Duration = Duration::from_secs(2);

#[derive(Clone, Copy)]
pub struct Patience {
    /// For the programs that use the mount to end.
    pub users: Duration,
    /// For the unmount, including that wait. The kernel writes back the pages of shared mappings.
    pub unmount: Duration,
    /// For the operations that still run.
    pub drain: Duration,
    /// For the cluster to store the pending changes.
    pub flush: Duration,
}

impl Patience {
    /// The flush outlasts a failover of the namenodes, and the sum is below the 90 s after which systemd kills.
    const ORDINARY: Patience = Patience {
        users: Duration::ZERO,
        unmount: Duration::from_secs(20),
        drain: Duration::from_secs(15),
        flush: Duration::from_secs(30),
    };

    /// systemd stops the programs and the mount at the same time, and the cluster may be gone. With the 15 s for which
    /// this machine's nodes then keep serving, the sum is below a minute.
    const SHUTDOWN: Patience = Patience {
        users: Duration::from_secs(24),
        unmount: Duration::from_secs(25),
        drain: Duration::from_secs(2),
        flush: Duration::from_secs(10),
    };

    pub async fn now() -> Patience {
        if is_system_stopping().await { Patience::SHUTDOWN } else { Patience::ORDINARY }
    }
}

/// Whether systemd is shutting this machine down.
pub async fn is_system_stopping() -> bool {
    if !Path::new("/run/systemd/system").exists() {
        return false;
    }
    let mut command = Command::new("systemctl");
    command.arg("is-system-running").stdin(Stdio::null()).kill_on_drop(true);
    matches!(timeout(ASK, command.output()).await, Ok(Ok(output)) if output.stdout.trim_ascii() == b"stopping")
}
