//! Refuses cluster paths that could mean two things: `dfs://WORD`, whose word may be meant as a directory, `..`
//! after a symbolic link, and an absolute path that also leads into a mount.

use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt;
use std::os::unix::fs::MetadataExt;

use dfs_client::api::urls;
use dfs_client::discovery::unless_stuck;
use dfs_client::{ClusterConfig, Dfs, Options};

use crate::context::Context;
use crate::error::{Failure, Result};
use crate::path::{DfsPath, Form, Typed};
use crate::text::quote;

/// Checks the operands that have not been translated.
pub(super) async fn refuse<'a>(context: &Context, paths: impl Iterator<Item = &'a DfsPath>) -> Result {
    let mut doubtful = Vec::new();
    for path in paths {
        let Some(typed) = path.typed() else { continue };
        if typed.form == Form::Local {
            let shown = String::from_utf8_lossy(&typed.text);
            return Err(Failure::usage(format!("`{shown}` is not a path in the cluster")).hint("write it as dfs:/PATH"));
        }
        let node = match &typed.authority {
            Some(word) => {
                let refusal = |problem| Failure::usage(problem).cause(urls::WORD_RULE).hint(hint(word, typed));
                urls::names_node(&context.config()?, word).await.map_err(refusal)?.then_some(word)
            }
            None => None,
        };
        if node.is_some() || urls::has_dots(&typed.text) {
            doubtful.push((path, typed, node));
        }
    }
    if doubtful.is_empty() {
        return Ok(());
    }
    context
        .with_remote(async |remote| {
            for (path, typed, node) in doubtful {
                if let Some(word) = node {
                    if let Some(problem) = remote.dfs.ambiguous_url_node(&remote.caller, word).await? {
                        return Err(Failure::usage(problem).hint(hint(word, typed)));
                    }
                    if path.is_root() {
                        context
                            .out
                            .warning(format!("`dfs://{word}` names a namenode, so the path is the cluster's root"));
                    }
                }
                if let Some(problem) = remote.dfs.ambiguous_path_dots(&remote.caller, &typed.text).await? {
                    return Err(Failure::usage(problem).hint("write the path without `..`"));
                }
            }
            Ok(())
        })
        .await
}

/// Whether `prefix`, which leads into a mount, is something else in the cluster.
pub(super) async fn is_shadowed(config: &ClusterConfig, prefix: &[u8], is_same_cluster: bool) -> Result<bool> {
    let (local, prefix) = (OsString::from_vec(prefix.to_vec()), DfsPath::from_bytes(prefix)?);
    let dfs = Dfs::connect(config, Options::default()).await?;
    let caller = crate::users::caller();
    let entry = dfs.resolve_nofollow(&caller, prefix.to_bytes()).await;
    let target = dfs.resolve(&caller, prefix.to_bytes()).await;
    dfs.shutdown().await?;
    match entry {
        Err(error) if error.kind.retryable() => return Err(error.into()),
        Err(_) => return Ok(false),
        Ok(_) => {}
    }
    let mounted = unless_stuck(move || std::fs::metadata(local).ok().map(|found| found.ino())).flatten();
    Ok(!(is_same_cluster && target.is_ok_and(|attr| Some(attr.inode.0) == mounted)))
}

/// Refuses an absolute path if [`is_shadowed`] holds for its `prefix`. `alternative` tells the user how to name the file
/// in the mount.
pub(super) async fn refuse_shadowed(
    config: &ClusterConfig,
    path: &DfsPath,
    prefix: &[u8],
    is_same_cluster: bool,
    alternative: &str,
) -> Result {
    if !is_shadowed(config, prefix, is_same_cluster).await? {
        return Ok(());
    }
    let prefix = DfsPath::from_bytes(prefix)?;
    let explicit = quote([&b"dfs:"[..], &path.to_bytes()[..]].concat());
    Err(Failure::usage(format!("ambiguous: {prefix} leads into a mount, and also exists in the cluster"))
        .at(path)
        .hint(format!("write {explicit} for the cluster's path, or {alternative}")))
}

fn hint(word: &str, typed: &Typed) -> String {
    format!("for the directory, write one slash: {}", quote([&b"dfs:/"[..], word.as_bytes(), &typed.text].concat()))
}
