//! Replays the journals of ended sessions into their files. No client can access such a file until then, so this work
//! has priority.

use std::sync::Arc;
use std::time::Duration;

use dfs_meta::state::extents::ExtentSet;
use dfs_meta::state::rows::{self, ChunkRow, ChunkState, JournalRow};
use dfs_meta::{Command, Fault, View};
use dfs_proto::msg::admin::AdminState;
use dfs_proto::msg::node::Order;
use dfs_proto::{ChunkId, FoundRecord, InodeId, SessionId, WireError};
use tokio::sync::Notify;
use tokio::time::Instant;
use tracing::info;

use super::driver::{RunsOn, Step, Worker};
use crate::leader::Collected;
use crate::namenode::Namenode;

/// The time between two looks while a journal waits for its replay.
const BUSY_TICK: Duration = Duration::from_millis(500);
/// The same otherwise. A look reads every file delegation, and the end of a session that leaves a journal wakes the worker.
const IDLE_TICK: Duration = Duration::from_secs(30);

pub(super) const UNREADABLE: &str = "files that a disconnected client synced are unavailable until their journals can be read; \
                          start stopped datanodes and remount failed volumes, or move their disks; remove or replace \
                          only those that are lost";

/// A journal that an ended session has left.
struct Left {
    inode: InodeId,
    /// `None` for a delegation without a journal.
    chunk: Option<ChunkId>,
    /// The version of the file.
    version: u64,
    /// `None` if the chunk was sealed before its writer was gone.
    open: Option<ChunkRow>,
    session: SessionId,
}

#[derive(Default)]
pub struct Replay;

impl Worker for Replay {
    const INTERVAL: Duration = IDLE_TICK;
    const RUNS_ON: RunsOn = RunsOn::Leader;
    const FAILURE: &'static str = "cannot read the journals";

    fn wake_up(namenode: &Namenode) -> Option<&Notify> {
        Some(&namenode.journals_wanted)
    }

    async fn step(&mut self, namenode: &Arc<Namenode>) -> Result<Step, WireError> {
        let left = namenode.read_long(left).await?;
        for journal in &left {
            if let Err(error) = roll_forward(namenode, journal).await {
                let what = format!("cannot replay the journal of inode {}", journal.inode);
                super::log_retry(&what, &error);
            }
        }
        let chunks = left.iter().filter_map(|journal| journal.chunk);
        let overdue = chunks.filter(|chunk| namenode.term.journals.is_overdue(*chunk, Instant::now()));
        namenode.term.repair_state.job_is_stuck("journals", [(UNREADABLE, overdue.count() as u64)]);
        Ok(if left.is_empty() { Step::Idle } else { Step::After(BUSY_TICK) })
    }
}

fn left(view: &dyn View) -> Result<Vec<Left>, Fault> {
    let mut found = Vec::new();
    for (inode, JournalRow { session, chunk }) in rows::journals(view)? {
        if rows::session(view, session)?.is_some() {
            continue;
        }
        let row = chunk.map_or(Ok(None), |chunk| rows::chunk(view, chunk))?;
        let open = row.filter(|row| row.state == ChunkState::Open { session });
        let version = rows::inode(view, inode)?.map_or(0, |row| row.version);
        found.push(Left { inode, chunk, version, open, session });
    }
    Ok(found)
}

/// Asks the journal's replicas for its records, or applies their answers to the file.
async fn roll_forward(namenode: &Namenode, left: &Left) -> Result<(), WireError> {
    let &Left { inode, chunk, version, ref open, session } = left;
    let collected = match chunk.zip(open.as_ref()) {
        None => Some(Vec::new()),
        Some(open) => collect(namenode, session, open, version)?,
    };
    let Some(records) = collected else { return Ok(()) };
    let extents: ExtentSet = records.iter().filter_map(|found| Some(found.extents(chunk?))).flatten().collect();
    let mtime = records.iter().map(|found| found.record.mtime).max();
    let extents: Vec<_> = extents.iter().copied().collect();
    let ranges = extents.len();
    namenode.propose(Command::RollForward { inode, chunk, version, extents, mtime }).await?;
    if let Some(chunk) = chunk {
        info!(
            target: "audit", %inode, %chunk, records = records.len(), ranges,
            "replayed the journal of a disconnected client"
        );
        namenode.term.journals.ended(chunk);
    }
    namenode.recalls.shared();
    Ok(())
}

/// The journal's records from `version` on, once enough replicas have answered. Until then it asks them.
pub(super) fn collect(
    namenode: &Namenode,
    session: SessionId,
    (chunk, row): (ChunkId, &ChunkRow),
    version: u64,
) -> Result<Option<Vec<FoundRecord>>, WireError> {
    let required = usize::from(namenode.read(|view| rows::min_copies_of(view, session))?).min(row.replicas.len());
    let admin_states = namenode.read(rows::admin_states)?;
    let gone = |node| matches!(admin_states.get(&node), Some(AdminState::Removing { .. } | AdminState::Removed { .. }));
    let failed = namenode.nodes.with_failed_volume();
    let is_away = |node| !namenode.is_live(node) || failed.contains(&node);
    let has_dropped = row.replicas.len() < usize::from(row.target);
    let holders = namenode.term.journals.holders(chunk, &row.replicas, has_dropped, is_away);
    match namenode.term.journals.collected(chunk, &holders, required, &gone, Instant::now()) {
        Collected::All(records) => Ok(Some(records)),
        Collected::Ask(nodes) => {
            for node in nodes {
                namenode.term.orders.push(node, Order::EndJournal { chunk, epoch: row.epoch, version });
            }
            Ok(None)
        }
    }
}
