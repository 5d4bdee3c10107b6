//! Tells permanent losses from outages. `CONSISTENCY.md`, section 9.8.

use std::collections::BTreeMap;

use dfs_proto::msg::admin::Duty;
use dfs_proto::msg::stripes::StripeState;
use dfs_proto::{ChunkId, NodeId};

use crate::repair::Known;
use crate::rows;
use crate::stripes;
use crate::view::{Fault, View};

/// The state of a replica, the best first. A chunk has the state of its best replica.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Fate {
    Good,
    /// Its datanode is down.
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
    duties: BTreeMap<NodeId, Duty>,
}

impl<'a> Losses<'a> {
    pub fn new(view: &'a dyn View, known: Known<'a>) -> Result<Losses<'a>, Fault> {
        Ok(Losses { view, known, duties: rows::duties(view)? })
    }

    fn fate_on(&self, chunk: ChunkId, node: NodeId) -> Fate {
        match (self.known.live)(node) {
            true if (self.known.bad)(chunk, node) => Fate::Damaged,
            true => Fate::Good,
            false if matches!(self.duties.get(&node), Some(Duty::Removing { .. })) => Fate::Gone,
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
}
