//! `dfs undo --by`.

use dfs_trees::restore::selective::{Conflict, Reason, Selection, SelectiveUndo};
use serde_json::json;

use super::Args;
use crate::context::Context;
use crate::error::{Exit, Failure, Result};
use crate::output::put_bytes;
use crate::path::DfsPath;
use crate::remote::Remote;
use crate::text::{plural, quote};
use crate::units;
use crate::verbs::recovery::snapshot::restore::{
    carry_out, summary, warn_of_inexact, warn_of_late, warn_of_paths, warn_of_risks,
};
use crate::verbs::recovery::snapshot::{diff, find};

pub async fn run(
    context: &Context,
    remote: &Remote,
    selection: &Selection<'_>,
    path: &DfsPath,
    &Args { dry_run, conflict_exit_code, .. }: &Args,
) -> Result {
    let (Remote { dfs, caller }, snapshot) = (remote, selection.since);
    let planned = if dry_run { selection.preview(dfs, caller).await } else { selection.prepare(dfs, caller).await };
    let SelectiveUndo { restore, conflicts, late, lacks_feed } =
        planned.map_err(|error| Failure::from(error).at(path))?;
    let origin = format!("changes since snapshot {} of {}", snapshot.name, units::local_time(snapshot.taken));
    let risks = warn_of_risks(context, remote, path, restore.differences()).await?;
    for (relative, conflict) in &conflicts {
        print_conflict(context, &find::below(path, relative), *conflict)?;
    }
    let has_conflicts = !conflicts.is_empty();
    if lacks_feed && has_conflicts {
        context.out.warning("another metadata group is down or its feed is too short; new files stay, because they may have been moved from there");
    }
    let end = || match conflict_exit_code {
        Some(code @ 1..) if has_conflicts => Err(Failure::silent(Exit::Code(code))),
        _ => Ok(()),
    };
    if dry_run {
        context.out.note(format!("dry run: {origin}"));
        warn_of_late(context, late);
        return diff::print(context, remote, path, restore.differences(), false).await.and_then(|()| end());
    }
    let backup = restore.backup().cloned();
    let back =
        backup.as_ref().map(|it| format!("; `dfs snapshot restore {} {}` undoes this", it.name, quote(selection.path)));
    context.out.note(format!("reverting {origin}{}", back.unwrap_or_default()));
    let changes = restore.differences().iter().filter(|difference| diff::is_shown(difference)).count();
    let restored =
        carry_out(context, restore, path, "the undo is incomplete; repeat the command to continue it").await?;
    warn_of_inexact(context, path, &restored);
    warn_of_paths(context, path, "only `dfs snapshot restore` restores the old versions in", &restored.left_out);
    let counted = plural(conflicts.len(), "conflict");
    let has_failed = changes == 0 && has_conflicts && conflict_exit_code != Some(0);
    if context.out.json {
        let mut object = summary(snapshot, selection.path, changes, &restored, backup, risks);
        object["conflicts"] = json!(conflicts.len());
        context.out.object(object)?;
    } else if !has_failed {
        context.out.say(format!("{path}: reverted {}, with {counted}", plural(changes, "change")))?;
    }
    if has_failed {
        let mut failure = Failure::failed(format!("reverted nothing, and left {counted}")).at(path);
        failure.exit = conflict_exit_code.map_or(Exit::Failed, Exit::Code);
        return Err(failure);
    }
    end()
}

fn print_conflict(context: &Context, path: &[u8], conflict: Conflict) -> Result {
    let (word, (reason, text)) = match conflict {
        Conflict::Kept(reason) => ("kept", describe(reason)),
        Conflict::Lost => ("lost", ("shared", "removed with another client's changes")),
    };
    if !context.out.json {
        let kept = if conflict == Conflict::Lost { "" } else { "left as it is: " };
        return context
            .out
            .line([&b"conflict  "[..], &context.out.name(path), format!("  ({kept}{text})").as_bytes()].concat());
    }
    let mut object = json!({"conflict": word, "reason": reason});
    put_bytes(&mut object, "path", path);
    context.out.object(object)
}

/// The word for JSON, and the text for people.
fn describe(reason: Reason) -> (&'static str, &'static str) {
    match reason {
        Reason::Shared => ("shared", "another or an unknown client changed it too"),
        Reason::UnknownAuthor => ("unknown_author", "the change feed does not show who changed it"),
        Reason::Locked => ("locked", "a retention lock or a hold protects it"),
        Reason::MovedIn => ("moved_in", "it was moved into the tree"),
        Reason::MovedBetweenGroups => ("moved_between_groups", "it may have been moved from another metadata group"),
        Reason::Successor => ("successor", "it replaced a file that was moved in or had another client's changes"),
        Reason::NameTaken => ("name_taken", "another entry has its old name"),
        Reason::NoDirectory => ("no_directory", "its old directory is gone or lies inside it"),
        Reason::ReplacedDirectory => ("replaced_directory", "a directory with other permissions replaced its old one"),
        Reason::NotEmpty => ("not_empty", "it has entries that stay"),
        Reason::Exposing => ("exposing", "reverting it could expose another client's work"),
        Reason::Changing => ("changing", "the tree changed during the dry run"),
    }
}
