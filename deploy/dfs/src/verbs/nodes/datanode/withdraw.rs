//! Withdraws a datanode that `dfs cluster add` has prepared, and that has never joined the cluster.

use dfs_cli::cluster_status;
use dfs_cli::context::{Context, load_config};
use dfs_cli::error::Result;
use dfs_cli::layout::Layout;
use dfs_cli::node_names::NodeNames;
use dfs_client::{Dfs, Options};
use serde_json::json;

use crate::machines;

/// Returns false if `typed` names no such datanode.
pub async fn run(context: &Context, typed: &str, dry_run: bool) -> Result<bool> {
    let layout = Layout::of(None, &context.global.cluster)?;
    if !machines::is_directory(&layout) {
        return Ok(false);
    }
    let config = load_config(&layout.cluster_toml())?;
    let id = NodeNames::new(&config).datanode(typed).ok();
    let Some(node) = config.datanodes.iter().find(|node| Some(node.id) == id) else { return Ok(false) };
    let dfs = Dfs::connect(&config, Options::default()).await?;
    let status = cluster_status::ask_leader(&dfs).await?;
    if status.removed.contains(&node.id) || status.datanodes.iter().any(|known| known.node == node.id) {
        return Ok(false);
    }
    if !dry_run {
        // Its key may have been copied to a machine.
        dfs.admin().revoke(node.id).await?;
        machines::retire(&layout, node.id)?;
    }
    if context.out.json {
        context.out.object(json!({"node": node.id, "name": node.name, "dry_run": dry_run, "never_joined": true}))?;
    } else if dry_run {
        context
            .out
            .say(format!("{} has never joined the cluster, and can be withdrawn; nothing was changed", node.name))?;
    } else {
        context
            .out
            .say(format!("{} has never joined the cluster; it is withdrawn, and its key is revoked", node.name))?;
    }
    Ok(true)
}
