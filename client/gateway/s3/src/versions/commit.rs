//! The commit of a deletion. A lockable version loses its protection in the same command, so a refusal weakens nothing.

use dfs_client::internal::protection::{self, FileChange, ProtectionChange};
use dfs_client::internal::publish_qualified;
use dfs_client::proto::internal::Qualifier;
use dfs_client::proto::msg::meta::Op;
use dfs_client::{Caller, Condition, ErrorKind, File, InodeId, Name, Result};

use super::ROOT;
use super::change::{Change, unchanged};
use super::history::Archived;

impl Change<'_> {
    /// Performs a `Rename` or an `UnlinkIf`, and removes [`Change::deleted`].
    pub(super) async fn commit(&mut self, caller: &Caller, op: Op) -> Result<()> {
        if let Some((old, bypass)) = self.deleted.take() {
            let qualifier = Qualifier::DeleteVersion { file: old.attr.inode, bypass };
            match self.lock.mutate_qualified(caller, op.clone(), Some(&qualifier)).await {
                Err(error) if error.kind == ErrorKind::NotSupported => {
                    Box::pin(self.delete_first(&old, bypass)).await?
                }
                committed => return committed,
            }
            if matches!(&op, Op::UnlinkIf { parent, .. } if *parent == old.directory) {
                return Ok(());
            }
        }
        self.lock.mutate(caller, op).await
    }

    /// The same for the publication of a clone as the key's file.
    pub(super) async fn commit_clone(&mut self, file: &File, place: (InodeId, &Name)) -> Result<()> {
        let (store, condition) =
            (self.store, self.current.as_ref().map_or(Condition::Absent, |it| unchanged(&it.attr)));
        let publish = |qualifier| {
            Box::pin(publish_qualified(&store.dfs, &ROOT, file, place, (condition, None), Vec::new(), qualifier))
        };
        if let Some((old, bypass)) = self.deleted.take() {
            match publish(Some(Qualifier::DeleteVersion { file: old.attr.inode, bypass })).await {
                Err(error) if error.kind == ErrorKind::NotSupported => {
                    Box::pin(self.delete_first(&old, bypass)).await?
                }
                published => return self.lock.observe(published).map(drop),
            }
        }
        let published = publish(None).await;
        self.lock.observe(published).map(drop)
    }

    /// Until the upgrade is finalized, these steps directly precede the commit.
    async fn delete_first(&mut self, old: &Archived, bypass: bool) -> Result<()> {
        if bypass {
            let unlock = ProtectionChange::File { file: old.attr.inode, change: FileChange::Unlock };
            protection::change(&self.store.dfs, &ROOT, unlock).await?;
        }
        let (parent, name, condition) = (old.directory, old.name.clone(), unchanged(&old.attr));
        self.lock.mutate(&ROOT, Op::UnlinkIf { parent, name, condition, skip_trash: true }).await
    }
}
