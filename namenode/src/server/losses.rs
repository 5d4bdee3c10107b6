//! Records the mounts that have lost changes, or whose sessions end with pending ones. `CONSISTENCY.md`, section 6.6.

use dfs_meta::Command;
use dfs_meta::machine::history::mounts::{Buffering, buffering};
use dfs_meta::machine::losses::{LossCommand, MountSession, row_of_mount};
use dfs_meta::state::rows;
use dfs_meta::state::rows::losses::losses;
use dfs_proto::msg::calls::ServiceReply;
use dfs_proto::msg::mounts::MountState;
use dfs_proto::msg::requests::MetaReply;
use dfs_proto::msg::write_behind::{LOSS_REPORTS_MAX, LossReport, LostChanges};
use dfs_proto::{ErrorKind, NodeId, SessionId, WireError};
use tracing::warn;

use super::client::heard;
use crate::namenode::Namenode;

/// Proposes nothing that would leave the rows as they are, because mounts repeat their reports.
async fn change(namenode: &Namenode, command: LossCommand) -> Result<(), WireError> {
    let before = namenode.read(losses)?;
    let mut after = before.clone();
    command.change(&mut after);
    if after != before {
        namenode.propose(Command::Losses(command)).await?;
    }
    Ok(())
}

pub async fn state_reported(namenode: &Namenode, state: MountState) -> Result<ServiceReply, WireError> {
    // The mount buffers changes after this answer, so no later leader may regard it as idle.
    namenode.read_barrier().await?;
    let term = namenode.leading()?;
    namenode.term.losses.note(state, term);
    Ok(ServiceReply::Term(term))
}

/// Must precede the end of these sessions, unless their own clients close them with everything stored.
pub async fn record_ends(namenode: &Namenode, sessions: &[SessionId]) -> Result<(), WireError> {
    let mut pending = Vec::new();
    for &session in sessions {
        if !namenode.term.losses.is_idle(session) && namenode.read(|view| buffering(view, session))? == Buffering::Mount
        {
            let Some(row) = namenode.read(|view| rows::session(view, session))? else { continue };
            warn!(%session, mount = row.description, "the session of a mount ends, and may have pending changes");
            pending.push(MountSession { session, holder: row.holder, description: row.description });
        }
    }
    if pending.is_empty() { Ok(()) } else { change(namenode, LossCommand::End(pending)).await }
}

pub async fn settle(namenode: &Namenode, holder: NodeId, session: SessionId) -> Result<(), WireError> {
    namenode.confirm_leading().await?;
    if namenode.read(|view| rows::session(view, session))?.is_some_and(|row| row.holder == holder) {
        return Err(WireError::new(ErrorKind::Unavailable, "the session has not ended yet"));
    }
    change(namenode, LossCommand::Settle { session, holder }).await
}

pub async fn reported(
    namenode: &Namenode,
    holder: NodeId,
    session: SessionId,
    mut report: LossReport,
) -> Result<MetaReply, WireError> {
    let description = match heard(namenode, holder, session).await {
        Ok(()) => namenode.read(|view| rows::session(view, session))?.map(|row| row.description).unwrap_or_default(),
        Err(error) => {
            // A revoked key reports for the session that the revocation has ended. It may be stolen, so it cannot raise
            // the warning again.
            let is_revoked = error.kind == ErrorKind::SessionExpired && namenode.read(rows::revoked)?.contains(&holder);
            let list = namenode.read(losses)?;
            let own = list.get(&session).filter(|row| row.holder == holder);
            let known = row_of_mount(&list, holder, report.mount).map(|(_, row)| row);
            let row = known.or(own).filter(|_| is_revoked).ok_or(error)?;
            if row.acknowledged > 0 && !own.is_some_and(|own| own.is_unsettled) {
                return Ok(MetaReply::LossesAcknowledged(row.acknowledged));
            }
            // Nor can it acknowledge a loss by itself.
            (report.mount, report.acknowledged) = (row.mount.unwrap_or(report.mount), 0);
            row.description.clone()
        }
    };
    let mount = report.mount;
    change(namenode, LossCommand::Report(MountSession { session, holder, description }, report)).await?;
    let acknowledged = row_of_mount(&namenode.read(losses)?, holder, mount).map_or(0, |(_, row)| row.acknowledged);
    Ok(MetaReply::LossesAcknowledged(acknowledged))
}

pub async fn count_unsettled(namenode: &Namenode) -> Result<ServiceReply, WireError> {
    namenode.confirm_leading().await?;
    let count = namenode.read(losses)?.values().filter(|row| row.is_unsettled).count();
    Ok(ServiceReply::UnsettledMounts(count as u32))
}

/// Lists the warnings, those with a known count first. `acknowledge` ends all of them.
pub async fn list(namenode: &Namenode, acknowledge: bool) -> Result<Vec<LostChanges>, WireError> {
    namenode.confirm_leading().await?;
    let mut list = namenode.read(losses)?;
    list.retain(|_, row| row.warns());
    if acknowledge {
        let seen = list.iter().map(|(session, row)| (*session, row.lost, row.is_unsettled)).collect();
        change(namenode, LossCommand::Acknowledge(seen)).await?;
    }
    let mut listed: Vec<_> = list
        .into_values()
        .map(|row| LostChanges { count: row.lost.saturating_sub(row.acknowledged), description: row.description })
        .collect();
    listed.sort_by_key(|lost| lost.count == 0);
    listed.truncate(LOSS_REPORTS_MAX);
    Ok(listed)
}
