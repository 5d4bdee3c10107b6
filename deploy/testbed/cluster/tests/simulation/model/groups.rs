//! A second metadata group keeps files on the datanodes while the events of a round strike them.

use anyhow::{Result, ensure};
use bytes::Bytes;
use dfs_client::Options;
use dfs_proto::InodeId;

use super::plan::Feature;
use super::{ROOT, World};
use crate::groups::until;

const FILES: u8 = 4;
const KEY: u64 = 390;

fn contents(number: u8) -> Bytes {
    vec![number; 20_000].into()
}

impl World {
    pub async fn fill_second_group(&self) -> Result<()> {
        for number in (0..FILES).filter(|_| !self.bed.groups.is_empty()) {
            // Each session has its own chunk.
            let dfs = self.bed.group_client(KEY, Options::default()).await?;
            dfs.write_file(&ROOT, &format!("/{number}"), contents(number)).await?;
            dfs.shutdown().await?;
        }
        Ok(())
    }

    /// Also empties the files, because a disaster can destroy all their replicas.
    pub async fn check_second_group(&mut self) -> Result<()> {
        let Some(group) = self.bed.groups.first() else { return Ok(()) };
        let dfs = &group.admin;
        until("group 1 is repaired", async || Ok(dfs.fsck(InodeId::ROOT).await?.problems_total == 0)).await?;
        ensure!(dfs.settings().await? == self.bed.observer.settings().await?, "the settings differ");
        for number in 0..FILES {
            let path = format!("/{number}");
            ensure!(dfs.read_file(&ROOT, &path).await? == contents(number), "{path} has changed");
            dfs.write_file(&ROOT, &path, Bytes::new()).await?;
        }
        until("group 1 has freed its chunks", async || Ok(dfs.status_any().await?.counts.chunks == 0)).await?;
        self.user.exercised.push(Feature::Groups);
        Ok(())
    }
}
