//! Disables the keys that nodes had before `dfs cluster restore`.

use std::collections::BTreeSet;

use dfs_client::internal::ask_leader;
use dfs_client::{ClusterConfig, Dfs, Options};
use dfs_proto::internal::{AddedRequest, ConfirmedKeys};

use super::REPORT_WAIT;
use crate::context::Context;
use crate::invitation::holders::Holder;

/// A time after the certification of all these nodes' keys, even if the clock is behind.
pub fn cutoff_ms(nodes: &[Holder]) -> u64 {
    let now_ms = dfs_rpc::since_1970().as_millis() as u64;
    nodes.iter().map(|node| node.stored.certified_ms().saturating_add(1)).fold(now_ms, u64::max)
}

/// Confirms the current keys of a metadata restore's nodes. This includes nodes that have kept their keys, because the
/// backup can be older than an earlier restore.
pub async fn disable(context: &Context, config: &ClusterConfig, nodes: &[Holder], rekeyed: BTreeSet<String>) {
    let mut keys = ConfirmedKeys::only([]);
    keys.nodes.cutoffs_ms.extend(nodes.iter().map(|node| (node.id(), node.stored.certified_ms())));
    let confirmed = match Dfs::connect(config, Options { op_deadline: REPORT_WAIT, ..Options::default() }).await {
        Ok(dfs) => ask_leader(&dfs, AddedRequest::ConfirmKeys(keys)).await.map(drop),
        Err(error) => Err(error),
    };
    let rekeyed = Vec::from_iter(rekeyed).join(", ");
    let names = nodes.iter().map(|node| node.stored.name.as_str()).collect::<Vec<_>>().join(" ");
    match confirmed {
        Err(error) => context.out.warning(format!(
            "cannot disable the nodes' earlier keys: {error}; when all metadata groups are running, run \
             `dfs cluster confirm {names}`"
        )),
        Ok(()) if rekeyed.is_empty() => {}
        Ok(()) => context.out.note(format!("the lost keys of {rekeyed} are disabled")),
    }
}
