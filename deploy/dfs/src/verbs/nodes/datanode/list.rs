//! `dfs datanode list`.

use std::time::Duration;

use dfs_cli::cluster_status::liveness_name;
use dfs_cli::context::Context;
use dfs_cli::error::Result;
use dfs_cli::node_names::NodeNames;
use dfs_cli::table::Table;
use dfs_cli::text::plural;
use dfs_cli::totals::Totals;
use dfs_cli::units;
use dfs_client::{Dfs, Options};
use dfs_proto::Timestamp;
use dfs_proto::msg::admin::{AdminState, DatanodeStatus, Status};
use serde_json::json;

use super::admin_state::eta;
use crate::verbs::monitor::status::{admin_state_name, datanode_object};

pub async fn run(context: &Context) -> Result {
    let config = context.config()?;
    let names = NodeNames::new(&config);
    let dfs = Dfs::connect(&config, Options::default()).await?;
    let status = Totals::ask(&dfs).await?.checked(context);
    if context.out.json {
        let nodes: Vec<_> = status.datanodes.iter().map(|node| datanode_object(node, &names)).collect();
        let removed: Vec<_> =
            status.removed.iter().map(|node| json!({"node": node, "name": names.of(*node)})).collect();
        return context.out.object(json!({"datanodes": nodes, "removed": removed}));
    }
    context.out.table(&table(&status, &names, now()))?;
    let mut notes: Vec<_> = status.datanodes.iter().filter_map(|node| drain_line(node, &names, now())).collect();
    if !status.removed.is_empty() {
        let removed: Vec<_> = status.removed.iter().map(|node| names.of(*node)).collect();
        notes.push(format!("removed: {}", removed.join(", ")));
    }
    notes.into_iter().try_for_each(|note| context.out.say(note))
}

fn table(status: &Status, names: &NodeNames, now: Timestamp) -> Table {
    // The rack column is shown only if there are racks.
    let columns = 7 + usize::from(status.datanodes.iter().any(|node| !node.rack.is_empty()));
    let header = ["NODE", "STATE", "ADMIN", "REPLICAS", "USED", "FREE", "VERIFIED", "RACK"];
    let mut table = Table::new(&header[..columns]).right(3..6);
    for node in &status.datanodes {
        let good = || node.volumes.iter().filter(|volume| volume.failed.is_none());
        let total: u64 = good().map(|volume| volume.total_bytes).sum();
        let free: u64 = good().map(|volume| volume.free_bytes).sum();
        let checked =
            node.scrub.filter(|scrub| scrub.chunks > 0 && scrub.oldest_s > 0).map_or("-".to_owned(), |scrub| {
                units::duration(Duration::from_secs((now.secs.max(0) as u64).saturating_sub(scrub.oldest_s)))
            });
        let row: [&str; 8] = [
            &names.of(node.node),
            liveness_name(node.liveness),
            admin_state_name(&node.admin_state),
            &units::count(node.replicas),
            &units::human(total.saturating_sub(free)),
            &units::human(free),
            &checked,
            &node.rack,
        ];
        table.row(&row[..columns]);
    }
    table
}

/// The progress of a datanode's decommissioning, or the end of its maintenance.
pub fn drain_line(node: &DatanodeStatus, names: &NodeNames, now: Timestamp) -> Option<String> {
    let name = names.of(node.node);
    let (since, chunks, bytes) = match node.admin_state {
        AdminState::Maintenance { until } => {
            return Some(format!("{name}: in maintenance until {}", units::local_time(until)));
        }
        AdminState::Decommissioning { since, chunks, bytes } | AdminState::Removing { since, chunks, bytes } => {
            (since, chunks, bytes)
        }
        AdminState::Serving | AdminState::Decommissioned { .. } | AdminState::Removed { .. } => return None,
    };
    let left = node.drain?;
    let elapsed = Duration::from_millis(now.as_millis().saturating_sub(since.as_millis()).max(0) as u64);
    let rest =
        eta(elapsed, bytes, &left).map_or(String::new(), |rest| format!(", about {} left", units::duration(rest)));
    let open = if left.open > 0 { format!(", {} being written", left.open) } else { String::new() };
    Some(format!(
        "{name}: {} of {} left, {}{open}{rest}",
        units::count(left.chunks),
        plural(chunks.max(left.chunks), "chunk"),
        units::human(left.bytes)
    ))
}

pub fn now() -> Timestamp {
    let since = dfs_rpc::since_1970();
    Timestamp { secs: since.as_secs() as i64, nanos: since.subsec_nanos() }
}
