//! Answers `QuotaRequest`.

use std::sync::Arc;

use dfs_meta::machine::domain::retained::snapshot_bytes;
use dfs_meta::machine::domain::settings::RestoreSettings;
use dfs_meta::machine::domain::snapshots::retains_overwrites;
use dfs_meta::machine::history::keys::OrphanedKeys;
use dfs_meta::machine::scope;
use dfs_meta::{Command, View};
use dfs_proto::msg::calls::ServiceReply;
use dfs_proto::msg::quotas::{QUOTA_DIRECTORIES_MAX, QuotaReply, QuotaRequest};
use dfs_proto::{Caller, ErrorKind, InodeId, PeerIdentity, Role, SessionId, WireError};

use super::{client, delegations, safe_mode};
use crate::namenode::Namenode;

pub async fn answer(
    namenode: &Arc<Namenode>,
    peer: PeerIdentity,
    session: SessionId,
    caller: Caller,
    request: QuotaRequest,
) -> Result<ServiceReply, WireError> {
    client::check_caller(&caller)?;
    namenode.read_barrier().await?;
    let reply = match request {
        QuotaRequest::Owners(request) => {
            QuotaReply::Owners(super::owners::answer(namenode, peer, session, caller, request).await?)
        }
        QuotaRequest::SnapshotBytes { directories } => {
            require_few(directories.len())?;
            let of = move |view: &dyn View, directory| match scope::check_inode(view, peer.id, directory)? {
                Ok(()) => snapshot_bytes(view, directory),
                Err(_) => Ok(0),
            };
            let all =
                namenode.read_long(move |view| directories.iter().map(|directory| of(view, *directory)).collect());
            QuotaReply::SnapshotBytes(all.await?)
        }
        // A grant lets a key write to a file that has left its scope, so this needs no check.
        QuotaRequest::RetainsOverwrites { file } => {
            QuotaReply::RetainsOverwrites(namenode.read_long(move |view| retains_overwrites(view, file)).await?)
        }
        QuotaRequest::RestoreSettings { pairs, with_quota } => {
            require_few(pairs.len())?;
            let (key, is_admin) = (peer.id, peer.role == Role::Admin);
            let command = |(source, target): (InodeId, InodeId)| RestoreSettings {
                key,
                is_admin,
                caller: caller.clone(),
                source,
                target,
                with_quota,
            };
            restore_settings(namenode, pairs.into_iter().map(command).collect()).await?
        }
    };
    Ok(ServiceReply::Quota(reply))
}

async fn restore_settings(namenode: &Arc<Namenode>, commands: Vec<RestoreSettings>) -> Result<QuotaReply, WireError> {
    let plan = move |view: &dyn View| {
        let (orphaned, mut plans) = (OrphanedKeys::find(view)?, Vec::new());
        for command in commands {
            let keys = match orphaned.command(command.source, command.target) {
                Some(keys) => Some((command.is_admin && keys.is_target_unused(view)?, keys)),
                None => None,
            };
            let lacks_keys = matches!(keys, Some((false, _))) || OrphanedKeys::have_moved(view, command.source)?;
            plans.push((command.plan(view)?, keys, lacks_keys, command));
        }
        Ok(plans)
    };
    let plans: Vec<_> = namenode.read_long(plan).await?;
    let (mut lack_quota, mut incomplete) = (Vec::new(), Vec::new());
    let mut has_moved_keys = false;
    for (plan, keys, lacks_keys, command) in plans {
        let (plan, target) = (plan?, command.target);
        lack_quota.extend((plan.lacks_quota && !command.with_quota).then_some(target));
        incomplete.extend((plan.is_incomplete || lacks_keys).then_some(target));
        if let Some((true, keys)) = keys {
            safe_mode::require_off(namenode)?;
            namenode.propose(Command::RestoreKeys(keys)).await?;
            has_moved_keys = true;
        }
        if plan.changes_target() {
            safe_mode::require_off(namenode)?;
            delegations::propose_recalling(namenode, target, Command::RestoreSettings(command)).await?;
        }
    }
    if has_moved_keys {
        Box::pin(super::groups::access::await_restored_keys(namenode)).await?;
    }
    Ok(QuotaReply::Restored { lack_quota, incomplete })
}

fn require_few(directories: usize) -> Result<(), WireError> {
    let text = || format!("more than {QUOTA_DIRECTORIES_MAX} directories in one request");
    if directories <= QUOTA_DIRECTORIES_MAX { Ok(()) } else { Err(WireError::new(ErrorKind::Malformed, text())) }
}
