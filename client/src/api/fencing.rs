//! Fencing: keeps a client that has lost a lock from continuing the work that the lock protected.

use std::time::Duration;

use dfs_proto::msg::locks::{Fencing, LockClaim};
use dfs_proto::msg::meta::{Op, OpReply};
use dfs_proto::msg::qualifier::Qualifier;
use dfs_proto::{Caller, InodeId, SessionId};

use crate::api::dfs::Dfs;
use crate::error::{Result, expect_reply};
use crate::rights::delegations::Kind;

/// How often `lock_at_risk` looks at the lease.
const POLL: Duration = Duration::from_millis(50);

impl Dfs {
    /// Takes a lock like [`Dfs::lock`], and returns a fencing token: a number that is higher than every token that the
    /// file's metadata group has granted before.
    ///
    /// # Errors
    /// `WouldBlock` if another owner holds a conflicting lock, and `NoLocks` if the session has ended.
    pub async fn lock_fenced(&self, session: SessionId, inode: InodeId, claim: LockClaim) -> Result<u64> {
        let dfs = self.for_lock(session, inode).await?;
        let current = dfs.current(session)?;
        // Only the namenode has tokens, so this client must not grant the lock by itself.
        let mut lock_table =
            dfs.lock_table_after_return(session, inode, |_| dfs.client.rights.has(Kind::Locks, inode)).await?;
        let reply = dfs.change_locks(&current, inode, Op::Lock { inode, claim, fencing: Some(Fencing) }).await;
        match (&mut lock_table, &reply) {
            (Some(lock_table), Ok(_)) => lock_table.locked(claim, false, tokio::time::Instant::now()),
            (Some(lock_table), Err(error)) => lock_table.doubt_after(error),
            (None, _) => {}
        }
        expect_reply!(reply?, OpReply::Fenced { token } => token, "Lock")
    }

    /// Waits until the session has ended, or until its lease could not be renewed and only 20 % of it is left. Returns 20 %
    /// of the lease: the time in which the caller should stop all work that relies on the session's locks.
    pub async fn lock_at_risk(&self, session: SessionId) -> Duration {
        let dfs = self.of_session(session);
        let Ok(current) = dfs.current(session) else { return Duration::ZERO };
        let lease = Duration::from_millis(current.grant.lease_ms);
        let at_risk = async {
            while dfs.current(session).is_ok() && current.lease_left() > lease / 5 {
                tokio::time::sleep(POLL).await;
            }
        };
        // The regular renewal pauses after a failure, for longer than the margin here allows.
        let renew = async {
            while current.lease_left() > lease / 2 || dfs.client.sessions.renew(&current).await.is_ok() {
                tokio::time::sleep(POLL).await;
            }
            dfs.client.session_expired(session);
        };
        tokio::select! {
            () = at_risk => {}
            () = renew => {}
        }
        lease / 5
    }

    /// Makes a change only while `session`, and therefore its locks, lasts. Other methods would continue in a new
    /// session. It is for clients without `write_behind`, and fails with `NoLocks` if the session has ended.
    pub async fn mutate_in_session(
        &self,
        session: SessionId,
        caller: &Caller,
        op: Op,
        qualifier: Option<&Qualifier>,
    ) -> Result<()> {
        let dfs = self.of_session(session);
        let current = dfs.current(session)?;
        let reply = dfs.client.send_mutation(&current, caller, op.clone(), qualifier, dfs.client.deadline()).await;
        let reply = reply.map_err(|failed| dfs.lock_error(session, failed.error))?;
        if let (Op::UnlinkIf { parent, .. }, OpReply::Removed { inode }) = (op, reply) {
            dfs.client.free_quota(parent, inode.as_ref()).await;
        }
        Ok(())
    }
}
