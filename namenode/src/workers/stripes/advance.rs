//! Takes encoding and dissolving stripes to their next step.

use std::time::Duration;

use dfs_meta::Fault;
use dfs_meta::inspect::health;
use dfs_meta::machine::admin_state;
use dfs_meta::machine::stripes::{StripeCommand, may_resume};
use dfs_meta::state::rows::{self, StripeList, StripeMember, StripeRow};
use dfs_planner::erasure::{self, Siblings};
use dfs_planner::retention::dissolving;
use dfs_planner::retention::loss::Losses;
use dfs_proto::msg::admin::Liveness;
use dfs_proto::msg::node::Order;
use dfs_proto::msg::stripes::{StripeState, StripeTicket};
use dfs_proto::{ChunkId, Epoch, NodeId};
use tracing::info;

use super::Pass;
use crate::leader::{Progress, Task};

/// The most active stripes in one pass. There are more only if many cannot be dissolved because too many members are
/// lost.
const ACTIVE_MAX: usize = 1024;
/// Outdated stripes that wait for their turn in memory.
const OUTDATED_MAX: usize = 1024;
/// Enough to read the widest stripe twice at 4 MB/s, plus the 30 s during which a datanode may rest for its clients
/// in each of the two passes.
const ENCODING_DEADLINE: Duration = Duration::from_secs(660);
/// The moves of a new stripe may wait for this long. They run beside the first pass, so its 30 s cover them.
const MOVES_PACED_FOR: Duration = Duration::from_secs(30);
/// A dissolving stripe has stalled after this long without a copy. The leader asks for a verification after 30 s.
const STALLED: Duration = Duration::from_secs(45);

const AWAITS_LOST: &str = "stripes cannot be dissolved while some of their chunks are unreadable; start the datanodes \
                           that are down, or remove them with `dfs datanode remove`";
const AWAITS_REPLICAS: &str = "stripes cannot be dissolved because their chunks get no further replicas; check that \
                               enough datanodes are in service and have free space";
const NO_SPACE: &str = "stripes stay encoded because there is too little free space for their replicas; add disks, \
                        delete data, or set their scheme again with `dfs policy set`";

