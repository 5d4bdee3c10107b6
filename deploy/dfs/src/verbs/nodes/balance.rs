use std::time::{Duration, Instant};

use clap::ValueEnum;
use dfs_cli::cluster_status::liveness_name;
use dfs_cli::context::Context;
use dfs_cli::error::{Exit, Failure, Result};
use dfs_cli::node_names::NodeNames;
use dfs_cli::table::Table;
use dfs_cli::text::plural;
use dfs_cli::totals::Totals;
use dfs_cli::units;
use dfs_client::{Dfs, Options};
use dfs_proto::limits::BALANCE_POINTS_MAX;
use dfs_proto::msg::admin::{AdminState, Balance, DatanodeStatus, Liveness, Status};
use serde_json::json;

use super::progress::Progress;
use crate::verbs::monitor::status::{self, admin_state_name};

/// Show or configure the balancing of disk usage across datanodes
#[derive(clap::Args, Debug)]
#[command(before_help = "\
Examples:
  dfs balance                  show disk usage, and active and planned moves
  dfs balance --threshold 10   allow a difference of 10 percentage points
  dfs balance off              pause balancing until `dfs balance on`
  dfs balance on --wait        resume, and wait until the cluster is balanced")]
pub struct Args {
    /// Turn automatic balancing on or off; when it is on, the leader moves chunks from fuller to emptier datanodes
    #[arg(value_enum, ignore_case = true)]
    switch: Option<Switch>,
    /// Largest allowed difference in disk usage between datanodes, in percentage points; 5 in a new cluster
    #[arg(long, value_name = "POINTS", value_parser = |text: &str| units::parse_percent(text, BALANCE_POINTS_MAX))]
    threshold: Option<u8>,
    /// Show progress and wait until no chunks are left to move
    #[arg(long)]
    wait: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, ValueEnum, Debug)]
enum Switch {
    On,
    Off,
}

const POLL: Duration = Duration::from_millis(500);
/// How long the cluster must stay balanced before the wait ends. The leader checks once a second, and heartbeats come
/// once a second.
const SETTLED: Duration = Duration::from_secs(4);

pub async fn run(context: &Context, args: Args) -> Result {
    let config = context.config()?;
    let names = NodeNames::new(&config);
    let dfs = Dfs::connect(&config, Options::default()).await?;
    let before = status::ask_leader(&dfs).await?.balance.wanted;
    let wanted = Balance {
        on: args.switch.map_or(before.on, |switch| switch == Switch::On),
        points: args.threshold.unwrap_or(before.points),
    };
    if args.wait && !wanted.on {
        return Err(Failure::usage("there is nothing to wait for while balancing is off")
            .hint("resume it with `dfs balance on --wait`"));
    }
    if wanted != before {
        dfs.admin().set_balance(wanted).await?;
    }
    let totals = if args.wait { wait(context, &dfs).await? } else { Totals::ask(&dfs).await? };
    show(context, &totals.checked(context), &names)
}

/// Polls until the cluster has been balanced for a moment, or balancing cannot continue.
async fn wait(context: &Context, dfs: &Dfs) -> Result<Totals> {
    let (mut progress, mut even_since) = (Progress::default(), None::<Instant>);
    loop {
        let totals = match Totals::ask(dfs).await {
            Ok(totals) => totals,
            Err(failure) if failure.exit == Exit::Temporary => {
                tokio::time::sleep(POLL).await;
                continue;
            }
            Err(failure) => return Err(failure),
        };
        let (status, balance) = (&totals.status, &totals.status.balance);
        if !balance.wanted.on {
            return Err(Failure::failed("balancing was turned off while this command waited")
                .hint("resume it with `dfs balance on --wait`"));
        }
        let rest = balance.moving.is_empty()
            && status.chunks.over_replicated == 0
            && (balance.left_bytes == 0 || balance.stuck);
        if !rest {
            even_since = None;
        } else if even_since.get_or_insert_with(Instant::now).elapsed() >= SETTLED {
            return Ok(totals);
        }
        progress.note(&context.out, summary(status));
        tokio::time::sleep(POLL).await;
    }
}

