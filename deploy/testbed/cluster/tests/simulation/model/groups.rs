//! A junction to a second metadata group exists during the events of each round. The model's clients change its files
//! between the events, and the snapshots of that time span both groups. A full backup has the junction, and its restore
//! brings it back. The run ends with the removal of the group.

use std::collections::BTreeMap;

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use dfs_client::{Dfs, RemoveOptions, RenameMode};
use dfs_proto::InodeId;
use dfs_proto::msg::calls;
use dfs_proto::msg::groups::GroupId;

use super::layout::files_below;
use super::plan::Feature;
use super::state::content;
use super::{ROOT, World, name};
use crate::groups::until;

pub const JUNCTION: &str = "junction";
const FILES: u64 = 4;

type Files = BTreeMap<u64, Bytes>;

/// The model of the junction.
#[derive(Clone, Default)]
pub struct Junction {
    files: Files,
    /// By the name of the snapshot. `None` for one without the junction.
    snapshots: BTreeMap<String, Option<Files>>,
    writes: u64,
}

async fn compare(dfs: &Dfs, root: &str, files: &Files) -> Result<()> {
    let top = format!("{root}/{JUNCTION}");
    ensure!(files_below(dfs, &top).await?.len() == files.len(), "{top} has other files than the model");
    for (number, bytes) in files {
        ensure!(dfs.read_file(&ROOT, format!("{top}/{number}")).await? == bytes, "{top}/{number} differs");
    }
    Ok(())
}

impl World {
    pub async fn add_junction(&mut self) -> Result<()> {
        if self.bed.groups.is_empty() {
            return Ok(());
        }
        // A move refuses a mirrored tree, and waits for the mounts that may return with changes.
        let (admin, path) = (self.user.admin.clone(), format!("/{JUNCTION}"));
        let unsettled = admin.ask_leader(calls::UnsettledMounts).await?;
        let is_moved = self.second_site.is_none() && unsettled == 0;
        match is_moved {
            true => _ = admin.mkdir_all(&ROOT, &path, 0o777).await?,
            false => _ = crate::junctions::add(&admin, InodeId::ROOT, JUNCTION).await?,
        }
        let snapshots = self.user.state.snapshots.keys().map(|label| (label.clone(), None)).collect();
        self.junction = Some(Junction { snapshots, ..Junction::default() });
        if is_moved {
            self.change_junction().await?;
            crate::migration::migrate(&admin, &path).await?;
        }
        self.change_junction().await
    }

    /// Each client checks the files, and replaces one.
    pub async fn change_junction(&mut self) -> Result<()> {
        let Some(model) = &mut self.junction else { return Ok(()) };
        for label in self.user.state.snapshots.keys() {
            model.snapshots.entry(label.clone()).or_insert_with(|| Some(model.files.clone()));
        }
        for dfs in &self.user.clients {
            compare(dfs, "", &model.files).await?;
            model.writes += 1;
            let (number, bytes) = (model.writes % FILES, content(model.writes, 20_000));
            let top = dfs.lookup(&ROOT, InodeId::ROOT, &name(JUNCTION)).await?.inode;
            // After full disks, a leader needs a few heartbeats to see the free space.
            let write =
                async || Ok(dfs.write_file(&ROOT, format!("/{JUNCTION}/new"), bytes.clone()).await.map(|_| true)?);
            until("group 1 takes a write", write).await?;
            let target = name(&number.to_string());
            if self.user.has_trash && model.files.contains_key(&number) {
                // The trash would keep the replaced file, and with it the group's chunks.
                let options = RemoveOptions { skip_trash: true, wait: true };
                self.user.admin.remove_tree_with(&ROOT, top, &target, options).await?;
            }
            dfs.rename(&ROOT, top, &name("new"), top, &target, RenameMode::Replace).await?;
            dfs.sync_names().await?;
            model.files.insert(number, bytes);
        }
        Ok(())
    }

    /// Also removes the junction, because a disaster can destroy all replicas of its files.
    pub async fn check_junction(&mut self) -> Result<()> {
        let Some(model) = self.junction.take() else { return Ok(()) };
        let (second, dfs) = (self.bed.groups[0].admin.clone(), &self.user.admin);
        until("group 1 is repaired", async || Ok(second.admin().fsck(InodeId::ROOT).await?.problems_total == 0))
            .await?;
        ensure!(second.admin().settings().await? == dfs.admin().settings().await?, "the settings differ");
        compare(dfs, "", &model.files).await?;
        for label in self.user.state.snapshots.keys() {
            if let Some(Some(files)) = model.snapshots.get(label) {
                compare(dfs, &format!("/.snapshots/{label}"), files).await?;
            }
        }
        dfs.remove_tree_with(&ROOT, InodeId::ROOT, &name(JUNCTION), RemoveOptions { skip_trash: true, wait: true })
            .await?;
        self.remove_traces_of_junction().await?;
        until("group 1 has freed its chunks", async || Ok(second.admin().status_any().await?.counts.chunks == 0))
            .await?;
        self.user.exercised.push(Feature::Groups);
        Ok(())
    }

    /// No fault or restore may have left a junction, a snapshot or a lock that keeps the group in the cluster.
    pub async fn remove_group(&self) -> Result<()> {
        if self.bed.groups.is_empty() {
            return Ok(());
        }
        let (dfs, group) = (&self.bed.observer, GroupId::new(1).context("no group")?);
        // This gives up the group's metadata backups.
        until("group 1 is removed", async || {
            Ok(dfs.admin().remove_metadata_group(group, true).await.map(|()| true)?)
        })
        .await?;
        ensure!(dfs.removed_groups().await? == [group], "group 0 has not recorded the removal");
        super::checks::nothing_is_left(&self.bed).await
    }

    /// Removes the snapshots that have the junction, and the stub that a restore of group 0 has brought back.
    pub async fn remove_traces_of_junction(&mut self) -> Result<()> {
        if self.bed.groups.is_empty() {
            return Ok(());
        }
        let dfs = self.bed.observer.clone();
        for snapshot in dfs.list_snapshots(&ROOT, Some(InodeId::ROOT)).await? {
            if !dfs.list_junctions_below(&ROOT, snapshot.root()).await?.is_empty() {
                dfs.delete_snapshot(&ROOT, &snapshot).await?;
                self.user.state.snapshots.remove(&snapshot.name.to_string());
            }
        }
        if !dfs.list_junctions().await?.is_empty() {
            dfs.admin().remove_junction(&ROOT, InodeId::ROOT, &name(JUNCTION)).await?;
        }
        Ok(())
    }
}
