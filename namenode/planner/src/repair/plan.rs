//! The planner.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use dfs_meta::state::spread::Crowd;
use dfs_proto::msg::admin::Liveness;
use dfs_proto::msg::stripes::StripeState;
use dfs_proto::{ChunkId, NodeId};

use super::apart::accepts;
use super::balance::Share;
use super::targets::{Fit, Targets};
use super::{ChunkView, CopyPlan, CutPlan, DropPlan, NodeView, Plan, Policy, Reason, Risk, Wait};
use crate::erasure::mains::Neighbours;

/// Plans one pass. `chunks` (see [`super::Survey::window`]) must include every chunk that has a copy in flight.
/// `movable` ([`super::balance::candidates`]) are further chunks that may be moved. Ties are broken by IDs, so the same
/// arguments give the same plan.
pub fn plan(chunks: &[ChunkView], movable: &[ChunkView], nodes: &[NodeView], policy: &Policy) -> Plan {
    let mut planner = Planner::new(chunks, nodes, policy);
    let mut jobs: Vec<Job<'_>> = chunks.iter().flat_map(|chunk| planner.jobs(chunk)).collect();
    jobs.sort_by_key(|job| (job.urgency(), job.chunk.chunk));
    for job in jobs {
        if let Err(reason) = planner.copy(&job) {
            planner.wait(job.chunk, reason);
        }
    }
    for chunk in chunks {
        planner.drop_bad(chunk);
        planner.drop_superfluous(chunk);
    }
    planner.moves(chunks, movable);
    planner.plan
}

/// One copy to be made.
struct Job<'a> {
    chunk: &'a ChunkView,
    risk: Risk,
    /// The number of replicas, including leaving ones, copies in flight and copies planned before this one.
    have: usize,
}

/// The order of copies, the most urgent first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Urgency {
    risk: Risk,
    have: usize,
    /// A chunk whose copies keep failing must not use up the budget of its equals.
    failed_lately: bool,
}

impl Urgency {
    pub(super) fn is_urgent(self) -> bool {
        self.risk == Risk::OneCopyLeft
    }
}

impl Job<'_> {
    fn urgency(&self) -> Urgency {
        Urgency { risk: self.risk, have: self.have, failed_lately: !self.chunk.failed.is_empty() }
    }
}

/// What the planner would do for a chunk if it had no other.
pub(super) enum Need {
    Copy {
        urgency: Urgency,
        sources: Vec<NodeId>,
    },
    /// Drop a replica, or truncate the chunk.
    Trim,
    /// A replica must be verified before another is dropped.
    Verify,
    Wait,
    /// Nothing can change for the chunk until one of its holders changes state.
    Await(Reason),
    Nothing,
}

/// Classifies chunks one at a time by the planner's rules, at a cost that does not grow with the number of nodes.
pub(super) struct Triage<'a> {
    planner: Planner<'a>,
    /// The nodes that accept copies, the one that fits the longest chunk first.
    targets: Vec<&'a NodeView>,
}

impl<'a> Triage<'a> {
    pub(super) fn new(nodes: &'a [NodeView], policy: &'a Policy) -> Triage<'a> {
        let mut targets: Vec<_> = nodes.iter().filter(|node| node.takes_copies()).collect();
        targets.sort_by_key(|node| Reverse(node.free_bytes.min(node.most_free_bytes)));
        Triage { planner: Planner::new(&[], nodes, policy), targets }
    }

    pub(super) fn need(&mut self, chunk: &ChunkView) -> Need {
        let planner = &mut self.planner;
        planner.plan = Plan::default();
        planner.waiting.clear();
        planner.dropped.clear();
        let jobs = planner.jobs(chunk);
        let target = || {
            let is_coded = chunk.is_in_stripe(StripeState::Coded);
            let avoid = if is_coded { planner.to_avoid(chunk) } else { Neighbours::default() };
            self.targets.iter().find(|node| !chunk.knows(node.node) && accepts(node, &avoid))
        };
        if let Some(job) = jobs.first()
            && (planner.in_place(chunk).is_some() || target().is_some_and(|node| planner.has_space(node, chunk.len)))
            && let Ok(sources) = planner.sources(chunk, true)
        {
            return Need::Copy { urgency: job.urgency(), sources };
        }
        planner.drop_bad(chunk);
        planner.drop_superfluous(chunk);
        let Plan { drops, cuts, waits, .. } = &planner.plan;
        if !drops.is_empty() || !cuts.is_empty() {
            Need::Trim
        } else if !chunk.unproven.is_empty() {
            Need::Verify
        } else if let [Wait { reason, .. }] = waits[..]
            && matches!(reason, Reason::Silent(_) | Reason::LeftInOrder(_) | Reason::InMaintenance(_))
            && jobs.is_empty()
            && chunk.is_undisturbed()
        {
            Need::Await(reason)
        } else if !jobs.is_empty() || !waits.is_empty() {
            Need::Wait
        } else {
            Need::Nothing
        }
    }
}

