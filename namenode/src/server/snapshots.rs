//! Takes snapshots of the whole tree, after the clients' earlier changes have reached the rows.

use std::collections::BTreeMap;
use std::sync::Arc;

use dfs_meta::machine::history::Flush;
use dfs_meta::machine::history::mounts::{self, Buffering};
use dfs_meta::machine::junctions;
use dfs_meta::machine::ops::snapshot;
use dfs_meta::machine::pre_images::coverage;
use dfs_meta::state::rows;
use dfs_meta::state::rows::session_journals::open_journal;
use dfs_meta::{Command, Fault, View};
use dfs_proto::msg::admin::{AdminReply, SnapshotInfo, Snapshots};
use dfs_proto::{ErrorKind, InodeId, Name, SessionId, SnapshotId, WireError};
use tracing::info;

use super::transactions::instant;
use crate::leader::{Recall, Taking};
use crate::namenode::Namenode;

/// Takes a snapshot. The work continues if the client stops waiting, and its retry then finds the result.
///
/// # Errors
/// `Exists` if another snapshot has this name, `Unavailable` while another one is being taken.
pub async fn take(namenode: &Arc<Namenode>, name: Name, mark: u64) -> Result<AdminReply, WireError> {
    namenode.leading()?;
    namenode.process.reserve.admit_growth()?;
    namenode.read_barrier().await?;
    let taken = |view: &dyn View| Ok(rows::snapshot_of(view, &name, mark)?.map(|row| row.late));
    if namenode.read(taken)?.is_none() {
        let (me, name) = (namenode.clone(), name.clone());
        let done = tokio::spawn(async move {
            let command = |Flush { late, anyway }| Command::TakeSnapshot { name: name.clone(), mark, late, anyway };
            take_one(&me, me.snapshots.begin(), (Some(InodeId::ROOT), &name), command).await
        })
        .await;
        done.map_err(|error| WireError::new(ErrorKind::Internal, error.to_string()))??;
    }
    // Another client may have removed the snapshot already.
    Ok(AdminReply::SnapshotTaken { late: namenode.read(taken)?.unwrap_or(0) })
}

pub(super) fn another_is_running() -> WireError {
    WireError::new(ErrorKind::Unavailable, "another snapshot is being taken")
}

/// Flushes all clients and journals, and then proposes a command that takes a snapshot of `directory`. Without a directory,
/// the command leaves out the trees that contain junctions.
pub async fn take_one(
    namenode: &Arc<Namenode>,
    taking: Option<Taking<'_>>,
    (directory, name): (Option<InodeId>, &Name),
    command: impl Fn(Flush) -> Command,
) -> Result<(), WireError> {
    let taking = taking.ok_or_else(another_is_running)?;
    namenode.read(coverage::tags_to_reuse)?.into_iter().for_each(|tag| end_cache_streams(namenode, tag));
    let mut flushed = None;
    let late = loop {
        let junctions = directory.map_or(Ok(Vec::new()), |top| namenode.read(|view| junctions::below(view, top)))?;
        if !junctions.is_empty() {
            break Box::pin(instant::take_snapshot(namenode, &taking, (name, junctions), command)).await?;
        }
        let (late, recall) = match &mut flushed {
            Some(flushed) => flushed,
            None => flushed.insert((flush(namenode, &taking).await?, Recall::new(namenode))),
        };
        let flush = recall_journals(namenode, recall, *late).await?;
        match namenode.propose(command(flush)).await {
            // A journal had begun before, a junction has arrived, or this is the first snapshot, which changes the root.
            Err(error) if error.kind == ErrorKind::Delegated => {
                super::delegations::recall_directory(&mut Recall::new(namenode), InodeId::ROOT).await?;
            }
            outcome => break outcome.map(|_| flush.late)?,
        }
    };
    info!(target: "audit", %name, timed_out_clients = late, "snapshot taken");
    names_are_known(namenode).await
}

/// Ends the journals after a flush that missed `late` clients.
pub(super) async fn recall_journals(
    namenode: &Namenode,
    recall: &mut Recall<'_>,
    late: u32,
) -> Result<Flush, WireError> {
    loop {
        match recall.shared(|view| Ok([journals(view)?, awaiting_replay(namenode, view)?].concat())).await {
            Ok(false) => {}
            // A journal is left whose client does not answer, or is gone together with the datanodes that have its
            // synced writes.
            Err(error) if error.kind == ErrorKind::Timeout => {
                return Ok(Flush { late: late + namenode.read(journals)?.len() as u32, anyway: true });
            }
            shared => return shared.map(|_| Flush { late, anyway: false }),
        }
    }
}

