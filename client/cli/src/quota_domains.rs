//! What `dfs quota` and `dfs policy` share.

use std::time::Duration;

use dfs_proto::msg::policy::{EffectivePolicy, QuotaDomain};
use dfs_proto::{ErrorKind, FileKind, InodeId};

use crate::context::Context;
use crate::error::{Failure, Result};
use crate::path::DfsPath;
use crate::remote::Remote;

const POLL: Duration = Duration::from_millis(200);

/// Polls after which the command says why it is waiting.
const QUIET_POLLS: u32 = 5;

/// The inode of a directory, and its own entry if it has one.
pub async fn directory(remote: &Remote, path: &DfsPath) -> Result<(InodeId, Option<QuotaDomain>)> {
    let attr = remote.stat(path).await?;
    if attr.kind != FileKind::Directory {
        return Err(Failure::of(ErrorKind::NotADirectory, "only a directory can have a quota or a policy").at(path));
    }
    Ok((attr.inode, remote.dfs.effective_policy(attr.inode).await?.own(attr.inode).cloned()))
}

/// Waits until the leader has reached every file of the tree, unless `no_wait` is set.
pub async fn await_tree(context: &Context, remote: &Remote, inode: InodeId, no_wait: bool) -> Result<EffectivePolicy> {
    let mut polls = 0;
    loop {
        let effective_policy = remote.dfs.effective_policy(inode).await?;
        if no_wait || !effective_policy.own(inode).is_some_and(|own| own.counting) {
            return Ok(effective_policy);
        }
        polls += 1;
        if polls == QUIET_POLLS {
            context.out.note("the leader is scanning the tree; it continues if you press Ctrl-C");
        }
        tokio::time::sleep(POLL).await;
    }
}

/// The path of each directory that governs `path`. A directory that was reached through a symlink is named by its inode.
pub async fn paths(remote: &Remote, path: &DfsPath, effective_policy: &EffectivePolicy) -> Result<Vec<Vec<u8>>> {
    let (mut above, mut next) = (Vec::new(), Some(path.clone()));
    while let Some(path) = next.filter(|_| !effective_policy.directories.is_empty()) {
        above.push((remote.stat(&path).await?.inode, path.to_bytes()));
        next = path.split().map(|(parent, _)| parent);
    }
    let path_of = |quota_domain: &QuotaDomain| match above.iter().find(|(inode, _)| *inode == quota_domain.directory) {
        Some((_, path)) => path.clone(),
        None => format!("<inode {}>", quota_domain.directory).into_bytes(),
    };
    Ok(effective_policy.directories.iter().map(path_of).collect())
}

/// A path as text for a table.
pub fn cell(context: &Context, path: &[u8]) -> String {
    String::from_utf8_lossy(&context.out.name(path)).into_owned()
}
