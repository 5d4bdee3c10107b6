//! What the commands share that read or change the attributes of inodes. The text formats are those of the Linux tools.

pub mod acl;
pub mod encoding;

use std::sync::Arc;

use dfs_client::api::moved::is_removed;
use dfs_proto::{Attr, FileKind, InodeId, SetAttr};
use tokio::sync::Mutex;

use crate::context::Context;
use crate::error::Result;
use crate::operands::{self, Effect};
use crate::path::DfsPath;
use crate::remote::{Purpose, Remote};
use crate::walk::{Kind, Step, Tree, Visit};

/// Enough that the changes of different files seldom wait for the same lock.
const LINK_LOCKS: usize = 1024;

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

    /// Runs `ask` for every inode in scope, and passes the answers to `show` in order. A directory is listed only after
    /// `ask` has finished with it. A failure is reported, and the other inodes are still visited.
    pub async fn walk<T: Send + 'static, F: Future<Output = Result<T>> + Send + 'static>(
        self,
        context: &Context,
        remote: &Remote,
        paths: &[DfsPath],
        ask: impl FnOnce(Remote, Attr) -> F + Clone + Send + Sync + 'static,
        show: impl Fn(&Visit, T) -> Result,
    ) -> Result {
        let locks: Vec<_> = (0..LINK_LOCKS).map(|_| Mutex::new(())).collect();
        let shared = Arc::new((remote.clone(), ask, locks));
        let tree = Tree::new(remote, self.purpose, move |visit, below| {
            if self.skips_links && visit.depth > 0 && visit.attr.kind == FileKind::Symlink {
                return Vec::new();
            }
            let (shared, below) = (Arc::clone(&shared), if self.recursive { below } else { Vec::new() });
            vec![Step::expanding(Kind::Request, move || async move {
                let (remote, ask, locks) = &*shared;
                let (ask, attr) = (ask.clone(), visit.attr.clone());
                let answer = match self.purpose == Purpose::Change && attr.kind != FileKind::Directory && attr.nlink > 1
                {
                    true => change_linked(remote, locks, attr, ask).await,
                    false => ask(remote.clone(), attr).await,
                };
                let answer = answer.map_err(|failure| failure.at(&visit.path));
                Step::ready(answer.map(|answer| (visit, answer))).then(below)
            })]
        });
        let show = async |(visit, answer): (Visit, T)| show(&visit, answer).map_err(|failure| failure.at(&visit.path));
        operands::for_each_in(context, remote, paths, self.effect(), |path| tree.start(path, self.follow), show).await
    }
}

/// A file with several names is changed once for each, and every change starts from the result of the one before.
async fn change_linked<T, F: Future<Output = Result<T>>>(
    remote: &Remote,
    locks: &[Mutex<()>],
    listed: Attr,
    change: impl FnOnce(Remote, Attr) -> F,
) -> Result<T> {
    let _turn = locks[listed.inode.0 as usize % locks.len()].lock().await;
    let attr = match remote.dfs.getattr(&remote.caller, listed.inode).await {
        Err(error) if is_removed(&error) => listed,
        attr => attr?,
    };
    change(remote.clone(), attr).await
}

/// Opens a session, and calls [`Scope::walk`].
pub async fn for_each<T: Send + 'static, F: Future<Output = Result<T>> + Send + 'static>(
    context: &Context,
    paths: &[DfsPath],
    scope: Scope,
    ask: impl FnOnce(Remote, Attr) -> F + Clone + Send + Sync + 'static,
    show: impl Fn(&Visit, T) -> Result,
) -> Result {
    context.with_remote(async |remote| scope.walk(context, remote, paths, ask, show).await).await
}

/// As `for_each`, for a command that prints only failures.
pub async fn change_each<F: Future<Output = Result> + Send + 'static>(
    context: &Context,
    paths: &[DfsPath],
    scope: Scope,
    change: impl FnOnce(Remote, Attr) -> F + Clone + Send + Sync + 'static,
) -> Result {
    for_each(context, paths, scope, change, |_, ()| Ok(())).await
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
