//! The commit of a deletion. A lockable version loses its protection in the same command, so a refusal weakens nothing.

use dfs_client::proto::msg::meta::Op;
use dfs_client::proto::msg::qualifier::Qualifier;
use dfs_client::{Caller, Condition, File, InodeId, Name, Result};

use super::ROOT;
use super::change::{Change, unchanged};

impl Change<'_> {
    /// Performs a `Rename` or an `UnlinkIf`, and removes [`Change::deleted`].
    pub(super) async fn commit(&mut self, caller: &Caller, op: Op) -> Result<()> {
        let qualifier = self.take_deletion();
        self.lock.mutate_qualified(caller, op, qualifier.as_ref()).await
    }

    /// Like `commit`, but publishes a clone as the key's file.
    pub(super) async fn commit_clone(&mut self, file: &File, place: (InodeId, &Name)) -> Result<()> {
        let (store, condition) =
            (self.store, self.current.as_ref().map_or(Condition::Absent, |it| unchanged(&it.attr)));
        let qualifier = self.take_deletion();
        let published =
            Box::pin(store.dfs.publish_qualified(&ROOT, file, place, (condition, None), Vec::new(), qualifier)).await;
        self.lock.observe(published).map(drop)
    }

    fn take_deletion(&mut self) -> Option<Qualifier> {
        self.deleted.take().map(|(old, bypass)| Qualifier::DeleteVersion { file: old.attr.inode, bypass })
    }
}
