//! A directory snapshot, a restore, diffs and the change feed. They change neither the plan nor the model's files.

use anyhow::{Context, Result, ensure};
use dfs_client::admin::Setting;
use dfs_client::api::history::protection::{MIRROR_HOLD, ProtectionChange};
use dfs_client::{Dfs, Error, ErrorKind, InodeId, RemoveOptions, RenameMode};

use super::csi::is_of_volume;
use super::plan::Feature;
use super::state::{State, content, folder, path};
use super::user::User;
use super::{ROOT, World, name};
use crate::history::replica::{Follower, check_diff, read, require_equal};

impl World {
    pub async fn follow_changes(&mut self) -> Result<()> {
        // Longer than all jumps of the clocks together.
        self.bed.observer.admin().set_setting(Setting::ChangeFeedHours, 720).await?;
        self.follower = Some(Follower::start(&self.bed.observer).await?);
        Ok(())
    }

    /// The feed rebuilds the namespace, and the diff since the oldest snapshot gives the present tree.
    pub async fn check_history(&mut self) -> Result<()> {
        let (Some(follower), dfs) = (&mut self.follower, &self.bed.observer) else { return Ok(()) };
        follower.check(dfs).await?;
        if self.features.contains(&Feature::History)
            && let Some(oldest) = dfs.list_snapshots(&ROOT, None).await?.iter().find(|it| !is_of_volume(it))
        {
            let (then, now) = (oldest.root(), oldest.directory);
            check_diff(dfs, (then, &read(dfs, then).await?), (now, &read(dfs, now).await?)).await?;
        }
        Ok(())
    }

    /// The restore of a backup must end the cursors.
    pub async fn restart_follower(&mut self) -> Result<()> {
        let Some(follower) = &mut self.follower else { return Ok(()) };
        let outcome = follower.check(&self.bed.observer).await;
        let kind = outcome.as_ref().err().and_then(|error| error.downcast_ref::<Error>()).map(|error| error.kind);
        ensure!(kind == Some(ErrorKind::Stale), "check `feed`: an old cursor gave {outcome:?}");
        self.follow_changes().await
    }
}

impl User {
    /// Takes a snapshot of one directory, damages its files and restores them. The snapshot stays until the next call,
    /// which only removes it, because the checks expect less of a chunk that a snapshot holds.
    pub async fn damage_and_restore(&mut self) -> Result<()> {
        if self.state.directory_snapshot.is_some() {
            return self.remove_directory_snapshots().await;
        }
        let Some(directory) = self.state.tree.files.values().next().map(|oldest| oldest.directory) else {
            return Ok(());
        };
        self.draft = None;
        let (dfs, folder) = (&self.admin, folder(directory));
        let inode = dfs.resolve(&ROOT, &folder).await?.inode;
        let (image, snapshot) = (read(dfs, inode).await?, dfs.snapshot_directory(&ROOT, inode, &name("own")).await?);
        let files = self.state.tree.files.iter().filter(|(_, version)| version.directory == directory);
        for (position, path) in files.map(|(file, _)| path(directory, *file)).take(3).enumerate() {
            let (_, own) = dfs.parent_and_name(&ROOT, &path).await?;
            match position {
                0 => _ = dfs.write_file(&ROOT, &path, content(0, 100)).await?,
                1 => dfs.remove_tree_with(&ROOT, inode, &own, RemoveOptions { skip_trash: true, wait: true }).await?,
                _ => _ = dfs.rename(&ROOT, inode, &own, inode, &name("renamed"), RenameMode::NoReplace).await?,
            }
        }
        let restore = dfs_trees::restore::prepare_restore(dfs, &ROOT, snapshot.root(), folder.as_bytes()).await?;
        if let Some(backup) = restore.backup().cloned() {
            restore.run().await?;
            dfs.delete_snapshot(&ROOT, &backup).await?;
            self.exercised.push(Feature::History);
        }
        require_equal(&read(dfs, inode).await?, &image).context("check `contents` after a restore")?;
        self.state.directory_snapshot = Some((snapshot.root(), image));
        Ok(())
    }

    pub async fn remove_directory_snapshots(&mut self) -> Result<()> {
        (self.state.directory_snapshot, self.state.mirrored) = (None, None);
        for snapshot in self
            .admin
            .list_snapshots(&ROOT, None)
            .await?
            .iter()
            .filter(|it| it.directory != InodeId::ROOT && !is_of_volume(it))
        {
            let release =
                ProtectionChange::Release { snapshot: (snapshot.directory, snapshot.id), name: MIRROR_HOLD.into() };
            self.admin.change_protection(&ROOT, release).await?;
            self.admin.delete_snapshot(&ROOT, snapshot).await?;
        }
        Ok(())
    }
}

pub async fn compare_directory_snapshot(dfs: &Dfs, state: &State) -> Result<()> {
    let Some((root, image)) = &state.directory_snapshot else { return Ok(()) };
    require_equal(&read(dfs, *root).await?, image).context("check `contents` of the directory snapshot")
}
