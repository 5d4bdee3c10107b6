//! Making directories, renaming and deleting.

use dfs_client::api::moved::is_removed;
use dfs_client::{Attr, Caller, ErrorKind, FileKind, InodeId, MakeOptions, NewNode, RenameMode};

use super::{Found, Fs, not_a_directory, was_refused};
use crate::exception::{At, Class, Exception, Result};
use crate::path::Path;

/// The permissions of a new inode. The umask does not apply below a default ACL.
#[derive(Clone, Copy)]
pub struct Mode {
    pub bits: u16,
    pub umask: u16,
}

impl Mode {
    /// Clients send the permissions with their umask applied, and newer ones also without.
    pub fn new(masked: u64, unmasked: Option<u64>) -> Mode {
        let (masked, bits) = ((masked & 0o1777) as u16, (unmasked.unwrap_or(masked) & 0o1777) as u16);
        Mode { bits, umask: bits & !masked }
    }

    /// The mode of a missing parent that is created along the way. Its owner must be able to create entries in it.
    pub(super) fn of_parent(self) -> Mode {
        Mode { bits: self.bits & 0o777 | 0o300, umask: self.umask & !0o300 }
    }
}

impl Fs {
    pub async fn mkdirs(&self, caller: &Caller, path: &Path, mode: Mode, parents: bool) -> Result<()> {
        path.require_unreserved()?;
        match self.find(caller, path).await? {
            Found::Exists { attr, .. } if attr.kind == FileKind::Directory => Ok(()),
            Found::Exists { .. } => match self.lookup(caller, path).await? {
                Some(target) if target.kind == FileKind::Directory => Ok(()),
                _ => Err(Class::FileAlreadyExists.with(format!("Path is not a directory: {path}"))),
            },
            Found::Blocked { depth } => Err(not_a_directory(path, depth)),
            Found::Missing { dir, depth } => {
                let parent = self.make_parents(caller, path, &dir, depth, parents.then(|| mode.of_parent())).await?;
                self.make_directory(caller, path, parent, path.names().len() - 1, mode).await.map(drop)
            }
        }
    }

    /// Returns the parent of `path`, whose first `depth` components lead to `dir`. Without a `mode` it must exist.
    pub(super) async fn make_parents(
        &self,
        caller: &Caller,
        path: &Path,
        dir: &Attr,
        depth: usize,
        mode: Option<Mode>,
    ) -> Result<InodeId> {
        let (mut parent, last) = (dir.inode, path.names().len() - 1);
        for depth in depth..last {
            let mode = mode.ok_or_else(|| no_parent(path))?;
            parent = self.make_directory(caller, path, parent, depth, mode).await?;
        }
        Ok(parent)
    }

    /// Makes the component at `depth`. The tasks of a job race to make the same directories, so it may exist.
    async fn make_directory(
        &self,
        caller: &Caller,
        path: &Path,
        parent: InodeId,
        depth: usize,
        mode: Mode,
    ) -> Result<InodeId> {
        let (name, options) = (&path.names()[depth], MakeOptions { umask: mode.umask, ..MakeOptions::default() });
        let attr = match Box::pin(self.dfs.make(caller, parent, name, NewNode::Directory, mode.bits, options)).await {
            Err(error) if error.kind == ErrorKind::Exists => self.dfs.lookup(caller, parent, name).await.at(path)?,
            made => made.at(path)?.attr,
        };
        if attr.kind == FileKind::Directory { Ok(attr.inode) } else { Err(not_a_directory(path, depth + 1)) }
    }

    /// The older rename: it moves into an existing directory, never replaces, and answers most refusals with `false`.
    pub async fn rename(&self, caller: &Caller, from: &Path, to: &Path) -> Result<bool> {
        to.require_unreserved()?;
        let (Found::Exists { parent: from_parent, attr }, Some(from_name)) =
            (self.find(caller, from).await?, from.name())
        else {
            return Ok(false);
        };
        self.require_removable(&attr, from).await?;
        self.check_move_to_trash(caller, &attr, from, to).await?;
        if Box::pin(self.remove_instead(caller, (from_parent, from_name), from, to)).await? {
            return Ok(true);
        }
        if let (Some(parent), Some(name)) = (self.parent_of_uncached(caller, to), to.name()) {
            let attempt = self.dfs.rename(caller, from_parent, from_name, parent, name, RenameMode::NoReplace);
            let renamed = Box::pin(attempt).await;
            if !was_refused(&renamed) {
                return renamed.map(|_| true).at(from);
            }
        }
        let (to_parent, to_name) = match (self.find(caller, to).await?, to.name()) {
            (Found::Exists { attr, .. }, _) if attr.kind == FileKind::Directory => (attr.inode, from_name),
            (Found::Exists { parent, .. }, Some(name)) => match self.lookup(caller, to).await? {
                Some(target) if target.kind == FileKind::Directory => (target.inode, from_name),
                _ => (parent, name),
            },
            (Found::Missing { dir, depth }, Some(name)) if depth + 1 == to.names().len() => (dir.inode, name),
            (Found::Blocked { depth }, _) => return Err(not_a_directory(to, depth)),
            _ => return Ok(false),
        };
        if (from_parent, from_name) == (to_parent, to_name) {
            return Ok(true);
        }
        let renamed = self.dfs.rename(caller, from_parent, from_name, to_parent, to_name, RenameMode::NoReplace).await;
        match renamed.as_ref().map_err(|error| error.kind) {
            Err(_) if renamed.as_ref().is_err_and(is_removed) => Ok(false),
            Err(ErrorKind::Exists | ErrorKind::InvalidArgument) => Ok(false),
            _ => renamed.map(|_| true).at(from),
        }
    }

