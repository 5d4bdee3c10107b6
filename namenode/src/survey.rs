//! Feeds `dfs_planner::repair::Survey` with the store's changes and with what this namenode knows about the datanodes.
//! Followers keep a survey too, so a new leader has its counts and its backlog at once.

use std::collections::BTreeSet;

use dfs_meta::inspect::health::Known;
use dfs_meta::state::rows;
use dfs_meta::{Fault, View};
use dfs_planner::erasure::Siblings;
use dfs_planner::repair::{ChunkView, Examiner, Hardware, NodeView, Policy, Survey};
use dfs_proto::chunk::digest_shard;
use dfs_proto::msg::admin::Liveness;
use dfs_proto::{NodeId, WireError};
use tokio::time::Instant;

use crate::namenode::{Agreement, Namenode};
use crate::store::state::Roster;

/// What one step of the survey saw.
#[derive(Clone, Copy)]
pub struct Scene<'a> {
    pub view: &'a dyn View,
    pub roster: &'a Roster,
    pub nodes: &'a [NodeView],
    pub policy: &'a Policy,
}

/// Takes one step of the survey and calls `then`. Returns `None` before genesis, and while datanodes may be running that
/// have not sent a heartbeat yet. Blocks, so it must not run on a runtime thread.
pub fn step<T>(
    namenode: &Namenode,
    then: impl FnOnce(&mut Survey, &mut Examiner<'_>, &Scene<'_>) -> Result<T, Fault>,
) -> Result<Option<T>, WireError> {
    let mut survey = namenode.survey.lock();
    namenode.term.repair_state.step_begins();
    let roster = namenode.roster()?;
    if namenode.read(rows::config)?.is_none() || !namenode.nodes.have_had_their_say(&roster.ids, Instant::now()) {
        return Ok(None);
    }
    let stepped = namenode.state.read_with_changes(|view, changes| {
        let nodes = namenode.nodes.for_repair(&roster.ids, &roster.admin_states, Instant::now());
        let policy = policy(namenode, view)?;
        let live = nodes.iter().filter(|node| node.liveness == Liveness::Live).map(|node| node.node).collect();
        let (stripes, agreement) = (rows::stripe_counts(view)?, namenode.agreement(view));
        let has_stripes = stripes.encoding + stripes.coded + stripes.dissolving > 0;
        let unconfirmed = namenode.nodes.paths().unconfirmed(Instant::now());
        let mut annotator = Annotator { namenode, view, roster: &roster, live, unconfirmed, has_stripes, agreement };
        let mut annotate = |chunk: &mut ChunkView| annotator.annotate(chunk);
        let mut examiner = Examiner::new(view, &nodes, &policy, &mut annotate);
        survey.step(&mut examiner, changes, &roster.admin_states, namenode.term.repair_state.troubles())?;
        then(&mut survey, &mut examiner, &Scene { view, roster: &roster, nodes: &nodes, policy: &policy })
    });
    stepped.map(Some).map_err(|fault| namenode.faulted(&fault))
}

/// The limits of repair.
pub fn policy(namenode: &Namenode, view: &dyn View) -> Result<Policy, Fault> {
    Policy::read(view, Hardware { volumes: namenode.nodes.median_volumes(), leader_cores: crate::cores::count() })
}

/// Adds the soft state to a chunk's view.
struct Annotator<'a> {
    namenode: &'a Namenode,
    view: &'a dyn View,
    roster: &'a Roster,
    live: BTreeSet<NodeId>,
    /// No other datanode has connected to these, so their replicas do not justify dropping another.
    unconfirmed: BTreeSet<NodeId>,
    /// Without stripes, a lookup for each chunk is saved.
    has_stripes: bool,
    agreement: Agreement<'a>,
}

impl Annotator<'_> {
    fn annotate(&mut self, chunk: &mut ChunkView) -> Result<(), Fault> {
        self.namenode.term.repair_state.annotate(chunk);
        chunk.mark_leaving(&self.roster.admin_states, &|node| self.live.contains(&node));
        let repair_state = &self.namenode.term.repair_state;
        let known =
            Known { live: &|node| self.live.contains(&node), bad: &|chunk, node| repair_state.is_bad(chunk, node) };
        if self.has_stripes {
            chunk.stripe = Siblings::load(self.view, chunk.chunk, known, &|member| repair_state.arriving(member))?;
        }
        // A lost replica counts until its shard has been compared, so it must not justify dropping another.
        if chunk.replicas.len() > usize::from(chunk.target) {
            let mut doubtful = Vec::new();
            for node in &chunk.replicas {
                if !self.agreement.holds(*node, digest_shard(chunk.chunk))? {
                    doubtful.push(*node);
                }
            }
            self.namenode.term.repair_state.doubt(chunk, &|node| doubtful.contains(&node));
            for node in chunk.replicas.iter().filter(|node| self.unconfirmed.contains(node) && self.live.contains(node))
            {
                if !chunk.unproven.contains(node) {
                    chunk.unproven.push(*node);
                }
            }
        }
        Ok(())
    }
}
