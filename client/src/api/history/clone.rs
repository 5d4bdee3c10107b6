//! Makes a writable copy of a tree that shares its data.

use dfs_proto::msg::meta::RenameMode;
use dfs_proto::{Caller, ErrorKind, FileKind, InodeId, Name};

use super::exclusion::Exclusion;
use super::restore::{Restore, Restored};
use super::unless_missing;
use crate::api::dfs::Dfs;
use crate::api::trees::RemoveOptions;
use crate::error::{Error, Result};
use crate::files::reserved::{CLONE_IN_PROGRESS, Purpose};

/// A clone locks a byte of the destination's directory from here on. That is beyond what `fcntl` can name, and beyond the
/// tokens of the command line's copies.
const FIRST_LOCKED_BYTE: u64 = 3 << 62;

/// Releases the lock of a clone that is cancelled, because the client's session can last.
struct Cancellation(Option<Exclusion>);

impl Drop for Cancellation {
    fn drop(&mut self) {
        if let (Some(lock), Ok(runtime)) = (self.0.take(), tokio::runtime::Handle::try_current()) {
            runtime.spawn(async move { lock.release().await.is_ok() });
        }
    }
}

impl Dfs {
    /// Copies a file or a tree as it is at one moment, with its attributes and hard links, and without copying data. The
    /// copy gets its name when it is complete. For a directory that is not in a snapshot, this takes a temporary one.
    ///
    /// Calls for the same destination take turns, and each removes what an interrupted one has left. The copy lacks the
    /// trash, the gateways' state and the old versions of S3 buckets; see [`Restored::left_out`].
    ///
    /// # Errors
    /// `Exists` if the name is taken, `WouldBlock` if another call for it runs for 30 s more,
    /// `NotSupported` with [`Options::write_behind`](crate::Options::write_behind), and
    /// the errors of [`Dfs::snapshot_directory`].
    pub async fn clone_tree(&self, caller: &Caller, source: InodeId, parent: InodeId, name: &Name) -> Result<Restored> {
        self.require_free(caller, parent, name).await?;
        let attr = self.getattr(caller, source).await?;
        if attr.kind != FileKind::Directory {
            return Restore::plan(self, caller, Purpose::Copy, Some((parent, name.clone())), None, source)
                .await?
                .run()
                .await;
        }
        let (lock, ref temporary) = self.lock_destination(parent, name).await?;
        let mut cancellation = Cancellation(Some(lock.clone()));
        let work = async {
            self.require_free(caller, parent, name).await?;
            self.remove_leftovers(caller, attr.inode, parent, temporary).await?;
            let cloned = self.build_clone(caller, attr.inode, parent, temporary, name).await;
            let removed = self.remove_leftovers(caller, attr.inode, parent, temporary).await;
            cloned.and_then(|cloned| removed.map(|()| cloned))
        };
        let cloned = lock.run(Box::pin(work)).await;
        cancellation.0 = None;
        cloned
    }

    /// Returns the lock and the temporary name for a clone or a move to this place.
    pub(super) async fn lock_destination(&self, parent: InodeId, name: &Name) -> Result<(Exclusion, Name)> {
        let digest = blake3::Hasher::new().update(&parent.0.to_be_bytes()).update(name.as_bytes()).finalize();
        let temporary = Name::new(format!("{CLONE_IN_PROGRESS}{}", &digest.to_hex()[..16]))?;
        let byte = FIRST_LOCKED_BYTE | u64::from_be_bytes(std::array::from_fn(|at| digest.as_bytes()[at]));
        let lock = Exclusion::take(self, parent, byte).await?.ok_or_else(|| {
            Error::new(ErrorKind::WouldBlock, format!("another command is making a clone named `{name}`"))
        })?;
        Ok((lock, temporary))
    }

    pub(super) async fn require_free(&self, caller: &Caller, parent: InodeId, name: &Name) -> Result<()> {
        match unless_missing(self.lookup(caller, parent, name).await)? {
            Some(_) => Err(Error::new(ErrorKind::Exists, format!("`{name}` already exists"))),
            None => Ok(()),
        }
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
        let restore =
            Restore::plan(self, caller, Purpose::Copy, Some((parent, temporary.clone())), None, source).await?;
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
        self.remove_temporary(caller, parent, temporary).await
    }

    pub(super) async fn remove_temporary(&self, caller: &Caller, parent: InodeId, temporary: &Name) -> Result<()> {
        let Some(left) = unless_missing(self.lookup(caller, parent, temporary).await)? else { return Ok(()) };
        // Another user may have given this name to a tree that the caller can delete.
        if left.uid != self.client.key.caller(caller).uid || left.mode & 0o077 != 0 {
            let error = Error::new(ErrorKind::Exists, format!("`{temporary}` is in the way"));
            return Err(error.with_hint("an interrupted clone may have left it; remove it and try again"));
        }
        self.remove_tree_with(caller, parent, temporary, RemoveOptions { skip_trash: false, wait: true }).await
    }
}
