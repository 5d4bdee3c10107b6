//! Copies a tree that is neither local nor in the cluster, such as a full backup.

use std::ffi::OsStr;
use std::path::Path;
use std::sync::Arc;

use dfs_proto::InodeId;

use super::engine::Bridge;
use super::local::LocalTree;
use super::overlap::Overlap;
use super::plan::Source;
use super::tree::{Node, Tree};
use super::{Destination, Options, Sides, Sources};
use crate::context::Context;
use crate::error::{Result, Tally};
use crate::operands::mounts::Devices;
use crate::path::DfsPath;

/// Copies `node`, which is at `path` in `tree`, and everything below it to the local file system.
pub async fn extract(
    context: &Context,
    (tree, bridge): (Box<dyn Tree>, Bridge),
    (node, path): (Node, &DfsPath),
    local: &Path,
    options: Options,
) -> Result {
    let is_contents = path.ends_in_dots() && node.meta.is_dir();
    let name = node.path.file_name().filter(|_| !is_contents).map(OsStr::to_owned);
    let found = vec![Source { node, name, named: false, referent: None }];
    let sources = Sources { found, in_cluster: false, operands: 1, tally: Tally::default() };
    let devices = Arc::new(Devices::read(String::new()));
    let trees = (tree, Box::new(LocalTree::new(&devices, &bridge)) as _);
    let sides = Sides { trees, overlap: Overlap::new(None, InodeId::ROOT, devices), bridge };
    super::run(context, sides, "extract", sources, Destination::local(local), options).await
}
