//! Refuses cluster paths that could mean two things: `dfs://WORD`, whose word may be meant as a directory, and `..`
//! after a symbolic link.

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use dfs_client::ClusterConfig;
use dfs_proto::{ErrorKind, FileKind};

use crate::context::Context;
use crate::error::{Failure, Result};
use crate::path::{DfsPath, Form, Typed};
use crate::remote::Remote;
use crate::text::quote;

/// `dfs df` prints so many digits of the cluster's ID.
const ID_DIGITS_MIN: usize = 8;

const LOOKUP_WAIT: Duration = Duration::from_secs(10);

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
            Some(word) => names_node(&context.config()?, word, typed).await?.then_some(word),
            None => None,
        };
        if node.is_some() || before_dots(&typed.text).next().is_some() {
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
                    if kind_at(remote, word.as_bytes()).await?.is_some() {
                        let problem = format!("`dfs://{word}` is ambiguous: it names a namenode, and /{word} exists");
                        return Err(Failure::usage(problem).hint(hint(word, typed)));
                    }
                    if path.is_root() {
                        context
                            .out
                            .warning(format!("`dfs://{word}` names a namenode, so the path is the cluster's root"));
                    }
                }
                for prefix in before_dots(&typed.text) {
                    if kind_at(remote, prefix).await? == Some(FileKind::Symlink) {
                        let (text, link) = (String::from_utf8_lossy(&typed.text), DfsPath::from_bytes(prefix)?);
                        return Err(Failure::usage(format!(
                            "{text} is ambiguous: `..` follows the symbolic link {link}"
                        ))
                        .hint("write the path without `..`"));
                    }
                }
            }
            Ok(())
        })
        .await
}

/// Fails unless `word` names this cluster. Returns whether it does so by the bare name or host of a namenode.
async fn names_node(config: &ClusterConfig, word: &str, typed: &Typed) -> Result<bool> {
    let id = config.cluster.to_string();
    if word.len() >= ID_DIGITS_MIN && id.starts_with(&word.to_ascii_lowercase()) {
        return Ok(false);
    }
    let (host, port) = split_port(word);
    let addresses: Vec<IpAddr> = match host.trim_matches(['[', ']']).parse() {
        Ok(address) => vec![address],
        Err(_) if config.namenodes.iter().any(|node| node.name.eq_ignore_ascii_case(host)) => return Ok(port.is_none()),
        // A plain word is far more likely to be a directory than a host.
        Err(_) if port.is_some() || host.contains('.') || host == "localhost" => {
            let found = tokio::time::timeout(LOOKUP_WAIT, tokio::net::lookup_host((host, 0))).await;
            found.into_iter().flatten().flatten().map(|found: SocketAddr| found.ip()).collect()
        }
        Err(_) => Vec::new(),
    };
    let is_named = |node: SocketAddr| addresses.contains(&node.ip()) && port.is_none_or(|port| port == node.port());
    if config.namenodes.iter().any(|node| is_named(node.addr)) {
        return Ok(port.is_none());
    }
    Err(Failure::usage(format!("`dfs://{word}` does not name this cluster, which is dfs://{}", &id[..ID_DIGITS_MIN]))
        .cause("the word after two slashes is the cluster's ID or one of its namenodes, and not a directory")
        .hint(hint(word, typed)))
}

fn split_port(word: &str) -> (&str, Option<u16>) {
    let split = word.rsplit_once(':').and_then(|(host, port)| Some((host, Some(port.parse().ok()?))));
    split.unwrap_or((word, None))
}

fn hint(word: &str, typed: &Typed) -> String {
    format!("for the directory, write one slash: {}", quote([&b"dfs:/"[..], word.as_bytes(), &typed.text].concat()))
}

/// Each part of the path that a `..` follows, unless that part is the root.
fn before_dots(text: &[u8]) -> impl Iterator<Item = &[u8]> {
    let is_dots =
        move |at: &usize| text[*at..].starts_with(b"/..") && text.get(at + 3).is_none_or(|next| *next == b'/');
    (1..text.len()).filter(is_dots).map(move |at| &text[..at])
}

/// `None` if the path leads nowhere.
async fn kind_at(remote: &Remote, path: &[u8]) -> Result<Option<FileKind>> {
    match remote.dfs.resolve_nofollow(&remote.caller, DfsPath::from_bytes(path)?.to_bytes()).await {
        Ok(attr) => Ok(Some(attr.kind)),
        Err(error) if matches!(error.kind, ErrorKind::NotFound | ErrorKind::NotADirectory) => Ok(None),
        Err(error) => Err(error.into()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_whole_names_count_as_dots() {
        assert_eq!(before_dots(b"/../a/..b/../c/..").collect::<Vec<_>>(), [&b"/../a/..b"[..], b"/../a/..b/../c"]);
    }

    #[test]
    fn a_port_is_a_number_after_the_last_colon() {
        let split = ["nn1", "nn1:8020", "[::1]:1", "[::1]", "a:b"].map(split_port);
        assert_eq!(split, [("nn1", None), ("nn1", Some(8020)), ("[::1]", Some(1)), ("[::1]", None), ("a:b", None)]);
    }
}
