//! `dfs junction move`: its options, progress and report.

use std::cell::Cell;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Instant;

use dfs_cli::context::Context;
use dfs_cli::error::{Failure, Result};
use dfs_cli::output::put_bytes;
use dfs_cli::path::DfsPath;
use dfs_cli::remote::Remote;
use dfs_cli::transfer::progress::LINE_INTERVAL;
use dfs_cli::units;
use dfs_client::ErrorKind;
use dfs_proto::msg::groups::GroupId;
use dfs_trees::migration::{self, Event, Migration, Plan, SNAPSHOT};
use serde_json::json;

#[derive(clap::Args, Debug)]
pub struct Args {
    /// A directory in group 0
    pub path: DfsPath,
    /// Number of the group; see `dfs group list`
    #[arg(long, value_name = "N", value_parser = parse_destination, required_unless_present = "abort")]
    group: Option<GroupId>,
    /// Show what would move along, or why the move would be refused
    #[arg(short = 'n', long)]
    dry_run: bool,
    /// Copy the tree without switching to the copy; a later move copies only the changes
    #[arg(long)]
    copy_only: bool,
    /// How often to pause the writers before giving up
    #[arg(long, value_name = "N", default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..))]
    attempts: u32,
    /// Start even if the copy seems too large for the free space
    #[arg(long)]
    no_space_check: bool,
    /// Move even if the tree's subtree keys lose access to its earlier snapshots and its trash
    #[arg(long)]
    leave_history: bool,
    /// Remove the copy of an unfinished move
    #[arg(long, conflicts_with_all = ["dry_run", "copy_only"])]
    abort: bool,
}

fn parse_destination(text: &str) -> std::result::Result<GroupId, String> {
    match text {
        "0" => Err(format!("this command cannot move a tree to group 0; {}", migration::LEAVING_A_GROUP)),
        _ => super::super::group::parse_number(text),
    }
}

pub async fn run(context: &Context, remote: &Remote, args: &Args) -> Result {
    let (dfs, out) = (&remote.dfs, &context.out);
    // Ends the session of a killed command, and with it the lock.
    dfs.ready().await?;
    let path = remote.real(&args.path, true).await?;
    let Some(group) = args.group.filter(|_| !args.abort) else {
        let aborted = context.interrupt.run_until_cancelled(migration::abort(dfs, remote.stat(&path).await?.inode));
        aborted.await.ok_or_else(Failure::interrupted)?.map_err(|error| Failure::from(error).at(&path))?;
        out.note(format!("removed the unfinished copy of {path}"));
        return Ok(());
    };
    super::require_group(remote, group).await?;
    let (copied_bytes, paused_ms, began) = (AtomicU64::new(0), Cell::new(None), Instant::now());
    let copied = || {
        format!("{} copied in {}", units::human(copied_bytes.load(Ordering::Relaxed)), units::duration(began.elapsed()))
    };
    let report = |event| match event {
        Event::Copied(changes) => {
            out.note(format!("pass complete, changed entries: {}; {}", units::count(changes), copied()))
        }
        Event::Postponed(error) => out.note(format!("cannot switch yet: {error}")),
        Event::Switched(pause) => {
            paused_ms.set(Some(pause.as_millis() as u64));
            out.note(format!("switched after a pause of {}", units::duration(pause)));
        }
        Event::Protected(Ok(())) => out.note(format!(
            "took the snapshot `{SNAPSHOT}` of the tree for `dfs undo --by`; no schedule expires it, so remove it later"
        )),
        Event::Protected(Err(error)) => {
            out.warning(format!("cannot take a snapshot of the moved tree, which `dfs undo --by` needs: {error}"))
        }
    };
    let (bytes, pauses) = (path.to_bytes(), if args.copy_only { 0 } else { args.attempts });
    let migration = Migration { dfs, path: &bytes, group, pauses, copied_bytes: &copied_bytes, report: &report };
    if !args.no_space_check {
        require_space(context, &migration).await.map_err(|failure| failure.at(&path))?;
    }
    if !args.leave_history && !args.copy_only {
        require_no_hidden_history(context, &migration).await.map_err(|failure| failure.at(&path))?;
    }
    let top = remote.stat(&path).await?.inode;
    let mounts = match args.copy_only {
        true => None,
        false => Some(name_mounts(context, &migration).await.map_err(|failure| failure.at(&path))?),
    };
    let plan = follow(context, &migration, args.dry_run, copied).await.map_err(|failure| failure.at(&path))?;
    if !args.dry_run && !args.copy_only && paused_ms.get().is_none() {
        Box::pin(accept_restored(context, remote, group, &bytes)).await?;
    }

    // A client may have renamed the tree meanwhile.
    let Some(bytes) = migration::present_path(dfs, top).await? else {
        return Err(Failure::of(ErrorKind::NotFound, "the directory was removed during the command").at(&path));
    };
    let path = if bytes == path.to_bytes() { path } else { DfsPath::from_bytes(&bytes)? };

    let mut carried = Vec::new();
    for binding in &plan.survey.bindings {
        let directory = binding.path.iter().fold(path.clone(), |above, name| above.join(name));
        let mut object = json!({"items": binding.labels});
        put_bytes(&mut object, "path", &directory.to_bytes());
        carried.push(object);
        if !out.json {
            out.say(format!("{directory}: {}", binding.labels.join(", ")))?;
        }
    }
    if plan.snapshots > 0 {
        out.note(format!("snapshots that stay in group 0 until you remove them: {}", plan.snapshots));
    }
    if paused_ms.get().is_some() {
        out.note(format!("take a backup now; the older backups of group {group} lack the tree"));
    }
    let (state, text) = match (args.dry_run, args.copy_only) {
        (true, _) => ("possible", format!("{path} can move to metadata group {group}")),
        (_, true) => {
            ("copied", format!("{path} has a copy in metadata group {group}; repeat without --copy-only to switch"))
        }
        _ => ("moved", format!("{path} is in metadata group {group}")),
    };
    let mut object = json!({
        "state": state, "metadata_group": group.index(), "carried": carried, "snapshots_left": plan.snapshots,
        "copied_bytes": copied_bytes.load(Ordering::Relaxed), "paused_ms": paused_ms.get(), "mounts": mounts,
    });
    put_bytes(&mut object, "path", &bytes);
    if out.json { out.object(object) } else { out.say(text) }
}

