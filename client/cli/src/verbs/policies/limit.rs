use dfs_client::{Dfs, Options};
use dfs_proto::NodeId;
use dfs_proto::msg::rates::{BYTES_PER_S_MIN, Consumer, LimitChange, Limits, Resource};
use serde_json::json;

use crate::certificates::{self, Holder};
use crate::context::Context;
use crate::error::{Failure, Result};
use crate::layout::Layout;
use crate::table::Table;
use crate::{units, users};

/// Limit the operations and bytes per second of a user or a key
#[derive(clap::Args, Debug)]
#[command(
    before_help = "\
Examples:
  dfs limit                                   list the limits
  dfs limit set --user 1001 --ops 500         slow down one user's jobs
  dfs limit set --key laptop --bytes 20M      cap all users of a key together
  dfs limit clear --user 1001",
    after_help = "\
A limit applies to the sum over all machines and protocols. A program that
reaches it waits. `dfs top` shows the present rates of each user and key."
)]
pub struct Args {
    #[command(subcommand)]
    task: Option<Task>,
}

#[derive(clap::Subcommand, Debug)]
enum Task {
    /// List the limits
    #[command(alias = "ls")]
    List,
    /// Set or change the limits of a user or a key
    #[command(group = clap::ArgGroup::new("rates").required(true).multiple(true))]
    #[command(override_usage = "dfs limit set <--user USER|--key KEY> [--ops COUNT] [--bytes SIZE]")]
    Set {
        #[command(flatten)]
        target: Target,
        /// Metadata operations per second, or `none`
        #[arg(long, value_name = "COUNT", value_parser = parse_operations, group = "rates")]
        ops: Option<Rate>,
        /// Bytes read and written per second, such as 20M, or `none`
        #[arg(long, value_name = "SIZE", value_parser = parse_bytes, group = "rates")]
        bytes: Option<Rate>,
    },
    /// Remove the limits of a user or a key
    Clear(Target),
}

#[derive(clap::Args, Debug)]
#[group(required = true, multiple = false)]
struct Target {
    /// Name or ID of a user
    #[arg(long)]
    user: Option<String>,
    /// Name or ID of a key, as in `dfs cluster keys`
    #[arg(long)]
    key: Option<String>,
}

#[derive(Clone, Copy, Debug)]
struct Rate(Option<u64>);

fn parse_operations(text: &str) -> std::result::Result<Rate, String> {
    match text.trim_end_matches("/s").parse::<u64>() {
        _ if text == "none" => Ok(Rate(None)),
        Ok(count @ 1..) => Ok(Rate(Some(count))),
        _ => Err("expected a whole number of at least 1, or `none`".into()),
    }
}

fn parse_bytes(text: &str) -> std::result::Result<Rate, String> {
    match units::parse_size(text.trim_end_matches("/s")) {
        _ if text == "none" => Ok(Rate(None)),
        Ok(bytes @ BYTES_PER_S_MIN..) => Ok(Rate(Some(bytes))),
        _ => Err("expected a size of at least 64K, or `none`".into()),
    }
}

pub async fn run(context: &Context, args: Args) -> Result {
    let dfs = Dfs::connect(&context.config()?, Options::default()).await?;
    let limits = dfs.admin().rate_limits(None).await?;
    let stored = certificates::find(&Layout::of(None, &context.global.cluster)?.dir, context.config()?.cluster);
    let keys = certificates::holders(&dfs, stored);
    let (target, wanted) = match args.task.unwrap_or(Task::List) {
        Task::List => {
            // Only an administrator can read the names.
            let keys = keys.await.unwrap_or_default();
            return show(context, &limits, limits.0.keys().copied().collect(), &keys);
        }
        Task::Set { target, ops, bytes } => (target, [ops, bytes]),
        Task::Clear(target) => (target, [Some(Rate(None)); 2]),
    };
    let keys = keys.await?;
    let consumer = match target.user {
        Some(user) => Consumer::User(users::user_id(&user)?),
        None => Consumer::Key(find_key(&dfs, &keys, &limits, &target.key.unwrap_or_default()).await?),
    };
    let per_s = [Resource::Operations, Resource::Bytes].into_iter().zip(wanted);
    let per_s = per_s.filter_map(|(resource, rate)| Some((resource, rate?.0))).collect();
    show(context, &dfs.admin().rate_limits(Some(LimitChange { consumer, per_s })).await?, vec![consumer], &keys)
}

/// Accepts the ID of a key without a record if that key is in use or has a limit.
async fn find_key(dfs: &Dfs, keys: &[Holder], limits: &Limits, text: &str) -> Result<NodeId> {
    if let Some(holder) = certificates::named(keys, text)? {
        if holder.is_node() {
            return Err(Failure::usage(format!("{text} is a node; only the keys of clients can have a limit")));
        }
        return Ok(holder.info.id);
    }
    let active = dfs.admin().user_activity().await?;
    let is_known =
        |id: &NodeId| limits.0.contains_key(&Consumer::Key(*id)) || active.iter().any(|user| user.key == *id);
    let unknown = || Failure::usage(format!("no key has the name or ID {text}")).hint("`dfs cluster keys` lists them");
    text.parse().ok().map(NodeId).filter(is_known).ok_or_else(unknown)
}

fn show(context: &Context, limits: &Limits, consumers: Vec<Consumer>, keys: &[Holder]) -> Result {
    let (mut table, mut objects) = (Table::new(["KIND", "OPS/S", "BYTES/S", "NAME"]).right(1..3), Vec::new());
    for consumer in consumers {
        let (kind, id, name) = match consumer {
            Consumer::User(uid) => ("user", u64::from(uid), users::user_name(uid)),
            Consumer::Key(id) => {
                let known = keys.iter().find(|key| key.info.id == id);
                ("key", id.0, known.map_or_else(|| id.to_string(), |key| key.info.name.clone()))
            }
        };
        let [ops, bytes] = [Resource::Operations, Resource::Bytes].map(|resource| limits.get(consumer, resource));
        objects.push(json!({"kind": kind, "id": id, "name": name, "operations_per_s": ops, "bytes_per_s": bytes}));
        table.row([
            kind.into(),
            ops.map_or("none".into(), units::count),
            bytes.map_or("none".into(), units::human),
            name,
        ]);
    }
    if context.out.json {
        context.out.object(json!({"limits": objects}))
    } else if objects.is_empty() {
        context.out.say("no user or key has a limit")
    } else {
        context.out.table(&table)
    }
}
