//! What `getfacl`, `setfacl`, `getfattr` and `setfattr` share. Their text formats are those of the Linux tools.

pub mod acl;
pub mod encoding;

use dfs_proto::{Attr, FileKind};

use crate::context::Context;
use crate::error::{Result, Tally};
use crate::operands;
use crate::path::DfsPath;
use crate::remote::{Purpose, Remote};

/// Which inodes a command visits for each operand.
#[derive(Clone, Copy)]
pub struct Scope {
    /// Everything below a directory too, except symlinks.
    pub recursive: bool,
    /// The target of an operand that is a symlink, instead of the symlink.
    pub follow: bool,
    /// Decides which reserved entries a recursive command leaves out.
    pub purpose: Purpose,
}

/// Calls `visit` for every inode in scope. A failure is reported, and the others are still visited.
pub async fn for_each(
    context: &Context,
    remote: &Remote,
    paths: &[DfsPath],
    scope: Scope,
    visit: impl AsyncFn(&DfsPath, &Attr) -> Result,
) -> Result {
    let mut tally = Tally::default();
    let paths = match scope.purpose {
        Purpose::Change => {
            let paths = operands::expand_all_to_change(context, remote, paths, &mut tally).await?;
            operands::require_changeable(remote, &paths, scope.follow, scope.recursive).await?;
            paths
        }
        _ => operands::expand_all(context, remote, paths, &mut tally).await?,
    };
    for path in paths {
        let mut walk = match remote.walk(&path, scope.follow, scope.purpose).await {
            Ok(walk) => walk,
            Err(failure) => {
                context.out.keep_going(&mut tally, Err(failure))?;
                continue;
            }
        };
        loop {
            let done = match walk.next().await {
                Ok(Some(step)) if step.depth > 0 && step.attr.kind == FileKind::Symlink && scope.follow => continue,
                Ok(Some(step)) => visit(&step.path, &step.attr).await.map_err(|failure| failure.at(&step.path)),
                Ok(None) => break,
                Err(failure) => Err(failure),
            };
            context.out.keep_going(&mut tally, done)?;
            if !scope.recursive {
                break;
            }
        }
    }
    tally.end()
}

/// The path as a `# file:` line shows it before escaping: without its leading slash, unless `absolute`.
pub fn header_path(path: &DfsPath, absolute: bool) -> Vec<u8> {
    match path.to_bytes() {
        bytes if absolute => bytes,
        _ if path.is_root() => b".".to_vec(),
        bytes => bytes[1..].to_vec(),
    }
}