    /// `rename2`: the target is the new name itself, and every refusal is an exception.
    pub async fn rename_exactly(&self, caller: &Caller, from: &Path, to: &Path, overwrite: bool) -> Result<()> {
        to.require_unreserved()?;
        let Found::Exists { parent: from_parent, attr } = self.find(caller, from).await? else {
            return Err(Class::FileNotFound.with(format!("rename source {from} is not found.")));
        };
        let (Some(from_name), Some(to_name)) = (from.name(), to.name()) else {
            return Err(Class::Io.with("cannot rename from or to the root"));
        };
        self.require_removable(&attr, from).await?;
        self.check_move_to_trash(caller, &attr, from, to).await?;
        if Box::pin(self.remove_instead(caller, (from_parent, from_name), from, to)).await? {
            return Ok(());
        }
        let may_replace_directory = overwrite && attr.kind == FileKind::Directory;
        let to_parent = match self.parent_of_uncached(caller, to).filter(|_| !may_replace_directory) {
            Some(parent) => parent,
            None => match self.find(caller, to).await? {
                Found::Exists { parent, attr: old } if may_replace_directory => {
                    self.require_removable(&old, to).await.map(|()| parent)?
                }
                Found::Exists { parent, .. } => parent,
                Found::Missing { dir, depth } => self.make_parents(caller, to, &dir, depth, None).await?,
                Found::Blocked { depth } => return Err(not_a_directory(to, depth)),
            },
        };
        if (from_parent, from_name) == (to_parent, to_name) {
            return Err(Class::FileAlreadyExists.with(format!("The source {from} and destination {to} are the same")));
        }
        let mode = if overwrite { RenameMode::Replace } else { RenameMode::NoReplace };
        let Err(error) = self.dfs.rename(caller, from_parent, from_name, to_parent, to_name, mode).await else {
            return Ok(());
        };
        let error = error.context(format!("cannot rename {from} to {to}"));
        Err(match error.kind {
            ErrorKind::Exists => Class::FileAlreadyExists.with(format!("rename destination {to} already exists")),
            ErrorKind::IsADirectory | ErrorKind::NotADirectory | ErrorKind::NotEmpty | ErrorKind::InvalidArgument => {
                Class::Io.with(error.message)
            }
            _ => error.into(),
        })
    }

    /// Returns `false` for a missing path and for the root.
    pub async fn delete(&self, caller: &Caller, path: &Path, recursive: bool) -> Result<bool> {
        let not_empty = || Class::NotEmpty.with(format!("`{path} is non empty': Directory is not empty"));
        let Found::Exists { parent, attr } = self.find(caller, path).await? else { return Ok(false) };
        let Some(name) = path.name() else {
            let refused =
                !recursive && self.list(caller, path, &[]).await?.is_some_and(|page| !page.entries.is_empty());
            return if refused { Err(not_empty()) } else { Ok(false) };
        };
        self.require_removable(&attr, path).await?;
        match self.require_no_junction(&attr, path).await {
            Err(exception) if matches!(exception.class, Class::FileNotFound) => return Ok(false),
            checked => checked?,
        }
        let removed = match (attr.kind, recursive) {
            (FileKind::Directory, true) => self.dfs.remove_tree(caller, parent, name).await,
            (FileKind::Directory, false) => self.dfs.rmdir(caller, parent, name).await,
            _ => self.dfs.unlink(caller, parent, name).await.map(drop),
        };
        match removed.as_ref().map_err(|error| error.kind) {
            Err(_) if removed.as_ref().is_err_and(is_removed) => Ok(false),
            Err(ErrorKind::NotEmpty) => Err(not_empty()),
            _ => removed.map(|()| true).at(path),
        }
    }

    /// Appends the sources to the target and removes them, in one step.
    pub async fn concat(&self, caller: &Caller, target: &Path, sources: &[Path]) -> Result<()> {
        let inode = self.file(caller, target).await?.inode;
        let mut entries = Vec::new();
        for source in sources {
            match (self.find(caller, source).await?, source.name()) {
                (Found::Exists { parent, .. }, Some(name)) => entries.push((parent, name.clone())),
                _ => return Err(Exception::not_found(source)),
            }
        }
        match self.dfs.concat(caller, inode, &entries).await {
            Err(error) if error.kind == ErrorKind::WouldBlock => {
                Err(Class::IllegalArgument.with(format!("concat: a file is under construction: {error}")))
            }
            joined => joined.map(drop).at(target),
        }
    }
}

pub(super) fn no_parent(path: &Path) -> Exception {
    Class::FileNotFound.with(format!("Parent directory doesn't exist: {}", path.prefix(path.names().len() - 1)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_umask_is_the_difference_of_the_two_permissions_and_set_id_bits_are_dropped() {
        let mode = Mode::new(0o6640, Some(0o6666));
        assert_eq!((mode.bits, mode.umask), (0o666, 0o026));
        let parent = Mode::new(0o1055, Some(0o1777)).of_parent();
        assert_eq!(parent.bits & !parent.umask, 0o355);
    }
}
