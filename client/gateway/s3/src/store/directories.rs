//! Which directories are objects, and the creation and removal of the others. `SPECIFICATION.md`, "Directories", has the rule.
//!
//! An empty directory without a mark is an object. So a directory has its mark from its creation, or gets it before the
//! gateway removes an entry, and a gateway can stop after any step without leaving a key.

use dfs_client::{Attr, Caller, ErrorKind, FileKind, InodeId, Name, Result, XattrMode, XattrValue};

use super::permissions::Difference;
use super::{Place, Store, UMASK};
use crate::error::{self, Error, is_outdated};
use crate::object_key::ObjectKey;
use crate::record::{EMPTIED, IMPLICIT, KEPT, Object, XATTR};
use crate::versions::entry::{SEARCH, WRITE};

/// A record is a JSON object. Any other value of a directory's attribute is a mark.
pub const RECORD_START: &[u8] = b"{";

/// The most directories that one request removes, with a bucket or to free a name. Each takes a few requests to the
/// leader.
pub const LEFTOVER_DIRECTORIES_MAX: usize = 10_000;

/// Whether a directory is an object. The leader's walk decides in the same way.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Listed {
    Always,
    WhileEmpty,
    Never,
}

impl Listed {
    fn of(xattr: Option<&XattrValue>) -> Listed {
        match xattr {
            Some(value) if value.as_bytes().starts_with(RECORD_START) => Listed::Always,
            Some(_) => Listed::Never,
            None => Listed::WhileEmpty,
        }
    }
}

/// A directory of a tree that holds no key.
struct Vacant {
    parent: Attr,
    name: Name,
    attr: Attr,
}

impl Store {
    /// The object at a place.
    pub async fn object_at(&self, caller: &Caller, place: &Place, key: &ObjectKey) -> Result<Option<Object>> {
        if !key.is_directory {
            return Ok(place.file());
        }
        let (attr, xattr) = (place.last(), place.xattr.as_ref());
        let exists = place.is_directory()
            && match Listed::of(xattr) {
                Listed::WhileEmpty => self.is_empty(caller, attr.inode).await?,
                listed => listed == Listed::Always,
            };
        Ok(exists.then(|| Object::new(attr.clone(), xattr)))
    }

    /// Extends `directories`, which begins with the bucket, until it covers `names`. Returns the last one.
    pub async fn make_directories(
        &self,
        caller: &Caller,
        directories: &mut Vec<InodeId>,
        names: &[Name],
    ) -> Result<InodeId> {
        while directories.len() <= names.len() {
            let (parent, path) = (directories[directories.len() - 1], &names[directories.len() - 1..]);
            let mark = (&*XATTR, XattrValue::new(IMPLICIT)?);
            match Box::pin(self.dfs.make_marked_path(caller, (parent, path), (0o777, UMASK), mark)).await {
                Ok(directory) if path.len() == 1 => directories.push(directory),
                Err(error) if error.kind != ErrorKind::Exists => return Err(error),
                _ => directories.extend(self.directories_on(caller, parent, path).await?),
            }
        }
        Ok(directories[names.len()])
    }

    /// The directories of `path` that exist, which are at least one.
    async fn directories_on(&self, caller: &Caller, parent: InodeId, path: &[Name]) -> Result<Vec<InodeId>> {
        let found = self.dfs.resolve_from(caller, parent, path, None).await?;
        let Some(last) = found.found().checked_sub(1) else {
            return Err(dfs_client::Error::new(ErrorKind::Stale, "the directory was removed"));
        };
        if found.last().kind != FileKind::Directory {
            return Err(dfs_client::Error::new(ErrorKind::NotADirectory, format!("{} is not a directory", path[last])));
        }
        Ok(found.attrs[1..].iter().map(|attr| attr.inode).collect())
    }

    /// Also fails with `NotEmpty` if a client has meanwhile uploaded the directory as an object.
    async fn remove_unless_object(&self, caller: &Caller, parent: InodeId, name: &Name) -> Result<()> {
        let record = (&*XATTR, XattrValue::new(RECORD_START)?);
        Box::pin(self.dfs.rmdir_unless_marked(caller, (parent, name), record)).await
    }

    async fn mark(&self, caller: &Caller, directory: InodeId, mark: &[u8], mode: XattrMode) -> Result<Attr> {
        self.dfs.set_xattr(caller, directory, &XATTR, XattrValue::new(mark)?, mode).await
    }

    /// Keeps a directory from becoming an object when the caller removes an entry from it. It does so for any entry,
    /// because concurrent requests cannot know which of them removes the last one.
    pub async fn before_removal(&self, caller: &Caller, bucket: InodeId, directory: &Attr) -> Result<()> {
        let marked = async {
            if directory.inode != bucket && self.xattr(directory, &XATTR).await?.is_none() {
                self.dfs.access(caller, directory.inode, WRITE | SEARCH).await?;
                // In a sticky directory, only the owner and root can set attributes.
                self.mark(&Caller::ROOT, directory.inode, EMPTIED, XattrMode::Create).await?;
            }
            Result::Ok(())
        };
        match Box::pin(marked).await {
            Err(error) if error.kind.retryable() => Err(error),
            // The removal reports its own refusal, and must work where an attribute does not fit.
            _ => Ok(()),
        }
    }

