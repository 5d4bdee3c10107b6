//! The checks that the kernel leaves out on a mount that maps all users to one, or whose server acts as root for them. The
//! namenode does not make them either.

use std::sync::LazyLock;

use dfs_proto::{Attr, FileKind, InodeId};

use super::Fs;
use super::attributes::privilege;
use super::caller::{Requester, Squash};
use super::errno::Errno;

/// Often only root can read the setting. Distributions turn it on.
static PROTECTS_HARD_LINKS: LazyLock<bool> =
    LazyLock::new(|| !std::fs::read("/proc/sys/fs/protected_hardlinks").is_ok_and(|value| value.starts_with(b"0")));

impl Fs {
    pub async fn may_open_directory(&self, who: Requester, inode: InodeId) -> Result<(), Errno> {
        if !matches!(self.options.squash, Squash::All(_)) {
            return Ok(());
        }
        let attr = self.dfs.getattr(&who.caller(), inode).await.map_err(|error| self.in_directory(inode, error))?;
        // No ACL overrules the owner's bits, so the usual case needs no request.
        let is_readable = attr.uid == who.uid && u32::from(attr.mode) & libc::S_IRUSR != 0;
        if is_readable { Ok(()) } else { self.access(who, inode, libc::R_OK as u8).await }
    }

    /// The rule of `fs.protected_hardlinks`.
    pub(super) async fn may_link(&self, who: Requester, inode: InodeId, parent: InodeId) -> Result<(), Errno> {
        if who.uid == 0 && self.options.private_acl {
            let file = self.dfs.getattr(&who.caller(), inode).await?;
            let directory =
                self.dfs.getattr(&who.caller(), parent).await.map_err(|error| self.in_directory(parent, error))?;
            let (file, directory) = (self.shown(file).await, self.shown(directory).await);
            return if all_writers_may_link(&file, &directory) { Ok(()) } else { Err(Errno(libc::EPERM)) };
        }
        if !matches!(self.options.squash, Squash::All(_)) || who.uid == 0 || !*PROTECTS_HARD_LINKS {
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

/// A server that acts as root does not say which user wants the link, only that this user may write to the directory. Every
/// such user must therefore own the file, or be able to read and write it.
fn all_writers_may_link(file: &Attr, directory: &Attr) -> bool {
    let has = |attr: &Attr, bits: u16| attr.mode & bits == bits;
    let shares = |bits| file.kind == FileKind::File && privilege(file.mode) == 0 && has(file, bits);
    let owner_may = [0, file.uid].contains(&directory.uid);
    let group_may = !has(directory, 0o020) || (directory.gid == file.gid && shares(0o060));
    shares(0o066) || (owner_may && group_may && !has(directory, 0o002))
}
