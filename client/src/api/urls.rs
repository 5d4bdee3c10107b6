//! Reads cluster paths as users write them, for the command line and the Python package. Two forms can be ambiguous:
//! `dfs://WORD`, whose word may be meant as a directory, and `..` after a symbolic link.

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use dfs_proto::{Caller, ErrorKind, FileKind, Name};

use crate::api::dfs::Dfs;
use crate::config::ClusterConfig;
use crate::error::Result;

/// `dfs df` prints this many digits of the cluster's ID.
const ID_DIGITS_MIN: usize = 8;

const LOOKUP_WAIT: Duration = Duration::from_secs(10);

/// Explains why [`names_node`] has refused a word.
pub const WORD_RULE: &str =
    "the word after two slashes is the cluster's ID or one of its namenodes, and not a directory";

/// Splits `dfs://WORD/PATH` or `dfs:/PATH` into the word, if there is one, and the path. `None` for other text.
pub fn split(text: &[u8]) -> Option<(Option<String>, &[u8])> {
    let Some(rest) = text.strip_prefix(b"dfs://") else {
        return text.strip_prefix(b"dfs:").filter(|path| path.starts_with(b"/")).map(|path| (None, path));
    };
    let (word, path) = rest.split_at(rest.iter().position(|byte| *byte == b'/').unwrap_or(rest.len()));
    Some(((!word.is_empty()).then(|| String::from_utf8_lossy(word).into_owned()), path))
}

/// The names of a path. `.` and empty names are dropped, and `..` removes the name before it.
pub fn names(path: &[u8]) -> Result<Vec<Name>> {
    let mut names = Vec::new();
    for part in path.split(|byte| *byte == b'/') {
        match part {
            b"" | b"." => {}
            b".." => drop(names.pop()),
            name => names.push(Name::new(name)?),
        }
    }
    Ok(names)
}

/// The absolute path that consists of these names.
pub fn join(names: &[Name]) -> Vec<u8> {
    [b"/".to_vec(), names.iter().map(Name::as_bytes).collect::<Vec<_>>().join(&b'/')].concat()
}

/// Fails with a message unless `word` names this cluster. Returns whether it does so by the bare name or host of a
/// namenode, in which case the caller must also ask [`Dfs::ambiguous_url_node`].
pub async fn names_node(config: &ClusterConfig, word: &str) -> std::result::Result<bool, String> {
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
    Err(format!("`dfs://{word}` does not name this cluster, which is dfs://{}", &id[..ID_DIGITS_MIN]))
}

impl Dfs {
    /// A message if the root has an entry with the name of the namenode `word`.
    pub async fn ambiguous_url_node(&self, caller: &Caller, word: &str) -> Result<Option<String>> {
        let kind = self.kind_at(caller, &names(word.as_bytes())?).await?;
        Ok(kind.map(|_| format!("`dfs://{word}` is ambiguous: it names a namenode, and /{word} exists")))
    }

    /// A message if `..` follows a symbolic link in the path.
    pub async fn ambiguous_path_dots(&self, caller: &Caller, path: &[u8]) -> Result<Option<String>> {
        for prefix in before_dots(path) {
            let names = names(prefix)?;
            if self.kind_at(caller, &names).await? == Some(FileKind::Symlink) {
                let link = names.iter().map(Name::to_string).collect::<Vec<_>>().join("/");
                let path = String::from_utf8_lossy(path);
                return Ok(Some(format!("{path} is ambiguous: `..` follows the symbolic link /{link}")));
            }
        }
        Ok(None)
    }

    /// `None` if the path leads nowhere.
    async fn kind_at(&self, caller: &Caller, names: &[Name]) -> Result<Option<FileKind>> {
        match self.resolve_nofollow(caller, join(names)).await {
            Ok(attr) => Ok(Some(attr.kind)),
            Err(error) if matches!(error.kind, ErrorKind::NotFound | ErrorKind::NotADirectory) => Ok(None),
            Err(error) => Err(error),
        }
    }
}

/// Whether [`Dfs::ambiguous_path_dots`] has to contact the cluster.
pub fn has_dots(path: &[u8]) -> bool {
    before_dots(path).next().is_some()
}

fn split_port(word: &str) -> (&str, Option<u16>) {
    let split = word.rsplit_once(':').and_then(|(host, port)| Some((host, Some(port.parse().ok()?))));
    split.unwrap_or((word, None))
}

/// Each part of the path that a `..` follows, unless that part is the root.
fn before_dots(text: &[u8]) -> impl Iterator<Item = &[u8]> {
    let is_dots =
        move |at: &usize| text[*at..].starts_with(b"/..") && text.get(at + 3).is_none_or(|next| *next == b'/');
    (1..text.len()).filter(is_dots).map(move |at| &text[..at])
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
