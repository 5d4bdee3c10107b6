use std::collections::BTreeSet;
use std::time::Duration;

use dfs_cli::context::Context;
use dfs_cli::error::{Failure, Result};
use dfs_cli::{node_names, text, units};
use dfs_proto::msg::admin::{AdminState, Liveness};
use dfs_proto::msg::diagnose::{Amount, Forecast};
use dfs_proto::{ErrorKind, NodeId};
use serde_json::json;

use super::risk::Cluster;
use super::risk::loss::{self, Listing, Loss};
use super::risk::topology::Domain;

/// Predict the effect of a failure: unavailable files, bytes to copy and repair time
#[derive(clap::Args, Debug)]
#[command(
    before_help = "Examples:\n  dfs what-if --kill dn2,dn5\n  dfs what-if --kill nn1,dn1 --rate 1G\n  dfs what-if --kill 10.0.0.1\n  dfs what-if --rack r2"
)]
#[command(after_help = "This is a simulation: no node is stopped and nothing is copied.")]
pub struct Args {
    /// Datanodes and namenodes that fail, separated by commas; a host name or address stands for every node of
    /// that machine
    #[arg(long, value_name = "NODES", value_delimiter = ',', required_unless_present = "rack")]
    kill: Vec<String>,
    /// A rack that fails; can be repeated
    #[arg(long, value_name = "NAME")]
    rack: Vec<String>,
    /// Bytes per second that one datanode copies; default: as measured in earlier repairs, or 100M
    #[arg(long, value_name = "SIZE", value_parser = parse_rate)]
    rate: Option<u64>,
    #[command(flatten)]
    listing: Listing,
}

/// About what a gigabit link or one hard disk carries.
const ASSUMED_BYTES_PER_S: u64 = 100 << 20;

fn parse_rate(text: &str) -> std::result::Result<u64, String> {
    match units::parse_size(text.strip_suffix("/s").unwrap_or(text))? {
        0 => Err("the rate must be greater than 0".into()),
        rate => Ok(rate),
    }
}

/// How long the copies take once the leader has declared the nodes dead.
#[derive(PartialEq, Debug)]
struct Estimate {
    copying: Duration,
    bytes_per_s: u64,
    rate_source: &'static str,
}

impl Estimate {
    fn of(forecast: &Forecast, given: Option<u64>) -> Estimate {
        let (bytes_per_s, rate_source) = match (given, forecast.measured_bytes_per_s) {
            (Some(rate), _) => (rate, "given"),
            (None, Some(rate)) => (rate.max(1), "measured"),
            (None, None) => (ASSUMED_BYTES_PER_S, "assumed"),
        };
        let transfer_ms = forecast.busiest_bytes.saturating_mul(1000) / bytes_per_s;
        Estimate { copying: Duration::from_millis(transfer_ms.max(forecast.planning_ms)), bytes_per_s, rate_source }
    }
}

struct Outcome {
    failed: BTreeSet<NodeId>,
    unavailable: Loss,
    already_unavailable: Loss,
    forecast: Forecast,
    estimate: Estimate,
    /// Datanodes that would still accept new chunks.
    writable: usize,
    has_majority: bool,
}

pub async fn run(context: &Context, args: Args) -> Result {
    let cluster = Cluster::ask(context).await?;
    let elsewhere = cluster.dfs.other_groups().await?.into_iter().flat_map(|config| config.namenodes);
    let elsewhere: Vec<_> = elsewhere.map(|node| (node.id, node.name, Some(node.addr))).collect();
    let failed = failed_nodes(&cluster, &args, elsewhere, context.is_repeated())?;
    if failed.is_empty() {
        context.out.note("none of these nodes serves this group");
        return Ok(());
    }
    let (dead, left): (Vec<_>, Vec<_>) = cluster.status.datanodes.iter().partition(|node| failed.contains(&node.node));
    let dead: Vec<NodeId> = dead.iter().map(|node| node.node).collect();
    let (mut unavailable, mut already_unavailable) = (Loss::default(), Loss::default());
    let exposed = cluster.dfs.admin().exposed_chunks(&dead, |exposed| match &exposed.holders[..] {
        [] => already_unavailable.add(exposed.chunk, exposed.bytes),
        holders if holders.iter().all(|node| failed.contains(node)) => unavailable.add(exposed.chunk, exposed.bytes),
        _ => {}
    });
    exposed.await?;
    loss::find_files(context, &cluster.dfs, vec![&mut unavailable, &mut already_unavailable], &args.listing).await?;
    let forecast = cluster.dfs.admin().forecast(&dead).await?;
    let writable = left.iter().filter(|node| {
        let has_volume = node.volumes.iter().any(|volume| volume.failed.is_none() && !volume.draining);
        node.liveness == Liveness::Live && node.admin_state == AdminState::Serving && has_volume
    });
    let outcome = Outcome {
        estimate: Estimate::of(&forecast, args.rate),
        writable: writable.count(),
        has_majority: cluster.topology.has_majority_without(&failed),
        failed,
        unavailable,
        already_unavailable,
        forecast,
    };
    if context.out.json { print_json(context, &cluster, &outcome) } else { print(context, &cluster, &outcome) }
}

