//! `dfs datanode empty-trash`.

use std::time::{Duration, Instant};

use dfs_cli::context::Context;
use dfs_cli::datanode_trash::DatanodeTrash;
use dfs_cli::error::{Failure, Result, Tally};
use dfs_cli::node_names::NodeNames;
use dfs_cli::table::Table;
use dfs_cli::{cluster_status, groups, text, units};
use dfs_client::api::groups::group_of;
use dfs_client::{Dfs, Options};
use dfs_proto::msg::admin::{ChunkHealth, DatanodeStatus, Liveness};
use dfs_proto::msg::data::{Manage, ManageReply};
use dfs_proto::msg::meta::ReplicaAt;
use dfs_proto::{ErrorKind, NodeId};
use futures::{StreamExt, stream};
use serde_json::json;

const GIVEN_UP: &str = "A datanode keeps deleted replicas so that an administrator can recover chunks by hand after a \
    mistake or a bug. Once they are purged, that is no longer possible. Files, snapshots and `dfs trash` are not affected.";

/// Datanodes that are asked at the same time.
const PARALLEL: usize = 32;

/// The age of the health counts before a new leader has any.
const NEVER_COUNTED: u64 = u64::MAX;
/// A new leader has its counts within seconds, unless it has just started in a large cluster.
const COUNT_DEADLINE: Duration = Duration::from_secs(15);
const POLL: Duration = Duration::from_millis(200);

#[derive(clap::Args, Debug)]
#[command(after_help = GIVEN_UP)]
pub struct Args {
    /// Datanode names or IDs; default: all
    #[arg(value_name = "NODE")]
    nodes: Vec<String>,
    /// Only show how much each datanode holds
    #[arg(long)]
    dry_run: bool,
    /// Do not ask for confirmation on a terminal
    #[arg(short, long)]
    yes: bool,
    /// Purge even in safe mode or while chunks are missing, when the trash may have the only copy of some data
    #[arg(long, conflicts_with = "dry_run")]
    accept_loss: bool,
}

pub async fn run(context: &Context, args: Args) -> Result {
    let config = context.config()?;
    let dfs = Dfs::connect(&config, Options::default()).await?;
    let status = cluster_status::ask_leader(&dfs).await?;
    let names = NodeNames::new(&config).with_datanodes(&status);
    let wanted = args.nodes.iter().map(|typed| names.datanode(typed)).collect::<Result<Vec<NodeId>>>()?;
    if let Some(node) = wanted.iter().find(|node| status.datanodes.iter().all(|known| known.node != **node)) {
        return Err(Failure::of(ErrorKind::NotFound, format!("{} is not a datanode of this cluster", names.of(*node))));
    }
    let nodes: Vec<_> =
        status.datanodes.iter().filter(|node| wanted.is_empty() || wanted.contains(&node.node)).collect();
    let trash = DatanodeTrash::ask(&dfs).await;
    let held = |node: &DatanodeStatus| trash.report(node.node).map(|report| report.trash_bytes);
    if args.dry_run {
        let rows: Vec<_> = nodes.iter().map(|node| (node.node, held(node))).collect();
        print(context, &names, &rows, true)?;
        context.out.note(GIVEN_UP);
        return Ok(());
    }
    if !args.accept_loss {
        if !group_of(&config).is_first() {
            return Err(Failure::usage("with this cluster file, the command cannot check the other metadata groups")
                .hint("use the cluster file of group 0; --accept-loss purges the trash anyway"));
        }
        require_no_loss(&dfs, status.chunks).await?;
        for (group, dfs) in groups::further(&dfs).await? {
            let status = groups::promptly(group, cluster_status::ask_leader(&dfs)).await?;
            require_no_loss(&dfs, status.chunks).await.map_err(|failure| failure.at(format!("group {group}")))?;
        }
    }
    context.out.note(GIVEN_UP);
    if !args.yes && context.out.is_interactive() {
        let bytes = units::human(nodes.iter().filter_map(|node| held(node)).sum());
        if !context.out.confirm(&format!("Purge {bytes} on {}?", text::plural(nodes.len(), "datanode"))).await {
            return Err(Failure::failed("cancelled; nothing was purged"));
        }
    }
    let requests: Vec<_> = nodes.iter().map(|node| empty(&dfs, node)).collect();
    let results: Vec<Result<u64>> = stream::iter(requests).buffered(PARALLEL).collect().await;
    let rows: Vec<_> =
        nodes.iter().zip(&results).map(|(node, freed)| (node.node, freed.as_ref().ok().copied())).collect();
    print(context, &names, &rows, false)?;
    let mut tally = Tally::default();
    for (node, result) in nodes.iter().zip(results) {
        context.out.keep_going(&mut tally, result.map(drop).map_err(|failure| failure.at(names.of(node.node))))?;
    }
    tally.end()
}

