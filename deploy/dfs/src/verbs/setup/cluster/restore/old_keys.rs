//! Disables the keys that nodes had before `dfs cluster restore`.

use std::collections::BTreeSet;

use dfs_cli::context::Context;
use dfs_client::{ClusterConfig, Dfs, Options};
use dfs_proto::msg::confirmation::ConfirmedKeys;
use dfs_proto::msg::requests::MetaRequest;

use super::REPORT_WAIT;
use crate::invitation::holders::Holder;

/// Confirms the current certificates of a metadata restore's nodes, which disables their earlier ones.
pub async fn disable(context: &Context, config: &ClusterConfig, nodes: &[Holder], rekeyed: BTreeSet<String>) {
    let confirmed = set_cutoffs(config, nodes, |node| node.stored.certified_ms()).await;
    let rekeyed = Vec::from_iter(rekeyed).join(", ");
    let names = names(nodes).join(" ");
    match confirmed {
        Err(error) => context.out.warning(format!(
            "cannot disable the nodes' earlier keys: {error}; when all metadata groups are running, run \
             `dfs cluster confirm {names}`"
        )),
        Ok(()) if rekeyed.is_empty() => {}
        Ok(()) => context.out.note(format!("the lost keys of {rekeyed} are disabled")),
    }
}

/// Disables the keys of the nodes that a metadata restore has left out. `cutoff_ms` is that of the restore.
pub async fn disable_left_out(context: &Context, config: &ClusterConfig, nodes: &[Holder], cutoff_ms: u64) {
    if nodes.is_empty() {
        return;
    }
    let names = names(nodes).join(", ");
    match set_cutoffs(config, nodes, |_| cutoff_ms).await {
        Ok(()) => context.out.note(format!(
            "the keys of {names} are disabled; if a datanode returns with its disks, run `dfs cluster confirm NAME`"
        )),
        Err(error) => context.out.warning(format!(
            "cannot disable the keys of {names}: {error}; remove or replace these nodes, and revoke their keys"
        )),
    }
}

fn names(nodes: &[Holder]) -> Vec<&str> {
    nodes.iter().map(|node| node.stored.name.as_str()).collect()
}

async fn set_cutoffs(
    config: &ClusterConfig,
    nodes: &[Holder],
    cutoff_ms: impl Fn(&Holder) -> u64,
) -> dfs_client::Result<()> {
    let mut keys = ConfirmedKeys::only([]);
    keys.nodes.cutoffs_ms.extend(nodes.iter().map(|node| (node.id(), cutoff_ms(node))));
    let dfs = Dfs::connect(config, Options { op_deadline: REPORT_WAIT, ..Options::default() }).await?;
    dfs.ask_leader(MetaRequest::ConfirmKeys(keys)).await.map(drop)
}
