//! What must hold after each round and at the end. No check knows which steps came before it.

pub mod contents;
pub mod disks;
mod form;
pub mod health;
pub mod objects;

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use dfs_client::admin::StripeCounts;
use tokio::time::{Instant, sleep};
use tracing::{debug, info};

use super::World;
use super::layout::Layout;
use super::plan::Feature;
use crate::bed::Bed;
use disks::Replicas;

/// The virtual time in which the cluster must recover and finish its background work.
const RECOVERY: Duration = Duration::from_secs(180);
const POLL: Duration = Duration::from_secs(1);

/// Repeats an attempt until it succeeds, for at most `RECOVERY`.
pub async fn eventually<T>(mut attempt: impl AsyncFnMut() -> Result<T>) -> Result<T> {
    let begun = Instant::now();
    loop {
        match Box::pin(attempt()).await {
            Err(error) if begun.elapsed() < RECOVERY => debug!("waiting: {error:#}"),
            outcome => return outcome.with_context(|| format!("after {RECOVERY:?}")),
        }
        sleep(2 * POLL + begun.elapsed() / 4).await;
    }
}

impl World {
    pub async fn check(&mut self) -> Result<()> {
        info!("checking");
        // The checks know only the chunks of named files.
        self.user.draft = None;
        let layout = self.await_rest().await?;
        self.bed.check_nodes()?;
        Box::pin(self.check_rate_limit()).await.context("check `rates`")?;
        Box::pin(self.check_compression()).await.context("check `compression`")?;
        Box::pin(self.check_authorities()).await.context("check `authorities`")?;
        // A new client has nothing in its caches.
        let reader = self.bed.client(99, false, false).await?;
        self.user.state.tree = contents::compare(&reader, &self.user.state).await?;
        reader.shutdown().await?;
        if let Some(owned) = &self.user.state.owned {
            eventually(async || owned.compare(&self.user.admin).await).await.context("check `owners`")?;
        }
        Box::pin(self.check_history()).await?;
        Box::pin(self.check_mirror()).await.context("check `mirror`")?;
        for directory in 0..self.user.state.policies.len() {
            eventually(async || self.user.check_usage(directory).await).await?;
        }
        health::same_state(&self.bed.observer, &self.bed).await.context("check `namenodes`")?;
        self.note_background_work(&layout).await
    }

    pub async fn await_rest(&self) -> Result<Layout> {
        eventually(async || self.is_at_rest().await).await
    }

    async fn is_at_rest(&self) -> Result<Layout> {
        let admin = &self.bed.observer;
        health::is_healthy(admin).await.context("check `health`")?;
        let layout = Layout::read(admin).await?;
        for chunk in layout.0.values() {
            form::check(chunk, &self.user).with_context(|| format!("check `form` of {chunk:?}"))?;
        }
        let replicas = Replicas::list(&self.bed)?;
        replicas.match_layout(&layout, &self.user.state).context("check `disks`")?;
        replicas.serve_backups(&self.user.backups).context("check `backups`")?;
        replicas.verify().context("check `disks`")?;
        health::fsck(admin).await.context("check `fsck`")?;
        health::is_healthy(admin).await.context("check `health`")?;
        Ok(layout)
    }

    /// Counts background features by their results, because a request for them may have no effect.
    async fn note_background_work(&mut self, layout: &Layout) -> Result<()> {
        let status = self.bed.observer.admin().status_any().await?;
        let now = (status.term, status.compaction.done, status.balance.moved_chunks);
        let before =
            Some(std::mem::replace(&mut self.counted, now)).filter(|before| before.0 == now.0).unwrap_or_default();
        let on_class = layout.0.values().filter(|chunk| !form::classes(chunk, &self.user.state).is_empty());
        for (feature, count) in [
            (Feature::Erasure, layout.stripes().len()),
            (Feature::Classes, on_class.count()),
            (Feature::Compaction, now.1.saturating_sub(before.1) as usize),
            (Feature::Balancing, now.2.saturating_sub(before.2) as usize),
        ] {
            self.user.exercised.extend(vec![feature; count]);
        }
        Ok(())
    }
}

/// After everything was deleted, neither the namenodes nor the disks have a byte of data.
pub async fn nothing_is_left(bed: &Bed) -> Result<()> {
    let admin = &bed.observer;
    let is_empty = async || {
        let (status, stripes) = (admin.admin().status_any().await?, admin.admin().stripe_status().await?.counts);
        let counts = status.counts;
        ensure!(counts.files + counts.mapped_bytes + counts.chunks + status.kept_bytes == 0, "{counts:?} {stripes:?}");
        ensure!(stripes == StripeCounts::default(), "{stripes:?}");
        for disk in bed.nodes.iter().flat_map(|node| &node.disks) {
            let (replicas, leftovers) = (disk.replicas()?, disk.leftovers()?);
            ensure!(replicas.is_empty() && leftovers.is_empty(), "{replicas:?} {leftovers:?}");
        }
        health::is_healthy(admin).await?;
        health::fsck(admin).await
    };
    eventually(is_empty).await.context("check `empty`")
}
