//! Administrators' requests about datanodes: admin states, scrubs and balancing.

use std::collections::BTreeSet;
use std::sync::Arc;

use dfs_meta::machine::admin_state;
use dfs_meta::state::rows;
use dfs_meta::state::rows::session_journals::session_journals;
use dfs_meta::{Command, Fault, View};
use dfs_planner::admin_state_change;
use dfs_proto::msg::admin::{AdminReply, AdminState, AdminStateChange, AdminStatePlan, Balance};
use dfs_proto::msg::node::Order;
use dfs_proto::msg::stripes::AcceptedLoss;
use dfs_proto::{ErrorKind, NodeId, WireError};
use dfs_rpc::SendStream;
use futures::future::join_all;
use tokio::time::Instant;
use tracing::{info, warn};

use super::scans;
use crate::namenode::{Namenode, REPAIR_PROPOSALS_MAX};
use crate::workers::loss_plan;

/// Plans a change of admin state, and makes it unless this is a dry run.
///
/// # Errors
/// The plan's refusal; `NotEmpty` for a removal that would lose data; `Unavailable` for the second of two concurrent
/// changes.
pub async fn change(
    namenode: &Arc<Namenode>,
    caller: &mut SendStream,
    node: NodeId,
    change: AdminStateChange,
    dry_run: bool,
) -> Result<AdminReply, WireError> {
    let mode = if dry_run { Mode::DryRun } else { Mode::KeepData };
    Ok(AdminReply::AdminStatePlan(Box::new(set(namenode, caller, node, change, mode).await?)))
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Mode {
    DryRun,
    KeepData,
    AcceptLoss,
}

async fn set(
    namenode: &Arc<Namenode>,
    caller: &mut SendStream,
    node: NodeId,
    change: AdminStateChange,
    mode: Mode,
) -> Result<AdminStatePlan, WireError> {
    let slot = scans::slot(&namenode.process.scanning);
    let mut plan = scans::run(namenode, caller, slot, move |me, view| plan(me, view, node, change)).await??;
    if mode == Mode::DryRun || matches!(change, AdminStateChange::Decommission | AdminStateChange::Remove) {
        super::groups::spread::weigh(namenode, node, &mut plan).await?;
    }
    // The progress is measured against the replicas of all groups.
    if plan.before != plan.after
        && let AdminState::Decommissioning { chunks, bytes, .. } | AdminState::Removing { chunks, bytes, .. } =
            &mut plan.after
    {
        (*chunks, *bytes) = (plan.chunks, plan.bytes);
    }
    let AdminStatePlan { before, after, lost, .. } = plan;
    if mode == Mode::DryRun || before == after {
        return Ok(plan);
    }
    if change == AdminStateChange::Remove && lost > 0 && mode == Mode::KeepData {
        let message =
            format!("the only good replicas of {lost} chunks are on datanode {node}; removing it would lose them");
        return Err(WireError::new(ErrorKind::NotEmpty, message));
    }
    commit(namenode, node, before, after).await.map(|()| plan)
}

/// What a change would mean for this group.
pub fn plan(
    me: &Namenode,
    view: &dyn View,
    node: NodeId,
    change: AdminStateChange,
) -> Result<Result<AdminStatePlan, WireError>, Fault> {
    let nodes = me.node_views(view)?;
    let mut journals: BTreeSet<_> =
        rows::journals(view)?.into_iter().filter_map(|(_, journal)| journal.chunk).collect();
    journals.extend(session_journals(view)?.into_iter().map(|(_, journal)| journal.chunk));
    let failed = me.nodes.with_failed_volume();
    // A datanode does not report the open replicas of a failed volume.
    let bad =
        |chunk, node| me.term.repair_state.is_bad(chunk, node) || (journals.contains(&chunk) && failed.contains(&node));
    admin_state_change::plan(view, node, change, &nodes, &bad, me.consensus.now())
}

pub async fn commit(namenode: &Namenode, node: NodeId, before: AdminState, after: AdminState) -> Result<(), WireError> {
    namenode.propose(Command::SetAdminState { node, before, after }).await?;
    info!(
        target: "audit", %node, before = admin_state::name(&before), after = admin_state::name(&after),
        "datanode admin state changed"
    );
    if let AdminState::Removed { .. } = after {
        namenode.nodes.forget(node);
    }
    namenode.repair_wanted.notify_one();
    Ok(())
}

/// `StripeRequest::AcceptLoss`. Repeating it after a failure completes it.
pub async fn accept_loss(
    namenode: &Arc<Namenode>,
    caller: &mut SendStream,
    remove: Option<NodeId>,
) -> Result<AcceptedLoss, WireError> {
    namenode.leading()?;
    super::safe_mode::require_off(namenode)?;
    super::admin::datanodes_are_known(namenode).await?;
    let mut accepted = AcceptedLoss::default();
    if let Some(node) = remove {
        accepted.removal = Some(set(namenode, caller, node, AdminStateChange::Remove, Mode::AcceptLoss).await?);
    }
    let scan = move |me: &Namenode, view: &dyn View| loss_plan(me, view, usize::MAX, remove.is_none());
    let plan = scans::run(namenode, caller, scans::slot(&namenode.process.scanning), scan).await?;
    let may_heal = |command: &Command| matches!(command, Command::WriteOff { chunk, .. } if namenode.term.repair_state.is_first_attempt(*chunk));
    if remove.is_none() && plan.with_data.iter().any(|(_, command)| may_heal(command)) {
        return Err(WireError::new(
            ErrorKind::Unavailable,
            "repair is still assembling chunks from their damaged replicas",
        ));
    }
    (accepted.in_files, accepted.may_return) = (plan.in_files, plan.may_return);
    let commands = plan.with_data.into_iter().chain(plan.drops.into_iter().map(|command| (0, command)));
    let commands: Vec<(u64, Command)> = commands.collect();
    for page in commands.chunks(REPAIR_PROPOSALS_MAX) {
        let outcomes = join_all(page.iter().map(|(_, command)| namenode.propose(command.clone()))).await;
        for ((bytes, command), outcome) in page.iter().zip(outcomes) {
            match (outcome, command) {
                (Ok(_), Command::WriteOff { chunk, .. }) => {
                    warn!(target: "audit", %chunk, bytes, "data lost: an administrator has given up this chunk");
                    (accepted.chunks, accepted.bytes) = (accepted.chunks + 1, accepted.bytes + bytes);
                }
                (Err(error), _) if error.kind != ErrorKind::Stale => return Err(error),
                _ => {}
            }
        }
    }
    namenode.repair_wanted.notify_one();
    Ok(accepted)
}

/// Orders datanodes to verify all their replicas now. The order goes with the reply to the next heartbeat, and the
/// datanode keeps it. Later heartbeats report the progress.
///
/// # Errors
/// `NotFound` for a datanode that is not registered, `Unavailable` for one that does not answer.
pub async fn scrub(namenode: &Arc<Namenode>, nodes: Vec<NodeId>) -> Result<AdminReply, WireError> {
    namenode.leading()?;
    let known = namenode.read(|view| namenode.datanodes(view))?;
    let wanted: Vec<NodeId> = match nodes.is_empty() {
        true => known.iter().copied().filter(|node| namenode.is_live(*node)).collect(),
        false => nodes,
    };
    for node in &wanted {
        if !known.contains(node) {
            return Err(WireError::new(ErrorKind::NotFound, format!("there is no datanode {node}")));
        }
        if !namenode.is_live(*node) {
            return Err(WireError::new(ErrorKind::Unavailable, format!("datanode {node} is not responding")));
        }
    }
    let wish = namenode.consensus.now().as_millis().max(0) as u64;
    for node in wanted {
        namenode.term.orders.push(node, Order::Scrub { wish });
        info!(target: "audit", %node, "scrub requested");
    }
    Ok(AdminReply::Done)
}

/// Sets when chunks are moved from full datanodes to emptier ones. Moves in progress still complete.
///
/// # Errors
/// `InvalidArgument` for a threshold that is out of range.
pub async fn set_balance(namenode: &Arc<Namenode>, wanted: Balance) -> Result<AdminReply, WireError> {
    namenode.leading()?;
    namenode.propose(Command::SetBalance(wanted)).await?;
    info!(target: "audit", on = wanted.on, points = wanted.points, "balancer settings changed");
    namenode.term.repair_state.balance(wanted, namenode.term.repair_state.balance_status(Instant::now()).left_bytes);
    namenode.repair_wanted.notify_one();
    Ok(AdminReply::Done)
}
