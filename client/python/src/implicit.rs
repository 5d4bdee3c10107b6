//! Recreates the directories of an upload that the S3 gateway has removed. The gateway removes the directories that it
//! created when they become empty, and cannot see a file that has no name yet.

use dfs_client::files::entries::Entries;
use dfs_client::files::keep::Access;
use dfs_client::files::reserved::{Purpose, S3_IMPLICIT, S3_RECORD};
use dfs_client::{
    Attr, Error, ErrorKind, InodeId, MakeOptions, Name, NewNode, Result, XattrKinds, XattrMode, XattrName, XattrValue,
};

use crate::remote::Remote;

/// The gateway's umask.
const UMASK: u16 = 0o022;

#[derive(Clone)]
pub struct ImplicitPath {
    /// The nearest directory that the gateway does not remove.
    base: InodeId,
    /// The directories below it, the deepest first.
    levels: Vec<(Name, Access)>,
}

impl ImplicitPath {
    /// `names` lead to `directory`, possibly through symbolic links.
    pub async fn read(remote: &Remote, mut directory: Attr, mut names: Vec<Name>) -> Result<ImplicitPath> {
        let mut levels = Vec::new();
        while directory.xattrs.contains(XattrKinds::OTHER) && directory.inode != InodeId::ROOT {
            match Box::pin(level(remote, &directory, names.pop())).await {
                Ok(Some((parent, name, access))) => {
                    levels.push((name, access));
                    directory = parent;
                }
                Err(error) if error.kind.retryable() => return Err(error),
                // A writer need not have permission to read the directories.
                _ => break,
            }
        }
        Ok(ImplicitPath { base: directory.inode, levels })
    }

    pub fn is_empty(&self) -> bool {
        self.levels.is_empty()
    }

    /// Creates the missing directories, and returns the deepest. Fails if one would get other permissions than it had.
    pub async fn create(&self, remote: &Remote) -> Result<InodeId> {
        let (Remote { dfs, caller, .. }, mut parent) = (remote, self.base);
        for (name, before) in self.levels.iter().rev() {
            let options = MakeOptions { exclusive: true, umask: UMASK, ..MakeOptions::default() };
            let (attr, is_new) = match remote.lookup(parent, name).await? {
                Some(attr) => (attr, false),
                None => (dfs.make(caller, parent, name, NewNode::Directory, 0o777, options).await?.attr, true),
            };
            if Access::read(dfs, caller, &attr).await?.acl != before.acl {
                if is_new {
                    dfs.rmdir(caller, parent, name).await?;
                }
                return Err(Error::new(ErrorKind::NotPermitted, "the directory had other permissions"));
            }
            if is_new {
                let (record, mark) = (XattrName::new(S3_RECORD)?, XattrValue::new(S3_IMPLICIT)?);
                dfs.set_xattr(caller, attr.inode, &record, mark, XattrMode::Create).await?;
            }
            parent = attr.inode;
        }
        Ok(parent)
    }
}

/// The parent, the name and the permissions of a directory that the gateway may remove.
async fn level(remote: &Remote, directory: &Attr, likely: Option<Name>) -> Result<Option<(Attr, Name, Access)>> {
    let Remote { dfs, caller, .. } = remote;
    if dfs.get_xattr(caller, directory.inode, &XattrName::new(S3_RECORD)?).await?.as_bytes() != S3_IMPLICIT {
        return Ok(None);
    }
    let parent = dfs.read_dir(caller, directory.inode, 0, 1, false).await?.parent;
    let found = dfs.resolve_from(caller, parent, likely.as_slice(), None).await?;
    let mut name = likely.filter(|_| found.last().inode == directory.inode);
    let mut entries = Entries::read(dfs, caller, parent, Purpose::All, false);
    while name.is_none()
        && let Some(page) = entries.next().await?
    {
        name = page.into_iter().find(|entry| entry.inode == directory.inode).map(|entry| entry.name);
    }
    let access = Access::read(dfs, caller, directory).await?;
    Ok(name.map(|name| (found.attrs[0].clone(), name, access)))
}
