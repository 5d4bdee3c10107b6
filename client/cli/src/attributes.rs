//! What the commands share that read or change the attributes of inodes. The text formats are those of the Linux tools.

pub mod acl;
pub mod encoding;

use dfs_client::api::moved::is_removed;
use dfs_proto::{Attr, FileKind, InodeId, SetAttr};

use crate::context::Context;
use crate::error::{Result, Tally};
use crate::operands::{self, Effect};
use crate::path::DfsPath;
use crate::remote::{Purpose, Remote, Visit};

/// Which inodes a command visits for each operand.
#[derive(Clone, Copy)]
pub struct Scope {
    /// Everything below a directory too.
    pub recursive: bool,
    /// Leaves out the symlinks below a directory.
    pub skips_links: bool,
    /// The target of an operand that is a symlink, instead of the symlink.
    pub follow: bool,
    /// Decides which reserved entries a recursive command leaves out.
    pub purpose: Purpose,
}

impl Scope {
    pub fn effect(self) -> Effect {
        match self.purpose {
            Purpose::Change => Effect::Changes { follow: self.follow, is_tree: self.recursive },
            _ => Effect::Reads,
        }
    }

    /// Calls `visit` for the inodes of one path. A failure is reported, and the other inodes are still visited.
    pub async fn walk(
        self,
        context: &Context,
        remote: &Remote,
        path: &DfsPath,
        tally: &mut Tally,
        visit: &impl AsyncFn(&Remote, &DfsPath, &Attr) -> Result,
    ) -> Result {
        let mut walk = remote.walk(path, self.follow, self.purpose).await?;
        while let Some(Visit { path, attr, depth }) = walk.next_reporting(&context.out, tally).await? {
            if !(self.skips_links && depth > 0 && attr.kind == FileKind::Symlink) {
                let done = visit(remote, &path, &attr).await;
                context.out.keep_going(tally, done.map_err(|failure| failure.at(&path)))?;
            }
            if !self.recursive {
                break;
            }
        }
        Ok(())
    }
}

/// Opens a session, and calls `visit` for every inode in scope.
pub async fn for_each(
    context: &Context,
    paths: &[DfsPath],
    scope: Scope,
    visit: impl AsyncFn(&Remote, &DfsPath, &Attr) -> Result,
) -> Result {
    operands::for_each(context, paths, scope.effect(), async |remote, path, tally| {
        scope.walk(context, remote, path, tally, &visit).await
    })
    .await
}

/// Changes an inode that a walk has found. It is no failure if another client has removed the inode since.
pub async fn set(remote: &Remote, inode: InodeId, change: SetAttr) -> Result {
    match remote.dfs.setattr(&remote.caller, inode, change, None).await {
        Err(error) if !is_removed(&error) => Err(error.into()),
        _ => Ok(()),
    }
}

/// The path as a `# file:` line shows it before escaping: without its leading slash, unless `absolute`.
pub fn header_path(path: &DfsPath, absolute: bool) -> Vec<u8> {
    match path.to_bytes() {
        bytes if absolute => bytes,
        _ if path.is_root() => b".".to_vec(),
        bytes => bytes[1..].to_vec(),
    }
}
