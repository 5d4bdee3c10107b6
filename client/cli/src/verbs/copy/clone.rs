use dfs_proto::Name;
use dfs_trees::clone;
use serde_json::json;

use crate::context::Context;
use crate::error::Result;
use crate::operands;
use crate::output::put_bytes;
use crate::path::DfsPath;
use crate::remote::Remote;
use crate::text::plural;
use crate::verbs::recovery::snapshot::{find, parse_name, restore};

/// Make a consistent, writable copy of a tree without copying data
#[derive(clap::Args, Debug)]
#[command(before_help = "\
Examples:
  dfs clone /team/db /team/db-test
  dfs clone /team/db /team/db-monday --snapshot monday")]
pub struct Args {
    /// Directory or file to copy
    source: DfsPath,
    /// Path of the copy; it must not exist
    destination: DfsPath,
    /// Copy the source as it is in this snapshot
    #[arg(long, value_name = "NAME", value_parser = parse_name)]
    snapshot: Option<Name>,
}

pub async fn run(context: &Context, mut args: Args) -> Result {
    operands::locate(context, [&mut args.source, &mut args.destination]).await?;
    operands::require_writable_entries([&args.destination]).await?;
    context.with_remote(async |remote| clone(context, remote, &args).await).await
}

async fn clone(context: &Context, remote: &Remote, Args { source, destination, snapshot }: &Args) -> Result {
    let source = match snapshot {
        Some(name) => find::in_named(remote, Some(name), &remote.real(source, false).await?).await?,
        None => remote.stat(source).await?,
    };
    let (parent, name) = remote.place(destination).await?;
    let cloned = clone::clone_tree(&remote.dfs, &remote.caller, source.inode, parent, &name).await?;
    restore::warn_of_inexact(context, destination, &cloned);
    restore::warn_of_paths(context, destination, "dfs reserves some names, so the clone lacks", &cloned.left_out);
    if !context.out.json {
        return context.out.say(format!("{destination}: cloned {}", plural(cloned.changes, "entry")));
    }
    let mut object = json!({"entries": cloned.changes, "late": cloned.late, "inexact": cloned.inexact.len()});
    object["left_out"] = json!(cloned.left_out.len());
    put_bytes(&mut object, "path", &destination.to_bytes());
    context.out.object(object)
}
