//! Safe mode: after a restore, the leader finds the replicas again and changes nothing on the datanodes.

use std::sync::Arc;

use dfs_meta::Command;
use dfs_meta::machine::backup::{self, BackupCommand, Finding, counter};
use dfs_meta::machine::effects::Effects;
use dfs_meta::state::rows::{self, ChunkRow};
use dfs_planner::reconcile;
use dfs_proto::msg::backup::{FULL_BACKUP_MARK, KnownBackup, SafeMode};
use dfs_proto::msg::calls::ServiceReply;
use dfs_proto::msg::meta::Query;
use dfs_proto::msg::node::ReplicaReport;
use dfs_proto::{ChunkId, NodeId, WireError, refusals};
use futures::{StreamExt, TryStreamExt};
use tracing::warn;

use super::datanode::ask_to_verify;
use crate::namenode::Namenode;

/// Corrections of one report that are proposed at a time, so that they share log entries.
const CORRECTIONS: usize = 64;

/// Retained chunks that one read examines.
const RETAINED_PAGE: usize = 4096;

pub fn status(namenode: &Namenode) -> Result<Option<SafeMode>, WireError> {
    let Some(row) = namenode.read(rows::safe_mode)? else { return Ok(None) };
    let mut unreported = namenode.read(|view| namenode.datanodes(view))?;
    unreported.retain(|node| !namenode.term.reports.has_reported(*node));
    Ok(Some(SafeMode { backup: row.backup, taken: row.taken, unreported }))
}

/// Tells the datanodes which backup is the newest, and learns it from them in safe mode.
pub async fn newest_backup(namenode: &Namenode, reported: Option<KnownBackup>) -> Result<ServiceReply, WireError> {
    namenode.confirm_leading().await?;
    let (backups, safe_mode) = (namenode.read(rows::backups)?, namenode.read(rows::safe_mode)?);
    let backup = if let Some(state) = &safe_mode {
        // A quorum recovery and a full restore leave no pin of their own.
        let next_chunk = backups.pins.iter().find(|pin| pin.name == state.backup).and_then(|pin| pin.next_chunk);
        let is_outdated = next_chunk.map_or(Ok(false), |next_chunk| replicas_show_restore(namenode, next_chunk))?;
        let mut newest = namenode.term.newer_backup.lock();
        let is_full_restore = state.backup.contains(FULL_BACKUP_MARK);
        let newer = reported.and_then(|known| counter::lacking(backups.last, is_full_restore, known));
        *newest = newest.take().into_iter().chain(newer).max_by_key(|known| known.number);
        if is_outdated { Some(counter::full_restore(0)) } else { newest.clone() }
    } else {
        let pin = backups.pins.into_iter().rfind(rows::Pin::is_complete);
        pin.map(|pin| KnownBackup { number: pin.number, name: pin.name, location: pin.location })
            .or_else(|| counter::without_backups(backups.last))
    };
    Ok(ServiceReply::NewestBackup { backup, in_safe_mode: safe_mode.is_some() })
}

fn replicas_show_restore(namenode: &Namenode, next_chunk: ChunkId) -> Result<bool, WireError> {
    let traces = *namenode.term.traces.lock();
    namenode.read(|view| traces.show_later_restore(view, next_chunk, &|chunk, node| has_replica(namenode, chunk, node)))
}

/// For a replica that the chunk's row counts.
fn has_replica(namenode: &Namenode, chunk: ChunkId, node: NodeId) -> bool {
    namenode.term.reports.has_reported(node) && !namenode.term.repair_state.is_bad(chunk, node)
}

/// Notes the open replicas of a heartbeat, which no digest covers.
pub fn record_open(namenode: &Namenode, open: &[ReplicaReport]) -> Result<(), WireError> {
    for replica in open {
        let row = namenode.read(|view| rows::chunk(view, replica.chunk))?;
        namenode.term.traces.lock().note(row.as_ref(), replica);
    }
    Ok(())
}

/// Removes the backups before the restored one that need a chunk which no datanode has reported. The lost cluster may
/// have removed them, and their chunks must not count as missing then.
pub async fn remove_incomplete_backups(namenode: &Arc<Namenode>) -> Result<(), WireError> {
    let Some(state) = namenode.read(rows::safe_mode)? else { return Ok(()) };
    let mut older = namenode.read(rows::backups)?.pins;
    let Some(restored) = older.iter().position(|pin| pin.name == state.backup) else { return Ok(()) };
    older.truncate(restored);
    let (term, mut incomplete, mut next) = (namenode.leading()?, Vec::new(), Some(ChunkId(0)));
    while let Some(first) = next.filter(|_| !older.is_empty()) {
        let page = namenode.read_long(move |view| {
            let retained = rows::retained_from(view, first, RETAINED_PAGE)?.into_iter();
            retained.map(|(chunk, row)| Ok((chunk, row.last_pin, rows::chunk(view, chunk)?))).collect()
        });
        let page: Vec<(ChunkId, u64, Option<ChunkRow>)> = page.await?;
        next = page.last().map(|(chunk, ..)| ChunkId(chunk.0 + 1));
        for (chunk, last_pin, row) in page {
            let has_it = |node: &NodeId| has_replica(namenode, chunk, *node);
            if row.is_some_and(|row| row.live_bytes == 0 && !row.is_written_off() && !row.replicas.iter().any(has_it)) {
                incomplete.extend(older.extract_if(.., |pin| pin.number <= last_pin && Some(chunk) < pin.next_chunk));
            }
        }
    }
    // An election discards the reports.
    if incomplete.is_empty() || namenode.leading()? != term {
        return Ok(());
    }
    for pin in incomplete {
        warn!(name = ?pin.name, "removing an older backup, because the datanodes no longer have all its data");
        namenode.propose(Command::Backup(BackupCommand::Unpin { name: pin.name, only_incomplete: false })).await?;
    }
    crate::workers::backups::release(namenode, Some(ChunkId(0))).await
}

