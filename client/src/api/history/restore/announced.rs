//! Announces a restore to the leaders, which then let it change the current versions of S3 objects. See
//! `namenode/consistency/history.md`, section 15.15.

use dfs_meta::internal::reserved::RESTORE_BYTE;
use dfs_proto::msg::history::present;
use dfs_proto::msg::meta::{LockClaim, LockMode, LockOwner, LockRange, LockSpace};
use dfs_proto::{FileKind, InodeId, XattrKinds};

use super::Restore;
use crate::api::history::diff::{DiffKind, Difference};
use crate::api::junctions::is_junction;
use crate::error::Result;

impl Restore {
    /// Runs `work` with a shared lock on the restored directory and on each of its junctions.
    pub(super) async fn announced<T>(&self, work: impl Future<Output = Result<T>>) -> Result<T> {
        let owner = LockOwner { space: LockSpace::Range, number: rand::random() };
        let range = LockRange { first: RESTORE_BYTE, last: RESTORE_BYTE };
        let claim = LockClaim { owner, range, mode: LockMode::Shared, process: std::process::id() };
        let mut locked = Vec::new();
        let outcome = async {
            for directory in self.directories_to_lock() {
                let session = self.dfs.lock_session_for(directory).await?;
                locked.push((session, directory));
                self.dfs.lock(session, directory, claim).await?;
            }
            work.await
        };
        let outcome = outcome.await;
        for (session, directory) in locked {
            if let Err(error) = self.dfs.unlock(session, directory, owner, range).await {
                tracing::debug!(%error, "cannot release the lock of a restore; it ends with the session");
            }
        }
        outcome
    }

    fn directories_to_lock(&self) -> Vec<InodeId> {
        let mut entries = self.sides[0].entries.values().map(|entry| &entry.attr);
        let Some(top) = entries.next().filter(|_| self.differences.iter().any(may_change_object)) else {
            return Vec::new();
        };
        let top = match &self.place {
            Some((parent, _)) if top.kind != FileKind::Directory => *parent,
            _ => present(top.inode),
        };
        let junctions = entries.filter(|attr| is_junction(&self.dfs, attr.inode)).map(|attr| present(attr.inode));
        junctions.chain([top]).collect()
    }
}

fn may_change_object(difference: &Difference) -> bool {
    difference.before.as_ref().is_some_and(|entry| match entry.attr.kind {
        FileKind::Directory => difference.kind == DiffKind::Renamed,
        _ => entry.attr.xattrs.contains(XattrKinds::OTHER),
    })
}
