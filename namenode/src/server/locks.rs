//! Waits for an advisory lock. Taking the lock is an ordinary mutation.

use std::sync::Arc;
use std::time::Duration;

use dfs_meta::machine::delegated::{self, Touched};
use dfs_meta::state::locks::Holder;
use dfs_meta::state::rows;
use dfs_proto::limits::LOCK_WAIT_MAX_MS;
use dfs_proto::msg::locks::LockClaim;
use dfs_proto::msg::requests::MetaReply;
use dfs_proto::{ErrorKind, InodeId, NodeId, SessionId, WireError};
use tokio::time::Instant;

use crate::leader::{self, Verdict};
use crate::namenode::Namenode;
use crate::server::client::heard;

/// The interval at which the recall of a lock delegation is repeated.
const ASK_AGAIN: Duration = Duration::from_millis(100);

/// Replies when the claim may succeed, or when the wait times out. Outdated rows cost the client only one attempt,
/// because the mutation that follows decides. A deposed leader, however, must not keep a client waiting for a lock that
/// is free.
pub async fn wait(
    namenode: &Arc<Namenode>,
    client: NodeId,
    session: SessionId,
    inode: InodeId,
    claim: LockClaim,
    detect_deadlock: bool,
    wait_ms: u64,
) -> Result<MetaReply, WireError> {
    heard(namenode, client, session).await?;
    namenode.read_barrier().await?;
    let waits = &namenode.term.lock_waits;
    let holder = Holder { session, owner: claim.owner };
    if wait_ms == 0 {
        waits.leave(inode, holder, &claim);
        return Ok(MetaReply::Done);
    }
    let deadline = Instant::now() + Duration::from_millis(wait_ms.min(LOCK_WAIT_MAX_MS));
    waits.join(inode, holder, claim, detect_deadlock, Instant::now())?;
    // This request outlives a wait that its client has cancelled, and must not put the claim back into the queue.
    while let Some(changed) = waits.renew(inode, holder, &claim, Instant::now()) {
        // Register first, so that no notification is missed between the check and the wait.
        let changed = changed.notified();
        let touched = Touched { locks: vec![inode], ..Touched::default() };
        let delegated = namenode.read(|view| delegated::in_the_way(view, session, &touched))?;
        let mut recheck = leader::RENEWAL;
        if delegated.is_empty() {
            match namenode.read(|view| waits.judge(inode, holder, &claim, &|inode| rows::locks(view, inode)))? {
                Verdict::Go => return Ok(MetaReply::Done),
                Verdict::Deadlock => {
                    return Err(WireError::new(
                        ErrorKind::Deadlock,
                        "deadlock: the owners of these locks are waiting for each other",
                    ));
                }
                Verdict::Wait => {}
            }
        } else if waits.is_first(inode, holder, &claim) {
            if namenode.recalls.queued(inode) > 0 {
                // Requests that cannot wait get the delegation from each other, so this one joins their queue.
                return Ok(MetaReply::Done);
            }
            // The leader learns the current locks only when the delegation is returned.
            leader::recall_all(namenode, delegated);
            recheck = ASK_AGAIN;
        }
        let left = deadline.saturating_duration_since(Instant::now());
        if left.is_zero() {
            break;
        }
        // The rows are checked again after a notification or a timeout.
        let _ = tokio::time::timeout(left.min(recheck), changed).await;
        namenode.leading()?;
    }
    Err(WireError::new(ErrorKind::WouldBlock, format!("a conflicting lock is held on inode {inode}")))
}
