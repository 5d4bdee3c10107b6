//! `dfs cluster confirm`: enables keys after a restore.

use dfs_cli::certificates::{self, Holder, confirmed};
use dfs_cli::context::Context;
use dfs_cli::error::{Failure, Result};
use dfs_cli::layout::Member;
use dfs_cli::text::plural;
use dfs_client::Dfs;
use dfs_proto::NodeId;
use dfs_proto::msg::confirmation::ConfirmedKeys;
use dfs_proto::msg::keys::is_restricted;
use dfs_proto::msg::requests::MetaRequest;
use serde_json::json;

use crate::new_keys;

#[derive(clap::Args, Debug)]
pub struct Args {
    /// Names or IDs, as `dfs cluster keys --all` shows them; a refused client prints its ID. For a node, the command
    /// enables the key whose certificate is in the cluster's directory, and disables its older keys
    #[arg(value_name = "NAME", required_unless_present = "all")]
    names: Vec<String>,
    /// Enable all keys of clients and administrators, also unlisted ones; first repeat each `dfs cluster revoke` since the backup
    #[arg(long, conflicts_with = "names")]
    all: bool,
}

pub async fn run(context: &Context, args: Args) -> Result {
    let (dfs, _, holders) = super::keys::known(context).await?;
    let revoked = dfs.admin().revoked_keys().await?;
    let ids = args.names.iter().map(|name| find(&holders, &revoked, name)).collect::<Result<Vec<_>>>()?;
    let named: Vec<_> =
        holders.iter().filter(|it| ids.contains(&it.info.id)).filter_map(|it| it.stored.clone()).collect();
    new_keys::require_in_use(&dfs, &named).await?;
    let mut keys = if args.all { ConfirmedKeys::ALL } else { ConfirmedKeys::only(ids.clone()) };
    let earlier = confirmed(&dfs).await?.nodes;
    for id in &ids {
        let cutoff_ms = match holders.iter().find(|holder| holder.info.id == *id) {
            Some(holder) if !holder.is_node() => continue,
            Some(Holder { stored: Some(stored), .. }) => stored.certified_ms(),
            // The ID may be a node's. Keys that a restore has replaced stay disabled.
            _ => earlier.cutoffs_ms.get(id).copied().unwrap_or(0),
        };
        keys.nodes.cutoffs_ms.insert(*id, cutoff_ms);
    }
    dfs.ask_leader(MetaRequest::ConfirmKeys(keys)).await?;
    let has_record = |id: NodeId| holders.iter().any(|it| it.info.id == id && !super::keys::is_forgotten(&it.info));
    for id in ids.iter().filter(|id| is_restricted(**id) && !has_record(**id)) {
        context.out.warning(format!(
            "key {id} still does not work, because the backup has no record of its restrictions; replace it with `dfs cluster key`"
        ));
    }
    if context.out.json {
        return context.out.object(json!({"confirmed": ids, "all": args.all}));
    }
    let what = if args.all {
        "all keys of clients and administrators that are not revoked".to_owned()
    } else {
        plural(ids.len(), "key")
    };
    context.out.say(format!("confirmed {what}"))
}

fn find(holders: &[Holder], revoked: &[NodeId], name: &str) -> Result<NodeId> {
    let id = match certificates::named(holders, name)? {
        Some(holder) => holder.info.id,
        None => name.parse().map(NodeId).map_err(|_| {
            Failure::usage(format!("no key has the name {name}"))
                .hint("`dfs cluster keys` lists the keys; give the ID of one that is newer than the backup")
        })?,
    };
    if revoked.contains(&id) {
        return Err(Failure::usage(format!("key {name} is revoked, and cannot be enabled again")));
    }
    Ok(id)
}

/// Fails if a restore has disabled the keys of these local clients, which then cannot start.
pub async fn require_enabled(dfs: &Dfs, clients: &[Member]) -> Result {
    let keys = confirmed(dfs).await?;
    let disabled: Vec<_> = clients.iter().filter(|it| !keys.contains(it.id())).map(|it| it.id().to_string()).collect();
    if disabled.is_empty() {
        return Ok(());
    }
    Err(Failure::failed("only the nodes are running: the restore has disabled keys of mounts or of the gateway")
        .hint(format!("run `dfs cluster confirm {}`, and then `dfs up` again", disabled.join(" "))))
}
