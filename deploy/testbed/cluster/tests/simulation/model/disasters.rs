//! Faults at and beyond the limit of what the cluster tolerates, and the procedures that recover from them.

use anyhow::{Context, Result, ensure};
use dfs_client::admin::{AdminState, AdminStateChange, ProblemKind};
use dfs_client::{ErrorKind, InodeId, NodeId};
use dfs_cluster::Dice;
use tracing::info;

use super::checks::disks::Replicas;
use super::checks::{contents, eventually, health};
use super::plan::{Disaster, Feature, Operation, Step};
use super::state::{Backup, DIRECTORIES, path};
use super::{ROOT, World};
use crate::faults::part;

impl World {
    pub fn can_strike(&self, disaster: Disaster) -> bool {
        match disaster {
            Disaster::DamageStripes => self.features.contains(&Feature::Erasure),
            Disaster::ExpireBackup => self.user.backups.len() > 1,
            Disaster::LoseDatanodes | Disaster::LoseSite => true,
            Disaster::LoseNamenodes => !self.user.backups.is_empty(),
        }
    }

    pub async fn survive(&mut self, disaster: &Step<Disaster>) -> Result<()> {
        let dice = &mut disaster.dice.clone();
        match disaster.kind {
            Disaster::DamageStripes => self.damage_stripes(dice).await,
            Disaster::ExpireBackup => self.user.remove_backup(0).await,
            Disaster::LoseDatanodes => self.lose_datanodes(dice).await,
            Disaster::LoseNamenodes => self.lose_namenodes(dice).await,
            Disaster::LoseSite => Box::pin(self.lose_site(dice)).await,
        }
    }

    /// Damages every replica of as many members as each stripe can lose. Half of the time, the policies then change.
    async fn damage_stripes(&mut self, dice: &mut Dice) -> Result<()> {
        let (layout, replicas) = (self.user.layout().await?, Replicas::list(&self.bed)?);
        let converts = dice.one_in(2);
        for stripe in layout.stripes().values() {
            let mut members = stripe.members.clone();
            // A conversion trusts the replicas that exist, and two replicas do not tolerate damage to both.
            members.retain(|member| !converts || member.replicas.len() == 1);
            dice.shuffle(&mut members);
            if dice.one_in(2) {
                // A backup knows a member with a spare replica only as its writer left it.
                members.sort_by_key(|member| member.replicas.len() == 1);
            }
            for member in members.iter().take(usize::from(stripe.scheme.parity)) {
                replicas.of(member.chunk).try_for_each(|replica| self.flip_bit(replica, dice))?;
            }
        }
        if converts {
            for kind in [Operation::Replicate, Operation::Encode, Operation::Encode] {
                self.user.perform(&Step::new(kind, dice)).await?;
            }
        } else {
            contents::compare(&self.bed.observer, &self.user.state).await?;
        }
        self.finish_events().await
    }

    /// Two datanodes fail for good. The operator adds two others, deletes the lost files and accepts the loss.
    async fn lose_datanodes(&mut self, dice: &mut Dice) -> Result<()> {
        // The layout lacks the files of volumes, so the model could not tell which of them are lost.
        self.user.delete_volumes().await?;
        let layout = self.user.layout().await?;
        let mut nodes: Vec<_> = self.bed.datanodes().into_iter().map(|index| self.bed.nodes[index].id).collect();
        dice.shuffle(&mut nodes);
        let pairs = nodes.iter().flat_map(|a| nodes.iter().filter(move |b| a < *b).map(move |b| [*a, *b]));
        let worst = pairs.max_by_key(|pair| (layout.exposed_survivors(pair), layout.lost_files(pair).len()));
        let failed = &worst.context("there are too few datanodes")?;
        let lost = layout.lost_files(failed);
        info!("  {failed:?} fail with the files {lost:?}");
        let ips: Vec<_> = self.bed.nodes.iter().filter(|node| failed.contains(&node.id)).map(|node| node.ip).collect();
        part(&self.bed, &ips, &self.bed.machines(), true, true);
        while let Some(index) = self.bed.nodes.iter().position(|node| failed.contains(&node.id)) {
            self.bed.stop_node(index).await;
            self.bed.nodes.remove(index);
            self.bed.add_datanode()?;
        }
        self.label_disks().await?;
        for file in self.user.state.tree.files.clone().into_keys().filter(|file| lost.contains(file)) {
            self.user.remove(file).await?;
        }
        for directory in 0..DIRECTORIES {
            self.user.delete_versions(directory, &lost).await?;
        }
        eventually(async || self.files_are_redundant(failed).await).await.context("check `survivors`")?;
        for node in failed {
            eventually(async || Ok(self.bed.observer.admin().accept_loss(Some(*node)).await?)).await?;
        }
        self.user.empty_trash().await?;
        eventually(async || health::is_healthy(&self.bed.observer).await).await.context("check `health`")?;
        // The snapshots and backups may have lost data too, but must not return wrong data.
        for (name, snapshot) in &self.user.state.snapshots {
            for (file, version) in &snapshot.tree.files {
                let path = format!("/.snapshots/{name}{}", path(version.directory, *file));
                let read = self.bed.observer.read_file(&ROOT, &path).await;
                ensure!(read.ok().is_none_or(|bytes| bytes == version.bytes), "check `contents`: {path} differs");
            }
        }
        self.user.exercised.push(Feature::Losses);
        self.user.remove_snapshots_and_backups().await
    }

