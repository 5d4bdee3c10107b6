//! Follows trees that have moved into a junction. `namenode/consistency/migration.md` specifies the steps.

mod former;

use std::time::Duration;

use dfs_proto::msg::groups::GroupId;
use dfs_proto::msg::migration::{EXAMINED_MAX, MigrationReply, MigrationRequest, MovedDirectory};
use dfs_proto::refusals::Reason;
use dfs_proto::{ErrorKind, InodeId};

use crate::api::dfs::Dfs;
use crate::error::{Error, Result, expect_reply, unexpected_answer};

/// The leader may have to recall a delegation, or to wait for its clients before its first quota.
const ATTEMPT: Duration = Duration::from_secs(15);

/// Whether the path of the inode in a failed request now leads to its copy.
pub fn has_moved(error: &Error) -> bool {
    Reason::of(error.kind, &error.message) == Some(Reason::Moved)
}

/// Whether the name or the inode in a failed request no longer exists. A walk may skip that, but not what has moved.
pub fn is_removed(error: &Error) -> bool {
    matches!(error.kind, ErrorKind::NotFound | ErrorKind::Stale) && !has_moved(error)
}

impl Dfs {
    /// Returns the copy of a mount's top if that has moved, and makes the client use it.
    pub async fn follow_moved_root(&self, root: InodeId) -> Result<Option<InodeId>> {
        if root == InodeId::ROOT || !GroupId::of_inode(root).is_first() {
            return Ok(None);
        }
        // The switch records the top of a mount only if that has a session.
        let copy = match self.find_moved_copy(root).await? {
            None => self.find_moved_copies(&[root]).await?.pop().map(|moved| moved.copy),
            copy => copy,
        };
        let Some(copy) = copy else { return Ok(None) };
        if self.client.key.is_restricted() {
            self.reload_scope().await?;
        }
        self.client.losses.set_root(copy);
        Ok(Some(copy))
    }

    /// The copy of a directory that was the top of a move, or had a setting, a key or a mount.
    pub async fn find_moved_copy(&self, directory: InodeId) -> Result<Option<InodeId>> {
        let reply = self.ask_about_migration(MigrationRequest::FindCopy(directory)).await?;
        expect_reply!(reply, MigrationReply::Copy(copy) => copy, "FindCopy")
    }

    /// Those of these directories of group 0 that have moved.
    pub async fn find_moved_copies(&self, directories: &[InodeId]) -> Result<Vec<MovedDirectory>> {
        let mut found = Vec::new();
        for page in directories.chunks(EXAMINED_MAX) {
            match self.ask_about_migration(MigrationRequest::FindCopies(page.to_vec())).await? {
                MigrationReply::Copies(copies) => found.extend(copies),
                _ => return Err(unexpected_answer("FindCopies")),
            }
        }
        Ok(found)
    }

    /// Sends a request about a move to the leader of group 0.
    pub async fn ask_about_migration(&self, request: MigrationRequest) -> Result<MigrationReply> {
        Ok(Box::pin(self.client.group.call(&request, ATTEMPT, self.client.deadline())).await?)
    }
}
