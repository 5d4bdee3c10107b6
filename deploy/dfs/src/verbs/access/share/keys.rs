//! The check that a share's keys confine its clients.

use std::path::Path;

use dfs_cli::context::load_config;
use dfs_cli::error::{Exit, Failure, Result};
use dfs_cli::remote::Remote;
use dfs_cli::users;
use dfs_client::{Dfs, Options};
use dfs_proto::InodeId;

use super::config::Share;

/// The key `data` must end at the shared directory, because NFS handles can name any inode. It must not reach the
/// directory of `state`, or the share's users could replace the lock and the files that the server writes as root.
pub async fn check(share: &Share) -> Result {
    let state = with_subtree(&share.key("state"), async |_, directory| Ok(directory)).await?;
    with_subtree(&share.key("data"), async |remote, _| match remote.dfs.getattr(&remote.caller, state).await {
        Ok(_) => Err(Failure::usage("the state directory is inside the shared directory")
            .hint(format!("replace {} with a key for a directory outside the share", share.key("state")))),
        Err(error) if Exit::of(error.kind) == Exit::Temporary => Err(error.into()),
        Err(_) => Ok(()),
    })
    .await
}

async fn with_subtree<T>(key: &str, work: impl AsyncFnOnce(&Remote, InodeId) -> Result<T>) -> Result<T> {
    let (file, hint) = (Path::new(key).join("cluster.toml"), "create one with `dfs cluster key NAME --subtree DIR`");
    if !file.exists() {
        return Err(Failure::usage(format!("there is no key in {key}")).hint(hint));
    }
    let remote = Remote::new(Dfs::connect(&load_config(&file)?, Options::default()).await?, users::caller());
    let result = match remote.dfs.scope().await?.subtree {
        Some(directory) => work(&remote, directory).await,
        None => Err(Failure::usage(format!("the key in {key} is not limited to a subtree")).hint(hint)),
    };
    remote.close().await?;
    result
}
