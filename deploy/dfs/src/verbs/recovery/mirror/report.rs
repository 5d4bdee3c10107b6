//! The output of the mirror's commands.

use dfs_cli::context::Context;
use dfs_cli::error::Result;
use dfs_cli::output::put_bytes;
use dfs_cli::path::DfsPath;
use dfs_cli::text::plural;
use dfs_cli::units;
use dfs_trees::mirror::{Kind, Record, Records, Role, Status};
use serde_json::{Value, json};

pub fn status(context: &Context, directory: &DfsPath, status: &Status) -> Result {
    if context.out.json {
        return context.out.object(object(directory, status));
    }
    let records = &status.records;
    let mut rows = vec![("role", role(records.role()).to_owned())];
    rows.extend(current_copy(records).into_iter().flat_map(|copy| [("copy", name(copy)), ("as of", time(copy))]));
    rows.extend(lag_s(status).map(|lag_s| ("lag", age(lag_s))));
    rows.extend(records.newest_copy().map(|_| ("copies", records.copies().len().to_string())));
    rows.extend(keep(status).map(|keep| ("keep", keep.to_string())));
    rows.extend(sent(status).map(|(name, age_s)| ("sent", format!("{name} ({} old)", age(age_s)))));
    rows.extend(
        records.markers().next().map(|it| ("unfinished", format!("running or interrupted since {}", time(it)))),
    );
    rows.extend(records.of_kind(Kind::Saved).map(|saved| ("saved", name(saved))));
    rows.iter().try_for_each(|(title, text)| context.out.line(context.out.field(title, text)))?;
    if sent(status).count() > 1 {
        context.out.note(format!("if the target of a sent snapshot is gone, {}", how_to_release(directory, "NAME")));
    }
    Ok(())
}

pub fn how_to_release(source: &DfsPath, name: &str) -> String {
    let operands = format!("--dir {source} {name}");
    format!("run `dfs snapshot release mirror {operands}` and `dfs snapshot remove {operands}` at the source")
}

pub fn mirrored(
    context: &Context,
    target: &DfsPath,
    status: &Status,
    changes: u64,
    sent_bytes: u64,
    removed: &[(Role, String)],
) -> Result {
    if !context.out.json {
        return context.out.say(format!("{target}: {}, {} sent", plural(changes, "change"), units::human(sent_bytes)));
    }
    let mut object = object(target, status);
    object["removed"] = removed.iter().map(|(_, name)| name.as_str()).collect();
    object["changes"] = changes.into();
    object["sent_bytes"] = sent_bytes.into();
    context.out.object(object)
}

pub fn promoted(context: &Context, directory: &DfsPath, status: &Status) -> Result {
    let records = &status.records;
    warn_of_saved(context, directory, records);
    if context.out.json {
        return context.out.object(object(directory, status));
    }
    if let Some(copy) = records.newest_copy() {
        context.out.note(format!("changes at the source after {} may be missing", time(copy)));
    }
    context.out.say(format!("{directory}: promoted"))
}

pub fn warn_of_saved(context: &Context, directory: &DfsPath, records: &Records) {
    for saved in records.of_kind(Kind::Saved) {
        let (name, time) = (name(saved), time(saved));
        context.out.warning(format!("the snapshot {name} of {directory} has the changes that were undone at {time}"));
    }
}

fn object(directory: &DfsPath, status: &Status) -> Value {
    let records = &status.records;
    let mut object = json!({
        "role": role(records.role()),
        "copy": current_copy(records).map(name),
        "lag_s": lag_s(status),
        "copies": records.copies().len(),
        "keep": keep(status),
        "sent": Vec::from_iter(sent(status).map(|(name, age_s)| json!({"name": name, "age_s": age_s}))),
        "unfinished": records.markers().next().is_some(),
        "saved": Vec::from_iter(records.of_kind(Kind::Saved).map(name)),
    });
    put_bytes(&mut object, "path", &directory.to_bytes());
    object
}

/// The copies of a source are from before a failback.
fn current_copy(records: &Records) -> Option<&Record> {
    records.newest_copy().filter(|_| records.role() != Role::Source)
}

fn lag_s(status: &Status) -> Option<u64> {
    status.records.newest_copy().filter(|_| status.records.role() == Role::Target).map(|copy| status.lag_s(copy))
}

fn keep(status: &Status) -> Option<u8> {
    status.keep.filter(|_| status.records.role() == Role::Target)
}

/// The name and the age in seconds of each snapshot that the directory keeps for a target.
fn sent(status: &Status) -> impl Iterator<Item = (String, u64)> {
    status.records.of_kind(Kind::Sent).map(|sent| (name(sent), status.time.since(sent.snapshot.taken).as_secs()))
}

pub fn role(role: Role) -> &'static str {
    match role {
        Role::Unused => "none",
        Role::Source => "source",
        Role::Target => "target",
        Role::Promoted => "promoted",
    }
}

fn age(secs: u64) -> String {
    if secs == 0 { "0 seconds".into() } else { units::span(secs) }
}

fn name(record: &Record) -> String {
    record.snapshot.name.to_string()
}

fn time(record: &Record) -> String {
    units::local_time(record.began())
}
