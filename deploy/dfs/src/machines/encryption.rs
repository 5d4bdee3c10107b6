//! Passes the `[encryption]` table of a cluster's nodes on to new nodes, which would otherwise store plaintext.

use std::fs;
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use dfs_cli::error::{Failure, Result};
use dfs_cli::layout::{Kind, Layout};

const TABLE: &str = "encryption";

/// The table of the first node that has one, preferably of this kind.
pub fn find(layout: &Layout, kind: Kind) -> Result<Option<String>> {
    let nodes: Vec<_> = children(&layout.dir).iter().flat_map(|machine| children(machine)).collect();
    let mut names = ["namenode.toml", "datanode.toml"];
    names.rotate_left(usize::from(kind != Kind::Namenode));
    for path in
        names.iter().flat_map(|name| nodes.iter().map(move |node| node.join(name))).filter(|path| path.is_file())
    {
        let text = dfs_rpc::config_file::read(&path).map_err(|error| Failure::local(&path, &error))?;
        let mut file: toml::Table =
            toml::from_str(&text).map_err(|error| Failure::failed(error.to_string()).at(path.display()))?;
        file.retain(|key, _| key == TABLE);
        if !file.is_empty() {
            return Ok(Some(file.to_string()));
        }
    }
    Ok(None)
}

pub fn append(config: &Path, table: Option<&str>) -> Result {
    let Some(table) = table else { return Ok(()) };
    let write = || -> io::Result<()> { write!(fs::File::options().append(true).open(config)?, "\n{table}") };
    write().map_err(|error| Failure::local(config, &error))
}

/// Sorted. A file has none.
fn children(dir: &Path) -> Vec<PathBuf> {
    let mut paths: Vec<_> = fs::read_dir(dir).into_iter().flatten().flatten().map(|entry| entry.path()).collect();
    paths.sort_unstable();
    paths
}
