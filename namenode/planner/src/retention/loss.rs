//! Distinguishes permanent losses from outages, and chooses those to write off. `CONSISTENCY.md`, section 9.8.

use std::collections::{BTreeMap, BTreeSet};

use dfs_meta::inspect::health::{self, Known};
use dfs_meta::machine::backup::retention::{Pins, Reason};
use dfs_meta::machine::command::Command;
use dfs_meta::machine::stripes;
use dfs_meta::state::rows;
use dfs_meta::state::view::{Fault, View};
use dfs_proto::msg::admin::AdminState;
use dfs_proto::msg::stripes::StripeState;
use dfs_proto::{ChunkId, InodeId, NodeId};

/// The state of a replica, the best first. A chunk has the state of its best replica.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Fate {
    Good,
    /// Its datanode is down, or it may be on a failed volume.
    MayReturn,
    /// Its datanode is live, and has reported it damaged or missing.
    Damaged,
    /// Its datanode is down, and an administrator is removing it.
    Gone,
}

/// The rows, and what the leader knows about the replicas.
pub struct Losses<'a> {
    pub view: &'a dyn View,
    pub known: Known<'a>,
    admin_states: BTreeMap<NodeId, AdminState>,
    with_failed_volume: BTreeSet<NodeId>,
}

impl<'a> Losses<'a> {
    pub fn new(view: &'a dyn View, known: Known<'a>) -> Result<Losses<'a>, Fault> {
        Ok(Losses { view, known, admin_states: rows::admin_states(view)?, with_failed_volume: BTreeSet::new() })
    }

    /// The bad replicas of these datanodes may be intact, on a disk that is only unmounted.
    #[must_use]
    pub fn with_failed_volumes(self, nodes: Vec<NodeId>) -> Losses<'a> {
        Losses { with_failed_volume: nodes.into_iter().collect(), ..self }
    }

    fn fate_on(&self, chunk: ChunkId, node: NodeId) -> Fate {
        match (self.known.live)(node) {
            true if !(self.known.bad)(chunk, node) => Fate::Good,
            true if self.with_failed_volume.contains(&node) => Fate::MayReturn,
            true => Fate::Damaged,
            false if matches!(self.admin_states.get(&node), Some(AdminState::Removing { .. })) => Fate::Gone,
            false => Fate::MayReturn,
        }
    }

    pub fn fate(&self, chunk: ChunkId) -> Result<Fate, Fault> {
        let replicas = rows::chunk(self.view, chunk)?.map(|row| row.replicas).unwrap_or_default();
        Ok(replicas.into_iter().map(|node| self.fate_on(chunk, node)).min().unwrap_or(Fate::Gone))
    }

    /// Whether the chunk could be neither copied nor decoded even if all datanodes that are down came back.
    pub fn is_permanent(&self, chunk: ChunkId) -> Result<bool, Fault> {
        if self.fate(chunk)? <= Fate::MayReturn {
            return Ok(false);
        }
        let stripe = stripes::of_chunk(self.view, chunk)?.filter(|(_, stripe)| stripe.state != StripeState::Encoding);
        let Some((_, stripe)) = stripe else { return Ok(true) };
        let mut left = 0;
        for member in &stripe.members {
            left += usize::from(self.fate(member.chunk)? <= Fate::MayReturn);
        }
        Ok(left < stripe.data().len())
    }

    /// At most `limit` chunks of each datanode that is down and is being removed.
    pub fn on_removed_datanodes(&self, limit: usize) -> Result<BTreeSet<ChunkId>, Fault> {
        let mut chunks = BTreeSet::new();
        for (node, admin_state) in &self.admin_states {
            if matches!(admin_state, AdminState::Removing { .. }) && !(self.known.live)(*node) {
                chunks.extend(rows::node_chunks(self.view, *node, limit)?);
            }
        }
        Ok(chunks)
    }

    /// Decides what becomes of those of the chunks that are unreadable.
    pub fn plan(&self, chunks: impl IntoIterator<Item = ChunkId>) -> Result<Plan, Fault> {
        let (view, pins, mut plan) = (self.view, Pins::read(self.view)?, Plan::default());
        for chunk in chunks {
            let Some(row) = rows::chunk(view, chunk)?.filter(|row| row.is_sealed() && !row.is_written_off()) else {
                continue;
            };
            if self.known.good(chunk, &row) > 0 || health::margin(view, chunk, self.known)?.is_some() {
                continue;
            }
            let (need, epoch) = (pins.need(view, chunk, &row)?, row.epoch);
            let write_off = Command::WriteOff { chunk, epoch, replicas: row.replicas.clone() };
            if !self.is_permanent(chunk)? {
                plan.may_return += u64::from(need.holds_data());
            } else if !need.holds_data() {
                // A member goes when its stripe ends. Until then its intact ranges may help to decode others.
                let is_alone = need.reason == Reason::BackupStripe && !stripes::is_member(view, chunk)?;
                plan.without_data.extend(is_alone.then_some((chunk, write_off)));
            } else if self.serves_damaged_file(chunk)? {
                plan.in_files += 1;
                let gone = row.replicas.iter().copied().filter(|node| self.fate_on(chunk, *node) == Fate::Gone);
                if self.fate(chunk)? == Fate::Damaged {
                    plan.drops.extend(gone.map(|node| Command::DropReplica { chunk, epoch, node }));
                }
            } else {
                plan.with_data.push((u64::from(row.len), write_off));
            }
        }
        Ok(plan)
    }

    /// Whether a file may still read intact ranges of the chunk, or of a damaged member of its stripe. One bad frame must
    /// not cost the other files in a chunk their data.
    fn serves_damaged_file(&self, chunk: ChunkId) -> Result<bool, Fault> {
        let stripe = stripes::of_chunk(self.view, chunk)?;
        for chunk in stripe.map_or(vec![chunk], |(_, stripe)| stripe.data().iter().map(|member| member.chunk).collect())
        {
            if self.fate(chunk)? == Fate::Damaged
                && !rows::chunk_files_from(self.view, chunk, InodeId(0), 1)?.is_empty()
            {
                return Ok(true);
            }
        }
        Ok(false)
    }
}

/// The commands for chunks that are lost for good, and the chunks that have to stay.
#[derive(Debug, Default)]
pub struct Plan {
    /// They served only the stripes of backups. The leader proposes these by itself.
    pub without_data: Vec<(ChunkId, Command)>,
    /// With their lengths. Only an administrator may have these proposed.
    pub with_data: Vec<(u64, Command)>,
    /// Replicas on removed datanodes, of damaged chunks that stay.
    pub drops: Vec<Command>,
    /// Chunks that stay until the damaged files are deleted.
    pub in_files: u64,
    /// Chunks that stopped datanodes or failed volumes can still bring back.
    pub may_return: u64,
}