async fn require_space(context: &Context, migration: &Migration<'_>) -> Result {
    let estimate = context.interrupt.run_until_cancelled(Box::pin(migration.missing_bytes()));
    let missing = estimate.await.ok_or_else(Failure::interrupted)??;
    if missing == 0 {
        return Ok(());
    }
    let text = format!("the datanodes lack {} for a second copy of the tree", units::human(missing));
    Err(Failure::of(ErrorKind::NoSpace, text)
        .hint("free some space, or use `--no-space-check` if hard links or erasure coding make the copy smaller"))
}

async fn require_no_hidden_history(context: &Context, migration: &Migration<'_>) -> Result {
    let asked = context.interrupt.run_until_cancelled(Box::pin(migration.hides_history_from_keys()));
    if !asked.await.ok_or_else(Failure::interrupted)?? {
        return Ok(());
    }
    Err(Failure::failed("the tree's subtree keys would lose access to its earlier snapshots and its trash")
        .cause("those stay in group 0, and an administrator can still restore from them")
        .hint("let the keys' holders restore what they need, and then pass `--leave-history`"))
}

/// Warns of the mounts on which programs can fail after the switch, and returns them.
async fn name_mounts(context: &Context, migration: &Migration<'_>) -> Result<Vec<String>> {
    const EFFECT: &str =
        "programs that have a working directory or an open file in the tree get ESTALE after the switch";
    let asked = context.interrupt.run_until_cancelled(Box::pin(migration.mounts()));
    let mounts = asked.await.ok_or_else(Failure::interrupted)??;
    if !mounts.is_empty() {
        context.out.warning(format!("{EFFECT}; these mounts have used it: {}", mounts.join(", ")));
    }
    Ok(mounts)
}

/// Ends a move that the restore of the new group has left unfinished.
async fn accept_restored(context: &Context, remote: &Remote, group: GroupId, path: &[u8]) -> Result {
    for (entry, top) in dfs_cli::junctions::unfinished_copies(&remote.dfs, group).await? {
        if entry.path == path {
            context.out.warning("the tree is a restored, unfinished copy; it may lack files, quotas and schedules");
            migration::restored::accept(&remote.dfs, top, entry.id.target()).await?;
        }
    }
    Ok(())
}

/// Runs the move until it ends or the user interrupts it.
async fn follow(
    context: &Context,
    migration: &Migration<'_>,
    is_dry: bool,
    progress: impl Fn() -> String,
) -> Result<Plan> {
    let mut work = Box::pin(async {
        match is_dry {
            true => migration.plan().await.and_then(|plan| plan.require_possible(migration.pauses == 0).map(|()| plan)),
            false => migration.run().await,
        }
    });
    loop {
        tokio::select! {
            done = &mut work => return Ok(done.map_err(explain)?),
            () = context.interrupt.cancelled() => break,
            () = tokio::time::sleep(LINE_INTERVAL), if !is_dry => context.out.note(progress()),
        }
    }
    drop(work);
    if !is_dry {
        migration.end_pause().await?;
    }
    Err(Failure::interrupted())
}

/// The passes give the advice for a mirror, which does not apply here.
fn explain(error: dfs_client::Error) -> dfs_client::Error {
    match error
        .hint()
        .map_or(error.kind == ErrorKind::WouldBlock || error.kind.retryable(), |it| it.contains("dfs mirror"))
    {
        true => error.with_hint("the same command continues the move, and `--abort` removes the copy"),
        false => error,
    }
}
