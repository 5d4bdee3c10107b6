//! Full backups: the chunks that they hold, the record of their runs, and their restore onto empty datanodes.
//! `client/backup/FORMAT.md`.

use std::collections::BTreeSet;

use dfs_proto::chunk::replica_digest;
use dfs_proto::msg::stripes::StripeState;
use dfs_proto::{ChunkId, Epoch, ErrorKind, NodeId, Timestamp};

use super::{PAGE, Restore, counter, restore, time_floor};
use crate::machine::ops::recover;
use crate::machine::tx::{Failure, Tx, refuse};
use crate::machine::{chunks, stripes};
use crate::state::rows::{
    self, AdminStateRow, BackupsRow, ChunkRow, DatanodeRow, FullRun, FullRunsRow, LabelsRow, Pin, ReviewRow,
    RevokedRow, StripeRow,
};
use crate::state::view::{Change, Fault, Table, View};

/// Complete and incomplete runs count separately, so that failures do not displace the last success.
const RUNS_MAX: usize = 128;

/// Oldest first.
pub fn runs(view: &dyn View) -> Result<Vec<FullRun>, Fault> {
    Ok(rows::get(view, &FullRunsRow::key())?.unwrap_or_default().0)
}

pub(crate) fn require_pin(view: &dyn View, name: &str) -> Result<Pin, Failure> {
    let pin = rows::backups(view)?.pin(name).filter(|pin| pin.next_chunk.is_some()).cloned();
    pin.ok_or_else(|| refuse(ErrorKind::Stale, "the backup was removed while it was written"))
}

/// `BackupCommand::RecordRun`.
pub(super) fn record(tx: &mut Tx<'_>, name: &str, complete: bool) -> Result<(), Failure> {
    let (Pin { name, taken, .. }, mut runs) = (require_pin(tx.view(), name)?, runs(tx.view())?);
    // A delayed request must not make a run incomplete again.
    let complete = complete || runs.iter().any(|run| run.name == name && run.complete);
    runs.retain(|run| run.name != name);
    runs.push(FullRun { name, taken, complete });
    let alike: Vec<usize> = (0..runs.len()).filter(|at| runs[*at].complete == complete).collect();
    if alike.len() > RUNS_MAX {
        runs.remove(alike[0]);
    }
    Ok(tx.put(FullRunsRow::key(), &FullRunsRow(runs))?)
}

/// A chunk that a full backup holds.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Stored {
    pub chunk: ChunkId,
    pub len: u32,
    /// The datanode that restores it.
    pub home: NodeId,
}

/// What the rows of a backup say about its data.
#[derive(Default)]
pub struct Census {
    pub chunks: u64,
    pub bytes: u64,
    pub lost_chunks: u64,
    pub datanodes: Vec<NodeId>,
    /// A revoked datanode stays registered until it is removed.
    pub revoked: Vec<NodeId>,
    highest_epoch: u64,
}

impl Census {
    /// Counts a row, and returns its chunk if the backup must hold that.
    pub fn add(&mut self, table: Table, key: &[u8], value: &[u8]) -> Result<Option<Stored>, Fault> {
        match table {
            Table::Datanodes => self.datanodes.push(NodeId(rows::key_number::<DatanodeRow>(key, 0)?)),
            Table::Counters if key == RevokedRow::key().bytes() => {
                self.revoked = rows::decode::<RevokedRow>(key, value)?.0;
            }
            Table::LostEnds => self.lost_chunks += 1,
            Table::Chunks => {
                let (chunk, row) =
                    (ChunkId(rows::key_number::<ChunkRow>(key, 0)?), rows::decode::<ChunkRow>(key, value)?);
                self.highest_epoch = self.highest_epoch.max(row.epoch.0);
                if row.live_bytes > 0 && row.len > 0 {
                    let home =
                        pick(chunk, &row.replicas).ok_or_else(|| Fault(format!("chunk {chunk} has no replica")))?;
                    self.chunks += 1;
                    self.bytes += u64::from(row.len);
                    return Ok(Some(Stored { chunk, len: row.len, home }));
                }
            }
            _ => {}
        }
        Ok(None)
    }

    /// The epoch of the restored chunks. It differs between backups, so a datanode recognises the replicas of another.
    pub fn epoch(&self, taken: Timestamp) -> Epoch {
        Epoch(recover::later_epoch(Epoch(self.highest_epoch), Epoch(time_floor(taken))).0 + u64::from(taken.nanos >> 8))
    }
}

/// Part of the stored format: the namenode that restores a backup must choose the homes that its indexes name.
fn pick(chunk: ChunkId, nodes: &[NodeId]) -> Option<NodeId> {
    let weight = |node: &NodeId| replica_digest(chunk, Epoch(node.0), 0);
    nodes.iter().copied().max_by_key(weight)
}

