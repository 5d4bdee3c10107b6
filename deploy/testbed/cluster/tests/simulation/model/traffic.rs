//! Concurrent clients that run during outages. They work beside the model's directories, and check their own histories.

mod appending;
mod delegating;
mod flushing;
mod locking;
mod project;
mod work;

use std::time::Duration;

use anyhow::{Result, ensure};
use dfs_client::InodeId;
use dfs_cluster::Verdict;
use tokio::time::sleep;
use tracing::info;

use super::plan::Feature;
use super::state::{DIRECTORIES, top};
use super::user::User;
use crate::bed::Bed;
use crate::sharing::registers::Registers;
use appending::Appending;
use delegating::Counting;
use flushing::Flushing;
use project::Project;
use work::Work;

/// For this long after the cluster has recovered, the clients continue and no call may fail.
const CALM: Duration = Duration::from_secs(8);

pub struct Traffic {
    contention: Option<Work>,
    delegations: Option<(Counting, Appending)>,
    project: Option<Project>,
    cells: Option<Registers>,
    flushing: Option<Flushing>,
}

impl Traffic {
    pub async fn start(bed: &Bed, features: &[Feature], seed: u64) -> Result<Traffic> {
        let mut traffic = Traffic { contention: None, delegations: None, project: None, cells: None, flushing: None };
        if features.contains(&Feature::Contention) {
            traffic.contention = Some(Work::start(bed, seed).await?);
            traffic.cells = Some(Registers::start(bed, seed, Duration::from_secs(1), true).await?);
        }
        if features.contains(&Feature::Delegations) {
            traffic.flushing = Some(Flushing::start(bed, seed).await?);
            traffic.project = Some(Project::start(bed, seed, features.contains(&Feature::Quotas)).await?);
            traffic.delegations = Some((Counting::start(bed, seed).await?, Appending::start(bed, seed).await?));
        }
        Ok(traffic)
    }

    /// Call it when the cluster has recovered.
    pub async fn finish(self, bed: &Bed, user: &mut User) -> Result<()> {
        self.contention.iter().for_each(Work::expect_no_error);
        self.project.iter().for_each(Project::expect_no_error);
        if let Some((counting, appending)) = &self.delegations {
            counting.expect_no_error();
            appending.expect_no_error();
        }
        if self.contention.is_some() || self.delegations.is_some() {
            sleep(CALM).await;
        }
        if let Some(cells) = self.cells {
            let (calls, violations) = cells.finish().await?;
            info!("calls on a shared open file: {calls}");
            ensure!(violations.is_empty(), "check `histories`: {}", violations.join("; "));
        }
        let mut verdict = Verdict::default();
        if let Some(flushing) = self.flushing {
            flushing.finish(bed, &mut verdict).await?;
        }
        if let Some(project) = self.project {
            project.finish(bed, &mut verdict).await?;
        }
        if let Some((counting, appending)) = self.delegations {
            let local = [counting.finish(bed, &mut verdict).await?, appending.finish(bed, &mut verdict).await?];
            info!("renames and appends under a delegation: {local:?}");
            user.exercised.extend((!local.contains(&0)).then_some(Feature::Delegations));
        }
        if let Some(work) = self.contention {
            let report = work.finish().await?;
            report.errors.iter().for_each(|error| info!("  failed: {error}"));
            report.check(&mut verdict);
            report.check_files(&bed.observer, &mut verdict).await;
            user.exercised.push(Feature::Contention);
        }
        for client in &bed.clients {
            // A client reports the loss of unsynced changes once more, and would otherwise do so when it shuts down.
            if client.dfs.store_all().await.is_err() {
                client.dfs.store_all().await?;
            }
        }
        let violations: Vec<_> = verdict.violations.iter().take(10).map(ToString::to_string).collect();
        ensure!(violations.is_empty(), "check `histories`: {}", violations.join("; "));
        let is_modelled = |name: &str| {
            [".trash", "owned", super::groups::JUNCTION, &super::csi::HOME[1..]].contains(&name)
                || (0..DIRECTORIES).any(|number| top(number)[1..] == *name)
        };
        user.delete_in(InodeId::ROOT, |name| !is_modelled(name)).await
    }
}
