//! Full backups into a folder, and the loss of the whole site. A backup begins before the events of a round and uploads
//! after them, so its chunks have meanwhile been deleted, compacted, encoded, moved or damaged.

use std::sync::atomic::Ordering;

use anyhow::{Context, Result, ensure};
use dfs_backup::{Config, Depth, Identity, Location, Lock, Pinned, Progress, Repository};
use dfs_cluster::Dice;
use dfs_rpc::internal::encryption::Encryption;
use tempfile::TempDir;
use tracing::info;

use super::World;
use super::checks::{contents, eventually};
use super::plan::Feature;
use super::state::State;
use crate::bed::{CLUSTER, Config as NodeConfig};

const KEPT: usize = 2;

pub struct Offsite {
    repository: Repository,
    identity: Identity,
    /// The names and contents of the kept backups, oldest first.
    backups: Vec<(String, State)>,
    running: Option<(Lock, Pinned, State)>,
    _dir: TempDir,
}

impl Offsite {
    pub async fn new() -> Result<Offsite> {
        let (dir, (secret, public)) = (TempDir::new_in("/dev/shm")?, Identity::generate());
        let config = Config { location: Location::Folder(dir.path().into()), recipients: vec![public] };
        Repository::init(&config, CLUSTER).await?;
        let (repository, identity) = (Repository::open(&config, None).await?, Identity::parse(&secret)?);
        Ok(Offsite { repository, identity, backups: Vec::new(), running: None, _dir: dir })
    }
}

impl World {
    pub async fn begin_full_backup(&mut self) -> Result<()> {
        if self.features.contains(&Feature::FullBackups) {
            let lock = self.offsite.repository.lock().await?;
            let pinned = lock.begin(&self.bed.observer, CLUSTER).await.context("begin a full backup")?;
            self.offsite.running = Some((lock, pinned, self.user.state.clone()));
        }
        Ok(())
    }

    pub async fn finish_full_backup(&mut self) -> Result<()> {
        let Offsite { repository, identity, backups, running, .. } = &mut self.offsite;
        let Some((lock, pinned, state)) = running.take() else { return Ok(()) };
        let progress = Progress::default();
        let new = lock.finish(&self.bed.observer, pinned, false, &progress).await.context("finish a full backup")?;
        info!("{} uploaded {} of {} bytes", new.name, progress.transferred_bytes.load(Ordering::Relaxed), new.bytes);
        let removed = lock.rotate(&new.name, KEPT).await?.backups;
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
        let (name, state) = dice.pick(backups).clone();
        let manifest = repository.manifest(Some(&name)).await?;
        let mut restored = manifest.datanodes.clone();
        restored.retain(|id| self.bed.nodes.iter().any(|node| node.id == *id));
        if dice.one_in(2) {
            restored.remove(dice.throw() as usize % restored.len());
        }
        let without: Vec<_> = manifest.datanodes.iter().copied().filter(|id| !restored.contains(id)).collect();
        info!("  restoring {name} without {without:?}");
        for config in self.bed.wipe(self.bed.nodes.len()).await? {
            match config {
                NodeConfig::Namenode(config) if config.node == 1 => {
                    repository
                        .restore_namenode(&manifest, identity, &without, *config, Encryption::default(), false)
                        .await?;
                }
                NodeConfig::Datanode(config) if restored.contains(&config.identity().id) => {
                    repository
                        .restore_datanode(
                            &manifest,
                            identity,
                            &without,
                            *config,
                            Encryption::default(),
                            &Progress::default(),
                        )
                        .await?;
                }
                _ => {}
            }
        }
        self.bed.make_whole();
        eventually(async || self.may_leave_safe_mode().await).await.context("check `backups`")?;
        contents::compare(&self.bed.observer, &state).await?;
        (self.user.state, self.user.backups) = (state, Vec::new());
        self.user.exercised.push(Feature::FullBackups);
        self.label_disks().await?;
        self.leave_safe_mode().await
    }
}
