//! Checks a plan independently of the planner.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use dfs_meta::state::spread::Place;
use dfs_proto::NodeId;
use dfs_proto::msg::admin::Liveness;

use super::balance::Share;
use super::{ChunkView, CopyPlan, CutPlan, DropPlan, NodeView, Plan, Policy, Risk};

/// Says what is wrong with a plan: anything that could lose data, be refused, or overload a node.
pub fn check(
    plan: &Plan,
    chunks: &[ChunkView],
    movable: &[ChunkView],
    nodes: &[NodeView],
    policy: &Policy,
) -> Result<(), String> {
    let (moves, copies): (Vec<&CopyPlan>, Vec<&CopyPlan>) = plan.copies.iter().partition(|copy| copy.why.moves());
    for copy in &moves {
        let alone = moves.iter().filter(|other| other.chunk == copy.chunk).count() == 1
            && !chunks.iter().any(|chunk| chunk.chunk == copy.chunk);
        let chunk = movable.iter().find(|chunk| chunk.chunk == copy.chunk).filter(|_| alone);
        let chunk = chunk.ok_or_else(|| format!("chunk {} is not movable or has other work planned", copy.chunk))?;
        check_move(chunk, nodes, copy).map_err(|what| format!("chunk {}: {what}", chunk.chunk))?;
    }
    let at_rest = copies.is_empty()
        && moves.iter().all(|copy| copy.why == Risk::Uneven)
        && chunks.iter().all(|chunk| chunk.in_flight.is_empty() && chunk.replicas.len() <= usize::from(chunk.target));
    // While work is in flight, the planner can only estimate the datanodes' future usage.
    if at_rest {
        check_levels(&moves, movable, nodes, policy)?;
    } else if moves.iter().any(|copy| copy.why == Risk::Uneven) && policy.uneven_above.is_none() {
        return Err("balancing is disabled".into());
    }
    for chunk in chunks {
        let copies: Vec<_> = copies.iter().copied().filter(|copy| copy.chunk == chunk.chunk).collect();
        let drops: Vec<_> = plan.drops.iter().filter(|drop| drop.chunk == chunk.chunk).collect();
        check_copies(chunk, nodes, &copies).map_err(|what| format!("chunk {}: {what}", chunk.chunk))?;
        check_drops(chunk, nodes, &drops).map_err(|what| format!("chunk {}: {what}", chunk.chunk))?;
        let cuts: Vec<_> = plan.cuts.iter().filter(|cut| cut.chunk == chunk.chunk).collect();
        let alone = copies.is_empty() && drops.is_empty();
        if cuts.len() > usize::from(alone) {
            return Err(format!("chunk {} is being shortened and has other work planned", chunk.chunk));
        }
        cuts.iter().try_for_each(|cut| check_cut(chunk, nodes, cut)).map_err(|what| format!("{cuts:?}: {what}"))?;
    }
    let known: BTreeSet<_> = chunks.iter().map(|chunk| chunk.chunk).collect();
    let named = copies
        .iter()
        .map(|copy| copy.chunk)
        .chain(plan.drops.iter().map(|drop| drop.chunk))
        .chain(plan.cuts.iter().map(|cut| cut.chunk));
    if let Some(stray) = named.into_iter().find(|chunk| !known.contains(chunk)) {
        return Err(format!("chunk {stray} was not in the planner's input"));
    }
    if plan.drops.len() > policy.drops_per_pass as usize {
        return Err(format!("too many replicas dropped in one pass: {}", plan.drops.len()));
    }
    if plan.cuts.len() > policy.drops_per_pass as usize {
        return Err(format!("too many chunks shortened in one pass: {}", plan.cuts.len()));
    }
    check_budgets(plan, chunks, policy)
}

/// Checks the moves in order. Each target must be emptier, by more than the threshold, than the datanode whose replica
/// is dropped for it.
fn check_levels(moves: &[&CopyPlan], movable: &[ChunkView], nodes: &[NodeView], policy: &Policy) -> Result<(), String> {
    let mut nodes = nodes.to_vec();
    for copy in moves {
        let above = policy.uneven_above.ok_or("balancing is disabled")?;
        let holders = movable.iter().find(|chunk| chunk.chunk == copy.chunk).map(|chunk| &chunk.replicas);
        let all: Vec<NodeId> = holders.into_iter().flatten().chain([&copy.target]).copied().collect();
        let place = |node: &NodeId| nodes.iter().position(|view| view.node == *node);
        let left = |at: &usize| {
            let stay: Vec<NodeId> = all.iter().copied().filter(|node| *node != nodes[*at].node).collect();
            pairs_with_much_in_common(&stay, &nodes)
        };
        let from = all.iter().filter_map(place);
        let from = from.max_by_key(|at| (Reverse(left(at)), Share::used(&nodes[*at]), nodes[*at].node));
        let (from, to) =
            (from.ok_or("no node has the chunk")?, place(&copy.target).ok_or("the target node is unknown")?);
        let apart = Share::used(&nodes[from]).above(Share::used(&nodes[to]));
        nodes[from].free_bytes += u64::from(copy.len);
        nodes[to].free_bytes = nodes[to].free_bytes.saturating_sub(u64::from(copy.len));
        if apart <= above || Share::used(&nodes[from]) < Share::used(&nodes[to]) {
            return Err(format!("chunk {} moves between balanced nodes ({apart:?} apart)", copy.chunk));
        }
    }
    Ok(())
}