/// Makes clients drop what they cache of an earlier snapshot with the same tag.
pub(super) fn forget_tag(namenode: &Namenode, number: SnapshotId) {
    if let Some(tag) = coverage::reused_tag(number) {
        end_cache_streams(namenode, tag);
    }
}

fn end_cache_streams(namenode: &Namenode, reused: SnapshotId) {
    namenode.cache_registry.break_streams_with(|inode| inode.snapshot().is_some_and(|(tag, _)| tag == reused));
}

/// Waits until no session has an outdated list of snapshots in its cache.
async fn names_are_known(namenode: &Namenode) -> Result<(), WireError> {
    let directory = namenode.read(rows::snapshots_row)?.map(|row| row.directory);
    namenode.cache_registry.settled(&[Some(InodeId::ROOT), directory].into_iter().flatten().collect::<Vec<_>>()).await;
    Ok(())
}

/// Flushes all clients for a snapshot or a backup, and returns the number of those whose changes it may lack.
pub(super) async fn flush(namenode: &Namenode, taking: &Taking<'_>) -> Result<u32, WireError> {
    Ok(taking.store_all(&namenode.cache_registry, || clients(namenode)).await?.len() as u32)
}

/// The sessions that can write, each with whether a flush waits for it even without a watch stream.
fn clients(namenode: &Namenode) -> Result<BTreeMap<SessionId, bool>, WireError> {
    namenode.read(|view| {
        let mut clients = BTreeMap::new();
        for (session, _) in rows::sessions(view)? {
            let is_required = match mounts::buffering(view, session)? {
                Buffering::Never => continue,
                Buffering::Mount | Buffering::Names => true,
                Buffering::Unknown => namenode.term.space.has_reservation(session),
            };
            clients.insert(session, is_required);
        }
        Ok(clients)
    })
}

/// The silent sessions that have a journal. It can have synced changes anywhere below the root.
fn awaiting_replay(namenode: &Namenode, view: &dyn View) -> Result<Vec<(InodeId, SessionId)>, Fault> {
    let mut found = Vec::new();
    for session in namenode.sessions.silent(tokio::time::Instant::now()) {
        found.extend(open_journal(view, session)?.map(|_| (InodeId::ROOT, session)));
    }
    Ok(found)
}

/// The files that have a journal, each with the journal's session.
pub(super) fn journals(view: &dyn View) -> Result<Vec<(InodeId, SessionId)>, Fault> {
    Ok(rows::journals(view)?.into_iter().map(|(inode, row)| (inode, row.session)).collect())
}

/// Removes a snapshot. The data that only it uses is freed a little later.
pub async fn remove(namenode: &Namenode, name: Name) -> Result<AdminReply, WireError> {
    namenode.leading()?;
    namenode.propose(Command::RemoveSnapshot { name: name.clone() }).await?;
    names_are_known(namenode).await?;
    info!(target: "audit", %name, "snapshot removed");
    namenode.sweep_wanted.notify_one();
    Ok(AdminReply::Done)
}

pub async fn list(namenode: &Namenode) -> Result<AdminReply, WireError> {
    namenode.confirm_leading().await?;
    let (list, about) = namenode.read(|view| Ok((snapshot::of_whole_tree(view)?, rows::snapshots_row(view)?)))?;
    let list = list.into_iter().map(|(_, row)| SnapshotInfo { name: row.name, taken: row.taken }).collect();
    Ok(AdminReply::Snapshots(Snapshots { list, kept_bytes: about.map_or(0, |about| about.kept_bytes) }))
}

/// Tries a command without storing the result, so that one which is refused or repeated flushes no client.
pub async fn would_take(namenode: &Arc<Namenode>, command: impl Fn(Flush) -> Command) -> Result<bool, WireError> {
    namenode.process.reserve.admit_growth()?;
    would_change(namenode, command(Flush { late: 0, anyway: true })).await
}

pub(super) async fn would_change(namenode: &Arc<Namenode>, command: Command) -> Result<bool, WireError> {
    let trial = dfs_meta::StampedCommand { now: namenode.consensus.now(), command };
    let mut applied = namenode.read_long(move |view| dfs_meta::apply(view, &[trial])).await?;
    match applied.outcomes.remove(0) {
        // `take_one` recalls the delegation, or starts a transaction.
        Err(error) if error.kind == ErrorKind::Delegated => Ok(true),
        outcome => outcome.map(|_| !applied.changes.is_empty()),
    }
}
