//! Replacements through the copy module, and the cluster settings that protect data and history.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use dfs_client::admin::{Quota, Setting};
use dfs_client::files::keep::Access;
use dfs_client::files::replace::{Authority, Replacement, rename_over};
use dfs_client::{Dfs, Error, ErrorKind, InodeId, NewFile, SetAttr};
use dfs_cluster::Dice;
use tokio::time::sleep;
use tracing::info;

use super::checks::contents::newest_in_trash;
use super::checks::eventually;
use super::layout::files_below;
use super::plan::Feature;
use super::state::{FileId, Uncertain, Version, content, path};
use super::user::{Excuse, GATEWAY, User};
use super::{ROOT, World, name};
use crate::commits::mkdir;
use crate::commits::teams::subtree_mount;

const MACHINE: u64 = 93;
/// The name of the directory in which the settings are probed, and a part of its files' names.
const PROBE: &str = "probed";
/// After this time, running clients and the leader's workers have acted on a change.
const REACTION: Duration = Duration::from_secs(12);

#[derive(Clone, Copy, Debug)]
pub struct Settings {
    min_copies: u64,
}

impl Default for Settings {
    fn default() -> Settings {
        Settings { min_copies: 2 }
    }
}

impl Settings {
    pub async fn compare(self, dfs: &Dfs) -> Result<()> {
        let found = dfs.admin().settings().await?;
        ensure!(found.contains(&(Setting::MinCopies, self.min_copies)), "{found:?} instead of {self:?}");
        Ok(())
    }
}

impl User {
    /// Replaces a file while its permissions change. A gateway publishes a nameless file, and a mount renames a copy.
    pub async fn replace(&mut self, file: FileId, len: u64, dice: &mut Dice) -> Result<()> {
        let (_, old) = self.current(file);
        let after = Version { directory: old.directory, bytes: content(self.number, len as usize) };
        // No file has had this group before.
        let (mode, gid) = (Some(*dice.pick(&[0o600, 0o640, 0o604, 0o660])), Some(self.number as u32));
        let race = SetAttr { mode, gid, ..SetAttr::default() };
        self.state.never_encoded.remove(&file);
        let is_replaced = match self.client {
            GATEWAY => self.publish_over(file, after, race).await?,
            _ => self.rename_over(file, after, race).await?,
        };
        if is_replaced && self.has_trash && self.excuse == Excuse::None {
            let entries = eventually(async || files_below(&self.admin, "/.trash").await).await?;
            let kept = newest_in_trash(&entries, file).context("check `trash`: the replaced file is missing")?;
            ensure!(self.admin.read_file(&ROOT, kept).await? == old.bytes, "check `trash`: {kept} differs");
        }
        Ok(())
    }

    async fn publish_over(&mut self, file: FileId, after: Version, race: SetAttr) -> Result<bool> {
        let (target, bytes, mut permissions) = (path(after.directory, file), after.bytes.clone(), None);
        let calls = async |dfs: &Dfs| {
            let (parent, name) = dfs.parent_and_name(&ROOT, &target).await?;
            let new = dfs.create_nameless(&ROOT, parent, NewFile::default()).await?;
            let mut replacement = Replacement::new(dfs, &ROOT, Authority::User, &new);
            replacement.prepare((parent, &name)).await?;
            new.write(0, bytes).await?;
            let old = dfs.setattr(&ROOT, dfs.lookup(&ROOT, parent, &name).await?.inode, race, None).await?;
            let published = Box::pin(replacement.publish(&new, (parent, &name))).await?;
            permissions = Some([old, published].map(|attr| (attr.mode, attr.gid)));
            new.close().await
        };
        let is_replaced = self.change(Feature::Replacements, file, Some(after), calls).await?;
        ensure!(permissions.is_none_or(|[old, new]| old == new), "check `permissions`: {permissions:?}");
        Ok(is_replaced)
    }

    async fn rename_over(&mut self, file: FileId, after: Version, race: SetAttr) -> Result<bool> {
        let (copy, directory, mut has_undone_change) = (self.number, after.directory, false);
        self.create(directory, after.bytes.len() as u64).await?;
        let Some(copied) = self.state.tree.files.remove(&copy) else { return Ok(false) };
        let calls = async |dfs: &Dfs| {
            let (parent, from) = dfs.parent_and_name(&ROOT, path(directory, copy)).await?;
            let (_, to) = dfs.parent_and_name(&ROOT, path(directory, file)).await?;
            let old = dfs.lookup(&ROOT, parent, &to).await?;
            let outdated = Access::read(dfs, &ROOT, &old).await?;
            let current = Access::read(dfs, &ROOT, &dfs.setattr(&ROOT, old.inode, race, None).await?).await?;
            match rename_over(dfs, &ROOT, (parent, &from), (parent, &to), Some(&outdated)).await {
                Err(error) if error.kind == ErrorKind::Exists => {}
                renamed => return renamed.map(|()| has_undone_change = true),
            }
            rename_over(dfs, &ROOT, (parent, &from), (parent, &to), Some(&current)).await
        };
        let is_replaced = self.change(Feature::Replacements, file, Some(after), calls).await?;
        ensure!(!has_undone_change, "check `permissions`: a rename has accepted outdated ones");
        if !is_replaced {
            self.state.tree.uncertain.insert(copy, Uncertain { states: [Some(copied), None], is_atomic: true });
        }
        Ok(is_replaced)
    }
}

