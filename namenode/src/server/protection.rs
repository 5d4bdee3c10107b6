//! Answers `ProtectionRequest`. `dfs_meta` checks the permissions.

use std::sync::Arc;
use std::time::Duration;

use dfs_meta::Command;
use dfs_meta::inspect::history::protection;
use dfs_meta::machine::history::protection::{Protect, files};
use dfs_meta::state::rows;
use dfs_proto::msg::calls::ServiceReply;
use dfs_proto::msg::protection::{ProtectionChange, ProtectionRequest, RetentionMode};
use dfs_proto::{Caller, ErrorKind, InodeId, PeerIdentity, Role, WireError};
use tokio::time::{Instant, sleep};

use super::{client, delegations, safe_mode};
use crate::leader::Recall;
use crate::namenode::Namenode;
use crate::raft::Kept;

/// Clients report closed files after half a second.
const CLOSE_WAIT: Duration = Duration::from_millis(1500);
const CLOSE_POLL: Duration = Duration::from_millis(50);

pub async fn answer(
    namenode: &Arc<Namenode>,
    peer: PeerIdentity,
    caller: Caller,
    request: ProtectionRequest,
) -> Result<ServiceReply, WireError> {
    client::check_caller(&caller)?;
    namenode.confirm_leading().await?;
    let (key, agreed) = (peer.id, namenode.consensus.clock().agreed());
    if let ProtectionRequest::Change(change) = &request {
        safe_mode::require_off(namenode)?;
        let is_admin = peer.role == Role::Admin;
        let command = Protect { key, is_admin, caller: caller.clone(), agreed, change: change.clone() };
        let command = Command::Protect(command);
        match change {
            ProtectionChange::File { file, change } if change.protects() => {
                protect_file(namenode, *file, is_admin, command).await?
            }
            // The first schedule creates the directory of snapshots in the root.
            _ => delegations::propose_recalling(namenode, InodeId::ROOT, command).await?,
        }
        if let ProtectionChange::Lock { snapshot: (_, snapshot), mode: Some(RetentionMode::Compliance), .. } = change {
            super::transactions::confirm_lock(namenode, *snapshot).await?;
        }
    }
    let reply = namenode.read_long(move |view| protection::answer(view, (key, &caller), agreed, &request));
    reply.await?.map(ServiceReply::Protection)
}

/// Only an administrator can protect a file that may have writers.
async fn protect_file(
    namenode: &Arc<Namenode>,
    file: InodeId,
    is_admin: bool,
    command: Command,
) -> Result<(), WireError> {
    let mut recall = Recall::new(namenode);
    loop {
        let mut closed = None;
        if is_admin && namenode.read(|view| files::may_have_writers(view, file))? {
            // The holder of a delegation reports its open files when it returns that.
            while !recall.shared(|view| files::delegations(view, file)).await? {}
            closed = Some(await_closed(namenode, file).await?);
        }
        match namenode.propose_keeping(command.clone(), closed).await {
            Err(error) if error.kind == ErrorKind::Delegated => {}
            outcome => return outcome.map(drop),
        }
        while !recall.shared(|view| files::delegations(view, file)).await? {}
    }
}

/// No client opens the file while the result lives. The leader does not know which opens are for writing.
async fn await_closed(namenode: &Arc<Namenode>, file: InodeId) -> Result<Kept, WireError> {
    if !namenode.opens.is_complete() {
        return Err(WireError::new(ErrorKind::Unavailable, "the new leader does not know all open files yet"));
    }
    let end = Instant::now() + CLOSE_WAIT;
    loop {
        namenode.cache_registry.ask_to_close(&namenode.opens.of_others(rows::RECLAIM_QUEUE, [file])).await;
        let (guard, holders) = namenode.opens.settle(file);
        let Some(session) = holders.first() else { return Ok(Box::new(guard)) };
        drop(guard);
        if Instant::now() >= end {
            let text = format!("session {session} has the file open; `dfs clients` shows its machine");
            return Err(WireError::new(ErrorKind::WouldBlock, text));
        }
        sleep(CLOSE_POLL).await;
    }
}