/// `elsewhere` has the namenodes of the other metadata groups. The names are checked in the run for group 0.
fn failed_nodes(
    cluster: &Cluster,
    args: &Args,
    elsewhere: Vec<node_names::Candidate>,
    are_checked: bool,
) -> Result<BTreeSet<NodeId>> {
    let namenodes = cluster.group.members.iter().map(|member| (member.node, member.addr));
    let datanodes = cluster.status.datanodes.iter().map(|node| (node.node, node.addr));
    let nodes: Vec<_> = namenodes
        .chain(datanodes)
        .map(|(node, addr)| (node, cluster.names.of(node), Some(addr)))
        .chain(elsewhere)
        .collect();
    let mut failed = BTreeSet::new();
    for typed in args.kill.iter().map(|typed| typed.trim()).filter(|typed| !typed.is_empty()) {
        let found = node_names::find_all(typed, &nodes);
        if found.is_empty() && !are_checked {
            return Err(Failure::of(ErrorKind::NotFound, format!("the cluster has no node `{typed}`"))
                .hint("`dfs datanode list` and `dfs namenode list` show the nodes"));
        }
        failed.extend(found.into_iter().map(|(node, ..)| *node));
    }
    for rack in &args.rack {
        let nodes = cluster.topology.nodes_in(&Domain::Rack(rack.clone()));
        if nodes.is_empty() && !are_checked {
            return Err(Failure::of(ErrorKind::NotFound, format!("no datanode is in the rack `{rack}`"))
                .hint("`dfs datanode list` shows the racks"));
        }
        failed.extend(nodes);
    }
    if failed.is_empty() && !are_checked { Err(Failure::usage("--kill needs at least one node")) } else { Ok(failed) }
}

impl Outcome {
    /// From the failure to the last copy, if the machine stops responding. `None` if no repair can run.
    fn eta(&self) -> Option<Duration> {
        let detection = Duration::from_millis(self.forecast.machine_detection_ms);
        let eta = if self.forecast.copies.chunks == 0 { Duration::ZERO } else { detection + self.estimate.copying };
        self.has_majority.then_some(eta)
    }
}

fn print_json(context: &Context, cluster: &Cluster, outcome: &Outcome) -> Result {
    let Outcome { forecast, estimate, .. } = outcome;
    let amount = |amount: Amount| json!({"chunks": amount.chunks, "size_bytes": amount.bytes});
    context.out.object(json!({
        "failed": outcome.failed.iter().map(|node| json!({"node": node, "name": cluster.names.of(*node)})).collect::<Vec<_>>(),
        "loses_majority": !outcome.has_majority,
        "writes_continue": outcome.has_majority && outcome.writable >= usize::from(cluster.status.min_copies),
        "unavailable": outcome.unavailable.object(),
        "already_unavailable": outcome.already_unavailable.object(),
        "degraded": amount(forecast.degraded),
        "one_replica": amount(forecast.one_replica),
        "lacking_nodes": amount(forecast.lacking_nodes),
        "lacking_space": amount(forecast.lacking_space),
        "copies": forecast.copies.chunks,
        "copy_bytes": forecast.copies.bytes,
        "eta_ms": outcome.eta().map(|eta| eta.as_millis() as u64),
        "copying_ms": estimate.copying.as_millis() as u64,
        "process_detection_ms": forecast.process_detection_ms,
        "machine_detection_ms": forecast.machine_detection_ms,
        "rate_bytes_per_s": estimate.bytes_per_s,
        "rate_source": estimate.rate_source,
    }))
}

