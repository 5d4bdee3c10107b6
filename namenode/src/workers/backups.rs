//! Removes the pins of abandoned backups, and deletes the chunks that no backup needs any more.

use std::sync::Arc;
use std::time::Duration;

use dfs_meta::machine::backup::{self, BackupCommand};
use dfs_meta::state::rows::{self, BackupsRow};
use dfs_meta::{Command, View};
use dfs_proto::{ChunkId, WireError};
use tokio_util::sync::CancellationToken;
use tracing::info;

use super::driver::rest;
use crate::namenode::Namenode;

/// How soon a new leader continues the work of the last one.
const TICK: Duration = Duration::from_secs(10);

pub async fn run(namenode: Arc<Namenode>, shutdown: CancellationToken) {
    // The pins at the start of the last complete sweep. Chunks become releasable only when the pins change.
    let mut swept = BackupsRow::default();
    while rest(TICK, Some(&namenode.backups_changed), &shutdown).await {
        if let Err(fault) = namenode.consensus.exports.end_finished(&namenode.state) {
            namenode.faulted(&fault);
        }
        if namenode.leading().is_err() {
            continue;
        }
        if let Some(Err(error)) = shutdown.run_until_cancelled(step(&namenode, &mut swept)).await {
            super::log_retry("cannot release the chunks of removed backups", &error);
        }
    }
}

async fn step(namenode: &Arc<Namenode>, swept: &mut BackupsRow) -> Result<(), WireError> {
    namenode.consensus.exports.end_idle();
    for pin in namenode.read(rows::backups)?.pins {
        if pin.next_chunk.is_none() && !namenode.consensus.exports.contains(&pin.name) {
            info!(name = ?pin.name, "removing the pin of an abandoned backup");
            namenode.propose(Command::Backup(BackupCommand::Unpin { name: pin.name, only_incomplete: true })).await?;
        }
    }
    let pins = namenode.read(rows::backups)?;
    release(namenode, backup::first_releasable(swept, &pins)).await?;
    *swept = pins;
    Ok(())
}

/// Deletes the retained chunks from `next` on that no backup needs.
pub(crate) async fn release(namenode: &Arc<Namenode>, mut next: Option<ChunkId>) -> Result<(), WireError> {
    while let Some(first) = next {
        let chunks;
        (chunks, next) = namenode.read_long(move |view: &dyn View| backup::releasable(view, first)).await?;
        if !chunks.is_empty() {
            namenode.propose(Command::Backup(BackupCommand::Release { chunks })).await?;
        }
    }
    Ok(())
}
