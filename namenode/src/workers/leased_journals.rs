//! Revokes the journal of a leased file when its gateway does not answer a recall, so that readers and the recovery of the
//! lease need not wait for the end of the gateway's session.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use dfs_meta::Command;
use dfs_meta::machine::ops::journal::leased_journal;
use dfs_proto::{ChunkId, InodeId, WireError};
use tokio::time::Instant;
use tracing::info;

use super::driver::{RunsOn, Step, Worker};
use crate::namenode::Namenode;

/// A running gateway answers each recall at once, even if its commit has to wait for a datanode.
const SILENCE: Duration = Duration::from_millis(1500);

/// A gateway without a watch stream may still be looking for a new leader.
const CONNECTING: Duration = Duration::from_secs(8);

/// The recalled journals, each with the time of its first recall.
#[derive(Default)]
pub struct Revoke(BTreeMap<(InodeId, ChunkId), Instant>);

impl Worker for Revoke {
    const INTERVAL: Duration = Duration::from_millis(250);
    const RUNS_ON: RunsOn = RunsOn::Leader;
    const FAILURE: &'static str = "cannot revoke the journal of a leased file";

    async fn step(&mut self, namenode: &Arc<Namenode>) -> Result<Step, WireError> {
        for journal in namenode.recalls.take_leased() {
            self.0.entry(journal).or_insert_with(Instant::now);
        }
        for ((inode, chunk), since) in self.0.clone() {
            let Some(journal) =
                namenode.read(|view| leased_journal(view, inode))?.filter(|row| row.chunk == Some(chunk))
            else {
                self.0.remove(&(inode, chunk));
                continue;
            };
            if is_overdue(since.elapsed(), namenode.cache_registry.silence(journal.session)) {
                namenode.propose(Command::RevokeJournal { inode, chunk }).await?;
                info!(%inode, %chunk, session = %journal.session, "revoked a journal: its gateway does not answer");
            } else {
                namenode.cache_registry.recall(journal.session, &[inode], 0);
            }
        }
        Ok(Step::Idle)
    }
}

fn is_overdue(recalled_for: Duration, silence: Option<Duration>) -> bool {
    silence.map_or(recalled_for >= CONNECTING, |silence| silence.min(recalled_for) >= SILENCE)
}