    /// Every file outside the trash would survive the failure of one more datanode.
    async fn files_are_redundant(&self, failed: &[NodeId]) -> Result<()> {
        let layout = self.user.layout().await?;
        for chunk in layout.0.values().filter(|chunk| chunk.uses.iter().any(|used| used.directory.is_some())) {
            let is_redundant = self.bed.nodes.iter().all(|node| chunk.survives(&[failed, &[node.id]].concat()));
            ensure!(is_redundant, "{chunk:?} has no redundancy");
        }
        Ok(())
    }

    /// Restores every kept backup in safe mode, and continues from one of them.
    async fn lose_namenodes(&mut self, dice: &mut Dice) -> Result<()> {
        let mut backups = std::mem::take(&mut self.user.backups);
        self.disconnect_all().await?;
        let names: Vec<_> = backups.iter().map(|backup| backup.name.clone()).collect();
        dice.shuffle(&mut backups);
        for backup in &backups {
            self.restore(backup, dice).await.with_context(|| format!("restore backup {}", backup.name))?;
            self.user.exercised.push(Feature::Restores);
            self.user.state = backup.state.clone();
            let listed = self.bed.observer.admin().backups().await?.list;
            for older in names.iter().take_while(|name| **name != backup.name) {
                ensure!(
                    listed.iter().any(|pin| pin.name == *older),
                    "check `backups`: the restore has removed {older}"
                );
            }
        }
        self.leave_safe_mode().await
    }

    pub async fn disconnect_all(&mut self) -> Result<()> {
        self.user.disconnect().await?;
        for client in self.bed.clients.drain(..) {
            client.dfs.shutdown().await?;
        }
        Ok(())
    }

    pub async fn may_leave_safe_mode(&self) -> Result<()> {
        let admin = self.bed.observer.admin();
        let state = admin.safe_mode().await?.context("the cluster is not in safe mode")?;
        ensure!(state.unreported.is_empty(), "{state:?}");
        let report = admin.fsck(InodeId::ROOT).await?;
        let is_whole = report.problems.iter().all(|problem| problem.kind == ProblemKind::UnderReplicated);
        ensure!(is_whole && report.chunks.missing == 0, "{report:?}");
        Ok(())
    }

    pub async fn leave_safe_mode(&mut self) -> Result<()> {
        let admin = self.bed.observer.admin();
        info!("  leaving safe mode");
        admin.leave_safe_mode().await?;
        // The operator repeats the administrative changes since the backup.
        for node in admin.status_any().await?.datanodes.iter().filter(|node| node.admin_state != AdminState::Serving) {
            admin.change_admin_state(node.node, AdminStateChange::Recommission, false).await?;
        }
        for backup in admin.backups().await?.list {
            admin.remove_backup(&backup.name).await?;
        }
        if self.junction.is_none() {
            self.remove_traces_of_junction().await?;
            self.restart_follower().await?;
        }
        self.bed.connect_clients().await?;
        self.user.connect(&self.bed).await
    }

    async fn restore(&mut self, backup: &Backup, dice: &mut Dice) -> Result<()> {
        // A restore must survive the loss of one machine.
        let picked = *dice.pick(&self.bed.datanodes());
        let absent = dice.one_in(2).then_some(picked);
        info!("  restoring {} without {:?}", backup.name, absent.map(|index| self.bed.nodes[index].id));
        self.bed.restore(&backup.file).await?;
        let admin = self.bed.observer.clone();
        // This namenode started empty, and has the restored state from a Raft snapshot.
        self.bed.hand_over(1).await?;
        let refusal = admin.mkdir_all(&ROOT, "/refused", 0o755).await.err().map(|error| error.kind);
        ensure!(
            refusal == Some(ErrorKind::ReadOnly),
            "check `backups`: a change in safe mode had the error {refusal:?}"
        );
        eventually(async || self.may_leave_safe_mode().await).await.context("check `backups`")?;
        if let Some(index) = absent {
            self.bed.stop_node(index).await;
        }
        contents::compare(&admin, &backup.state).await?;
        self.bed.make_whole();
        Ok(())
    }
}
