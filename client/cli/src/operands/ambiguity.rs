//! Refuses cluster paths that could mean two things: `dfs://WORD`, whose word may be meant as a directory, and `..`
//! after a symbolic link.

use dfs_client::internal::urls;

use crate::context::Context;
use crate::error::{Failure, Result};
use crate::path::{DfsPath, Form, Typed};
use crate::text::quote;

/// For an option that names a directory of the cluster and takes no path below a mount point.
pub async fn require_cluster_path(context: &Context, path: &DfsPath) -> Result {
    refuse(context, [path].into_iter()).await
}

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
                    if let Some(problem) = urls::ambiguous_node(&remote.dfs, &remote.caller, word).await? {
                        return Err(Failure::usage(problem).hint(hint(word, typed)));
                    }
                    if path.is_root() {
                        context
                            .out
                            .warning(format!("`dfs://{word}` names a namenode, so the path is the cluster's root"));
                    }
                }
                if let Some(problem) = urls::ambiguous_dots(&remote.dfs, &remote.caller, &typed.text).await? {
                    return Err(Failure::usage(problem).hint("write the path without `..`"));
                }
            }
            Ok(())
        })
        .await
}

fn hint(word: &str, typed: &Typed) -> String {
    format!("for the directory, write one slash: {}", quote([&b"dfs:/"[..], word.as_bytes(), &typed.text].concat()))
}
