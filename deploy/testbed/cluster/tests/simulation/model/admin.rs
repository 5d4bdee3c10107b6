//! Operations of an administrator. During an outage they are repeated until they succeed, so their outcome is certain.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use dfs_client::admin::{Coding, Policy, Quota, Storage, Trash};
use dfs_client::{Caller, ErrorKind, InodeId, RemoveOptions, SetAttr};
use dfs_cluster::Dice;
use dfs_proto::erasure::Scheme;
use dfs_trees::restore;
use tokio::time::sleep;
use tracing::info;

use super::checks::eventually;
use super::layout::Layout;
use super::plan::Feature;
use super::state::{Backup, Snapshot, TRASH_RETENTION, content, path, top};
use super::user::{Excuse, User};
use super::{ROOT, name};
use crate::bed::download_backup;

/// A new snapshot or backup beyond this number rotates the oldest one out.
const KEPT: usize = 2;
/// Clients have learnt of a changed quota after this time.
const QUOTA_DELAY: Duration = Duration::from_secs(2);

impl User {
    pub async fn retry<T>(&self, mut request: impl AsyncFnMut() -> Result<T>) -> Result<T> {
        if self.excuse == Excuse::Outage { eventually(request).await } else { request().await }
    }

    pub async fn configure_trash(&self) -> Result<()> {
        let keep_s = if self.has_trash { TRASH_RETENTION.as_secs() } else { 0 };
        Ok(self.admin.admin().set_trash(Trash { keep_s, min_age_s: 0 }).await?)
    }

    pub async fn set_policy(&mut self, directory: usize, policy: Policy) -> Result<()> {
        info!("  {} gets {policy:?}", top(directory));
        self.retry(async || {
            let inode = self.admin.resolve(&ROOT, top(directory)).await?.inode;
            Ok(self.admin.admin().set_policy(inode, policy.clone()).await?)
        })
        .await?;
        self.state.policies[directory] = policy;
        self.exercised.push(Feature::Policies);
        Ok(())
    }

    pub async fn replicate(&mut self, directory: usize, dice: &mut Dice) -> Result<()> {
        let (replication, coding) = (Some(dice.between(2, 4) as u8), Some(Coding::Replicated));
        self.set_policy(directory, Policy { replication, coding, ..self.state.policies[directory].clone() }).await
    }

    pub async fn encode(&mut self, directory: usize, dice: &mut Dice) -> Result<()> {
        let (data, parity) = *dice.pick(&[(2, 1), (3, 1), (2, 2), (3, 2)]);
        let coding = Some(Coding::Erasure { scheme: Scheme { data, parity }, after_s: *dice.pick(&[0, 0, 8]) });
        self.set_policy(directory, Policy { coding, ..self.state.policies[directory].clone() }).await
    }

    pub async fn set_class(&mut self, directory: usize, dice: &mut Dice) -> Result<()> {
        let mut classes = ["ssd", "hdd"].map(|class| class.parse().expect("a valid class"));
        dice.shuffle(&mut classes);
        let [first, later] = classes;
        let storage = Some(Storage { class: Some(first), then: dice.one_in(3).then_some((later, 8)) });
        self.set_policy(directory, Policy { storage, ..self.state.policies[directory].clone() }).await
    }

    /// Checks that a quota admits `len` more bytes and not one more. It leaves a quota that no operation reaches.
    pub async fn probe_quota(&mut self, directory: usize, len: u64) -> Result<()> {
        let admin = self.admin.clone();
        let inode = self.retry(async || Ok(admin.resolve(&ROOT, top(directory)).await?.inode)).await?;
        let limit = async |bytes: u64| {
            anyhow::Ok(admin.admin().set_quota(inode, Quota { bytes: Some(bytes), files: Some(1000) }).await?)
        };
        self.retry(async || limit(1 << 30).await).await?;
        if self.excuse != Excuse::None || !self.state.tree.uncertain.is_empty() {
            return Ok(());
        }
        self.draft = None;
        let usage = eventually(async || self.check_usage(directory).await).await?.context("the quota is missing")?;
        limit(usage.bytes + len).await?;
        sleep(QUOTA_DELAY).await;
        let excess = content(0, len as usize + 1);
        let refusal = self.dfs().write_file(&ROOT, path(directory, self.number), excess).await;
        let is_refused = refusal.as_ref().is_err_and(|error| error.kind == ErrorKind::QuotaExceeded);
        ensure!(is_refused, "check `quota`: a write beyond the limit returned {refusal:?}");
        self.create(directory, len).await?;
        self.probe_bucket_quota(directory, len + 1).await?;
        limit(1 << 30).await?;
        Box::pin(self.probe_retained(directory, len)).await?;
        self.exercised.push(Feature::Quotas);
        Ok(())
    }

