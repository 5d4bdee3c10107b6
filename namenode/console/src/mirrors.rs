//! The JSON of the mirrors, from the names of their snapshots (`client/MIRROR.md`, section 2). It needs a login.

use std::collections::BTreeSet;

use dfs_proto::msg::history::Snapshot;
use serde_json::{Value, json};

const MIRRORS_SHOWN: usize = 500;

struct Record<'a> {
    kind: &'a str,
    /// When the pass began, on a clock that may be ahead of this cluster's.
    time_s: i64,
    link: &'a str,
    snapshot: &'a Snapshot,
}

impl Record<'_> {
    fn parse(snapshot: &Snapshot) -> Option<Record<'_>> {
        let fields: Vec<_> = std::str::from_utf8(snapshot.name.as_bytes()).ok()?.splitn(6, '-').collect();
        let ["mirror", kind, time, link, random, ..] = fields[..] else { return None };
        let is_hex = |text: &str| text.len() == 8 && text.bytes().all(|byte| byte.is_ascii_hexdigit());
        let is_valid = is_hex(link) && is_hex(random) && fields.get(5).is_none_or(|end| end.parse::<u32>().is_ok());
        is_valid.then_some(Record { kind, time_s: time.parse().ok()?, link, snapshot })
    }

    fn is_marker(&self) -> bool {
        matches!(self.kind, "updating" | "filling" | "resetting")
    }
}

/// One row if the directory is or was a target, and one for each mirror that reads it.
fn of_directory(snapshots: &[Snapshot]) -> Vec<Value> {
    let records: Vec<_> = snapshots.iter().filter_map(Record::parse).collect();
    let row = |role: &str, of: &Record, pass: Option<&Record>, unfinished: Option<&Record>| {
        json!({
            "inode": of.snapshot.directory.to_string(), "path": String::from_utf8_lossy(&of.snapshot.path),
            "directory_removed": of.snapshot.directory_removed, "role": role,
            "snapshot": pass.map(|pass| pass.snapshot.name.to_string()),
            "as_of_ms": pass.map(|pass| pass.time_s.saturating_mul(1000).min(pass.snapshot.taken.as_millis())),
            "unfinished_ms": unfinished.map(|record| record.snapshot.taken.as_millis()),
            "saved": records.iter().filter(|record| record.kind == "saved").count(),
        })
    };
    let mut rows = Vec::new();
    if let Some(at) = records.iter().rposition(|it| it.is_marker() || matches!(it.kind, "copy" | "promoted"))
&& let [newest, later @ ..] = &records[at..]
// A failback makes a promoted directory the source.
&& !(newest.kind == "promoted" && later.iter().any(|it| it.kind == "sent" && it.link == newest.link))
    {
        let (committed, rest) = records.split_at(records.iter().position(Record::is_marker).unwrap_or(records.len()));
        let role = if newest.kind == "promoted" { "promoted" } else { "target" };
        rows.push(row(role, newest, committed.iter().rfind(|it| it.kind == "copy"), rest.first()));
    }
    let (sent, mut links) = (|| records.iter().filter(|it| it.kind == "sent"), BTreeSet::new());
    // A pass removes the older snapshots of its link only after the target has committed it.
    for oldest in sent().filter(|it| links.insert(it.link)) {
        rows.push(row("source", oldest, Some(oldest), sent().filter(|it| it.link == oldest.link).nth(1)));
    }
    rows
}

/// `snapshots` are ordered by directory, and then oldest first.
pub fn page(now_ms: u64, snapshots: &[Snapshot]) -> Value {
    let rows: Vec<_> = snapshots.chunk_by(|a, b| a.directory == b.directory).flat_map(of_directory).collect();
    json!({"now_ms": now_ms, "total": rows.len(), "mirrors": rows[..rows.len().min(MIRRORS_SHOWN)]})
}

#[cfg(test)]
mod tests {
    use dfs_proto::{InodeId, Name, SnapshotId, Timestamp};

    use super::*;

    #[test]
    fn only_a_committed_pass_counts_whatever_the_clock_said() {
        let snapshot = |word: &str| Snapshot {
            id: SnapshotId(1),
            directory: InodeId(2),
            path: Vec::new(),
            name: Name::new(format!("mirror-{word}0000000-0000abcd")).unwrap(),
            taken: Timestamp { secs: 10, nanos: 0 },
            scheduled: false,
            late: 0,
            directory_removed: false,
        };
        for (names, expected) in [
            ("copy-9-a copy-2-a", json!([["target", 2000, false]])),
            ("copy-1-a updating-2-a copy-2-a", json!([["target", 1000, true]])),
            ("filling-1-a copy-1-a", json!([["target", null, true]])),
            ("sent-1-a sent-2-b sent-3-a", json!([["source", 1000, true], ["source", 2000, false]])),
            ("copy-1-a promoted-1-a sent-2-b", json!([["promoted", 1000, false], ["source", 2000, false]])),
            ("copy-1-a promoted-1-a sent-2-a", json!([["source", 2000, false]])),
            ("copy-99-a", json!([["target", 10_000, false]])),
            ("copy-mine-a copy-1-z other-1-a", json!([])),
        ] {
            let rows = of_directory(&Vec::from_iter(names.split(' ').map(snapshot)));
            let found = rows.iter().map(|row| json!([row["role"], row["as_of_ms"], !row["unfinished_ms"].is_null()]));
            assert_eq!(Value::from_iter(found), expected, "{names}");
        }
    }
}
