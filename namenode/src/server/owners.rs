//! Answers `OwnerRequest`.

use std::sync::Arc;

use dfs_meta::Command;
use dfs_meta::inspect::query::owners::{self, Selection};
use dfs_meta::machine::domain::owner_limits;
use dfs_proto::msg::owners::{OwnerChange, OwnerReply, OwnerRequest};
use dfs_proto::{Caller, ErrorKind, InodeId, PeerIdentity, Role, SessionId, WireError};

use crate::namenode::Namenode;

pub async fn answer(
    namenode: &Arc<Namenode>,
    peer: PeerIdentity,
    session: SessionId,
    caller: Caller,
    request: OwnerRequest,
) -> Result<OwnerReply, WireError> {
    let (inode, selection) = match request {
        OwnerRequest::Change { directory, change } => return Box::pin(propose(namenode, directory, change)).await,
        // A grant lets a key write to a file that has left its scope, so this needs no check.
        OwnerRequest::Allowance { inode, ownership } => {
            return namenode
                .read(|view| owners::allowance(view, session, inode, ownership))?
                .map(OwnerReply::Allowance);
        }
        OwnerRequest::Report { inode, from } if peer.role == Role::Admin => (inode, Selection::AllFrom(from)),
        OwnerRequest::Report { inode, .. } => (inode, Selection::Own),
        OwnerRequest::OfCaller { inode } => (inode, Selection::OfNewFile),
    };
    namenode
        .read_long(move |view| owners::report(view, (peer.id, &caller), inode, selection))
        .await?
        .map(OwnerReply::Report)
}

async fn propose(namenode: &Arc<Namenode>, directory: InodeId, change: OwnerChange) -> Result<OwnerReply, WireError> {
    let counts = matches!(change, OwnerChange::Count | OwnerChange::Set(..));
    // `apply` checks this too, but cannot name the path.
    let other = namenode.read_long(move |view| {
        owner_limits::overlapping(view, directory)?.map(|other| owners::path_of(view, other)).transpose()
    });
    if let Some(path) = other.await?.filter(|_| counts) {
        let text = format!("{path:?} already counts by owner, and such directories cannot be nested");
        return Err(WireError::new(ErrorKind::InvalidArgument, text));
    }
    super::policy::change(namenode, directory, counts, Command::OwnerQuota { directory, change }).await?;
    Ok(OwnerReply::Done)
}
