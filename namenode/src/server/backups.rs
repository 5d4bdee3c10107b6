//! Requests about backups: the leader pins the chunks, and serves the rows of one moment.

use std::collections::BTreeMap;
use std::sync::Arc;

use dfs_meta::inspect::query::full_backup;
use dfs_meta::machine::backup::{self, BackupCommand, full};
use dfs_meta::state::rows;
use dfs_meta::{Command, Fault, View};
use dfs_proto::msg::backup::{BackupManifest, BackupReply, BackupRequest};
use dfs_proto::msg::group::NamenodeAddr;
use dfs_proto::{ClusterId, ErrorKind, NodeId, WireError};
use dfs_rpc::SendStream;
use tracing::info;

use super::{safe_mode, scans, snapshots};
use crate::config::Config;
use crate::leader::{Recall, export_page};
use crate::namenode::Namenode;
use crate::raft::{self, Member};
use crate::store::state::mark_and_hash;

pub async fn answer(
    namenode: &Arc<Namenode>,
    peer: NodeId,
    caller: &mut SendStream,
    request: BackupRequest,
) -> Result<BackupReply, WireError> {
    namenode.leading()?;
    match request {
        BackupRequest::Begin { name, location } => {
            return begin(namenode, name, location).await.map(|manifest| BackupReply::Begun(Box::new(manifest)));
        }
        BackupRequest::Page { name, from } => {
            let found = namenode.consensus.exports.rows(&name)?.read(move |view| export_page(view, &from)).await?;
            let (page, next) = found.ok_or_else(|| WireError::new(ErrorKind::Malformed, "there is no such page"))?;
            return Ok(BackupReply::Page { page, next });
        }
        BackupRequest::List => {
            let slot = scans::slot(&namenode.process.scanning);
            return scans::run(namenode, caller, slot, |_, view| backup::list(view)).await.map(BackupReply::List);
        }
        BackupRequest::Locate { name, chunk } => {
            namenode.read_barrier().await?;
            let (now, nodes) = (namenode.consensus.now(), |node| namenode.liveness(node));
            let found = namenode.read(|view| full_backup::locate_chunk(view, &name, chunk, peer, now, &nodes))?;
            return found.map(BackupReply::Located);
        }
        BackupRequest::RecordRun { name, complete } => {
            namenode.propose(Command::Backup(BackupCommand::RecordRun { name, complete })).await?;
            return Ok(BackupReply::Runs(namenode.read(full::runs)?.into_iter().map(|run| run.name).collect()));
        }
        BackupRequest::SafeMode => {
            let state = safe_mode::status(namenode)?;
            if state.as_ref().is_some_and(|state| state.unreported.is_empty()) {
                safe_mode::remove_incomplete_backups(namenode).await?;
            }
            return Ok(BackupReply::SafeMode(state));
        }
        BackupRequest::Finish { name } => finish(namenode, &name).await?,
        BackupRequest::Remove { name } => {
            safe_mode::require_off(namenode)?;
            namenode
                .propose(Command::Backup(BackupCommand::Unpin { name: name.clone(), only_incomplete: false }))
                .await?;
            namenode.consensus.exports.end(&name);
            info!(target: "audit", ?name, "backup removed");
        }
        BackupRequest::LeaveSafeMode => {
            safe_mode::remove_incomplete_backups(namenode).await?;
            namenode.propose(Command::Backup(BackupCommand::LeaveSafeMode)).await?;
            info!(target: "audit", "safe mode ended");
            namenode.repair_wanted.notify_one();
        }
    }
    namenode.backups_changed.notify_one();
    Ok(BackupReply::Done)
}

