//! Makes a writable copy of a tree that shares its data.

use dfs_proto::msg::meta::RenameMode;
use dfs_proto::{Caller, ErrorKind, FileKind, InodeId, Name};

use super::restore::{Restore, Restored};
use super::unless_missing;
use crate::api::dfs::Dfs;
use crate::api::trees::RemoveOptions;
use crate::error::{Error, Result};

/// The temporary directory and the temporary snapshot of a clone have a name that begins with this.
pub const CLONE_IN_PROGRESS: &str = ".dfs-clone-";

impl Dfs {
    /// Copies a file or a tree as it is at one moment, with its attributes and hard links, and without copying data. The
    /// copy gets its name when it is complete. For a directory that is not in a snapshot, this takes a temporary one.
    ///
    /// A call removes what an interrupted call for the same destination has left, so two must not run at once.
    ///
    /// # Errors
    /// `Exists` if the name is taken, `NotSupported` with [`Options::write_behind`](crate::Options::write_behind), and
    /// the errors of [`Dfs::snapshot_directory`].
    pub async fn clone_tree(&self, caller: &Caller, source: InodeId, parent: InodeId, name: &Name) -> Result<Restored> {
        if unless_missing(self.lookup(caller, parent, name).await)?.is_some() {
            return Err(Error::new(ErrorKind::Exists, format!("`{name}` already exists")));
        }
        let attr = self.getattr(caller, source).await?;
        if attr.kind != FileKind::Directory {
            return Restore::plan(self, caller, Some((parent, name.clone())), None, source).await?.run().await;
        }
        let digest = blake3::Hasher::new().update(&parent.0.to_be_bytes()).update(name.as_bytes()).finalize();
        let temporary = &Name::new(format!("{CLONE_IN_PROGRESS}{}", &digest.to_hex()[..16]))?;
        self.remove_leftovers(caller, attr.inode, parent, temporary).await?;
        let cloned = self.build_clone(caller, attr.inode, parent, temporary, name).await;
        let removed = self.remove_leftovers(caller, attr.inode, parent, temporary).await;
        cloned.and_then(|cloned| removed.map(|()| cloned))
    }

    async fn build_clone(
        &self,
        caller: &Caller,
        mut source: InodeId,
        parent: InodeId,
        temporary: &Name,
        name: &Name,
    ) -> Result<Restored> {
        let mut late = 0;
        if source.snapshot().is_none() {
            let taken = self.snapshot_directory(caller, source, temporary).await;
            let taken = taken.map_err(|error| error.context("cannot take a snapshot of the source"))?;
            (source, late) = (taken.root(), taken.late);
        }
        let restore = Restore::plan(self, caller, Some((parent, temporary.clone())), None, source).await?;
        let cloned = restore.run().await?;
        self.rename(caller, parent, temporary, parent, name, RenameMode::NoReplace).await?;
        Ok(Restored { late, ..cloned })
    }

    async fn remove_leftovers(
        &self,
        caller: &Caller,
        source: InodeId,
        parent: InodeId,
        temporary: &Name,
    ) -> Result<()> {
        for snapshot in self.list_snapshots(caller, Some(source)).await? {
            if snapshot.name == *temporary {
                self.delete_snapshot(caller, &snapshot).await?;
            }
        }
        let Some(left) = unless_missing(self.lookup(caller, parent, temporary).await)? else { return Ok(()) };
        // Another user may have given this name to a tree that the caller can delete.
        if left.uid != self.client.key.caller(caller).uid || left.mode & 0o077 != 0 {
            let error = Error::new(ErrorKind::Exists, format!("`{temporary}` is in the way"));
            return Err(error.with_hint("an interrupted clone may have left it; remove it and try again"));
        }
        self.remove_tree_with(caller, parent, temporary, RemoveOptions { skip_trash: false, wait: true }).await
    }
}