/// A move must not make anything worse.
fn check_move(chunk: &ChunkView, nodes: &[NodeView], copy: &CopyPlan) -> Result<(), String> {
    let part = |node: NodeId| {
        let mut part = nodes.iter().filter(|view| view.liveness == Liveness::Live && view.scanned && view.writable);
        part.find(|view| view.node == node)
    };
    if (copy.epoch, copy.len) != (chunk.epoch, chunk.len) {
        return Err("the copy has a different epoch or length than the chunk".into());
    }
    let whole = chunk.replicas.len() == usize::from(chunk.target)
        && chunk.replicas.iter().all(|node| part(*node).is_some())
        && [&chunk.bad, &chunk.leaving, &chunk.unproven, &chunk.busy].iter().all(|nodes| nodes.is_empty())
        && chunk.in_flight.is_empty();
    if !whole {
        return Err("the chunk needs other repair work first".into());
    }
    if copy.sources.is_empty() || copy.sources.iter().any(|node| !chunk.replicas.contains(node)) {
        return Err(format!("sources {:?} do not all have the chunk", copy.sources));
    }
    let target = part(copy.target).filter(|_| !chunk.replicas.contains(&copy.target));
    let target = target.ok_or_else(|| format!("node {} already has the chunk or accepts no replicas", copy.target))?;
    if target.free_bytes < u64::from(chunk.len) {
        return Err(format!("node {} does not have enough free space", copy.target));
    }
    // The dropped replica is the one without which the others are farthest apart.
    let near = |without: Option<NodeId>| {
        let stay = chunk.replicas.iter().chain([&copy.target]).filter(|node| Some(**node) != without);
        pairs_with_much_in_common(&stay.copied().collect::<Vec<_>>(), nodes)
    };
    let after = chunk.replicas.iter().map(|node| near(Some(*node))).min();
    let before = near(Some(copy.target));
    if after > Some(before) || copy.why == Risk::Crowded && after == Some(before) {
        return Err(format!("the move does not improve the spread of replicas: {before:?} before, {after:?} after"));
    }
    Ok(())
}

/// The number of pairs of datanodes that share a rack, and that share a machine.
fn pairs_with_much_in_common(holders: &[NodeId], nodes: &[NodeView]) -> (usize, usize) {
    let places: Vec<_> = nodes.iter().filter(|view| holders.contains(&view.node)).map(|view| &view.place).collect();
    let pairs = || places.iter().enumerate().flat_map(|(i, one)| places[..i].iter().map(move |other| (one, other)));
    let machine = |(one, other): &(&&Place, &&Place)| one.machine.is_some() && one.machine == other.machine;
    (pairs().filter(|pair| machine(pair) || pair.0.rack == pair.1.rack).count(), pairs().filter(machine).count())
}

/// A truncation must not lose readable data. Every counted replica must have been reported to end at or before the new
/// length, or be gone for good.
fn check_cut(chunk: &ChunkView, nodes: &[NodeView], cut: &CutPlan) -> Result<(), String> {
    let set = |nodes: &[NodeId]| nodes.iter().copied().collect::<BTreeSet<_>>();
    if cut.epoch != chunk.epoch || cut.len >= chunk.len || set(&cut.replicas) != set(&chunk.replicas) {
        return Err("the plan to shorten the chunk does not match its state".into());
    }
    if !chunk.in_flight.is_empty() {
        return Err("a copy in progress may turn out to be complete".into());
    }
    let mut longest = None;
    for node in &chunk.replicas {
        let view = nodes.iter().find(|view| view.node == *node);
        let live = view.is_some_and(|view| view.liveness == Liveness::Live);
        if chunk.gone.contains(node) && !live {
            continue;
        }
        if !live || !view.is_some_and(|view| view.scanned) {
            return Err(format!("node {node} may have the end of the chunk but is unavailable"));
        }
        if !chunk.bad.contains(node) {
            return Err(format!("node {node} has not reported on its replica"));
        }
        let has =
            chunk.short.get(node).ok_or_else(|| format!("node {node} may have intact frames after the damage"))?;
        longest = longest.max(Some(*has));
    }
    if longest != Some(cut.len) {
        return Err(format!("the longest replica has {longest:?} bytes"));
    }
    Ok(())
}

