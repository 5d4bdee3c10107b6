//! Full backups into a folder, and the loss of the whole site. A backup begins before the events of a round and uploads
//! after them, so its chunks have meanwhile been deleted, compacted, encoded, moved or damaged.

use std::sync::atomic::Ordering;

use anyhow::{Context, Result, ensure};
use dfs_backup::{Config, Depth, Identity, Location, Lock, Pinned, Progress, Repository, Seed, SigningSecret};
use dfs_cluster::Dice;
use dfs_namenode::backup::KeyPolicy;
use dfs_proto::ErrorKind;
use dfs_proto::msg::confirmation::ConfirmedKeys;
use dfs_proto::msg::requests::MetaRequest;
use tempfile::TempDir;
use tracing::info;

use super::World;
use super::checks::{contents, eventually};
use super::groups::Junction;
use super::plan::Feature;
use super::state::State;
use crate::bed::{CLUSTER, Config as NodeConfig};
use crate::groups::until;

const KEPT: usize = 2;

type Contents = (State, Option<Junction>);

pub struct Offsite {
    repository: Repository,
    identity: Identity,
    /// The names and contents of the kept backups, oldest first.
    backups: Vec<(String, Contents)>,
    running: Option<(Lock, Pinned, Contents)>,
    _dir: TempDir,
}

impl Offsite {
    pub async fn new() -> Result<Offsite> {
        let (dir, (secret, public)) = (TempDir::new_in("/dev/shm")?, Identity::generate());
        let signing = Some(SigningSecret::generate());
        let config =
            Config { location: Location::Folder(dir.path().into()), recipients: vec![public], secret: signing };
        Repository::init(&config, CLUSTER).await?;
        let (repository, identity) = (Repository::open(&config, None).await?, Identity::parse(&secret)?);
        Ok(Offsite { repository, identity, backups: Vec::new(), running: None, _dir: dir })
    }
}

impl World {
    pub async fn begin_full_backup(&mut self) -> Result<()> {
        if self.features.contains(&Feature::FullBackups) {
            let lock = self.offsite.repository.lock().await?;
            let pinned = begin_when_flushed(&lock, &self.bed.observer).await.context("begin a full backup")?;
            self.offsite.running = Some((lock, pinned, (self.user.state.clone(), self.junction.clone())));
        }
        Ok(())
    }

    pub async fn finish_full_backup(&mut self) -> Result<()> {
        let Offsite { repository, identity, backups, running, .. } = &mut self.offsite;
        let Some((lock, pinned, state)) = running.take() else { return Ok(()) };
        let progress = Progress::default();
        let new = lock.finish(&self.bed.observer, pinned, false, &progress).await.context("finish a full backup")?;
        info!("{} uploaded {} of {} bytes", new.name, progress.transferred_bytes.load(Ordering::Relaxed), new.bytes);
        let removed = lock.rotate(&new.name, KEPT, None).await?.backups;
        lock.release().await;
        backups.push((new.name, state));
        let expired: Vec<_> = backups.drain(..backups.len().saturating_sub(KEPT)).map(|(name, _)| name).collect();
        ensure!(removed == expired, "check `backups`: pruning removed {removed:?} instead of {expired:?}");
        let listed: Vec<_> = repository.backups().await?.into_iter().map(|(name, _)| name).collect();
        ensure!(listed.iter().eq(backups.iter().map(|(name, _)| name)), "check `backups`: wrong order in {listed:?}");
        for (name, _) in backups {
            let (manifest, depth) = (repository.manifest(Some(name)).await?, Depth::Contents(identity.clone()));
            repository.verify(&manifest, &depth, &progress).await.context("check `backups`")?;
        }
        Ok(())
    }

    /// Wipes every node, and restores one of the kept backups.
    pub async fn lose_site(&mut self, dice: &mut Dice) -> Result<()> {
        self.disconnect_all().await?;
        let Offsite { repository, identity, backups, .. } = &self.offsite;
        let (name, (state, junction)) = dice.pick(backups).clone();
        let manifest = repository.manifest(Some(&name)).await?;
        let mut restored = manifest.datanodes.clone();
        restored.retain(|id| self.bed.nodes.iter().any(|node| node.id == *id));
        if dice.one_in(2) {
            restored.remove(dice.throw() as usize % restored.len());
        }
        let without: Vec<_> = manifest.datanodes.iter().copied().filter(|id| !restored.contains(id)).collect();
        info!("  restoring {name} without {without:?}");
        let mut seeds = Vec::new();
        for group in &mut self.bed.groups {
            seeds.push(group.wipe().await?);
        }
        for config in self.bed.wipe(self.bed.nodes.len()).await? {
            match config {
                NodeConfig::Namenode(config) if config.node == 1 => seeds.push(*config),
                NodeConfig::Datanode(config) if restored.contains(&config.identity().id) => {
                    repository.restore_datanode(&manifest, identity, &without, *config, &Progress::default()).await?;
                }
                _ => {}
            }
        }
        let keys = Some(KeyPolicy {
            admin: dfs_rpc::Tls::load(&self.bed.config.tls)?.identity().id,
            may_finalize: true,
            cutoff_ms: None,
        });
        for config in seeds {
            let seed = Seed { config, alone: false, keys };
            repository.restore_group(&manifest, identity, &without, seed).await?;
        }
        self.bed.make_whole();
        self.bed.groups.iter_mut().for_each(|group| group.start());
        eventually(async || self.may_leave_safe_mode().await).await.context("check `backups`")?;
        contents::compare(&self.bed.observer, &state).await?;
        (self.user.state, self.user.backups) = (state, Vec::new());
        self.user.exercised.push(Feature::FullBackups);
        self.label_disks().await?;
        for group in &self.bed.groups {
            let has_reports =
                async || Ok(group.admin.admin().safe_mode().await?.is_some_and(|it| it.unreported.is_empty()));
            until("the datanodes have reported to the restored group", has_reports).await?;
            group.admin.admin().leave_safe_mode().await?;
        }
        self.confirm_keys().await.context("check `backups`")?;
        self.junction = junction;
        self.leave_safe_mode().await?;
        if self.junction.is_some() {
            Box::pin(self.change_junction()).await.context("check `groups`")?;
            Box::pin(self.check_junction()).await.context("check `groups`")?;
            // The follower's cursor covers one group, so it starts after the junction's removal.
            self.restart_follower().await?;
        }
        Ok(())
    }

    async fn confirm_keys(&self) -> Result<()> {
        let client = self.bed.client(99, false, false).await?;
        let refusal = client.admin().revoked_keys().await.err().map(|error| error.kind);
        ensure!(refusal == Some(ErrorKind::Forbidden), "an unconfirmed key had the error {refusal:?}");
        let request = MetaRequest::ConfirmKeys(ConfirmedKeys::ALL);
        eventually(async || Ok(self.bed.observer.ask_leader(request.clone()).await?)).await?;
        Ok(client.shutdown().await?)
    }
}

/// A killed client makes backups late until its session has ended, and once more after that.
async fn begin_when_flushed(lock: &dfs_backup::Lock, dfs: &dfs_client::Dfs) -> dfs_client::Result<dfs_backup::Pinned> {
    for _ in 0..2 {
        match lock.begin(dfs, CLUSTER, false).await {
            Err(error) if error.kind == dfs_client::ErrorKind::Timeout => {
                tokio::time::sleep(std::time::Duration::from_secs(10)).await
            }
            begun => return begun,
        }
    }
    lock.begin(dfs, CLUSTER, true).await
}