fn show(context: &Context, status: &Status, names: &NodeNames) -> Result {
    if context.out.json {
        let node = |node: &DatanodeStatus| {
            let (total, free) = space(node);
            json!({
                "node": node.node, "name": names.of(node.node), "state": liveness_name(node.liveness),
                "duty": admin_state_name(&node.admin_state), "total_bytes": total, "free_bytes": free,
                "full_percent": full(node),
            })
        };
        return context.out.object(json!({
            "balance": status::balance_object(status),
            "datanodes": status.datanodes.iter().map(node).collect::<Vec<_>>(),
        }));
    }
    let mut table = Table::new(["NODE", "STATE", "ADMIN", "USED", "SIZE", "USE%"]).right(3..6);
    for node in &status.datanodes {
        let (total, free) = space(node);
        table.row([
            &names.of(node.node),
            liveness_name(node.liveness),
            admin_state_name(&node.admin_state),
            &units::human(total.saturating_sub(free)),
            &units::human(total),
            &full(node).map_or("-".to_owned(), |full| format!("{full:.1}%")),
        ]);
    }
    context.out.table(&table)?;
    let Balance { on, points } = status.balance.wanted;
    context.out.say(match on {
        true => format!("balancing is on, with a threshold of {}", plural(points, "percentage point")),
        false => format!("balancing is off; `dfs balance on` resumes it with a threshold of {points}"),
    })?;
    context.out.say(summary(status))
}

/// A summary of the balancer's progress.
fn summary(status: &Status) -> String {
    let balance = &status.balance;
    let left = match balance.left_bytes {
        0 if balance.moving.is_empty() => "nothing to move".to_owned(),
        0 => "nearly balanced".to_owned(),
        bytes if balance.stuck => format!(
            "{} cannot move: the emptier datanodes already have a replica, or no space, or the chunks are too large",
            units::human(bytes)
        ),
        bytes => format!("about {} to move", units::human(bytes)),
    };
    let moving = match balance.moving.len() {
        0 => String::new(),
        count => format!(", {} moving", plural(count, "chunk")),
    };
    let moved = match balance.moved_chunks {
        0 => String::new(),
        count => format!(", {} ({}) moved this term", plural(count, "chunk"), units::human(balance.moved_bytes)),
    };
    let crowded = match status.chunks.crowded {
        0 => String::new(),
        count => format!("\n{} could be spread over more racks or machines", plural(count, "chunk")),
    };
    format!("disk usage differs by {:.1}%; {left}{moving}{moved}{crowded}", apart(status))
}

/// The total and the free bytes of the working disks.
fn space(node: &DatanodeStatus) -> (u64, u64) {
    let good = || node.volumes.iter().filter(|volume| volume.failed.is_none() && !volume.draining);
    (good().map(|volume| volume.total_bytes).sum(), good().map(|volume| volume.free_bytes).sum())
}

/// The disk usage in percent, or `None` without a disk.
fn full(node: &DatanodeStatus) -> Option<f64> {
    let (total, free) = space(node);
    (total > 0).then(|| total.saturating_sub(free) as f64 * 100.0 / total as f64)
}

/// The difference in percentage points between the fullest and the emptiest datanode that is live and in service.
pub fn apart(status: &Status) -> f64 {
    let serving = status
        .datanodes
        .iter()
        .filter(|node| node.liveness == Liveness::Live && node.admin_state == AdminState::Serving);
    let shares: Vec<f64> = serving.filter_map(full).collect();
    let most = shares.iter().copied().reduce(f64::max).unwrap_or(0.0);
    most - shares.iter().copied().reduce(f64::min).unwrap_or(0.0)
}
