//! Mirrors one directory to a second cluster at each check. It changes neither the plan nor the model's files.

use anyhow::{Result, ensure};
use dfs_client::api::history::protection::{MIRROR_HOLD, ProtectionChange};
use dfs_client::{InodeId, RemoveOptions, RenameMode};
use dfs_cluster::Dice;
use dfs_trees::mirror::{Kind, Mode};

use super::checks::objects::{gateway, list};
use super::groups::JUNCTION;
use super::plan::Feature;
use super::state::{DIRECTORIES, top};
use super::{ROOT, World, name};
use crate::bed::Bed;
use crate::mirror::pair::{Command, Pair, small_cluster};

pub struct SecondSite {
    pub bed: Bed,
    path: String,
    dice: Dice,
}

impl SecondSite {
    pub async fn start(seed: u64) -> Result<SecondSite> {
        let (bed, mut dice) = (small_cluster().await?, Dice::apart(seed, "second site"));
        let path = top(dice.throw() as usize % DIRECTORIES);
        bed.observer.mkdir_all(&ROOT, &path, 0o755).await?;
        Ok(SecondSite { bed, path, dice })
    }
}

impl World {
    /// Takes the junction through a mirror, a failover and a failback. The next check finds its files unchanged.
    pub async fn mirror_junction(&self) -> Result<()> {
        if self.junction.is_none() {
            return Ok(());
        }
        let (site, dfs, path) = (Box::pin(small_cluster()).await?, &self.bed.observer, "/mirrored");
        let (top, junction) = (dfs.mkdir_all(&ROOT, path, 0o755).await?.inode, &name(JUNCTION));
        let copy = site.observer.mkdir_all(&ROOT, path, 0o755).await?.inode;
        let pair = Pair { source: &self.bed, target: &site, path };
        dfs.rename(&ROOT, InodeId::ROOT, junction, top, junction, RenameMode::NoReplace).await?;
        Box::pin(pair.complete(Command::Mirror(Mode::Run))).await?;
        dfs.mkdir_all(&ROOT, format!("{path}/{JUNCTION}/unsent"), 0o755).await?;
        Box::pin(pair.promote()).await?;
        site.observer.rename(&ROOT, copy, junction, copy, &name("renamed"), RenameMode::NoReplace).await?;
        Box::pin(pair.reversed().complete(Command::Mirror(Mode::Failback))).await?;

        dfs.rename(&ROOT, top, &name("renamed"), InodeId::ROOT, junction, RenameMode::NoReplace).await?;
        for snapshot in dfs.list_snapshots(&ROOT, Some(top)).await? {
            let release = ProtectionChange::Release { snapshot: (top, snapshot.id), name: MIRROR_HOLD.into() };
            dfs.change_protection(&ROOT, release).await?;
            dfs.delete_snapshot(&ROOT, &snapshot).await?;
        }
        let options = RemoveOptions { skip_trash: true, wait: true };
        dfs.remove_tree_with(&ROOT, InodeId::ROOT, &name("mirrored"), options).await?;
        site.stop().await
    }

    /// A killed and repeated pass gives an equal tree, with the same versions in its bucket. If a restore or an administrator has removed the source's snapshot,
    /// the mirror refuses until it is reset.
    pub async fn check_mirror(&mut self) -> Result<()> {
        let Some(SecondSite { bed, path, dice }) = &mut self.second_site else { return Ok(()) };
        let (pair, run) = (Pair { source: &self.bed, target: bed, path }, Command::Mirror(Mode::Run));
        let newest = pair.records(pair.target).await?.newest_copy().map(|copy| copy.pass);
        if newest.is_none() || newest == self.user.state.mirrored {
            pair.kill_after(run, dice.between(1, 150)).await?;
            pair.complete(run).await?;
        } else {
            let refusal = format!("{:?}", pair.run(run).await);
            ensure!(refusal.contains("lacks the snapshot"), "a pass without its base gave {refusal}");
            pair.complete(Command::Mirror(Mode::Reset)).await?;
        }
        for (directory, bucket) in self.user.state.tree.buckets.iter().filter(|(it, _)| top(**it) == *path) {
            let found = list(&gateway(&pair.target.observer, "", *directory), "").await?;
            ensure!(found.iter().eq(bucket.versions()), "the target has {found:?} instead of {:?}", bucket.keys);
        }
        self.user.state.mirrored = pair.records(pair.source).await?.of_kind(Kind::Sent).next().map(|sent| sent.pass);
        self.user.exercised.push(Feature::Mirrors);
        Ok(())
    }
}