pub(super) struct Planner<'a> {
    pub(super) nodes: BTreeMap<NodeId, &'a NodeView>,
    pub(super) policy: &'a Policy,
    /// The copies in flight and planned, by target and by source.
    pub(super) copies_in: BTreeMap<NodeId, u32>,
    pub(super) copies_out: BTreeMap<NodeId, u32>,
    /// Bytes of planned copies, by receiving node.
    reserved_bytes: BTreeMap<NodeId, u64>,
    /// The targets of planned copies, by chunk.
    promised: BTreeMap<ChunkId, Vec<NodeId>>,
    /// The planned drops of stripe members.
    pub(super) dropped: BTreeSet<(ChunkId, NodeId)>,
    live_nodes: usize,
    /// The live nodes that accept copies.
    writable: Targets<'a>,
    /// Those of them that are below their limit for ordinary copies, and for urgent ones.
    idle: [Targets<'a>; 2],
    /// Chunks in `plan.waits`.
    waiting: BTreeSet<ChunkId>,
    pub(super) plan: Plan,
}

impl<'a> Planner<'a> {
    pub(super) fn new(chunks: &[ChunkView], nodes: &'a [NodeView], policy: &'a Policy) -> Planner<'a> {
        let mut planner = Planner {
            nodes: nodes.iter().map(|node| (node.node, node)).collect(),
            policy,
            copies_in: BTreeMap::new(),
            copies_out: BTreeMap::new(),
            reserved_bytes: BTreeMap::new(),
            promised: BTreeMap::new(),
            dropped: BTreeSet::new(),
            live_nodes: nodes.iter().filter(|node| node.is_live()).count(),
            writable: Targets::default(),
            idle: Default::default(),
            waiting: BTreeSet::new(),
            plan: Plan::default(),
        };
        for flight in chunks.iter().flat_map(|chunk| &chunk.in_flight) {
            *planner.copies_in.entry(flight.target).or_default() += 1;
            if let Some(source) = flight.source {
                *planner.copies_out.entry(source).or_default() += 1;
            }
        }
        nodes.iter().for_each(|node| planner.list_as_target(node));
        planner
    }

    fn list_as_target(&mut self, node: &'a NodeView) {
        if !node.takes_copies() {
            return;
        }
        let (rack, space) = (&*node.place.rack, self.space(node));
        self.writable.insert(rack, node.node, space);
        for (idle, urgent) in self.idle.iter_mut().zip([false, true]) {
            if used(&self.copies_in, node.node) < self.policy.copies(urgent) {
                idle.insert(rack, node.node, space);
            }
        }
    }

    /// The copies that the chunk needs. If it needs none yet but will later, records why it waits.
    fn jobs<'c>(&mut self, chunk: &'c ChunkView) -> Vec<Job<'c>> {
        if let Some((_, margin)) = chunk.to_rebuild() {
            if chunk.keeps_failing() {
                self.wait(chunk, Reason::RebuildFailed);
            }
            let risk = self.rebuild_risk(chunk, margin).map_err(|reason| self.wait(chunk, reason));
            return risk.into_iter().map(|(risk, have)| Job { chunk, risk, have }).collect();
        }
        let target = usize::from(chunk.target);
        let live = self.with(chunk, NodeView::is_live);
        if live.is_empty() {
            // No copy can restore an end that no replica has.
            let damaged = self.damaged(chunk);
            if !damaged.is_empty() && damaged.iter().all(|node| chunk.short.contains_key(node)) {
                if let Err(reason) = self.cut(chunk) {
                    self.wait(chunk, reason);
                }
                return Vec::new();
            }
            // Replicas that are damaged in different places can add up to a complete copy, because every frame is
            // verified.
            if !chunk.hopeless && chunk.in_flight.is_empty() && !damaged.is_empty() {
                return vec![Job { chunk, risk: Risk::OneCopyLeft, have: 0 }];
            }
            self.wait(chunk, chunk.lack_of_source());
            return Vec::new();
        }
        let stay = |node: &NodeId| !chunk.leaving.contains(node);
        let (staying, going): (Vec<NodeId>, Vec<NodeId>) = live.iter().copied().partition(stay);
        let mut away = self.with(chunk, |node| self.reason_to_wait_for(node).is_some());
        away.retain(stay);

        // With one live replica left, do not wait for absent datanodes to return.
        let expected = if live.len() == 1 { staying.len() } else { staying.len() + away.len() };
        let have = expected + chunk.in_flight.len();
        if have >= target && staying.len() < target {
            let who = away.iter().filter_map(|node| self.reason_to_wait_for(self.nodes[node])).min();
            let reason = who.filter(|_| expected >= target).unwrap_or(Reason::CopyUnderWay);
            self.wait(chunk, reason);
        }
        if !chunk.in_flight.is_empty() {
            // A datanode that crashes during each scan must not keep the copies from finishing.
            let confirmed = self.confirmed(chunk);
            if confirmed.len() >= target && !self.lacks_main(chunk, &confirmed) {
                self.plan.restored.push(chunk.chunk);
            }
        }
        let min_copies = usize::from(self.policy.min_copies);
        // A replica that only has to move protects the data until it has moved.
        let besides = going.len() + chunk.margin().map_or(0, usize::from);
        let risk = |have: usize| match have + besides {
            have if have >= target => Risk::BelowTarget,
            0 | 1 => Risk::OneCopyLeft,
            have if have < min_copies => Risk::BelowMinCopies,
            _ => Risk::BelowTarget,
        };
        // The replicas that stay may be enough in number, but beside other members of the stripe.
        let is_replaced = chunk.in_flight.is_empty() && chunk.unharmed().count() > staying.len() + away.len();
        let wanted = if have >= target && is_replaced && self.lacks_main(chunk, &staying) { have + 1 } else { target };
        (have..wanted).map(|have| Job { chunk, risk: risk(have), have: have + besides }).collect()
    }

    /// Plans to truncate a chunk to its longest replica when all reachable ones are short, or says why that must wait.
    fn cut(&mut self, chunk: &ChunkView) -> Result<(), Reason> {
        // The end of a member can be decoded when enough of the others return.
        if chunk.stripe.is_some() && !chunk.is_in_stripe(StripeState::Encoding) {
            return Err(Reason::TooFewMembers);
        }
        let mut len = None;
        for node in &chunk.replicas {
            let view = self.nodes.get(node);
            let live = view.is_some_and(|view| view.is_live());
            // An administrator has given up this datanode. Any other absent one may return with the end.
            if !live && chunk.gone.contains(node) {
                continue;
            }
            match chunk.short.get(node) {
                Some(has) if live && view.is_some_and(|view| view.scanned) => len = len.max(Some(*has)),
                _ => return Err(Reason::MayHaveEnd(*node)),
            }
        }
        if !chunk.in_flight.is_empty() {
            return Err(Reason::CopyUnderWay);
        }
        if self.plan.cuts.len() >= self.policy.drops_per_pass as usize {
            return Err(Reason::CutBudgetUsedUp);
        }
        let len = len.filter(|len| *len < chunk.len).ok_or(Reason::NoLiveSource)?;
        let ChunkView { chunk, epoch, ref replicas, .. } = *chunk;
        self.plan.cuts.push(CutPlan { chunk, epoch, len, replicas: replicas.clone() });
        Ok(())
    }

    /// Plans one copy, or says why that is impossible.
    fn copy(&mut self, job: &Job<'_>) -> Result<(), Reason> {
        let urgent = job.risk == Risk::OneCopyLeft;
        let target = match self.in_place(job.chunk) {
            Some(node) if used(&self.copies_in, node) >= self.policy.copies(urgent) => Err(Reason::BudgetUsedUp(node)),
            Some(node) if job.chunk.failed.contains(&node) || job.chunk.to_rebuild().is_none() => {
                self.target(job.chunk, urgent).or(Ok(node))
            }
            Some(node) => Ok(node),
            None => self.target(job.chunk, urgent),
        }?;
        // Each attempt reads the whole stripe, so a failed one is not repeated at once on the same datanode.
        if job.chunk.to_rebuild().is_some() && job.chunk.failed.contains(&target) {
            return Err(Reason::RebuildFailed);
        }
        let sources = self.sources(job.chunk, urgent)?;
        self.order_copy(job.chunk, target, sources, job.risk);
        Ok(())
    }

    pub(super) fn order_copy(&mut self, chunk: &ChunkView, target: NodeId, sources: Vec<NodeId>, why: Risk) {
        self.charge(target, sources[0], chunk.len);
        let rebuild = chunk.to_rebuild().is_some();
        let ChunkView { chunk, epoch, len, .. } = *chunk;
        self.promised.entry(chunk).or_default().push(target);
        self.plan.copies.push(CopyPlan { chunk, epoch, len, target, sources, why, rebuild });
    }

    /// Counts a transfer against the limits of both nodes and the free space of the target.
    pub(super) fn charge(&mut self, target: NodeId, source: NodeId, len: u32) {
        let node = self.nodes[&target];
        let space = self.space(node);
        for targets in self.idle.iter_mut().chain([&mut self.writable]) {
            targets.remove(&node.place.rack, target, space);
        }
        *self.copies_in.entry(target).or_default() += 1;
        *self.copies_out.entry(source).or_default() += 1;
        *self.reserved_bytes.entry(target).or_default() += u64::from(len);
        self.list_as_target(node);
    }

    fn target(&self, chunk: &ChunkView, urgent: bool) -> Result<NodeId, Reason> {
        match self.target_avoiding(chunk, urgent, &self.to_avoid(chunk)) {
            // A dissolving stripe cannot end without its copies, so they do not wait for a machine.
            Err(Reason::NoMachineOutsideStripe | Reason::NoSpaceOutsideStripe)
                if chunk.is_in_stripe(StripeState::Dissolving) =>
            {
                self.target_avoiding(chunk, urgent, &Neighbours::default())
            }
            found => found,
        }
    }

    /// The live datanode without a replica whose rack and machine have the fewest other replicas. The placement rule
    /// breaks ties. An urgent copy may go to any rack, because it can be moved later.
    fn target_avoiding(&self, chunk: &ChunkView, urgent: bool, avoid: &Neighbours<'_>) -> Result<NodeId, Reason> {
        let arriving = chunk.in_flight.iter().map(|flight| &flight.target).chain(self.promised(chunk.chunk));
        let mut taken: BTreeSet<NodeId> = chunk.replicas.iter().chain(&chunk.busy).chain(arriving).copied().collect();
        taken.retain(|node| self.nodes.get(node).is_some_and(|view| view.is_live()));
        if taken.len() == self.live_nodes {
            return Err(Reason::NoNodeWithoutReplica);
        }
        let others: Vec<NodeId> = self.to_be_beside(chunk).into_iter().chain(avoid.nodes()).collect();
        let fit = |id: NodeId| {
            let node = self.nodes[&id];
            let is_possible = !taken.contains(&id) && self.has_space(node, chunk.len) && accepts(node, avoid);
            is_possible.then(|| Fit { failed: chunk.failed.contains(&id), crowd: self.crowd(id, &others) })
        };
        let best = self.writable.best(chunk.len.into(), &fit);
        let (best_fit, best) = best.ok_or_else(|| self.lack_of_target(chunk, avoid, &taken))?;
        let idle = &self.idle[usize::from(urgent)];
        // A storage class is preferred, but neither over the racks nor at the price of a wait.
        if matches!(chunk.placing, super::Placing::Class { .. }) {
            let on_class = |id: NodeId| chunk.placing.fits(id, chunk.len).then(|| fit(id)).flatten();
            if let Some((_, node)) = idle.best(chunk.len.into(), &on_class).filter(|(fit, _)| *fit == best_fit) {
                return self.by_rule(chunk, urgent, node, &|node| on_class(node) == Some(best_fit));
            }
        }
        let idle = idle.best(chunk.len.into(), &fit);
        let (idle_fit, node) = idle.filter(|(fit, _)| urgent || *fit == best_fit).ok_or(Reason::BudgetUsedUp(best))?;
        self.by_rule(chunk, urgent, node, &|node| fit(node) == Some(idle_fit))
    }

    /// The datanodes with a replica that stays, and the targets of further copies.
    fn to_be_beside(&self, chunk: &ChunkView) -> Vec<NodeId> {
        let stays = |node: &NodeId| !chunk.leaving.contains(node) && !self.is_given_up(*node);
        let promised = self.promised(chunk.chunk).iter().copied();
        let arriving = chunk.in_flight.iter().map(|flight| flight.target);
        chunk.unharmed().filter(stays).chain(arriving).chain(promised).collect()
    }

    /// How many of the `others` share the datanode's rack and machine. It may itself be among them.
    pub(super) fn crowd(&self, node: NodeId, others: &[NodeId]) -> Crowd {
        let place = |node: &NodeId| self.nodes.get(node).map(|view| &view.place);
        let others = others.iter().filter(|other| **other != node).filter_map(place);
        place(&node).map(|here| here.crowd(others)).unwrap_or_default()
    }

    /// The replica to drop when there is one too many. It is the most crowded one; among those a misplaced one, and
    /// then the one on the fullest datanode. It is never the one that a stripe needs.
    pub(super) fn superfluous(
        &self,
        chunk: &ChunkView,
        replicas: &[NodeId],
        used: impl Fn(NodeId) -> Option<Share>,
    ) -> Option<NodeId> {
        let kept = self.indispensable(chunk, replicas);
        replicas
            .iter()
            .copied()
            .filter(|node| kept != Some(*node))
            .max_by_key(|node| (self.crowd(*node, replicas), chunk.placing.is_misplaced(*node), used(*node), *node))
    }

    pub(super) fn promised(&self, chunk: ChunkId) -> &[NodeId] {
        self.promised.get(&chunk).map_or(&[], Vec::as_slice)
    }

    /// The live holders of damaged replicas, by id.
    pub(super) fn damaged(&self, chunk: &ChunkView) -> Vec<NodeId> {
        let live = |node: &NodeId| self.nodes.get(node).is_some_and(|view| view.is_live());
        let mut found: Vec<NodeId> =
            chunk.bad.iter().copied().filter(|n| chunk.replicas.contains(n) && live(n)).collect();
        found.sort();
        found
    }

    /// The live holders of good replicas, the least busy one first; without any, those of damaged ones.
    fn sources(&self, chunk: &ChunkView, urgent: bool) -> Result<Vec<NodeId>, Reason> {
        let mut sources = match chunk.to_rebuild() {
            Some((siblings, _)) => siblings.sources.clone(),
            None => self.with(chunk, NodeView::is_live),
        };
        if sources.is_empty() {
            sources = self.damaged(chunk);
        }
        sources.sort_by_key(|node| (used(&self.copies_out, *node), *node));
        let first = *sources.first().ok_or(Reason::NoLiveSource)?;
        match used(&self.copies_out, first) < self.policy.copies(urgent) {
            true => Ok(sources),
            false => Err(Reason::BudgetUsedUp(first)),
        }
    }

    /// Drops bad replicas, which block a good copy on the same datanode. A bad replica may hold the last good copy of
    /// some frame, so it stays until another replica has been verified since.
    fn drop_bad(&mut self, chunk: &ChunkView) {
        if self.confirmed(chunk).is_empty() {
            if let Some(node) = chunk.unproven.first() {
                self.wait(chunk, Reason::Unproven(*node));
            }
            return;
        }
        for node in chunk.bad.iter().filter(|node| chunk.replicas.contains(node)) {
            self.drop_one(chunk, *node);
        }
    }

    fn drop_superfluous(&mut self, chunk: &ChunkView) {
        let target = usize::from(chunk.target);
        let surplus = chunk.unharmed().count().saturating_sub(target);
        // A replica may be the source of a copy under way, or the one that its new stripe will keep.
        if surplus == 0 || !chunk.in_flight.is_empty() || chunk.is_in_stripe(StripeState::Encoding) {
            return;
        }
        let mut confirmed = self.confirmed(chunk);
        if confirmed.len() < target {
            if let Some(node) = self.with(chunk, |node| node.is_live() && !node.scanned).first() {
                self.wait(chunk, Reason::Unconfirmed(*node));
            } else if let Some(node) = chunk.unproven.first() {
                self.wait(chunk, Reason::Unproven(*node));
            }
            return;
        }
        // A replica on a lost datanode cannot be read. If the datanode returns, the replica is deleted as surplus.
        let mut victims: Vec<NodeId> = chunk.unharmed().filter(|node| self.is_given_up(*node)).collect();
        let moved: Vec<NodeId> =
            chunk.unharmed().filter(|node| chunk.leaving.contains(node) && !victims.contains(node)).collect();
        victims.extend(moved);
        if !victims.is_empty() && self.lacks_main(chunk, &confirmed) {
            return;
        }
        while confirmed.len() > target {
            let Some(node) = self.superfluous(chunk, &confirmed, |node| Some(Share::used(self.nodes[&node]))) else {
                break;
            };
            confirmed.retain(|other| *other != node);
            victims.push(node);
        }
        for node in victims.into_iter().take(surplus) {
            self.drop_one(chunk, node);
        }
    }

    fn drop_one(&mut self, chunk: &ChunkView, node: NodeId) {
        if self.plan.drops.len() < self.policy.drops_per_pass as usize {
            self.plan.drops.push(DropPlan { chunk: chunk.chunk, epoch: chunk.epoch, node });
            self.dropped.extend(chunk.stripe.is_some().then_some((chunk.chunk, node)));
        } else {
            self.wait(chunk, Reason::DropBudgetUsedUp);
        }
    }

    /// Records only the first reason. The others follow from it, or come up in the next pass.
    fn wait(&mut self, chunk: &ChunkView, reason: Reason) {
        let chunk = chunk.chunk;
        if self.waiting.insert(chunk) {
            self.plan.waits.push(Wait { chunk, reason });
        }
    }

    /// The good replicas that stay, are on live datanodes that have finished their scan, and were verified since any
    /// other was found damaged.
    fn confirmed(&self, chunk: &ChunkView) -> Vec<NodeId> {
        let mut confirmed = self.with(chunk, |node| node.is_live() && node.scanned);
        confirmed.retain(|node| !chunk.leaving.contains(node) && !chunk.unproven.contains(node));
        confirmed
    }

    pub(super) fn reason_to_wait_for(&self, node: &NodeView) -> Option<Reason> {
        reason_to_wait_for(node, self.policy)
    }

    /// The good replicas on known datanodes for which `are` is true, by ID.
    pub(super) fn with(&self, chunk: &ChunkView, are: impl Fn(&NodeView) -> bool) -> Vec<NodeId> {
        let mut found: Vec<NodeId> =
            chunk.unharmed().filter(|node| self.nodes.get(node).is_some_and(|view| are(view))).collect();
        found.sort();
        found
    }

    /// Whether a datanode counts as dead. That includes one that this leader has never heard of, and one that was shut
    /// down and has stayed away.
    fn is_given_up(&self, node: NodeId) -> bool {
        self.nodes.get(&node).is_none_or(|view| !view.is_live() && self.reason_to_wait_for(view).is_none())
    }

    pub(super) fn has_space(&self, node: &NodeView, len: u32) -> bool {
        self.space(node).min(node.most_free_bytes) >= u64::from(len)
    }

    fn space(&self, node: &NodeView) -> u64 {
        node.free_bytes.saturating_sub(self.reserved_bytes.get(&node.node).copied().unwrap_or(0))
    }
}

/// Why the planner still waits for a silent datanode.
pub(super) fn reason_to_wait_for(node: &NodeView, policy: &Policy) -> Option<Reason> {
    match node.liveness {
        Liveness::Live => None,
        _ if node.excused => Some(Reason::InMaintenance(node.node)),
        Liveness::Leaving if node.since_ms < policy.leaving_grace_ms => Some(Reason::LeftInOrder(node.node)),
        Liveness::Suspect => Some(Reason::Silent(node.node)),
        Liveness::Leaving | Liveness::Dead => None,
    }
}

pub(super) fn used(copies: &BTreeMap<NodeId, u32>, node: NodeId) -> u32 {
    copies.get(&node).copied().unwrap_or(0)
}