    /// Checks that an owner's snapshot keeps a removed file charged, and that its restore returns
    /// a quota.
    async fn probe_retained(&self, directory: usize, len: u64) -> Result<()> {
        let (admin, owner) = (&self.admin, Caller { uid: 1000, ..ROOT });
        let (path, options) = (format!("{}/retained", top(directory)), RemoveOptions { skip_trash: true, wait: true });
        let before = eventually(async || self.check_usage(directory).await).await?.context("the quota is missing")?;
        let (parent, own) = admin.parent_and_name(&ROOT, &path).await?;
        let expect_bytes = async |bytes: u64| {
            let found = admin.effective_policy(parent).await?.own(parent).map(|own| own.usage.bytes);
            ensure!(found == Some(before.bytes + bytes), "check `quota`: {found:?} bytes after {before:?} and {bytes}");
            Ok(())
        };
        let inode = admin.mkdir_all(&ROOT, &path, 0o755).await?.inode;
        admin.setattr(&ROOT, inode, SetAttr { uid: Some(owner.uid), ..SetAttr::default() }, None).await?;
        let quota = Quota { bytes: Some(len), files: None };
        admin.admin().set_quota(inode, quota).await?;
        admin.write_file(&ROOT, format!("{path}/file"), content(0, len as usize)).await?;
        let snapshot = admin.snapshot_directory(&owner, inode, &name("counted")).await?;
        admin.remove_tree_with(&ROOT, parent, &own, options).await?;
        eventually(async || expect_bytes(len).await).await?;
        restore::prepare_restore(admin, &ROOT, snapshot.root(), path.as_bytes()).await?.run().await?;
        let restored = admin.resolve(&ROOT, &path).await?.inode;
        let found = admin.effective_policy(restored).await?.own(restored).map(|own| own.quota);
        ensure!(found == Some(quota), "check `quota`: a restored directory has {found:?}");
        admin.remove_tree_with(&ROOT, parent, &own, options).await?;
        admin.delete_snapshot(&ROOT, &snapshot).await?;
        eventually(async || expect_bytes(0).await).await
    }

    pub async fn take_snapshot(&mut self) -> Result<()> {
        let label = format!("s{:03}", self.number);
        self.retry(async || match self.admin.admin().take_snapshot(&name(&label)).await {
            Err(error) if error.kind != ErrorKind::Exists => Err(error.into()),
            _ => Ok(()),
        })
        .await?;
        let chunks = self.layout().await?.chunks_by_file();
        self.state.snapshots.insert(label, Snapshot { tree: self.state.tree.clone(), chunks });
        self.exercised.push(Feature::Snapshots);
        if self.state.snapshots.len() > KEPT { self.remove_snapshot(0).await } else { Ok(()) }
    }

    /// The position wraps around.
    pub async fn remove_snapshot(&mut self, position: usize) -> Result<()> {
        let snapshots = &mut self.state.snapshots;
        let Some(label) = snapshots.keys().nth(position % snapshots.len().max(1)).cloned() else { return Ok(()) };
        info!("  removing snapshot {label}");
        snapshots.remove(&label);
        self.retry(async || match self.admin.admin().remove_snapshot(&name(&label)).await {
            Err(error) if error.kind != ErrorKind::NotFound => Err(error.into()),
            _ => Ok(()),
        })
        .await
    }

    pub async fn back_up(&mut self) -> Result<()> {
        let (name, before) = (format!("b{}", self.number), self.layout().await?.chunks_and_members());
        let file = self.retry(async || download_backup(&self.admin, &name).await).await?;
        // Background work continues, so only the chunks from both before and after are certainly in the backup.
        let chunks = &before & &self.layout().await?.chunks_and_members();
        self.backups.push(Backup { name, file, state: self.state.clone(), chunks });
        self.exercised.push(Feature::Backups);
        if self.backups.len() > KEPT { self.remove_backup(0).await } else { Ok(()) }
    }

    /// The position wraps around.
    pub async fn remove_backup(&mut self, position: usize) -> Result<()> {
        let Some(position) = position.checked_rem(self.backups.len()) else { return Ok(()) };
        let backup = self.backups.remove(position);
        info!("  removing backup {}", backup.name);
        self.retry(async || Ok(self.admin.admin().remove_backup(&backup.name).await?)).await
    }

    pub async fn remove_snapshots_and_backups(&mut self) -> Result<()> {
        self.remove_directory_snapshots().await?;
        while !self.backups.is_empty() || !self.state.snapshots.is_empty() {
            self.remove_backup(0).await?;
            self.remove_snapshot(0).await?;
        }
        Ok(())
    }

    /// Deletes the selected entries of a directory with their trees, bypassing the trash.
    pub async fn delete_in(&self, directory: InodeId, selects: impl Fn(&str) -> bool) -> Result<()> {
        let mut after = 0;
        loop {
            let entries = self.admin.read_dir(&ROOT, directory, after, 256, false).await?.entries;
            let Some(last) = entries.last() else { return Ok(()) };
            after = last.cookie;
            for entry in entries.iter().filter(|entry| selects(&entry.name.to_string())) {
                let options = RemoveOptions { skip_trash: true, wait: true };
                match self.admin.remove_tree_with(&ROOT, directory, &entry.name, options).await {
                    // The leader may have purged it from the trash.
                    Err(error) if error.kind == ErrorKind::NotFound => {}
                    removed => removed.with_context(|| format!("delete {}", entry.name))?,
                }
            }
        }
    }

    pub async fn empty_trash(&mut self) -> Result<()> {
        self.state.trash.clear();
        match self.admin.resolve(&ROOT, "/.trash/0").await {
            Err(error) if error.kind == ErrorKind::NotFound => Ok(()),
            bin => self.delete_in(bin?.inode, |_| true).await,
        }
    }

    pub async fn delete_everything(&mut self) -> Result<()> {
        self.delete_volumes().await?;
        self.delete_in(InodeId::ROOT, |name| name != ".trash").await?;
        self.empty_trash().await?;
        self.remove_snapshots_and_backups().await
    }

    pub async fn layout(&self) -> Result<Layout> {
        // The leader can purge a file from the trash during the walk.
        eventually(async || Layout::read(&self.admin).await).await
    }
}
