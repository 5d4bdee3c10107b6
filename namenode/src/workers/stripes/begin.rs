//! Forms new stripes from the chunks that are due.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use dfs_meta::Fault;
use dfs_meta::machine::stripes::{self, StripeCommand};
use dfs_meta::state::rows::{self, StripeList};
use dfs_planner::erasure::form::{self, Piece};
use dfs_planner::placement::NodeView;
use dfs_proto::erasure::{BLOCK, Scheme};
use dfs_proto::msg::admin::Liveness;
use dfs_proto::{ChunkId, NodeId};

use super::Pass;

/// The due chunks of a scheme, and the loose stripes, that one pass looks at.
const DUE_MAX: usize = 1024;
const LOOSE_MAX: usize = 256;
/// The chunks of a stripe that was given up wait this long, in which repair can replace a damaged replica.
const GIVEN_UP: Duration = Duration::from_secs(5);
/// Leftover chunks wait this many times longer while others may be about to join them.
const PATIENCE_WHILE_BUSY: u32 = 10;

/// The length and the confirmed replicas of each chunk that can be encoded now.
type Ready = BTreeMap<ChunkId, (u32, Vec<NodeId>)>;

impl Pass<'_> {
    pub(super) fn begin(&mut self) -> Result<(), Fault> {
        let now = self.now;
        self.memory.given_up.retain(|_, at| now < *at + GIVEN_UP);
        if self.encoding >= self.limit {
            return Ok(());
        }
        let (mut blocked, mut leftover) = (None, Vec::new());
        for scheme in rows::due_schemes(self.view)? {
            let usable = self.nodes.iter().filter(|node| node.liveness == Liveness::Live && node.writable);
            let reason = match stripes::too_small(scheme, usable.map(|node| &node.place)) {
                Some(reason) => Some(format!("{reason} in service")),
                None => self.begin_scheme(scheme, &mut leftover)?,
            };
            blocked = blocked.or(reason);
        }
        self.memory.leftover.update(leftover, now);
        *self.namenode.encodings.blocked.lock() = blocked;
        Ok(())
    }

    /// Returns the reason if a stripe could not be placed.
    fn begin_scheme(&mut self, scheme: Scheme, leftover: &mut Vec<ChunkId>) -> Result<Option<String>, Fault> {
        let (ready, are_all) = self.ready(scheme)?;
        let mut pieces: Vec<Piece> =
            ready.iter().map(|(chunk, (len, _))| Piece { chunk: *chunk, len: *len, loose_in: None }).collect();
        pieces.extend(self.loose_members(scheme)?);
        let form::Groups { tight: mut groups, mut loose, regroup } = form::groups(scheme, pieces);
        leftover.extend(loose.iter().flatten());

        let is_busy = self.dissolving + self.encoding > 0 || !are_all;
        let factor = if is_busy { PATIENCE_WHILE_BUSY } else { 1 };
        let wait = Duration::from_millis(self.namenode.process.config.timers.stripe_wait_ms) * factor;
        loose.retain(|group| group.iter().any(|chunk| self.memory.leftover.age(*chunk, self.now) >= wait));
        if groups.is_empty() && !loose.is_empty() {
            match regroup.is_empty() || self.dissolving > 0 || !self.has_space_to_dissolve(&regroup)? {
                true => groups = loose,
                false => regroup.into_iter().for_each(|stripe| self.dissolve(stripe)),
            }
        }
        for data in groups.into_iter().take(self.limit.saturating_sub(self.encoding)) {
            let holders: Vec<Vec<NodeId>> = data.iter().map(|chunk| ready[chunk].1.clone()).collect();
            let len = data.iter().map(|chunk| ready[chunk].0).max().unwrap_or(0).next_multiple_of(BLOCK);
            let parity = self.next_chunk.0..self.next_chunk.0 + u64::from(scheme.parity);
            let members: Vec<ChunkId> = data.iter().copied().chain(parity.clone().map(ChunkId)).collect();
            let mut pick = |member: usize, nodes: &[NodeView]| self.pick(members[member], len, nodes);
            let Some(homes) = form::homes(&holders, scheme.parity.into(), len, &self.nodes, &mut pick) else {
                return Ok(Some(format!("too few machines have free space for a {scheme} stripe")));
            };
            homes.iter().for_each(|node| self.namenode.nodes.placed(*node));
            self.next_chunk = ChunkId(parity.end);
            self.encoding += 1;
            self.commands.push(StripeCommand::Begin { scheme, data, homes });
        }
        Ok(None)
    }

    fn has_space_to_dissolve(&mut self, stripes: &[ChunkId]) -> Result<bool, Fault> {
        for id in stripes {
            if !rows::stripe(self.view, *id)?.map_or(Ok(false), |stripe| self.space.admit(self.view, &stripe))? {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Also returns whether these are all the due chunks that it has looked at.
    fn ready(&mut self, scheme: Scheme) -> Result<(Ready, bool), Fault> {
        let mut compacted = BTreeSet::new();
        for (chunk, row) in rows::compactions(self.view)? {
            compacted.extend(row.sources.iter().map(|(source, _)| *source).chain([chunk]));
        }
        let mut cursor = self.memory.due.remove(&scheme).unwrap_or_default();
        let (mut ready, all) = (Ready::new(), cursor.page(self.view, scheme, DUE_MAX)?);
        for &(chunk, due) in &all {
            if compacted.contains(&chunk) || self.memory.given_up.contains_key(&chunk) {
                continue;
            }
            let Some(row) = rows::chunk(self.view, chunk)? else { continue };
            let confirmed = self.confirmed(chunk, &row)?;
            if !confirmed.is_empty() {
                ready.insert(chunk, (due.len, confirmed));
            }
        }
        cursor.advance(&all, DUE_MAX, |chunk| ready.contains_key(&chunk));
        self.memory.due.insert(scheme, cursor);
        let are_all = ready.len() == all.len();
        Ok((ready, are_all))
    }

    fn loose_members(&self, scheme: Scheme) -> Result<Vec<Piece>, Fault> {
        let mut pieces = Vec::new();
        for id in rows::listed_stripes(self.view, StripeList::Loose, ChunkId(0), LOOSE_MAX)? {
            let Some(stripe) = rows::stripe(self.view, id)?.filter(|stripe| stripe.scheme == scheme) else { continue };
            for member in stripe.data() {
                if stripes::is_needed(self.view, member.chunk)? {
                    pieces.push(Piece { chunk: member.chunk, len: member.len, loose_in: Some(id) });
                }
            }
        }
        Ok(pieces)
    }
}
