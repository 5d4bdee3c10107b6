//! Announces a restore or the removal of a whole bucket, so that the leaders let it change the current versions of S3
//! objects. See `namenode/consistency/history.md`, section 15.15.

use dfs_meta::machine::reserved::RESTORE_BYTE;
use dfs_proto::InodeId;
use dfs_proto::msg::locks::{LockClaim, LockMode, LockOwner, LockRange, LockSpace};

use crate::api::dfs::Dfs;
use crate::error::Result;

impl Dfs {
    /// Runs `work` with a shared lock on each of the directories.
    pub async fn with_restore_lock<T>(
        &self,
        directories: Vec<InodeId>,
        work: impl Future<Output = Result<T>>,
    ) -> Result<T> {
        let owner = LockOwner { space: LockSpace::Range, number: rand::random() };
        let range = LockRange { first: RESTORE_BYTE, last: RESTORE_BYTE };
        let claim = LockClaim { owner, range, mode: LockMode::Shared, process: std::process::id() };
        let mut locked = Vec::new();
        let outcome = async {
            for directory in directories {
                let session = self.lock_session_for(directory).await?;
                locked.push((session, directory));
                self.lock(session, directory, claim).await?;
            }
            work.await
        };
        let outcome = outcome.await;
        for (session, directory) in locked {
            if let Err(error) = self.unlock(session, directory, owner, range).await {
                tracing::debug!(%error, "cannot release the lock on a directory; it ends with the session");
            }
        }
        outcome
    }
}
