//! Protects old versions from other users. A key's file, or else its newest version, is their *guard*: only a user who may
//! read it can read them.

use dfs_client::internal::files::keep::{self, Access};
use dfs_client::proto::msg::meta::Op;
use dfs_client::{Caller, Error, ErrorKind, FileKind, Result, SetAttr};

use super::change::Change;
use super::entry::{Entry, READ};
use super::history::Archived;
use super::id::VersionId;
use super::removal::{deepest_directory, is_sticky_for};
use super::{ROOT, names};

impl Change<'_> {
    /// While versioning is suspended, a change destroys the old version `null`. The sticky bit protects that like a file.
    pub(super) async fn require_may_replace_null(&self, caller: &Caller) -> Result<()> {
        if !self.is_enabled
            && is_sticky_for(caller, deepest_directory(&self.place, &self.key))
            && let Some(old) = self.history().find(&self.key, self.current.as_ref(), VersionId::Null).await?
            && !old.entry.marker
            && old.attr.uid != caller.uid
        {
            let message = "the directory is sticky and the key's version `null` belongs to another user";
            return Err(Error::new(ErrorKind::NotPermitted, message));
        }
        Ok(())
    }

    /// Takes from the key's old versions the permissions that their guard does not give. Call it before the guard changes.
    pub(super) async fn narrow_old_versions(&mut self) -> Result<()> {
        let guard = match &self.current {
            _ if self.newest.is_none() => None,
            Some(current) => Some(current.attr.clone()),
            None => {
                self.history().newest(&self.key, None, |entry| !entry.marker).await?.map(|last| last.effective_attr())
            }
        };
        let Some(guard) = guard else { return Ok(()) };
        let (store, guard) = (self.store, Access::read(&self.store.dfs, &ROOT, &guard).await?);
        if guard.acl.permits_all(READ) {
            return Ok(());
        }
        let mut scan = self.history().scan(names::of_key(&self.key));
        while let Some(Archived { entry, attr, .. }) = scan.next_if(|_| true).await? {
            let old =
                Access { acl: entry.permissions.acl()?, ..Access::of_mode(FileKind::File, (attr.uid, attr.gid), 0) };
            let excess = keep::excess(&guard, &old);
            if entry.marker || excess & 0o044 == 0 {
                continue;
            }
            // The entry changes last, so that a repeated request finishes the work.
            let set = SetAttr { mode: Some(attr.mode & !excess), ..SetAttr::default() };
            self.lock.mutate(&ROOT, Op::SetAttr { inode: attr.inode, set, grant: None }).await?;
            let permissions = store.permissions(&store.dfs.getattr(&ROOT, attr.inode).await?).await?;
            self.rewrite(attr.inode, &Entry { permissions, ..entry }).await?;
        }
        Ok(())
    }
}
