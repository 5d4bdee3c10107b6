//! The output of the mirror's commands.

use dfs_client::internal::mirror::{Kind, Record, Records, Role};
use dfs_proto::Timestamp;
use serde_json::{Value, json};

use crate::context::Context;
use crate::error::Result;
use crate::output::put_bytes;
use crate::path::DfsPath;
use crate::text::plural;
use crate::units;

pub fn status(context: &Context, directory: &DfsPath, records: &Records) -> Result {
    if context.out.json {
        return context.out.object(object(directory, records));
    }
    let mut rows = vec![("role", role(records).to_owned())];
    rows.extend(records.newest_copy().into_iter().flat_map(|copy| [("copy", name(copy)), ("as of", time(copy))]));
    rows.extend(lag_s(records).map(|lag_s| ("lag", units::span(lag_s))));
    rows.extend(
        records.markers().next().map(|it| ("unfinished", format!("running or interrupted since {}", time(it)))),
    );
    rows.extend(records.of_kind(Kind::Saved).map(|saved| ("saved", name(saved))));
    rows.iter().try_for_each(|(title, text)| context.out.line(context.out.field(title, text)))
}

pub fn mirrored(context: &Context, target: &DfsPath, records: &Records, changes: u64, sent_bytes: u64) -> Result {
    if !context.out.json {
        return context.out.say(format!("{target}: {}, {} sent", plural(changes, "change"), units::human(sent_bytes)));
    }
    let mut object = object(target, records);
    object["changes"] = changes.into();
    object["sent_bytes"] = sent_bytes.into();
    context.out.object(object)
}

pub fn promoted(context: &Context, directory: &DfsPath, records: &Records) -> Result {
    warn_of_saved(context, directory, records);
    if context.out.json {
        return context.out.object(object(directory, records));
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

pub fn age_s(time_s: i64) -> u64 {
    jiff::Timestamp::now().as_second().saturating_sub(time_s).max(0) as u64
}

fn object(directory: &DfsPath, records: &Records) -> Value {
    let mut object = json!({
        "role": role(records),
        "copy": records.newest_copy().map(name),
        "lag_s": lag_s(records),
        "unfinished": records.markers().next().is_some(),
        "saved": Vec::from_iter(records.of_kind(Kind::Saved).map(name)),
    });
    put_bytes(&mut object, "path", &directory.to_bytes());
    object
}

fn lag_s(records: &Records) -> Option<u64> {
    records.newest_copy().filter(|_| records.role() == Role::Target).map(|copy| age_s(copy.pass.time_s))
}

fn role(records: &Records) -> &'static str {
    match records.role() {
        Role::Unused => "none",
        Role::Source => "source",
        Role::Target => "target",
        Role::Promoted => "promoted",
    }
}

fn name(record: &Record) -> String {
    record.snapshot.name.to_string()
}

fn time(record: &Record) -> String {
    units::local_time(Timestamp { secs: record.pass.time_s, nanos: 0 })
}