pub async fn begin(namenode: &Arc<Namenode>, name: String, location: String) -> Result<BackupManifest, WireError> {
    safe_mode::require_off(namenode)?;
    let another = || WireError::new(ErrorKind::Unavailable, "a snapshot or another backup is being taken");
    // No journal begins until this is dropped.
    let taking = namenode.snapshots.begin().ok_or_else(another)?;
    require_unused(namenode, &name, &location)?;
    let late = snapshots::flush(namenode, &taking).await?;
    let mut recall = Recall::new(namenode);
    loop {
        match recall.shared(snapshots::journals).await {
            Ok(false) => {}
            // The manifest counts the journals that are left.
            Err(error) if error.kind != ErrorKind::Timeout => return Err(error),
            _ => break,
        }
    }
    pin(namenode, name, location, late).await
}

fn require_unused(namenode: &Namenode, name: &str, location: &str) -> Result<(), WireError> {
    // A client that repeats its request sends the same location.
    if namenode.read(rows::backups)?.pin(name).is_some_and(|pin| pin.location != location) {
        return Err(WireError::new(ErrorKind::Exists, format!("backup `{name}` already exists")));
    }
    Ok(())
}

/// Pins the chunks and freezes the rows, after a flush that missed `late` clients.
pub async fn pin(namenode: &Namenode, name: String, location: String, late: u32) -> Result<BackupManifest, WireError> {
    require_unused(namenode, &name, &location)?;
    namenode.consensus.exports.end_finished(&namenode.state).map_err(|fault| namenode.faulted(&fault))?;
    namenode.consensus.exports.reserve(&name)?;
    let begun = async {
        namenode.propose(Command::Backup(BackupCommand::Pin { name: name.clone(), location })).await?;
        let frozen = namenode.consensus.exports.rows(&name)?;
        let (config, cluster, pinned) = (namenode.process.config.clone(), namenode.cluster, name.clone());
        let manifest = frozen.read(move |view| manifest(view, &config, cluster, pinned, late)).await?;
        manifest.ok_or_else(|| WireError::new(ErrorKind::Stale, "the backup was removed while it began"))
    };
    begun.await.inspect_err(|_| namenode.consensus.exports.end(&name))
}

/// `None` if the view lacks the backup's pin.
fn manifest(
    view: &dyn View,
    config: &Config,
    cluster: ClusterId,
    name: String,
    late: u32,
) -> Result<Option<BackupManifest>, Fault> {
    let Some(taken) = rows::backups(view)?.pin(&name).map(|pin| pin.taken) else { return Ok(None) };
    let (mark, hash) = mark_and_hash(view)?;
    let (term, log_index, voters) = raft::position(mark).map_err(|error| Fault(error.to_string()))?;
    let counts = rows::totals(view)?.counts;
    Ok(Some(BackupManifest {
        name,
        cluster,
        taken,
        log_index,
        term,
        namenodes: addresses(config, voters),
        files: counts.files,
        directories: counts.directories,
        state_hash: hash.to_bytes(),
        late: late + rows::journals(view)?.len() as u32,
    }))
}

/// A membership from an early version has no Raft addresses; the configuration has them.
fn addresses(config: &Config, voters: BTreeMap<u64, Member>) -> Vec<NamenodeAddr> {
    let address = |(id, member): (u64, Member)| {
        let Member { addr, name, raft_addr } = if member.raft_addr.is_some() { member } else { config.peer(id)? };
        Some(NamenodeAddr { node: NodeId(id), name, addr, raft_addr: raft_addr? })
    };
    voters.into_iter().filter_map(address).collect()
}

async fn finish(namenode: &Namenode, name: &str) -> Result<(), WireError> {
    namenode.read_barrier().await?;
    // The reply to an earlier attempt may have been lost.
    if namenode.read(rows::backups)?.pin(name).is_none_or(|pin| pin.next_chunk.is_none()) {
        let next_chunk = namenode.consensus.exports.rows(name)?.read(rows::totals).await?.next_chunk;
        namenode.propose(Command::Backup(BackupCommand::Complete { name: name.to_owned(), next_chunk })).await?;
        info!(target: "audit", ?name, "backup completed");
    }
    namenode.consensus.exports.end(name);
    Ok(())
}
