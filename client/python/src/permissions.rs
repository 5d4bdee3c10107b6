//! The client library's rule for the permissions of copies, for Python's sources and local targets.

use dfs_client::files::acl::PosixAcl;
use dfs_client::files::keep::{self, Access};
use dfs_client::{FileKind, Result};

use crate::remote::Remote;

/// The owner, the group, the mode and the stored access ACL.
pub type Source = (u32, u32, u16, Option<Vec<u8>>);

fn access((uid, gid, mode, acl): Source) -> Access {
    let plain = Access::of_mode(FileKind::File, (uid, gid), mode);
    // A local ACL can be too long, or name IDs that the user namespace does not map. The copy is then private.
    match PosixAcl::parse(&acl.unwrap_or_default()) {
        Ok(None) => plain,
        acl => Access { acl: acl.ok().flatten().unwrap_or_else(|| PosixAcl::of_mode(mode & 0o700)), ..plain },
    }
}

/// The mode of a local copy with the group `gid`, in a directory with the default ACL `default`.
pub fn local_mode(source: Source, gid: u32, umask: u16, default: Option<Vec<u8>>) -> Result<u16> {
    let default = PosixAcl::parse(&default.unwrap_or_default())?;
    Ok(keep::mode_of_copy(&access(source), gid, umask, default.as_ref()))
}

impl Remote {
    /// The mode with which to create a copy in `directory`. The umask or the default ACL still applies to it.
    pub async fn mode_of_copy(&self, source: Source, directory: &[u8]) -> Result<u16> {
        let (Remote { dfs, caller, .. }, source) = (self, access(source));
        if source.is_uniform() {
            return Ok(source.acl.mode());
        }
        let directory = Access::read(dfs, caller, &self.stat(directory, true).await?).await?;
        let creator = dfs.scope().await?.users.map(caller);
        let gid = directory.of_new_file((creator.uid, creator.gid), 0, 0).gid;
        Ok(keep::mode_of_copy(&source, gid, 0, directory.default.as_ref()))
    }
}
