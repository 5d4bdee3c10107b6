//! Lets the commands that build the same tree take turns, through a lock on one byte of a directory.

use std::time::Duration;

use dfs_client::{Dfs, Error, Result};
use dfs_proto::msg::locks::{LockClaim, LockMode, LockOwner, LockRange, LockSpace};
use dfs_proto::{ErrorKind, InodeId, SessionId};
use tokio::time::{Instant, sleep};

/// Longer than the default lease, with which the lock of a killed command ends.
const WAIT: Duration = Duration::from_secs(30);
const POLL: Duration = Duration::from_millis(250);

/// A lock. It lasts until [`Exclusion::release`], or until its session ends.
#[derive(Clone)]
pub(crate) struct Exclusion {
    dfs: Dfs,
    session: SessionId,
    directory: InodeId,
    claim: LockClaim,
}

impl Exclusion {
    /// Returns `None` if another command has held the lock for the whole wait.
    pub async fn take(dfs: &Dfs, directory: InodeId, byte: u64) -> Result<Option<Exclusion>> {
        let (session, end) = (dfs.lock_session_for(directory).await?, Instant::now() + WAIT);
        let owner = LockOwner { space: LockSpace::Range, number: rand::random() };
        let range = LockRange { first: byte, last: byte };
        let claim = LockClaim { owner, range, mode: LockMode::Exclusive, process: std::process::id() };
        while let Err(error) = dfs.lock_fenced(session, directory, claim).await {
            match error.kind {
                ErrorKind::WouldBlock if Instant::now() < end => sleep(POLL).await,
                ErrorKind::WouldBlock => return Ok(None),
                _ => return Err(error),
            }
        }
        Ok(Some(Exclusion { dfs: dfs.clone(), session, directory, claim }))
    }

    /// Runs `work` unless the lock's lease is at risk, and then releases the lock.
    pub async fn run<T>(&self, work: impl Future<Output = Result<T>>) -> Result<T> {
        let outcome = tokio::select! {
            biased;
            _ = self.dfs.lock_at_risk(self.session) => {
                return Err(Error::new(ErrorKind::Unavailable, "the command could not renew its lock on the target"));
            }
            outcome = work => outcome,
        };
        let released = self.release().await;
        outcome.and_then(|done| released.map(|()| done))
    }

    /// Writes of failed work must not arrive after the lock has ended. If they are stuck, it ends with the session.
    pub async fn release(&self) -> Result<()> {
        let Exclusion { dfs, session, directory, claim } = self;
        match dfs.store_all().await {
            Err(error) if error.kind.retryable() => Err(error),
            stored => stored.and(dfs.unlock(*session, *directory, claim.owner, claim.range).await),
        }
    }
}