/// Fails while the cluster lacks data that an administrator might recover from the trash.
async fn require_no_loss(dfs: &Dfs, mut chunks: ChunkHealth) -> Result {
    let hint = "--accept-loss purges the trash anyway";
    if dfs.admin().safe_mode().await?.is_some() {
        let text = "the cluster is in safe mode, and the trash may have chunks that the restored metadata needs";
        return Err(Failure::of(ErrorKind::NotEmpty, text).hint(format!("first leave safe mode; {hint}")));
    }
    let start = Instant::now();
    while chunks.age_ms == NEVER_COUNTED {
        if start.elapsed() >= COUNT_DEADLINE {
            let text = "the leader is still counting the chunks, so it does not know whether any are missing";
            return Err(Failure::temporary(text).hint(format!("run the command again later; {hint}")));
        }
        tokio::time::sleep(POLL).await;
        chunks = cluster_status::ask_leader(dfs).await?.chunks;
    }
    if chunks.missing > 0 {
        let missing = text::plural(chunks.missing, "chunk");
        let text = format!("the trash may have the only copy of {missing} without a good replica");
        return Err(Failure::of(ErrorKind::NotEmpty, text).hint(format!("`dfs fsck` names the files; {hint}")));
    }
    Ok(())
}

async fn empty(dfs: &Dfs, node: &DatanodeStatus) -> Result<u64> {
    if matches!(node.liveness, Liveness::Dead | Liveness::Leaving) {
        return Err(Failure::temporary("the datanode is not running, so its trash stays"));
    }
    match dfs.admin().manage(ReplicaAt { node: node.node, addr: node.addr }, Manage::EmptyTrash).await {
        Ok(ManageReply::TrashEmptied { freed_bytes }) => Ok(freed_bytes),
        Ok(_) => Err(Failure::failed("the datanode sent an unexpected reply")),
        Err(error) if error.kind == ErrorKind::Timeout => Err(Failure::from(error)
            .hint("the datanode may still be purging; `dfs datanode empty-trash --dry-run` shows what is left")),
        Err(error) if error.kind == ErrorKind::Unavailable => {
            Err(Failure::from(error).hint("`dfs doctor` shows whether the datanode is unreachable or too old"))
        }
        Err(error) => Err(error.into()),
    }
}

/// A row has no size if the datanode has not reported one.
fn print(context: &Context, names: &NodeNames, rows: &[(NodeId, Option<u64>)], dry_run: bool) -> Result {
    let total: u64 = rows.iter().filter_map(|(_, bytes)| *bytes).sum();
    if context.out.json {
        let key = if dry_run { "trash_bytes" } else { "freed_bytes" };
        let nodes: Vec<_> =
            rows.iter().map(|(node, bytes)| json!({"node": node, "name": names.of(*node), key: bytes})).collect();
        return context.out.object(json!({"dry_run": dry_run, key: total, "datanodes": nodes}));
    }
    let mut table = Table::new(["NODE", if dry_run { "TRASH" } else { "FREED" }]).right([1]);
    for (node, bytes) in rows {
        table.row([names.of(*node), bytes.map_or("-".into(), units::human)]);
    }
    table.row(["total".into(), units::human(total)]);
    context.out.table(&table)
}
