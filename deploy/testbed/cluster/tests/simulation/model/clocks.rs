//! Jumps of all wall clocks, around a schedule and `undo`. The round's events, backups and restores then run with the
//! clocks as the jump has left them.

use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use dfs_client::api::time::ClusterTime;
use dfs_client::history::{Retention, Snapshot};
use dfs_client::{Dfs, InodeId};
use dfs_rpc::virtual_time::set_virtual_clock_offset;
use dfs_trees::restore;
use dfs_trees::undo::snapshot_of_age;
use tokio::time::sleep;
use tracing::info;

use super::checks::eventually;
use super::plan::{ClockJump, Feature};
use super::state::content;
use super::{ROOT, World, name};
use crate::history::replica::{read, require_equal};

const PATH: &str = "/clocks";
/// Between two snapshots. It also lets the datanodes report their clocks.
const PAUSE: Duration = Duration::from_secs(8);

impl World {
    pub async fn jump_clocks(&mut self, jump: ClockJump) -> Result<()> {
        info!("{jump:?}");
        let dfs = &self.user.admin.clone();
        dfs.mkdir_all(&ROOT, PATH, 0o755).await?;
        let directory = dfs.resolve(&ROOT, PATH).await?.inode;
        let write = async |version: &str| dfs.write_file(&ROOT, format!("{PATH}/{version}"), content(0, 100)).await;
        let save = async |version: &str| {
            write(version).await?;
            dfs.snapshot_directory(&ROOT, directory, &name(version)).await?;
            read(dfs, directory).await
        };
        dfs.set_schedule(&ROOT, directory, Retention { hourly: 1, ..Retention::default() }).await?;
        let first = scheduled(dfs, directory, 0).await?;
        save("v1").await?;

        set_virtual_clock_offset(jump.peak_s);
        let ahead = scheduled(dfs, directory, first.taken.secs + 3600).await?;
        set_virtual_clock_offset(jump.lasting_s);
        sleep(PAUSE).await;
        let time = ClusterTime::read(dfs).await?;
        ensure!(time.now >= ahead.taken, "the cluster time went back from {ahead:?} to {time:?}");
        scheduled(dfs, directory, ahead.taken.secs).await?;
        // A new hour must not add a snapshot between the next ones.
        dfs.set_schedule(&ROOT, directory, Retention::default()).await?;

        let second = save("v2").await?;
        sleep(PAUSE).await;
        let third = save("v3").await?;
        sleep(PAUSE / 4).await;
        write("mistake").await?;
        let mut chosen = Vec::new();
        for (age, wanted) in [(PAUSE, &second), (PAUSE / 8, &third)] {
            let snapshot = snapshot_of_age(dfs, &ROOT, PATH.as_bytes(), age).await?;
            chosen.push((snapshot.with_context(|| format!("no snapshot is {age:?} old"))?, wanted));
        }
        for (snapshot, wanted) in chosen {
            restore::prepare_restore(dfs, &ROOT, snapshot.root(), PATH.as_bytes()).await?.run().await?;
            require_equal(&read(dfs, directory).await?, wanted).with_context(|| format!("undo chose {snapshot:?}"))?;
        }

        for snapshot in dfs.list_snapshots(&ROOT, Some(directory)).await? {
            dfs.delete_snapshot(&ROOT, &snapshot).await?;
        }
        self.user.delete_in(InodeId::ROOT, |name| name == &PATH[1..]).await?;
        self.user.exercised.push(Feature::TimeJumps);
        Ok(())
    }
}

/// Waits until the schedule has exactly one snapshot, which is not from before `since_s`.
async fn scheduled(dfs: &Dfs, directory: InodeId, since_s: i64) -> Result<Snapshot> {
    eventually(async || {
        let mut snapshots = dfs.list_snapshots(&ROOT, Some(directory)).await?;
        snapshots.retain(|snapshot| snapshot.scheduled);
        match &snapshots[..] {
            [only] if only.taken.secs >= since_s => Ok(only.clone()),
            others => bail!("the schedule has {others:?}"),
        }
    })
    .await
}
