//! The checks that the kernel leaves out on a mount that maps all users to one, and that the namenode does not make.

use std::sync::LazyLock;

use dfs_proto::{FileKind, InodeId};

use super::Fs;
use super::attributes::privilege;
use super::caller::{Requester, Squash};
use super::errno::Errno;

/// Often only root can read the setting. Distributions turn it on.
static PROTECTS_HARD_LINKS: LazyLock<bool> =
    LazyLock::new(|| !std::fs::read("/proc/sys/fs/protected_hardlinks").is_ok_and(|value| value.starts_with(b"0")));

impl Fs {
    pub async fn may_open_directory(&self, who: Requester, inode: InodeId) -> Result<(), Errno> {
        if !matches!(self.squash, Squash::All(_)) {
            return Ok(());
        }
        let attr = self.dfs.getattr(&who.caller(), inode).await.map_err(|error| self.in_directory(inode, error))?;
        // No ACL overrules the owner's bits, so the usual case needs no request.
        let is_readable = attr.uid == who.uid && u32::from(attr.mode) & libc::S_IRUSR != 0;
        if is_readable { Ok(()) } else { self.access(who, inode, libc::R_OK as u8).await }
    }

    /// The rule of `fs.protected_hardlinks`.
    pub(super) async fn may_link(&self, who: Requester, inode: InodeId) -> Result<(), Errno> {
        if !matches!(self.squash, Squash::All(_)) || who.uid == 0 || !*PROTECTS_HARD_LINKS {
            return Ok(());
        }
        let attr = self.dfs.getattr(&who.caller(), inode).await?;
        if attr.uid == who.uid {
            return Ok(());
        }
        let is_plain = attr.kind == FileKind::File && privilege(attr.mode) == 0;
        match self.access(who, inode, (libc::R_OK | libc::W_OK) as u8).await {
            Ok(()) if is_plain => Ok(()),
            Ok(()) | Err(Errno::ACCESS) => Err(Errno(libc::EPERM)),
            Err(errno) => Err(errno),
        }
    }
}
