//! A file that is written without a name and then published. Replacing a file changes no user's access to its path.

use dfs_client::internal::{AccessAcl, publish_over, urls};
use dfs_client::proto::msg::gateway::FilePermissions;
use dfs_client::proto::xattr::ACCESS_ACL;
use dfs_client::{
    Attr, Condition, Error, ErrorKind, File, FileKind, InodeId, Name, NewFile, Result, SetAttr, XattrKinds, XattrMode,
    XattrName,
};

use crate::remote::{RACES_MAX, Remote, require_file};

/// As in Linux.
const SYMLINKS_MAX: usize = 40;

const WRITE_PERMISSION: u8 = 2;

/// The S3 gateway describes the content in this attribute.
const S3_RECORD: &[u8] = dfs_client::internal::files::reserved::S3_RECORD.as_bytes();

#[derive(Clone)]
pub struct Upload {
    pub remote: Remote,
    pub file: File,
    parent: InodeId,
    name: Name,
    exclusive: bool,
    /// The file whose permissions `file` has taken over.
    model: Option<(Attr, FilePermissions)>,
}

impl Upload {
    pub async fn begin(remote: Remote, path: &[u8], new: NewFile, exclusive: bool) -> Result<Upload> {
        let (mut parent, mut name) = remote.place(path).await?;
        let mut old = remote.lookup(parent, &name).await?;
        if exclusive && old.is_some() {
            return Err(Error::new(ErrorKind::Exists, "the file already exists"));
        }
        if old.as_ref().is_some_and(|old| old.kind == FileKind::Symlink) {
            (parent, name) = Box::pin(link_target(&remote, path)).await?;
            old = remote.lookup(parent, &name).await?;
        }
        old.iter().try_for_each(require_file)?;
        let new = NewFile { replication: old.as_ref().map(|old| old.replication), ..new };
        let file = remote.dfs.create_nameless(&remote.caller, parent, new).await?;
        let mut upload = Upload { remote, file, parent, name, exclusive, model: None };
        if old.is_some() {
            // The caller learns of a refusal before it writes.
            upload.prepare().await?;
        }
        Ok(upload)
    }

    pub async fn publish(mut self) -> Result<()> {
        self.file.flush().await?;
        let mut races = 0;
        loop {
            let expects_file = self.model.is_some() || races > 0;
            let expected = if expects_file { self.prepare().await? } else { None };
            let condition = (if expected.is_some() { Condition::Any } else { Condition::Absent }, expected);
            let Remote { dfs, caller, .. } = &self.remote;
            match publish_over(dfs, caller, &self.file, (self.parent, &self.name), condition, Vec::new()).await {
                Err(error) if error.kind == ErrorKind::Exists && !self.exclusive && races < RACES_MAX => races += 1,
                published => return published.map(drop),
            }
        }
    }

    /// Takes over the permissions of the file that has the name now, and returns them.
    async fn prepare(&mut self) -> Result<Option<FilePermissions>> {
        let mut failure: Option<(Attr, Error)> = None;
        for _ in 0..RACES_MAX {
            let Some(old) = self.remote.lookup(self.parent, &self.name).await? else { return Ok(None) };
            if failure.as_ref().is_some_and(|(tried, _)| *tried == old) {
                break;
            }
            let inherited = match self.model.take() {
                Some((model, permissions)) if model == old => Ok(permissions),
                _ => Box::pin(self.inherit(&old)).await,
            };
            match inherited {
                Ok(permissions) => {
                    self.model = Some((old, permissions.clone()));
                    return Ok(Some(permissions));
                }
                Err(error) if error.kind.retryable() => return Err(error),
                // Another client may have replaced the file meanwhile.
                Err(error) => failure = Some((old, error)),
            }
        }
        Err(failure.expect("only a failure ends the loop").1)
    }

    async fn inherit(&self, old: &Attr) -> Result<FilePermissions> {
        let Remote { dfs, caller, .. } = &self.remote;
        require_file(old)?;
        dfs.access(caller, old.inode, WRITE_PERMISSION).await?;
        let new = dfs.getattr(caller, self.file.inode()).await?;
        if (old.uid, old.gid) != (new.uid, new.gid) {
            let owner = SetAttr { uid: Some(old.uid), gid: Some(old.gid), ..SetAttr::default() };
            dfs.setattr(caller, new.inode, owner, None).await.map_err(|error| match error.kind {
                ErrorKind::NotPermitted => error
                    .context(format!("cannot keep the owner and group {}:{} of the existing file", old.uid, old.gid))
                    .with_hint("write another file and move it here"),
                _ => error,
            })?;
        }
        let name = XattrName::new(ACCESS_ACL)?;
        let stored = match old.xattrs.contains(XattrKinds::ACCESS_ACL) {
            true => Some(dfs.get_xattr(caller, old.inode, &name).await?),
            false => None,
        };
        if old.mode != new.mode || old.xattrs.with(new.xattrs).contains(XattrKinds::ACCESS_ACL) {
            // This also sets the mode, and drops the entries of the directory's default ACL.
            let acl = AccessAcl::new(old.mode, stored.as_ref())?.encode()?;
            dfs.set_xattr(caller, new.inode, &name, acl, XattrMode::Set).await?;
        }
        if old.xattrs.contains(XattrKinds::OTHER) {
            for name in dfs.list_xattrs(caller, old.inode).await? {
                if name.as_bytes().starts_with(b"user.") && name.as_bytes() != S3_RECORD {
                    let value = dfs.get_xattr(caller, old.inode, &name).await?;
                    dfs.set_xattr(caller, new.inode, &name, value, XattrMode::Set).await?;
                }
            }
        }
        Ok(FilePermissions::new(old, stored))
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
