//! A datanode restarts without one of its disks. At the end of the round the disk returns, or the operator retires it.
//! Another datanode then adopts the retired disk, whose replicas are out of date.

use anyhow::{Context, Result, ensure};
use dfs_client::admin::Manage;
use dfs_cluster::Dice;
use dfs_proto::msg::meta::ReplicaAt;
use tracing::info;

use super::World;
use super::checks::eventually;
use super::plan::Feature;
use crate::bed::Node;

pub struct Detached {
    /// The positions of the datanode and of its disk.
    node: usize,
    disk: usize,
    returns: bool,
}

impl World {
    pub async fn detach_disk(&mut self, node: usize, returns: bool, dice: &mut Dice) -> Result<()> {
        self.bed.stop_node(node).await;
        let disk = dice.throw() as usize % self.bed.nodes[node].disks.len();
        self.bed.nodes[node].disks[disk].detach()?;
        self.bed.start_node(node);
        self.detached = Some(Detached { node, disk, returns });
        let path = self.bed.nodes[node].disks[disk].volume().display().to_string();
        let is_reported = async || {
            let status = self.bed.observer.admin().status_any().await?;
            let volume = status.datanodes.iter().flat_map(|node| &node.volumes).find(|volume| volume.path == path);
            ensure!(volume.is_some_and(|volume| volume.failed.is_some()), "{path} is reported as {volume:?}");
            Ok(())
        };
        eventually(is_reported).await.context("check `health`")
    }

    pub async fn return_or_retire_disk(&mut self) -> Result<()> {
        let Some(Detached { node, disk, returns }) = self.detached.take() else { return Ok(()) };
        let is_heir = |other: &&Node| other.id != self.bed.nodes[node].id && Some(other.id) != self.decommissioning;
        let heir = self.bed.nodes.iter().rfind(is_heir).context("there is no other datanode")?.data_address();
        let node = &mut self.bed.nodes[node];
        if returns {
            info!("the disk of datanode {} returns", node.id);
            self.user.exercised.push(Feature::AbsentDisks);
            return node.disks[disk].attach();
        }
        info!("the disk of datanode {} is retired", node.id);
        let new = node.disks[disk].mount_another()?;
        let old = std::mem::replace(&mut node.disks[disk], new);
        let [added, retired] = [&node.disks[disk], &old].map(|disk| disk.volume().display().to_string());
        // The requests of `dfs volume add` and `dfs volume drain --accept-loss`.
        for request in [Manage::AddVolume { path: added }, Manage::DrainVolume { path: retired }] {
            eventually(async || Ok(self.bed.observer.admin().manage(node.data_address(), request.clone()).await?))
                .await?;
        }
        // The datanode must ignore the old disk from now on, also after a restart.
        old.attach()?;
        self.user.exercised.push(Feature::RetiredDisks);
        if self.features.contains(&Feature::MovedDisks) {
            self.adopt_and_drain(heir, old.volume().display().to_string()).await.context("check `adoption`")?;
        }
        self.label_disks().await
    }

    async fn adopt_and_drain(&mut self, heir: ReplicaAt, path: String) -> Result<()> {
        let steps =
            [(Manage::AddVolume { path: path.clone() }, true), (Manage::DrainVolume { path: path.clone() }, false)];
        for (request, is_listed) in steps {
            self.bed.observer.admin().manage(heir, request).await?;
            let is_done = async || {
                let status = self.bed.observer.admin().status_any().await?;
                let node = status.datanodes.iter().find(|node| node.node == heir.node).context("it is not listed")?;
                ensure!(node.volumes.iter().any(|volume| volume.path == path) == is_listed, "{:?}", node.volumes);
                Ok(())
            };
            eventually(is_done).await?;
        }
        self.user.exercised.push(Feature::MovedDisks);
        Ok(())
    }
}
