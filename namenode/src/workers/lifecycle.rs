//! Spreads quotas and policies over existing trees, and applies policies to the chunks that are due for a review.

use std::sync::Arc;
use std::time::Duration;

use dfs_meta::Command;
use dfs_meta::machine::domain::{DomainCommand, WALK_MAX};
use dfs_meta::machine::lifecycle::{self, Batch};
use dfs_meta::state::rows;
use dfs_proto::{InodeId, WireError};

use super::driver::{RunsOn, Step, Worker};
use crate::namenode::Namenode;

/// A search for due reviews starts this long before the previous one ended, so that it need not skip every deleted row.
const OVERLAP_S: u64 = 5;

/// Every so often a search starts at the beginning, in case a delayed command has scheduled an earlier review.
const RESTART_S: u64 = 60;

/// Where the searches in the two queues continue.
#[derive(Default)]
pub struct Lifecycle {
    walk: InodeId,
    review_s: u64,
    restarted_s: u64,
}

impl Worker for Lifecycle {
    const INTERVAL: Duration = Duration::from_millis(250);
    const RUNS_ON: RunsOn = RunsOn::LeaderOutsideSafeMode;
    const FAILURE: &'static str = "cannot apply quotas and policies";

    async fn step(&mut self, namenode: &Arc<Namenode>) -> Result<Step, WireError> {
        if namenode.read(rows::quota_domains)?.is_none() {
            return Ok(Step::Idle);
        }
        let walked = walk(namenode, &mut self.walk).await?;
        let now_s = lifecycle::seconds(namenode.consensus.now());
        if now_s.abs_diff(self.restarted_s) >= RESTART_S {
            (self.review_s, self.restarted_s) = (0, now_s);
        }
        let from_s = self.review_s;
        let batch = namenode.read_long(move |view| lifecycle::review(view, from_s, now_s)).await?;
        let more_from_s = batch.more_from_s;
        propose(namenode, batch).await?;
        self.review_s = more_from_s.unwrap_or(now_s.saturating_sub(OVERLAP_S));
        Ok(if walked || more_from_s.is_some() { Step::Busy } else { Step::Idle })
    }
}

/// Continues the next walks. They take turns, because one may be waiting for another.
async fn walk(namenode: &Arc<Namenode>, cursor: &mut InodeId) -> Result<bool, WireError> {
    let from = std::mem::take(cursor);
    if namenode.read(rows::quota_domains)?.is_none_or(|row| row.walks == 0) {
        return Ok(false);
    }
    let inodes = namenode
        .read_long(move |view| {
            let mut inodes = Vec::new();
            rows::walks_from(view, from, &mut |inode| {
                inodes.push(inode);
                Ok(inodes.len() < WALK_MAX / 4)
            })?;
            Ok(inodes)
        })
        .await?;
    let Some(first) = inodes.first() else { return Ok(from != InodeId::default()) };
    *cursor = InodeId(first.0 + 1);
    namenode.propose(Command::Domain(DomainCommand::Walk { inodes })).await.map(|_| true)
}

async fn propose(namenode: &Namenode, batch: Batch) -> Result<(), WireError> {
    for (scheme, chunks) in batch.schemes {
        namenode.propose(Command::SetCoding { chunks, scheme }).await?;
    }
    for (class, chunks) in batch.classes {
        namenode.propose(Command::SetClass { chunks, class }).await?;
    }
    if !batch.reviewed.is_empty() {
        namenode.propose(Command::Domain(DomainCommand::Reviewed(batch.reviewed))).await?;
    }
    Ok(())
}
