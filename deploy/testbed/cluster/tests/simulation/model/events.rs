//! Tolerated faults and maintenance. Damage, balancing and decommissioning last until the end of the round, so they
//! overlap with the events after them.

use std::collections::BTreeSet;
use std::fs::File;
use std::os::unix::fs::FileExt;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use dfs_client::admin::{AdminState, AdminStateChange, Manage};
use dfs_cluster::Dice;
use tokio::time::{Instant, sleep};
use tracing::info;

use super::World;
use super::checks::disks::{Replica, Replicas};
use super::checks::{contents, eventually};
use super::plan::{Event, Feature, Operation, Step, feature_of};
use super::traffic::Traffic;
use super::user::Excuse;
use crate::disk::Disk;
use crate::faults::{self, Shape};

/// After an outage, calls may fail until a lease has expired and an election has ended.
const GRACE: Duration = Duration::from_secs(20);
/// The leader and the clients have learnt of a change in free space after this time.
const SPACE_DELAY: Duration = Duration::from_secs(4);
/// Long enough for two passes over the trash, and for a stalled job to be reported.
const FULL: Duration = Duration::from_secs(65);
/// Background work meets damaged replicas for this long before a scrub finds them.
const LATENT: Duration = Duration::from_secs(8);

impl World {
    pub async fn inject(&mut self, event: &Step<Event>, operations: &[Step<Operation>]) -> Result<()> {
        let mut dice = event.dice.clone();
        let victim = *dice.pick(&self.bed.datanodes());
        let node = self.bed.nodes[victim].id;
        match &event.kind {
            Event::Outages(outages) => return self.outages(outages, operations, &mut dice).await,
            Event::FillDisks => return self.fill_disks(operations, &mut dice).await,
            Event::Unbalance => {
                self.bed.nodes[victim].disks.iter().try_for_each(|disk| disk.crowd(10))?;
                self.crowded = Some(victim);
            }
            Event::Decommission => {
                self.bed.observer.admin().change_admin_state(node, AdminStateChange::Decommission, false).await?;
                self.decommissioning = Some(node);
            }
            Event::Wipe => self.wipe(victim).await?,
            Event::DetachDisk { returns } => self.detach_disk(victim, *returns, &mut dice).await?,
            Event::FlipBits => {
                for replica in Replicas::list(&self.bed)?.0.iter().filter(|replica| replica.node == node) {
                    self.flip_bit(replica, &mut dice)?;
                }
            }
        }
        info!("  on datanode {node}");
        self.user.perform_all(operations).await
    }

    pub async fn finish_events(&mut self) -> Result<()> {
        self.return_or_retire_disk().await?;
        let admin = self.bed.observer.admin();
        if let Some(node) = self.decommissioning.take() {
            let is_done = async || {
                let status = admin.status_any().await?;
                let found = status.datanodes.iter().find(|found| found.node == node).context("it is not listed")?;
                ensure!(
                    matches!(found.admin_state, AdminState::Decommissioned { .. }),
                    "{found:?} {:?}",
                    status.repair
                );
                Ok(())
            };
            eventually(is_done).await.context("check `decommissioning`")?;
            admin.change_admin_state(node, AdminStateChange::Recommission, false).await?;
            self.user.exercised.push(Feature::Decommissioning);
        }
        if let Some(index) = self.crowded.take() {
            sleep(SPACE_DELAY).await;
            self.bed.nodes[index].disks.iter().try_for_each(Disk::relieve)?;
        }
        if std::mem::take(&mut self.needs_scrub) {
            sleep(LATENT).await;
            admin.scrub(Vec::new()).await?;
        }
        Ok(())
    }

    async fn outages(
        &mut self,
        outages: &[(Shape, Duration)],
        operations: &[Step<Operation>],
        dice: &mut Dice,
    ) -> Result<()> {
        let traffic = Traffic::start(&self.bed, &self.features, dice.throw()).await?;
        self.user.excuse = if outages.is_empty() { Excuse::None } else { Excuse::Outage };
        let mut shares = operations.chunks(operations.len().div_ceil(outages.len().max(1)));
        for (shape, hold) in outages {
            let delay = Duration::from_millis(dice.between(200, 3000));
            let fault = async {
                sleep(delay).await;
                info!("{shape:?} for {hold:?}");
                faults::inflict(&mut self.bed, *shape, *hold, dice).await;
                info!("{shape:?} has ended");
            };
            let work = async {
                // The fault strikes during the first operations.
                sleep(delay - delay / 100).await;
                self.user.perform_all(shares.next().unwrap_or_default()).await
            };
            tokio::join!(fault, work).1?;
            self.user.exercised.push(feature_of(*shape));
        }
        if !outages.is_empty() {
            sleep(GRACE).await;
        }
        self.end_excuse().await?;
        for share in shares {
            self.user.perform_all(share).await?;
        }
        traffic.finish(&self.bed, &mut self.user).await
    }

    /// A client may report the loss of a failed operation's data once more.
    async fn end_excuse(&mut self) -> Result<()> {
        for client in &self.user.clients {
            if let Err(error) = client.store_all().await {
                ensure!(self.user.has_failed, "no operation failed, but a client reports: {error}");
            }
        }
        // Its session may have expired.
        self.user.draft = None;
        self.user.has_failed = false;
        self.user.excuse = Excuse::None;
        Ok(())
    }

