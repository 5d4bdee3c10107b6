use std::time::{Duration, Instant};

use dfs_client::api::history::feed::cursor::TreeCursor;
use dfs_client::api::history::feed::tree::TreeChanges;
use dfs_client::history::{Change, ChangeAction};
use dfs_proto::{ErrorKind, InodeId};
use serde_json::json;

use super::snapshot::find::{self, below};
use crate::context::Context;
use crate::error::{Failure, Result};
use crate::output::put_bytes;
use crate::path::DfsPath;
use crate::remote::Remote;
use crate::verbs::read::ls::kind_name;
use crate::{operands, units};

const POLL: Duration = Duration::from_millis(200);

/// While only other directories change, the command prints its cursor this often, so that a stored one does not expire.
const CHECKPOINT: Duration = Duration::from_secs(10);

/// The events for which the command checks the directory's path once.
const BATCH: usize = 1024;

/// Print the changes below a directory, in order
#[derive(clap::Args, Debug)]
#[command(before_help = "\
Examples:
  dfs config set change-feed-hours 24   turn the feed on, as an administrator
  dfs changes /team --follow --json     print changes as they happen
  dfs changes /team                     print the present cursor
  dfs changes /team --cursor 1a2b3c-42  print the changes since that cursor")]
pub struct Args {
    /// Directory in the cluster
    #[arg(default_value = "/")]
    directory: DfsPath,
    /// Begin after the line that had this cursor; default: now
    #[arg(long)]
    cursor: Option<TreeCursor>,
    /// Wait for further changes, also through outages
    #[arg(short, long)]
    follow: bool,
}

pub async fn run(context: &Context, mut args: Args) -> Result {
    operands::locate_to_read(context, [&mut args.directory]).await?;
    context.with_remote(async |remote| read(context, remote, &args).await).await.map_err(|failure| {
        match failure.wire_kind() {
            Some(ErrorKind::Stale) => {
                failure.hint("get a new cursor, then catch up with `dfs snapshot diff` or a listing")
            }
            _ => failure,
        }
    })
}

async fn read(context: &Context, remote: &Remote, args: &Args) -> Result {
    let directory = remote.stat(&args.directory).await?.inode;
    let mut changes = TreeChanges::open(&remote.dfs, &remote.caller, directory, args.cursor.clone()).await?;
    let (mut top, mut printed) = (args.directory.clone(), None::<(TreeCursor, Instant)>);
    loop {
        let (batch, is_end) = next_batch(&mut changes).await;
        if let Some((last, _)) = batch.last() {
            while let Err(failure) = follow_move(remote, directory, &mut top).await {
                if !(args.follow && failure.wire_kind().is_some_and(ErrorKind::retryable)) {
                    return Err(failure.at(&top));
                }
                context.out.warning(format!("{failure}; retrying"));
                tokio::time::sleep(POLL).await;
            }
            batch.iter().try_for_each(|(cursor, change)| print(context, &top, cursor, change))?;
            printed = Some((last.clone(), Instant::now()));
        }
        match is_end {
            Ok(false) => continue,
            Ok(true) if !args.follow => return checkpoint(context, changes.cursor()),
            Ok(true) => {}
            Err(error) if args.follow && error.kind.retryable() => context.out.warning(format!("{error}; retrying")),
            Err(error) => return Err(Failure::from(error).at(&top)),
        }
        if printed.as_ref().is_none_or(|(cursor, at)| cursor != changes.cursor() && at.elapsed() >= CHECKPOINT) {
            checkpoint(context, changes.cursor())?;
            printed = Some((changes.cursor().clone(), Instant::now()));
        }
        tokio::time::sleep(POLL).await;
    }
}

/// Returns the next events, and whether the feed ends after them.
async fn next_batch(changes: &mut TreeChanges) -> (Vec<(TreeCursor, Change)>, dfs_client::Result<bool>) {
    let mut batch = Vec::new();
    while batch.len() < BATCH {
        match changes.try_next().await {
            Ok(Some(change)) => batch.push((changes.cursor().clone(), change)),
            ended => return (batch, ended.map(|_| true)),
        }
    }
    (batch, Ok(false))
}

/// Updates `top` if the directory, or one above it, has been renamed. A removed directory keeps its last path.
async fn follow_move(remote: &Remote, directory: InodeId, top: &mut DfsPath) -> Result {
    match remote.stat(top).await {
        Ok(attr) if attr.inode == directory => return Ok(()),
        Err(failure) if failure.wire_kind().is_some_and(ErrorKind::retryable) => return Err(failure),
        _ => {}
    }
    let moved = operands::path_of(remote, directory).await;
    match TreeChanges::open(&remote.dfs, &remote.caller, directory, None).await {
        Ok(_) => *top = moved.map_err(|failure| failure.at("cannot find the directory's new path"))?,
        Err(error) if error.kind.retryable() => return Err(error.into()),
        // The feed ends with the same error.
        Err(_) => {}
    }
    Ok(())
}

fn checkpoint(context: &Context, cursor: &TreeCursor) -> Result {
    match context.out.json {
        true => context.out.event(json!({"cursor": cursor.to_string(), "change": "checkpoint"})),
        false => context.out.line(cursor.to_string()).and_then(|()| context.out.flush()),
    }
}

/// Each line is written whole, so that a killed command leaves no partial event in a pipe.
fn print(
    context: &Context,
    top: &DfsPath,
    cursor: &TreeCursor,
    Change { time, action, inode, kind, path, from, .. }: &Change,
) -> Result {
    let (word, snapshot) = match action {
        ChangeAction::Snapshot(name) => ("snapshot".to_owned(), Some(name)),
        other => (format!("{other:?}").to_lowercase(), None),
    };
    let (path, from) = (below(top, path), from.as_ref().map(|from| below(top, from)));
    if !context.out.json {
        let mut line = find::line(context, &format!("{cursor}  {word}"), from.as_deref(), &path, *kind);
        snapshot.inspect(|name| line.extend(format!("  ({name})").bytes()));
        return context.out.line(line).and_then(|()| context.out.flush());
    }
    let mut object = json!({
        "cursor": cursor.to_string(), "time": units::utc_time(*time), "change": word, "type": kind_name(*kind),
        "inode": inode,
    });
    put_bytes(&mut object, "path", &path);
    from.inspect(|from| put_bytes(&mut object, "from", from));
    snapshot.inspect(|name| put_bytes(&mut object, "snapshot", name.as_bytes()));
    context.out.event(object)
}