impl World {
    /// Draws `min-copies` for a round and checks its effect. Also checks how keys and quotas limit the history.
    pub async fn change_settings(&mut self, dice: &mut Dice) -> Result<()> {
        let min_copies = dice.between(2, 3);
        let settings = Settings { min_copies };
        info!("{settings:?}");
        let (admin, running) = (self.user.admin.clone(), self.bed.client(MACHINE, false, false).await?);
        store_nameless(&running).await?;
        admin.admin().set_setting(Setting::MinCopies, min_copies).await?;
        let before = std::mem::replace(&mut self.user.state.settings, settings);
        let top = mkdir(&admin, InodeId::ROOT, PROBE).await?;
        self.probe_private_history(top).await?;
        if self.user.has_trash {
            self.probe_trash_quota(top).await?;
        }
        self.user.delete_in(InodeId::ROOT, |name| name == PROBE).await?;
        if min_copies != before.min_copies {
            self.probe_min_copies(&running, min_copies).await?;
        }
        // A refused write makes the shutdown fail too.
        let _ = running.shutdown().await;
        self.user.exercised.push(Feature::Settings);
        self.await_rest().await.map(drop)
    }

    async fn probe_private_history(&self, top: InodeId) -> Result<()> {
        let admin = &self.user.admin;
        let earlier = admin.snapshot_directory(&ROOT, top, &name("earlier")).await?;
        let tenant = subtree_mount(&self.bed, MACHINE, top, &format!("/{PROBE}")).await?;
        let later = admin.snapshot_directory(&ROOT, top, &name("later")).await?;
        for (snapshot, is_readable) in [(earlier, false), (later, true)] {
            let listed = tenant.read_dir(&ROOT, snapshot.root(), 0, 1, false).await.map(drop);
            ensure!(listed.is_ok() == is_readable, "a new key gets {listed:?} for {snapshot:?}");
            admin.delete_snapshot(&ROOT, &snapshot).await?;
        }
        Ok(tenant.shutdown().await?)
    }

    /// Removes three files, of which the quota holds one.
    async fn probe_trash_quota(&self, top: InodeId) -> Result<()> {
        let (admin, sizes) = (&self.user.admin, [600, 601, 602]);
        admin.admin().set_quota(top, Quota { bytes: Some(1000), files: None }).await?;
        for size in sizes {
            admin.write_file(&ROOT, format!("/{PROBE}/{PROBE}"), content(0, size as usize)).await?;
            admin.unlink(&ROOT, top, &name(PROBE)).await?;
            // The trash orders its entries by whole seconds.
            sleep(Duration::from_secs(2)).await;
        }
        sleep(REACTION).await;
        let entries = eventually(async || files_below(admin, "/.trash").await).await?;
        let mut kept = Vec::from_iter(entries.iter().filter(|it| it.0.contains(PROBE)).map(|it| it.1.size_bytes));
        kept.sort_unstable();
        ensure!(kept == sizes[2..], "the trash keeps files of {kept:?} bytes");
        self.user.delete_in(admin.resolve(&ROOT, "/.trash/0").await?.inode, |name| name.contains(PROBE)).await
    }

    /// A client that connected before the change writes while only two datanodes run.
    async fn probe_min_copies(&mut self, running: &Dfs, min_copies: u64) -> Result<()> {
        for index in self.bed.datanodes().into_iter().skip(2) {
            self.bed.stop_node(index).await;
        }
        sleep(REACTION).await;
        let stored = store_nameless(running).await;
        self.bed.make_whole();
        ensure!(stored.is_ok() == (min_copies == 2), "a write to two datanodes returned {stored:?}");
        Ok(())
    }
}

async fn store_nameless(dfs: &Dfs) -> Result<(), Error> {
    let file = dfs.create_nameless(&ROOT, InodeId::ROOT, NewFile::default()).await?;
    file.write(0, content(0, 100)).await.and(file.sync().await).and(file.close().await)
}
