//! Keeps the locks of a crashed process. See `fuse/RESTART.md`.

use std::collections::BTreeSet;
use std::sync::Arc;

use dfs_proto::msg::locks::LockOwner;
use dfs_proto::msg::meta::Op;
use dfs_proto::msg::qualifier::Qualifier;
use dfs_proto::{Caller, SessionId};
use futures::future::join_all;

use crate::deadline::Deadline;
use crate::engine::client::Client;
use crate::engine::rights::{self, Asking};
use crate::error::Result;
use crate::recorder::Fact;
use crate::rights::delegations::Kind;

/// Moves the locks of the session `from` to this client's, which it returns. Waits for as long as the cluster is
/// unreachable.
pub(crate) async fn inherit(client: &Arc<Client>, from: SessionId, facts: &[Fact]) -> Result<SessionId> {
    let session = client.session(Deadline::NEVER).await?;
    let (op, qualifier) = (Op::Release { inodes: Vec::new() }, Qualifier::InheritLocks { from });
    client.send_mutation(&session, &Caller::ROOT, op, Some(&qualifier), Deadline::NEVER).await?;
    for fact in facts {
        if let Fact::Lock(inode, claim) = *fact
            && claim.owner != LockOwner::DELEGATION
        {
            client.locks.of(inode, session.id()).lock().await.inherit(claim);
        }
    }
    Ok(session.id())
}

/// Turns the inherited delegations into the locks that programs had under them. The old session must have ended, because
/// a lock request waits for its files.
pub(crate) async fn return_delegations(client: &Arc<Client>, session: SessionId, facts: &[Fact]) {
    let delegated = facts.iter().filter_map(|fact| match fact {
        Fact::Lock(inode, claim) if claim.owner == LockOwner::DELEGATION => Some(*inode),
        _ => None,
    });
    let returns = delegated.collect::<BTreeSet<_>>().into_iter().map(|inode| async move {
        // The crashed process may have had only its request in flight.
        drop(Asking::begin(client, session, Kind::Locks, inode));
        rights::give_back(client, Kind::Locks, inode).await;
    });
    join_all(returns).await;
}