/// Where a restore puts the chunks.
#[derive(Clone, Debug)]
pub struct Homes {
    /// The datanodes that are restored.
    pub datanodes: Vec<NodeId>,
    pub epoch: Epoch,
}

impl Homes {
    /// The datanode that restores a chunk whose index names `home`.
    pub fn of(&self, chunk: ChunkId, home: NodeId) -> NodeId {
        if self.datanodes.contains(&home) { home } else { pick(chunk, &self.datanodes).unwrap_or(home) }
    }
}

/// One step of a restore. Each changes a bounded number of chunks, from the given ID on.
#[derive(Clone, Copy, Debug)]
pub enum Stage {
    Pins,
    Retained(ChunkId),
    Metadata,
    Datanodes,
    Chunks(ChunkId),
    Stripes(ChunkId),
}

impl Stage {
    pub const FIRST: Stage = Stage::Pins;

    /// Returns the changes of this step, and the next step.
    pub fn run(
        self,
        view: &dyn View,
        wanted: &Restore<'_>,
        homes: &Homes,
    ) -> Result<(Vec<Change>, Option<Stage>), Fault> {
        restore::changes(view, wanted.time(), |tx| self.change(tx, wanted, homes))
    }

    fn change(self, tx: &mut Tx<'_>, wanted: &Restore<'_>, homes: &Homes) -> Result<Option<Stage>, Failure> {
        Ok(match self {
            Stage::Pins => {
                // The pins now cover no chunk.
                let mut backups = rows::backups(tx.view())?;
                backups.pins.iter_mut().for_each(|pin| pin.next_chunk = Some(ChunkId(0)));
                tx.put(BackupsRow::key(), &backups)?;
                record(tx, wanted.name, true)?;
                Some(Stage::Retained(ChunkId(0)))
            }
            Stage::Retained(first) => {
                let page = rows::retained_from(tx.view(), first, PAGE)?;
                page.iter().try_for_each(|(chunk, _)| super::release(tx, *chunk))?;
                Some(super::after(&page).map_or(Stage::Metadata, Stage::Retained))
            }
            Stage::Metadata => {
                restore::change(tx, wanted)?;
                // The restore gives the volumes chunks before they have recorded the forming.
                tx.delete(rows::forming::FormedRow::key());
                let last = counter::advance(rows::backups(tx.view())?.last, wanted.time());
                tx.put(BackupsRow::key(), &BackupsRow { last, pins: Vec::new() })?;
                Some(Stage::Datanodes)
            }
            Stage::Datanodes => {
                for (node, _) in rows::datanodes(tx.view())? {
                    tx.delete(AdminStateRow::key(node));
                    if !homes.datanodes.contains(&node) {
                        tx.delete(DatanodeRow::key(node));
                        tx.delete(LabelsRow::key(node));
                        tx.delete(ReviewRow::key(node));
                    }
                }
                Some(Stage::Chunks(ChunkId(0)))
            }
            Stage::Chunks(first) => {
                let (page, next) = rows::chunks_from(tx.view(), first, PAGE)?;
                // The others are the parity of unfinished stripes, which the next stage removes.
                for (chunk, row) in page.into_iter().filter(|(_, row)| row.is_sealed()) {
                    let home = pick(chunk, &row.replicas).filter(|_| row.len > 0).map(|home| homes.of(chunk, home));
                    chunks::rehome(tx, chunk, row, homes.epoch, home)?;
                    stripes::release_spare(tx, chunk)?;
                }
                Some(next.map_or(Stage::Stripes(ChunkId(0)), Stage::Chunks))
            }
            Stage::Stripes(first) => {
                let page = rows::stripes_from(tx.view(), first, PAGE)?;
                for (id, stripe) in &page {
                    if !can_rebuild_parity(tx.view(), stripe)? {
                        stripes::remove(tx, *id, stripe)?;
                    }
                }
                page.last().map(|(id, _)| Stage::Stripes(ChunkId(id.0 + 1)))
            }
        })
    }
}

/// Such a stripe stays, because replicating its data first could take more space than the cluster has.
fn can_rebuild_parity(view: &dyn View, stripe: &StripeRow) -> Result<bool, Fault> {
    let (mut nodes, mut restored) = (BTreeSet::new(), 0);
    for member in &stripe.members {
        let Some(row) = rows::chunk(view, member.chunk)? else { return Ok(false) };
        restored += usize::from(row.live_bytes > 0);
        nodes.extend(row.replicas);
    }
    Ok(stripe.state == StripeState::Coded && restored == stripe.data().len() && nodes.len() == stripe.members.len())
}
