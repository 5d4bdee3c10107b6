//! `dfs undo --by`.

use dfs_client::internal::blame::{Conflict, Selection, SelectiveUndo};
use serde_json::json;

use crate::context::Context;
use crate::error::{Failure, Result};
use crate::output::put_bytes;
use crate::path::DfsPath;
use crate::remote::Remote;
use crate::text::{plural, quote};
use crate::units;
use crate::verbs::recovery::snapshot::restore::{summary, warn_of_inexact, warn_of_late, warn_of_paths, warn_of_risks};
use crate::verbs::recovery::snapshot::{diff, find};

/// Returns whether there are conflicts.
pub async fn run(
    context: &Context,
    remote: &Remote,
    selection: &Selection<'_>,
    path: &DfsPath,
    dry_run: bool,
) -> Result<bool> {
    let (Remote { dfs, caller }, snapshot) = (remote, selection.since);
    let planned = if dry_run { selection.preview(dfs, caller).await } else { selection.prepare(dfs, caller).await };
    let SelectiveUndo { restore, conflicts, late, sessions, lacks_feed } =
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
    if dry_run {
        context.out.note(format!("dry run: {origin}"));
        warn_of_late(context, late);
        return diff::print(context, remote, path, restore.differences(), false).await.map(|()| has_conflicts);
    }
    let backup = restore.backup().cloned();
    let back =
        backup.as_ref().map(|it| format!("; `dfs snapshot restore {} {}` undoes this", it.name, quote(selection.path)));
    let sessions: Vec<_> = sessions.iter().map(|session| format!("session:{}", session.0)).collect();
    context.out.note(format!("reverting {origin} as {}{}", sessions.join(" and "), back.unwrap_or_default()));
    let changes = restore.differences().iter().filter(|difference| diff::is_shown(difference)).count();
    let restored = restore.run().await.map_err(|error| {
        Failure::from(error)
            .at(path)
            .hint(format!("the undo is incomplete; repeat it, and add `--by {}`", sessions.join(" --by ")))
    })?;
    warn_of_inexact(context, path, &restored);
    warn_of_paths(context, path, "only `dfs snapshot restore` restores the old versions in", &restored.left_out);
    if !context.out.json {
        let (changes, conflicts) = (plural(changes, "change"), plural(conflicts.len(), "conflict"));
        return context.out.say(format!("{path}: reverted {changes}, with {conflicts}")).map(|()| has_conflicts);
    }
    let mut object = summary(snapshot, selection.path, changes, &restored, backup, risks);
    object["conflicts"] = json!(conflicts.len());
    context.out.object(object).map(|()| has_conflicts)
}

fn print_conflict(context: &Context, path: &[u8], conflict: Conflict) -> Result {
    let (word, text) = match conflict {
        Conflict::Kept => ("kept", "left as it is"),
        Conflict::Lost => ("lost", "removed with another client's changes"),
    };
    if !context.out.json {
        return context
            .out
            .line([&b"conflict  "[..], &context.out.name(path), format!("  ({text})").as_bytes()].concat());
    }
    let mut object = json!({"conflict": word});
    put_bytes(&mut object, "path", path);
    context.out.object(object)
}