fn print(context: &Context, cluster: &Cluster, outcome: &Outcome) -> Result {
    let (out, Outcome { forecast, estimate, failed, .. }) = (&context.out, outcome);
    let row =
        |label: &str, text: String| out.line(text::wrap(&format!("{label:13}"), &text::escape(&text), out.columns()));
    let amount = |amount: Amount| format!("{} in {}", units::human(amount.bytes), text::plural(amount.chunks, "chunk"));
    let time = |ms| units::duration(Duration::from_millis(ms));

    row("failure of", failed.iter().map(|node| cluster.names.of(*node)).collect::<Vec<_>>().join(", "))?;
    let (up, voters) = cluster.topology.voters_without(failed);
    if !outcome.has_majority {
        row(
            "namenodes",
            format!("{up} of {voters} left: no majority, so every file is unavailable until one returns"),
        )?;
    } else if failed.contains(&cluster.status.from) {
        row("namenodes", format!("{up} of {voters} left; requests pause while they elect a new leader"))?;
    } else if cluster.group.members.iter().any(|member| failed.contains(&member.node)) {
        row("namenodes", format!("{up} of {voters} left, which is a majority"))?;
    }
    if !outcome.already_unavailable.is_empty() {
        row("missing now", outcome.already_unavailable.summary())?;
        outcome.already_unavailable.print_files(context)?;
    }
    if !outcome.unavailable.is_empty() {
        row("unavailable", format!("{} would have no replica left", outcome.unavailable.summary()))?;
        outcome.unavailable.print_files(context)?;
    } else if outcome.has_majority {
        row("unavailable", "nothing".into())?;
    }
    match (forecast.degraded.chunks, forecast.one_replica.chunks) {
        (0, _) => row("degraded", "nothing".into())?,
        (_, 0) => row("degraded", amount(forecast.degraded))?,
        (_, single) => {
            row(
                "degraded",
                format!("{}, {} that could not survive another loss", amount(forecast.degraded), units::count(single)),
            )?;
        }
    }
    match forecast.copies {
        Amount { chunks: 0, .. } => row("to copy", "nothing".into())?,
        Amount { chunks, bytes } => {
            row("to copy", format!("{} in {}", units::human(bytes), text::plural(chunks, "replica")))?
        }
    }
    match outcome.eta().filter(|eta| !eta.is_zero()) {
        Some(eta) => row(
            "repair time",
            format!(
                "about {}: {} to detect the failure ({} if only the process dies), then {} at {}/s per datanode ({})",
                units::duration(eta),
                time(forecast.machine_detection_ms),
                time(forecast.process_detection_ms),
                units::duration(estimate.copying),
                units::human(estimate.bytes_per_s),
                estimate.rate_source
            ),
        )?,
        None if forecast.copies.chunks > 0 => row("repair time", "no repair runs without a majority".into())?,
        None => {}
    }
    for (stuck, reason) in
        [(forecast.lacking_nodes, "too few datanodes"), (forecast.lacking_space, "too little free space")]
    {
        if stuck.chunks > 0 {
            row("not repaired", format!("{}: {reason} would remain", amount(stuck)))?;
        }
    }
    let needed = cluster.status.min_copies;
    if outcome.writable < usize::from(needed) {
        let left = text::plural(outcome.writable, "datanode");
        row("writes", format!("would stop: {left} would accept writes, and a write needs {needed}"))?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_busiest_datanode_or_the_planner_sets_the_time() {
        let large = Forecast { busiest_bytes: 1000 << 20, planning_ms: 800, ..Forecast::default() };
        let seconds = |forecast: &Forecast, given| {
            let estimate = Estimate::of(forecast, given);
            (estimate.copying.as_secs(), estimate.rate_source)
        };
        assert_eq!(seconds(&large, None), (10, "assumed"));
        let measured = Forecast { measured_bytes_per_s: Some(500 << 20), ..large.clone() };
        assert_eq!(seconds(&measured, None), (2, "measured"));
        assert_eq!(seconds(&measured, Some(10 << 20)), (100, "given"));
        assert_eq!(seconds(&Forecast { planning_ms: 60_000, ..large }, None).0, 60);
    }

    #[test]
    fn a_rate_of_zero_is_refused() {
        assert_eq!(parse_rate("1G/s"), Ok(1 << 30));
        assert!(parse_rate("0").is_err());
    }
}
