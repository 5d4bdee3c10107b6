use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use dfs_cli::context::Context;
use dfs_cli::error::{Exit, Failure, Result};
use dfs_cli::node_names::NodeNames;
use dfs_cli::table::Table;
use dfs_cli::text::plural;
use dfs_cli::totals::Totals;
use dfs_cli::units::{self, ago_s};
use dfs_client::{Dfs, Options};
use dfs_proto::NodeId;
use dfs_proto::msg::admin::{DatanodeStatus, Liveness, Status};
use serde_json::json;

use super::progress::Progress;
use crate::verbs::monitor::status::{bad_replicas, datanode_object};

/// Show when replica checksums were last verified, or verify them now
#[derive(clap::Args, Debug)]
#[command(before_help = "\
Examples:
  dfs scrub                show each datanode's scrub progress
  dfs scrub --now --wait   read and verify every replica
  dfs scrub --now dn2      start a scrub on one datanode")]
pub struct Args {
    /// Start verifying all replicas now, ahead of schedule
    #[arg(long)]
    now: bool,
    /// Show progress and wait until the scrub is complete
    #[arg(long, requires = "now")]
    wait: bool,
    /// Datanode names, IDs, host names or addresses; default: all live datanodes
    #[arg(value_name = "NODE")]
    nodes: Vec<String>,
}

const POLL: Duration = Duration::from_millis(500);
/// If a datanode has not accepted the request after this long, the request was lost and the command repeats it.
const REPEAT: Duration = Duration::from_secs(10);

pub async fn run(context: &Context, args: Args) -> Result {
    let config = context.config()?;
    let dfs = Dfs::connect(&config, Options::default()).await?;
    let before = Totals::ask(&dfs).await?.checked(context);
    let names = NodeNames::new(&config).with_datanodes(&before);
    let nodes = args.nodes.iter().map(|node| names.datanode(node)).collect::<Result<Vec<_>>>()?;
    let wanted = wanted(&before, &nodes, &names)?;
    if !args.now {
        return show(context, &before, &wanted, &names);
    }
    let asked_before: BTreeMap<NodeId, u64> =
        before.datanodes.iter().map(|node| (node.node, node.scrub.map_or(0, |scrub| scrub.asked_s))).collect();
    dfs.admin().scrub(wanted.clone()).await?;
    if !args.wait {
        let count = plural(wanted.len(), "datanode");
        context.out.note(format!("started a scrub on {count}; `dfs scrub` shows the progress"));
        return if context.out.json { show(context, &before, &wanted, &names) } else { Ok(()) };
    }
    let (mut progress, mut repeated) = (Progress::default(), Instant::now());
    loop {
        tokio::time::sleep(POLL).await;
        let totals = match Totals::ask(&dfs).await {
            Ok(totals) => totals,
            Err(failure) if failure.exit == Exit::Temporary => continue,
            Err(failure) => return Err(failure),
        };
        let mut untold = Vec::new();
        let (mut left, mut left_bytes) = (0, 0);
        for node in totals.status.datanodes.iter().filter(|node| wanted.contains(&node.node)) {
            if node.liveness != Liveness::Live {
                return Err(Failure::temporary(format!(
                    "{} stopped responding before its scrub finished",
                    names.of(node.node)
                ))
                .hint("when it is back, run `dfs scrub --now --wait` again"));
            }
            match node.scrub {
                Some(scrub) if scrub.asked_s > asked_before.get(&node.node).copied().unwrap_or(0) => {
                    left += scrub.left_chunks;
                    left_bytes += scrub.left_bytes;
                }
                _ => untold.push(node.node),
            }
        }
        if untold.is_empty() && left == 0 {
            let status = totals.checked(context);
            show(context, &status, &wanted, &names)?;
            return match status.repair.damaged {
                0 => Ok(()),
                damaged => Err(Failure::failed(format!("{} not yet repaired", bad_replicas(damaged, &status)))
                    .hint("`dfs wait-healthy` waits for the repair; `dfs fsck` lists unreadable files")),
            };
        }
        if !untold.is_empty() && repeated.elapsed() >= REPEAT {
            dfs.admin().scrub(untold).await?;
            repeated = Instant::now();
        }
        progress.note(&context.out, format!("{} left, {}", plural(left, "replica"), units::human(left_bytes)));
    }
}

/// The named datanodes, which must exist and be live, or else all live datanodes.
fn wanted(status: &Status, named: &[NodeId], names: &NodeNames) -> Result<Vec<NodeId>> {
    if named.is_empty() {
        let live = status.datanodes.iter().filter(|node| node.liveness == Liveness::Live);
        return Ok(live.map(|node| node.node).collect());
    }
    for node in named {
        if !status.datanodes.iter().any(|status| status.node == *node) {
            return Err(Failure::of(
                dfs_proto::ErrorKind::NotFound,
                format!("there is no datanode {}", names.of(*node)),
            )
            .hint("`dfs datanode list` shows the datanodes"));
        }
    }
    Ok(named.to_vec())
}

fn show(context: &Context, status: &Status, wanted: &[NodeId], names: &NodeNames) -> Result {
    let nodes = || status.datanodes.iter().filter(|node| wanted.contains(&node.node));
    if context.out.json {
        let nodes: Vec<_> = nodes().map(|node| datanode_object(node, names)).collect();
        let repair = &status.repair;
        return context.out.object(json!({
            "datanodes": nodes, "damaged": repair.damaged, "damaged_found": repair.damaged_found,
            "healed": repair.healed,
        }));
    }
    let mut table = Table::new(["NODE", "REPLICAS", "SIZE", "LEFT", "OLDEST", "PERIOD", "DAMAGED"]).right(1..7);
    nodes().for_each(|node| table.row(row(node, names)));
    context.out.table(&table)
}

fn row(node: &DatanodeStatus, names: &NodeNames) -> [String; 7] {
    let name = names.of(node.node);
    let Some(scrub) = node.scrub else { return [name.as_str(), "-", "-", "-", "-", "-", "-"].map(str::to_owned) };
    let oldest = match scrub.chunks {
        0 => "-".to_owned(),
        _ if scrub.oldest_s == 0 => "unverified".to_owned(),
        _ => format!("{} ago", units::duration(Duration::from_secs(ago_s(scrub.oldest_s)))),
    };
    let (chunks, left, damaged) =
        (units::count(scrub.chunks), units::count(scrub.left_chunks), units::count(scrub.damaged));
    [name, chunks, units::human(scrub.bytes), left, oldest, units::span(scrub.period_s), damaged]
}
