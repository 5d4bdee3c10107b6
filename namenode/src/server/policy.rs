//! Sets and lists quotas and policies.

use std::sync::Arc;
use std::time::Duration;

use dfs_meta::inspect::query::domains;
use dfs_meta::machine::domain::{self, DomainCommand};
use dfs_meta::machine::{junctions, stripes};
use dfs_meta::state::rows;
use dfs_meta::{Command, View};
use dfs_proto::msg::admin::{AdminReply, AdminState};
use dfs_proto::msg::policy::{Coding, Policy, PolicyRequest};
use dfs_proto::{ErrorKind, InodeId, WireError};
use futures::future::try_join_all;
use tokio::time::Instant;

use super::groups::spread;
use super::transactions::Participant;
use crate::namenode::Namenode;

/// Allows for a renewal that is late.
const RENEWAL_MARGIN_MS: i64 = 1000;

/// Half the deadline of a request.
const ENABLE_WAIT_MAX_MS: i64 = 30_000;

pub async fn answer(namenode: &Arc<Namenode>, request: PolicyRequest) -> Result<AdminReply, WireError> {
    namenode.confirm_leading().await?;
    match request {
        PolicyRequest::List { from } => {
            namenode.read_long(move |view| domains::list(view, from)).await.map(AdminReply::QuotaDomain)
        }
        PolicyRequest::SetQuota { directory, quota } => {
            change(namenode, directory, quota.is_set(), Command::Domain(DomainCommand::SetQuota { directory, quota }))
                .await
        }
        PolicyRequest::SetPolicy { directory, policy } => {
            policy.validate().map_err(|reason| WireError::new(ErrorKind::InvalidArgument, reason))?;
            require_feasible(namenode, &policy).await?;
            Box::pin(set_policy(namenode, directory, policy)).await
        }
    }
}

/// Waits until the junctions below have the policy too. A silent group fails the request before any change.
async fn set_policy(namenode: &Arc<Namenode>, directory: InodeId, policy: Policy) -> Result<AdminReply, WireError> {
    let below = namenode.read_long(move |view| junctions::below(view, directory)).await?;
    let groups = Participant::of_junctions(namenode, &below).await?;
    change(namenode, directory, policy.is_set(), Command::Domain(DomainCommand::SetPolicy { directory, policy }))
        .await?;
    let sent = try_join_all(groups.iter().map(Participant::send_policies)).await;
    sent.map(|_| AdminReply::Done).map_err(spread::not_in_force)
}

pub async fn change(
    namenode: &Arc<Namenode>,
    directory: InodeId,
    is_set: bool,
    command: Command,
) -> Result<AdminReply, WireError> {
    super::safe_mode::require_off(namenode)?;
    namenode.read(|view| domain::check_can_be_domain(view, directory))??;
    if is_set {
        enable(namenode).await?;
    }
    super::delegations::propose_recalling(namenode, directory, command).await?;
    Ok(AdminReply::Done)
}

/// Before the cluster's first quota or policy, waits until the other clients have renewed their leases and so know that
/// they must ask for allowances.
pub(super) async fn enable(namenode: &Arc<Namenode>) -> Result<(), WireError> {
    if namenode.read(rows::quota_domains)?.is_none() {
        namenode.propose(Command::Domain(DomainCommand::Enable)).await?;
    }
    let now_ms = namenode.consensus.now().as_millis();
    let wait_ms = namenode.read_long(move |view: &dyn View| {
        let (Some(row), Some(config)) = (rows::quota_domains(view)?, rows::config(view)?) else { return Ok(0) };
        let renewal_ms = ((config.lease_ms / 3) as i64 + RENEWAL_MARGIN_MS).min(ENABLE_WAIT_MAX_MS);
        let left_ms = (row.since.as_millis() + renewal_ms - now_ms).clamp(0, renewal_ms);
        // One of the sessions is the caller's.
        let has_others =
            left_ms > 0 && rows::sessions(view)?.iter().filter(|(session, _)| *session < row.first_session).count() > 1;
        Ok(if has_others { left_ms.unsigned_abs() } else { 0 })
    });
    tokio::time::sleep(Duration::from_millis(wait_ms.await?)).await;
    Ok(())
}

/// Refuses a policy that the datanodes in service cannot fulfil.
async fn require_feasible(namenode: &Namenode, policy: &Policy) -> Result<(), WireError> {
    if !policy.is_set() {
        return Ok(());
    }
    super::admin::datanodes_are_known(namenode).await?;
    let (mut datanodes, admin_states) =
        namenode.read(|view| Ok((namenode.datanodes(view)?, rows::admin_states(view)?)))?;
    datanodes.retain(|node| {
        admin_states.get(node).is_none_or(|admin_state| matches!(admin_state, AdminState::Maintenance { .. }))
    });
    let nodes = namenode.nodes.for_placement(&datanodes, &admin_states, Instant::now());
    let refuse = |reason: String| Err(WireError::new(ErrorKind::InvalidArgument, reason));
    if let Some(copies) = policy.replication.filter(|copies| usize::from(*copies) > nodes.len()) {
        return refuse(format!("replication {copies} needs {copies} datanodes, but {} are in service", nodes.len()));
    }
    if let Some(Coding::Erasure { scheme, .. }) = policy.coding
        && let Some(reason) = stripes::too_small(scheme, nodes.iter().map(|node| &node.place))
    {
        return refuse(reason);
    }
    if let Some(storage) = &policy.storage {
        for class in [storage.class.as_ref(), storage.then.as_ref().map(|(class, _)| class)].into_iter().flatten() {
            super::placement::require_class(namenode, class).await?;
        }
    }
    Ok(())
}