    async fn fill_disks(&mut self, operations: &[Step<Operation>], dice: &mut Dice) -> Result<()> {
        let (percent, end) = (*dice.pick(&[88, 100]), Instant::now() + FULL);
        info!("  to {percent} %");
        self.disks().try_for_each(|disk| disk.crowd(percent))?;
        self.user.excuse = Excuse::FullDisks;
        for operation in operations {
            self.allow_early_purges().await?;
            self.user.perform(operation).await?;
        }
        self.allow_early_purges().await?;
        tokio::time::sleep_until(end).await;
        contents::compare_trash(&self.bed.observer, &self.user.state).await.context("check `trash`")?;
        eventually(async || self.stalls_are_explained().await).await.context("check `stalls`")?;
        self.disks().try_for_each(Disk::relieve)?;
        sleep(SPACE_DELAY).await;
        self.user.exercised.push(Feature::FullDisks);
        self.end_excuse().await
    }

    /// While space is short, the leader may purge a file from the trash unless backups hold all its chunks.
    async fn allow_early_purges(&mut self) -> Result<()> {
        let layout = self.user.layout().await?;
        let mut held: BTreeSet<_> = self.user.backups.iter().flat_map(|backup| &backup.chunks).copied().collect();
        // Compaction may yet move the data of a mostly dead chunk into one that no backup holds.
        held.retain(|id| layout.0.get(id).is_some_and(|chunk| !chunk.is_mostly_dead()));
        let chunks = layout.chunks_by_file();
        for (file, entry) in &mut self.user.state.trash {
            if !chunks.get(file).is_some_and(|chunks| chunks.is_subset(&held)) {
                entry.expires = Instant::now();
            }
        }
        Ok(())
    }

    /// Background work has either finished, or the status says why not.
    async fn stalls_are_explained(&self) -> Result<()> {
        let (status, stripes) =
            (self.bed.observer.admin().status_any().await?, self.bed.observer.admin().stripe_status().await?);
        let (waits, counts) = (&status.repair.waits, stripes.counts);
        ensure!(status.chunks.under_replicated == 0 || !waits.is_empty(), "repair: {:?}", status.chunks);
        let names_stripes = waits.iter().any(|(reason, _)| reason.contains("stripes"));
        ensure!(counts.dissolving + counts.outdated == 0 || names_stripes, "conversion: {stripes:?} {waits:?}");
        ensure!(
            counts.due_chunks + counts.encoding == 0 || stripes.blocked.is_some(),
            "encoding: {stripes:?} {waits:?}"
        );
        Ok(())
    }

    /// Replaces all disks of a datanode with empty ones.
    async fn wipe(&mut self, index: usize) -> Result<()> {
        self.bed.stop_node(index).await;
        self.bed.nodes[index].disks.iter().try_for_each(Disk::wipe)?;
        self.bed.start_node(index);
        let node = &self.bed.nodes[index];
        for disk in &node.disks {
            let request = Manage::ReplaceVolume { path: disk.volume().display().to_string() };
            eventually(async || Ok(self.bed.observer.admin().manage(node.data_address(), request.clone()).await?))
                .await?;
        }
        sleep(SPACE_DELAY).await;
        self.user.exercised.push(Feature::Wipes);
        Ok(())
    }

    /// Damages the data of a sealed replica. The datanode may delete the file at any time.
    pub fn flip_bit(&mut self, replica: &Replica, dice: &mut Dice) -> Result<()> {
        // From datanode/FORMAT.md.
        const DATA_START: u64 = 1_052_672;
        let len = dfs_datanode::verify_file(&replica.path).map_or(0, |report| report.header.len);
        let (Ok(file), 1..) = (File::options().read(true).write(true).open(&replica.path), len) else { return Ok(()) };
        let data = super::compression::stored_range(&file)?.unwrap_or(DATA_START..DATA_START + u64::from(len));
        let (at, mut byte) = (dice.between(data.start, data.end - 1), [0]);
        file.read_exact_at(&mut byte, at)?;
        file.write_all_at(&[byte[0] ^ (1 << dice.between(0, 7))], at)?;
        info!("  flipped a bit of chunk={} on datanode {}", replica.chunk, replica.node);
        self.needs_scrub = true;
        self.user.exercised.push(Feature::BitFlips);
        Ok(())
    }

    /// Also waits until the leader knows every datanode and its classes.
    pub async fn label_disks(&self) -> Result<()> {
        let admin = self.bed.observer.admin();
        eventually(async || {
            for node in &self.bed.nodes {
                for disk in &node.disks {
                    let (path, class) = (disk.volume().display().to_string(), disk.class.parse().ok());
                    admin.manage(node.data_address(), Manage::LabelVolume { path, class }).await?;
                }
            }
            let labels = admin.volume_labels().await?;
            let mut nodes = self.bed.nodes.iter();
            ensure!(nodes.all(|node| labels.get(&node.id).map_or(0, Vec::len) == node.disks.len()), "{labels:?}");
            Ok(())
        })
        .await
    }

    fn disks(&self) -> impl Iterator<Item = &Disk> {
        self.bed.nodes.iter().flat_map(|node| &node.disks)
    }
}