pub fn require_off(namenode: &Namenode) -> Result<(), WireError> {
    if namenode.in_safe_mode() { Err(refusals::safe_mode()) } else { Ok(()) }
}

/// Refuses, in safe mode, every operation that a reader does not need.
pub fn check(namenode: &Namenode, effects: &Effects<'_>) -> Result<(), WireError> {
    if effects.is_for_readers { Ok(()) } else { require_off(namenode) }
}

/// Refuses, in safe mode, to open a file for writing. Buffered writes would otherwise fail only at `close`.
pub fn check_query(namenode: &Namenode, query: &Query) -> Result<(), WireError> {
    if opens_for_writing(query) { require_off(namenode) } else { Ok(()) }
}

fn opens_for_writing(query: &Query) -> bool {
    matches!(query, Query::Open { write: true, .. })
}

/// Makes the rows count exactly those replicas of one shard that the datanode has. Nothing is written in safe mode, so
/// a report cannot be out of date. `report` is sorted.
pub async fn reconcile(
    namenode: &Arc<Namenode>,
    node: NodeId,
    shard: u16,
    report: Vec<ReplicaReport>,
) -> Result<(), WireError> {
    let differences = namenode.read_long_with(move |leader, view| {
        let reported: Vec<ChunkId> = report.iter().map(|replica| replica.chunk).collect();
        let missing = reconcile::missing(view, node, usize::from(shard), &reported)?;
        let mut found: Vec<_> = missing.into_iter().map(|(chunk, row)| (chunk, row, None)).collect();
        for replica in report {
            let row = rows::chunk(view, replica.chunk)?;
            leader.term.traces.lock().note(row.as_ref(), &replica);
            found.extend(row.map(|row| (replica.chunk, row, Some(replica))));
        }
        Ok(found)
    });
    let correct = |(chunk, row, replica)| correct(namenode, node, chunk, row, replica);
    let corrections: Vec<_> = differences.await?.into_iter().map(correct).collect();
    futures::stream::iter(corrections).buffer_unordered(CORRECTIONS).try_collect::<Vec<()>>().await?;
    namenode.term.reports.judged(node, shard);
    namenode.repair_wanted.notify_one();
    Ok(())
}

/// `replica` is `None` if the row counts a replica that the datanode does not have.
async fn correct(
    namenode: &Namenode,
    node: NodeId,
    chunk: ChunkId,
    row: ChunkRow,
    replica: Option<ReplicaReport>,
) -> Result<(), WireError> {
    let ChunkRow { epoch, len, .. } = row;
    let command = match replica.map(|replica| (backup::judge(&row, node, &replica), replica)) {
        Some((Finding::Nothing, replica)) => {
            // Other replicas that return are verified once they are sealed, but safe mode seals none.
            if !replica.sealed && replica.len >= len && namenode.term.repair_state.is_bad(chunk, node) {
                ask_to_verify(namenode, vec![(node, chunk, epoch)]);
            }
            return Ok(());
        }
        Some((Finding::Adopt, _)) => Command::AddReplica { chunk, epoch, len, node },
        Some((Finding::Shortened, ReplicaReport { epoch, len, .. })) => {
            warn!(%chunk, len, "data lost: the chunk was truncated after the backup");
            Command::Backup(BackupCommand::Shorten { chunk, epoch, len })
        }
        // A short replica may be all that is left, so it stays in the row.
        Some((Finding::Short, _)) => {
            namenode.term.repair_state.found_bad(chunk, node, epoch, None);
            return Ok(());
        }
        None if row.replicas.len() == 1 => {
            namenode.term.repair_state.found_bad(chunk, node, epoch, None);
            return Ok(());
        }
        None => Command::DropReplica { chunk, epoch, node },
    };
    match namenode.propose(command).await {
        Err(error) if error.kind.retryable() => Err(error),
        // Another datanode's report has left this one as the last replica, which is never dropped.
        Err(_) if replica.is_none() => {
            namenode.term.repair_state.found_bad(chunk, node, epoch, None);
            Ok(())
        }
        Ok(_) if replica.is_none() => {
            namenode.term.repair_state.dropped(chunk, node);
            Ok(())
        }
        // A refusal means that the row has changed. The shard still differs, so it is reported again.
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use dfs_proto::msg::meta::Op;

    use super::*;

    #[test]
    fn a_client_can_answer_a_recall_in_safe_mode() {
        assert!(Effects::of(&Op::Return { inodes: Vec::new() }).is_for_readers);
        assert!(Effects::of(&Op::Undelegate { inodes: Vec::new() }).is_for_readers);
        assert!(!Effects::of(&Op::Reserve { count: 1 }).is_for_readers);
    }

    #[test]
    fn safe_mode_refuses_only_opens_for_writing() {
        let open = |write| Query::Open { inode: dfs_proto::InodeId::ROOT, read: true, write };
        assert!(opens_for_writing(&open(true)) && !opens_for_writing(&open(false)));
    }
}
