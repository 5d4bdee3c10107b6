use dfs_cli::context::Context;
use dfs_cli::error::{Failure, Result};
use dfs_cli::text::{escape, plural};
use dfs_client::Dfs;
use dfs_proto::msg::clients::{AT_RISK_MAX, Eviction, PendingChanges};
use dfs_proto::{ErrorKind, SessionId};
use serde_json::json;

use crate::verbs::monitor::locks::{name_of, paths_of};

/// End one session, and release its locks
///
/// A mount gets 10 seconds to store its changes, and then continues in a new session. Its programs that held locks get
/// errors. If the client does not answer, the command waits for its lease to expire, and names what may be lost.
/// The key stays valid; `dfs cluster revoke` keeps a client out.
#[derive(clap::Args, Debug)]
#[command(before_help = "Examples:\n  dfs clients evict 42")]
pub struct Args {
    /// Session number, from `dfs clients` or `dfs locks`
    session: u64,
}

pub async fn run(context: &Context, dfs: &Dfs, Args { session }: Args) -> Result {
    context.limit_to_one_tree();
    let handles = dfs.group_handles().await?;
    let group = handles.iter().rfind(|(group, _)| group.counter_base() <= session).map_or(dfs, |(_, handle)| handle);
    let evicted = group.admin().evict(SessionId(session)).await.map_err(|error| match error.kind {
        ErrorKind::NotFound => Failure::from(error).hint("`dfs clients` lists the sessions"),
        _ => error.into(),
    });
    let Eviction { description, changes, locked_files, at_risk, has_ended } = evicted?;
    // The session is evicted by now, so the report must not fail for lack of names.
    let paths = paths_of(dfs, at_risk.clone()).await.unwrap_or_default();
    let at_risk: Vec<_> = at_risk.into_iter().map(|inode| name_of(inode, &paths)).collect();
    let (word, sentence) = match changes {
        PendingChanges::Stored => ("stored", "It stored all its changes."),
        PendingChanges::Absent => ("none", "It did not answer, but had no changes to store."),
        PendingChanges::Unconfirmed => (
            "unconfirmed",
            "It did not confirm that it stored its changes, so those that were not synced may be lost. A mount that \
             returns stores them or keeps them in its recovery folder.",
        ),
        PendingChanges::NotAsked => (
            "not_asked",
            "This kind of client cannot be asked to store its changes. Data that it had not flushed is lost, and its \
             writer gets an error.",
        ),
    };
    if context.out.json {
        return context.out.object(json!({
            "session": session, "description": description, "changes": word, "locked_files": locked_files,
            "at_risk": at_risk, "ended": has_ended,
        }));
    }
    context.out.say(format!("Evicted session {session}: {}", escape(&description)))?;
    if !has_ended {
        context
            .out
            .say("It keeps its locks until its lease has expired and its journal is replayed; see `dfs status`.")?;
    } else if locked_files > 0 {
        context.out.say(format!("Released its locks on {}.", plural(locked_files, "file")))?;
    }
    context.out.say(sentence)?;
    if !at_risk.is_empty() {
        let more = if at_risk.len() == AT_RISK_MAX { ", among others" } else { "" };
        context.out.say(format!("Check these files and directories{more}:"))?;
    }
    at_risk.iter().try_for_each(|name| context.out.line(format!("  {}", escape(name))))
}