    /// Returns whether the directory is gone. One that stays is no longer an object.
    pub async fn remove_directory_object(
        &self,
        caller: &Caller,
        parent: &Attr,
        name: &Name,
        directory: &Attr,
    ) -> Result<bool> {
        if self.difference(parent, directory).await? == Difference::Protects {
            return self.mark(caller, directory.inode, KEPT, XattrMode::Set).await.map(|_| false);
        }
        match self.dfs.rmdir(caller, parent.inode, name).await {
            Err(error) if error.kind == ErrorKind::NotEmpty => {
                self.mark(caller, directory.inode, IMPLICIT, XattrMode::Set).await.map(|_| false)
            }
            removed => removed.map(|()| true),
        }
    }

    /// Removes the empty implicit directories at the end of `directories`, which begins with the bucket. They are no
    /// objects, so a failure is not reported.
    pub async fn prune(&self, caller: &Caller, directories: &[InodeId], names: &[Name]) {
        for (pair, name) in directories.windows(2).zip(names).rev() {
            if !self.prune_one(caller, directories[0], (pair[0], name), pair[1]).await.unwrap_or(false) {
                return;
            }
        }
    }

    async fn prune_one(
        &self,
        caller: &Caller,
        bucket: InodeId,
        (parent, name): (InodeId, &Name),
        directory: InodeId,
    ) -> Result<bool> {
        if !self.is_empty(caller, directory).await? {
            return Ok(false);
        }
        let found = self.dfs.resolve_from(caller, parent, std::slice::from_ref(name), Some(&XATTR)).await?;
        let mark = found.xattr.as_ref().map_or(&[][..], XattrValue::as_bytes);
        if found.last().inode != directory || ![IMPLICIT, KEPT].contains(&mark) {
            return Ok(false);
        }
        match self.difference(&found.attrs[0], found.last()).await? {
            Difference::None => {
                self.before_removal(caller, bucket, &found.attrs[0]).await?;
                self.remove_unless_object(caller, parent, name).await.map(|()| true)
            }
            _ if mark == KEPT => Ok(false),
            _ => self.mark(caller, directory, KEPT, XattrMode::Set).await.map(|_| false),
        }
    }

    /// Like [`Place::directory_for_file`], but accepts a directory at the place that [`Store::make_room`] would remove.
    pub async fn directory_for_upload(&self, caller: &Caller, place: &Place, name: &Name) -> error::Result<InodeId> {
        if !place.is_directory() {
            return place.directory_for_file();
        }
        match Box::pin(self.vacant_tree(caller, place, name)).await {
            Ok(None) => Err(Error::is_a_directory()),
            Err(error) if !is_outdated(&error) => Err(error.into()),
            // The publication looks again.
            _ => Ok(place.attrs[place.attrs.len() - 2].inode),
        }
    }

    /// Removes the directory at a place so that a file can take its name. Returns `false` if the directory must stay.
    /// It also returns `true` if another client has changed the directory meanwhile.
    pub async fn make_room(&self, caller: &Caller, place: &Place, name: &Name) -> Result<bool> {
        let removed = async {
            let Some(tree) = self.vacant_tree(caller, place, name).await? else { return Ok(false) };
            for Vacant { parent, name, .. } in tree.iter().rev() {
                self.before_removal(caller, place.bucket(), parent).await?;
                self.remove_unless_object(caller, parent.inode, name).await?;
            }
            Result::Ok(true)
        };
        match removed.await {
            Err(error) if is_outdated(&error) => Ok(true),
            Err(error) if matches!(error.kind, ErrorKind::NotEmpty | ErrorKind::NotADirectory) => Ok(true),
            Err(error) if matches!(error.kind, ErrorKind::AccessDenied | ErrorKind::NotPermitted) => Ok(false),
            removed => removed,
        }
    }

    /// The directory at a place and those below it, each after its parent. `None` if one of them is an object, has an entry
    /// of another kind, is closed to the caller, or protects its future contents.
    async fn vacant_tree(&self, caller: &Caller, place: &Place, name: &Name) -> Result<Option<Vec<Vacant>>> {
        let parent = place.attrs[place.attrs.len() - 2].clone();
        let top = Vacant { parent, name: name.clone(), attr: place.last().clone() };
        let (mut pending, mut tree) = (vec![(Listed::of(place.xattr.as_ref()), top)], Vec::new());
        while let Some((listed, directory)) = pending.pop() {
            let (mut entries, before) = (self.entries(caller, Some(directory.attr.inode), "", ""), pending.len());
            loop {
                let entry = match entries.next().await {
                    Ok(Some(entry)) => entry,
                    Ok(None) => break,
                    Err(error) if error.kind == ErrorKind::AccessDenied => return Ok(None),
                    Err(error) => return Err(error),
                };
                if entry.attr.kind != FileKind::Directory || tree.len() + pending.len() >= LEFTOVER_DIRECTORIES_MAX {
                    return Ok(None);
                }
                let listed = Listed::of(entry.xattr.as_ref());
                pending.push((listed, Vacant { parent: directory.attr.clone(), name: entry.name, attr: entry.attr }));
            }
            if listed == Listed::Always || (listed == Listed::WhileEmpty && pending.len() == before) {
                return Ok(None);
            }
            tree.push(directory);
        }
        for Vacant { parent, attr, .. } in &tree {
            if self.difference(parent, attr).await? == Difference::Protects {
                return Ok(None);
            }
        }
        Ok(Some(tree))
    }
}
