//! The `dfs` commands that the node plugin runs on its mounts.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use dfs_fuse::mountinfo;
use tokio::process::Command;

use crate::mounter::FS_TYPE;

/// Longer than `dfs umount` waits for a mount, and shorter than the kubelet waits for the plugin.
const DEADLINE: Duration = Duration::from_secs(100);

/// A hand-over fails while the cluster is unreachable, and always before Linux 6.9. The pause doubles each time, so
/// the attempts span 21 minutes.
const HAND_OVER_ATTEMPTS: u32 = 8;
const HAND_OVER_PAUSE: Duration = Duration::from_secs(10);

/// Stores the mount's pending changes first, and leaves it mounted if that fails.
pub async fn unmount(program: &Path, dir: &Path) -> Result<()> {
    run(program, &["umount"], dir).await
}

/// Makes `program` serve the mounts whose source begins with `prefix`, one at a time.
pub fn hand_over_all(program: PathBuf, prefix: String) -> impl Future<Output = ()> {
    let mounts = move || {
        let mut all = mountinfo::all().unwrap_or_default();
        all.retain(|mount| mount.fs_type == FS_TYPE && mount.source.starts_with(&prefix));
        all
    };
    // Collect the mounts before the future runs, so that it leaves out those that this plugin starts.
    let mut pending: BTreeSet<String> = mounts().into_iter().map(|mount| mount.device).collect();
    async move {
        for attempt in 0..HAND_OVER_ATTEMPTS {
            for device in std::mem::take(&mut pending) {
                let Some(mount) = mounts().into_iter().find(|mount| mount.device == device) else { continue };
                match run(&program, &["mount", "--hand-over"], &mount.mountpoint).await {
                    Ok(()) => tracing::info!(source = mount.source, "handed a mount over"),
                    Err(error) => {
                        tracing::warn!(
                            source = mount.source,
                            error = format!("{error:#}"),
                            "a mount keeps its program"
                        );
                        pending.insert(device);
                    }
                }
            }
            if pending.is_empty() {
                return;
            }
            tokio::time::sleep(HAND_OVER_PAUSE * (1 << attempt)).await;
        }
    }
}

async fn run(program: &Path, arguments: &[&str], dir: &Path) -> Result<()> {
    let mut command = Command::new(program);
    command.args(arguments).arg("--").arg(dir).stdin(Stdio::null()).kill_on_drop(true);
    let output = tokio::time::timeout(DEADLINE, command.output()).await.context("the mount is not responding")?;
    let output = output.with_context(|| format!("cannot run {}", program.display()))?;
    ensure!(output.status.success(), "{}", summary(&String::from_utf8_lossy(&output.stderr)));
    Ok(())
}

/// A command's error in one line. Its hint names flags that a user of Kubernetes cannot pass.
fn summary(printed: &str) -> String {
    let lines = printed.lines().take_while(|line| !line.starts_with("hint: "));
    lines.map(|line| line.trim_start_matches("error: ").trim_start_matches("cause: ")).collect::<Vec<_>>().join(": ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_error_keeps_its_causes_and_drops_its_hint() {
        assert_eq!(summary("error: cannot flush\ncause: timed out\nhint: use --lazy\n"), "cannot flush: timed out");
    }
}
