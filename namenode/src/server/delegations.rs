//! The leader's part in delegating existing directories: it knows which files other sessions have open.

use std::sync::Arc;

use dfs_meta::machine::delegated::{self, Touched};
use dfs_meta::machine::delegation;
use dfs_meta::state::rows;
use dfs_meta::{Command, Fault, View};
use dfs_proto::limits::REVOKED_MAX;
use dfs_proto::msg::delegation::{DelegatedDirectory, DelegationRequest};
use dfs_proto::{ErrorKind, InodeId, RequestId, WireError};

use crate::leader::{Recall, Removing};
use crate::namenode::Namenode;

/// Fills in the files that no other session has open. Opens of them wait while the guards live, which must be until the
/// command is decided. A request that `apply` would refuse costs no log entry.
pub async fn prepare(
    namenode: &Arc<Namenode>,
    id: RequestId,
    request: &mut DelegationRequest,
) -> Result<Vec<Removing>, WireError> {
    request.unopened.clear();
    if namenode.read(|view| rows::has_reply(view, id))? {
        return Ok(Vec::new());
    }
    if !request.held && !namenode.cache_registry.allows_delegation(id.session, request.directory) {
        return Err(WireError::new(ErrorKind::WouldBlock, "several other clients are using the directory"));
    }
    let wanted = request.clone();
    let selected = namenode.read_long(move |view| delegation::select(view, id.session, &wanted, &|_| true)).await??;
    if !namenode.opens.is_complete() {
        return Err(WireError::new(ErrorKind::NotPermitted, "the new leader does not know all open files yet"));
    }
    let open = namenode.opens.of_others(id.session, selected.iter().flat_map(DelegatedDirectory::files));
    namenode.cache_registry.ask_to_close(&open).await;
    let mut guards = Vec::new();
    for file in selected.iter().flat_map(DelegatedDirectory::files) {
        let (guard, holders) = namenode.opens.settle(file);
        if holders.iter().all(|holder| *holder == id.session) {
            request.unopened.push(file);
            guards.push(guard);
        }
    }
    request.unopened.sort_unstable();
    Ok(guards)
}

/// Waits until no session holds the directory.
pub async fn recall_directory(recall: &mut Recall<'_>, directory: InodeId) -> Result<(), WireError> {
    let touched = Touched { inodes: vec![directory], ..Touched::default() };
    while !recall.shared(|view| delegated::in_the_way(view, rows::RECLAIM_QUEUE, &touched)).await? {}
    Ok(())
}

/// Proposes a command that `apply` may refuse while `directory` is delegated.
pub async fn propose_recalling(
    namenode: &Arc<Namenode>,
    directory: InodeId,
    command: Command,
) -> Result<(), WireError> {
    let mut recall = Recall::new(namenode);
    loop {
        match namenode.propose(command.clone()).await {
            Err(error) if error.kind == ErrorKind::Delegated => recall_directory(&mut recall, directory).await?,
            outcome => return outcome.map(drop),
        }
    }
}

/// Recalls every delegation of an existing file or directory, and waits until none is left.
pub async fn recall_all(namenode: &Arc<Namenode>) -> Result<(), WireError> {
    let mut recall = Recall::new(namenode);
    // Their holders may be buffering appends. Journals that begin from now on do not allow that.
    let journals = namenode.read(rows::journals)?;
    let left = |view: &dyn View| -> Result<Vec<_>, Fault> {
        let mut left = rows::delegations(view, REVOKED_MAX)?;
        for (inode, row) in &journals {
            left.extend(rows::journal(view, *inode)?.filter(|now| now == row).map(|row| (*inode, row.session)));
        }
        Ok(left)
    };
    while !recall.shared(left).await? {}
    Ok(())
}