impl Pass<'_> {
    pub(super) fn advance(&mut self) -> Result<(), Fault> {
        let first = self.memory.active_from;
        let active = rows::listed_stripes(self.view, StripeList::Active, first, ACTIVE_MAX)?;
        self.memory.active_from = active.get(ACTIVE_MAX - 1).map_or(ChunkId(0), |last| ChunkId(last.0 + 1));
        if first == ChunkId(0) && active.len() < ACTIVE_MAX {
            self.namenode.encodings.keep_only(&active);
            self.memory.encoding.update(active.iter().copied(), self.now);
        } else {
            // This page does not show how many are dissolving.
            self.dissolving = self.limit;
        }
        let end = Some(self.memory.active_from).filter(|next| *next != ChunkId(0));
        let is_elsewhere = |id: ChunkId| id < first || end.is_some_and(|end| id >= end);
        self.memory.awaiting.retain(|id, _| is_elsewhere(*id) || active.binary_search(id).is_ok());
        for id in active {
            match rows::stripe(self.view, id)? {
                Some(stripe) if stripe.state == StripeState::Encoding => {
                    if let Some(reason) = self.encode(id, &stripe)? {
                        info!(stripe = %id, reason, "encoding of a stripe was abandoned; will retry");
                        self.memory.given_up.extend(stripe.data().iter().map(|member| (member.chunk, self.now)));
                        self.commands.push(StripeCommand::Abort { stripe: id });
                    }
                }
                Some(stripe) => self.end_if_replicated(id, &stripe)?,
                None => {}
            }
        }
        Ok(())
    }

    /// Returns the reason if the stripe is to be given up.
    fn encode(&mut self, id: ChunkId, stripe: &StripeRow) -> Result<Option<String>, Fault> {
        if self.memory.encoding.age(id, self.now) >= ENCODING_DEADLINE {
            return Ok(Some(format!("not finished after {} s", ENCODING_DEADLINE.as_secs())));
        }
        let mut is_ready = true;
        for &StripeMember { chunk, home, .. } in &stripe.members {
            let is_gone = self.namenode.liveness(home) == Liveness::Dead
                || admin_state::leaves(&rows::admin_state(self.view, home)?);
            if is_gone || (self.known.bad)(chunk, home) {
                return Ok(Some(format!("node {home} can no longer keep chunk {chunk}")));
            }
            let is_home = rows::chunk(self.view, chunk)?.is_some_and(|row| row.replicas.contains(&home));
            if !is_home {
                self.copy(chunk, home, self.memory.encoding.age(id, self.now) < MOVES_PACED_FOR)?;
            }
            is_ready &= is_home && self.known.is_good(chunk, home);
        }
        let Self { namenode, view, key, now, .. } = &*self;
        let is_data = |chunk| stripe.data().iter().any(|member| member.chunk == chunk);
        for &StripeMember { chunk, home, .. } in stripe.parity() {
            match namenode.encodings.poll(id, Task::Encode(chunk), home, *now) {
                Progress::Done(_) => continue,
                Progress::Failed(reason) => return Ok(Some(format!("node {home}: {reason}"))),
                Progress::Running => {}
                Progress::Due => {
                    let layout =
                        erasure::layout(*view, stripe, &|of, node| is_data(of) && self.known.is_good(of, node))?;
                    let stripe = StripeTicket::sign(key, layout);
                    namenode.term.orders.push(home, Order::Encode { chunk, epoch: Epoch::FIRST, stripe });
                }
            }
            is_ready = false;
        }
        let Some(checker) = stripe.parity().last().map(|member| member.home).filter(|_| is_ready) else {
            return Ok(None);
        };
        match namenode.encodings.poll(id, Task::Check(id), checker, *now) {
            Progress::Due => {
                // Only the replicas that will stay may vouch for the stripe.
                let is_home = |of, node| stripe.members.iter().any(|member| (member.chunk, member.home) == (of, node));
                let stripe = StripeTicket::sign(key, erasure::layout(*view, stripe, &is_home)?);
                namenode.term.orders.push(checker, Order::CheckStripe { id, stripe });
            }
            Progress::Running => {}
            Progress::Failed(reason) => return Ok(Some(format!("node {checker}: {reason}"))),
            Progress::Done(hashes) => self.commands.push(StripeCommand::Finish { stripe: id, hashes }),
        }
        Ok(None)
    }

    fn end_if_replicated(&mut self, id: ChunkId, stripe: &StripeRow) -> Result<(), Fault> {
        let losses = Losses::new(self.view, self.known)?;
        let progress = dissolving::progress(&losses, stripe, &mut |chunk, row| Ok(self.confirmed(chunk, row)?.len()))?;
        if progress.needs_targets {
            self.commands.push(StripeCommand::Dissolve { stripe: id });
        } else if progress.awaited + progress.lost == 0 {
            self.commands.push(StripeCommand::End { stripe: id });
        }
        // A stripe that waits for datanodes to return must not hold up the others.
        let is_copying = progress.awaited > 0 && health::margin_of(self.view, stripe, self.known)?.is_some();
        self.dissolving += usize::from(progress.lost == 0 || is_copying);
        self.space.promise(self.view, stripe)?;
        if !self.is_stalled(id, stripe, progress.awaited + progress.lost) {
            return Ok(());
        }
        if may_resume(self.view, stripe)? && self.is_whole_and_apart(id)? {
            self.commands.push(StripeCommand::Resume { stripe: id });
        } else {
            self.report(if progress.lost > 0 { AWAITS_LOST } else { AWAITS_REPLICAS }, stripe);
        }
        Ok(())
    }

    /// Whether every member has a good replica on a machine of its own.
    fn is_whole_and_apart(&self, id: ChunkId) -> Result<bool, Fault> {
        let place = |node: NodeId| self.nodes.iter().find(|view| view.node == node).map(|view| &view.place);
        let siblings = Siblings::load(self.view, id, self.known, &|_| Vec::new())?;
        Ok(siblings.is_some_and(|siblings| siblings.lost.is_empty() && siblings.shared(&place).is_none()))
    }

    fn is_stalled(&mut self, id: ChunkId, stripe: &StripeRow, awaited: usize) -> bool {
        let has_copies =
            stripe.members.iter().any(|member| !self.namenode.term.repair_state.arriving(member.chunk).is_empty());
        let seen = self.memory.awaiting.entry(id).or_insert((awaited, self.now));
        if has_copies || awaited == 0 || seen.0 != awaited {
            *seen = (awaited, self.now);
        }
        self.now >= seen.1 + STALLED
    }

    fn report(&mut self, reason: &'static str, stripe: &StripeRow) {
        *self.stuck.entry(reason).or_default() += stripe.data().len() as u64;
    }

    pub(super) fn dissolve_outdated(&mut self) -> Result<(), Fault> {
        let outdated = rows::listed_stripes(self.view, StripeList::Outdated, ChunkId(0), OUTDATED_MAX)?;
        self.memory.outdated.update(outdated.iter().copied(), self.now);
        // The rest of the stripe is often deleted soon after, and then nothing has to be copied.
        let wait = Duration::from_millis(self.namenode.process.config.timers.compaction_after_ms);
        for id in outdated {
            if self.dissolving < self.limit
                && self.memory.outdated.age(id, self.now) >= wait
                && let Some(stripe) = rows::stripe(self.view, id)?
            {
                match self.space.admit(self.view, &stripe)? {
                    true => self.dissolve(id),
                    false => self.report(NO_SPACE, &stripe),
                }
            }
        }
        Ok(())
    }

    pub(super) fn dissolve(&mut self, stripe: ChunkId) {
        self.dissolving += 1;
        self.commands.push(StripeCommand::Dissolve { stripe });
    }
}