fn check_copies(chunk: &ChunkView, nodes: &[NodeView], copies: &[&CopyPlan]) -> Result<(), String> {
    let live = |node: NodeId| nodes.iter().any(|view| view.node == node && view.liveness == Liveness::Live);
    let good_source = |node: NodeId| live(node) && chunk.replicas.contains(&node) && !chunk.bad.contains(&node);
    // Damaged replicas may be combined only if no good one is left.
    let salvage = !chunk.hopeless && !chunk.replicas.iter().any(|node| good_source(*node));
    let source = |node: NodeId| good_source(node) || salvage && live(node) && chunk.replicas.contains(&node);
    let mut targets = BTreeSet::new();
    for copy in copies {
        if (copy.epoch, copy.len) != (chunk.epoch, chunk.len) {
            return Err("the copy has a different epoch or length than the chunk".into());
        }
        if copy.sources.is_empty() || copy.sources.iter().any(|node| !source(*node)) {
            return Err(format!("sources {:?} are not all live holders of good replicas", copy.sources));
        }
        let target = nodes.iter().find(|view| view.node == copy.target);
        if !target.is_some_and(|view| view.writable && view.liveness == Liveness::Live) {
            return Err(format!("node {} accepts no replicas", copy.target));
        }
        let taken = (chunk.replicas.contains(&copy.target) && !salvage)
            || chunk.busy.contains(&copy.target)
            || chunk.in_flight.iter().any(|flight| flight.target == copy.target);
        if taken || !targets.insert(copy.target) {
            return Err(format!("node {} already has the chunk or is receiving it", copy.target));
        }
    }
    let good = chunk.replicas.iter().filter(|node| good_source(**node) && !chunk.leaving.contains(node)).count();
    if !copies.is_empty() && good + chunk.in_flight.len() + copies.len() > usize::from(chunk.target) {
        return Err("the plan exceeds the replication target".into());
    }
    Ok(())
}

fn check_drops(chunk: &ChunkView, nodes: &[NodeView], drops: &[&DropPlan]) -> Result<(), String> {
    let dropped: BTreeSet<NodeId> = drops.iter().map(|drop| drop.node).collect();
    if dropped.len() != drops.len() {
        return Err("a replica is dropped twice".into());
    }
    if drops.iter().any(|drop| drop.epoch != chunk.epoch || !chunk.replicas.contains(&drop.node)) {
        return Err("the plan drops a replica that the chunk does not list".into());
    }
    let confirmed =
        |node: NodeId| nodes.iter().any(|view| view.node == node && view.liveness == Liveness::Live && view.scanned);
    let remaining = chunk
        .replicas
        .iter()
        .filter(|node| confirmed(**node) && !chunk.bad.contains(node) && !dropped.contains(node))
        .filter(|node| !chunk.leaving.contains(node) && !chunk.unproven.contains(node))
        .count();
    if !drops.is_empty() && remaining == 0 {
        return Err("no healthy replica would remain".into());
    }
    let drops_unharmed = drops.iter().any(|drop| !chunk.bad.contains(&drop.node));
    if drops_unharmed && remaining < usize::from(chunk.target) {
        return Err(format!("only {remaining} of {} replicas would remain", chunk.target));
    }
    Ok(())
}

/// Ordinary copies must keep all of a datanode's copies within the ordinary budget. Urgent ones may exceed it, up to
/// their own.
fn check_budgets(plan: &Plan, chunks: &[ChunkView], policy: &Policy) -> Result<(), String> {
    let mut total: BTreeMap<(NodeId, bool), u32> = BTreeMap::new();
    for flight in chunks.iter().flat_map(|chunk| &chunk.in_flight) {
        *total.entry((flight.target, true)).or_default() += 1;
        if let Some(source) = flight.source {
            *total.entry((source, false)).or_default() += 1;
        }
    }
    let before = total.clone();
    let (mut ordinary, mut moving) = (BTreeSet::new(), BTreeSet::new());
    for copy in &plan.copies {
        let Some(first) = copy.sources.first() else { continue };
        for key in [(copy.target, true), (*first, false)] {
            *total.entry(key).or_default() += 1;
            match copy.why {
                Risk::OneCopyLeft => {}
                Risk::Uneven | Risk::Crowded | Risk::Misplaced => drop(moving.insert(key)),
                Risk::BelowMinCopies | Risk::BelowTarget => drop(ordinary.insert(key)),
            }
        }
    }
    for (key @ (node, _), copies) in &total {
        let limit = if moving.contains(key) {
            policy.moves_per_node
        } else if ordinary.contains(key) {
            policy.copies_per_node
        } else {
            policy.urgent_copies_per_node
        };
        let planned = before.get(key) != Some(copies);
        if planned && *copies > limit {
            return Err(format!("node {node} has {copies} concurrent copies; the limit is {limit}"));
        }
    }
    Ok(())
}
