//! A file that is written without a name and then published. Replacing a file changes no user's access to its path.

use dfs_client::api::urls;
use dfs_client::files::replace::{Authority, RACES_MAX, Replacement, require_file};
use dfs_client::{Condition, Error, ErrorKind, File, FileKind, InodeId, Name, NewFile, Result};

use crate::implicit::ImplicitPath;
use crate::remote::Remote;

/// As in Linux.
const SYMLINKS_MAX: usize = 40;

#[derive(Clone)]
pub struct Upload {
    pub remote: Remote,
    pub file: File,
    parent: InodeId,
    implicit: ImplicitPath,
    name: Name,
    /// `None` if the name must be free.
    replacement: Option<Replacement>,
}

impl Upload {
    pub async fn begin(remote: Remote, path: &[u8], new: NewFile, exclusive: bool) -> Result<Upload> {
        let (mut directory, names, mut name) = remote.split(path).await?;
        let mut parent = directory.inode;
        let mut old = remote.lookup(parent, &name).await?;
        if exclusive && old.is_some() {
            return Err(Error::new(ErrorKind::Exists, "the file already exists"));
        }
        if old.as_ref().is_some_and(|old| old.kind == FileKind::Symlink) {
            (parent, name) = Box::pin(link_target(&remote, path)).await?;
            directory = remote.dfs.getattr(&remote.caller, parent).await?;
            old = remote.lookup(parent, &name).await?;
        }
        old.iter().try_for_each(require_file)?;
        let new = NewFile { replication: old.as_ref().map(|old| old.replication), ..new };
        let implicit = ImplicitPath::read(&remote, directory, names).await?;
        let file = remote.dfs.create_nameless(&remote.caller, parent, new).await?;
        let mut replacement = Replacement::new(&remote.dfs, &remote.caller, Authority::User, &file);
        if old.is_some() {
            // The caller learns of a refusal before it writes.
            replacement.prepare((parent, &name)).await?;
        }
        Ok(Upload { remote, file, parent, implicit, name, replacement: (!exclusive).then_some(replacement) })
    }

    pub async fn publish(mut self) -> Result<()> {
        let mut result = self.publish_in(self.parent).await;
        for _ in 0..RACES_MAX {
            if self.implicit.is_empty() || !result.as_ref().is_err_and(|error| error.kind == ErrorKind::Stale) {
                break;
            }
            match Box::pin(self.implicit.create(&self.remote)).await {
                Ok(parent) => result = self.publish_in(parent).await,
                // The gateway has created or removed a directory meanwhile.
                Err(error) if matches!(error.kind, ErrorKind::Exists | ErrorKind::Stale) => {}
                Err(_) => break,
            }
        }
        result
    }

    async fn publish_in(&mut self, parent: InodeId) -> Result<()> {
        let Upload { remote: Remote { dfs, caller, .. }, file, name, replacement, .. } = self;
        match replacement {
            Some(replacement) => replacement.publish(file, (parent, name)).await.map(drop),
            None => dfs.publish(caller, file, parent, name, Condition::Absent, Vec::new()).await.map(drop),
        }
    }
}

/// The directory and name of the existing entry at the end of a chain of symbolic links.
async fn link_target(remote: &Remote, path: &[u8]) -> Result<(InodeId, Name)> {
    let Remote { dfs, caller, .. } = remote;
    let mut path = urls::join(&remote.names(path).await?);
    for _ in 0..=SYMLINKS_MAX {
        let (parent, name) = dfs.parent_and_name(caller, &path).await?;
        let dangling = || Error::new(ErrorKind::NotFound, "the target of the symbolic link does not exist");
        let attr = remote.lookup(parent, &name).await?.ok_or_else(dangling)?;
        if attr.kind != FileKind::Symlink {
            return Ok((parent, name));
        }
        let target = dfs.readlink(caller, attr.inode).await?;
        if target.ends_with(b"/") || target.ends_with(b"/.") || target == b"." {
            return Err(Error::new(ErrorKind::IsADirectory, "the symbolic link names a directory"));
        }
        path.truncate(if target.starts_with(b"/") { 0 } else { path.len() - name.as_bytes().len() });
        path.extend(target);
    }
    Err(Error::new(ErrorKind::TooManySymlinks, "too many levels of symbolic links"))
}
