//! Rewrites the fields that tie the S3 gateway's attributes to one inode. `client/gateway/s3/SPECIFICATION.md` specifies the formats. A value that
//! is not a JSON object stays as it is.

use std::collections::BTreeMap;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use dfs_client::files::reserved::{S3_UPDATE_FIELD, split_version};
use dfs_proto::msg::history::present;
use dfs_proto::{Attr, InodeId, Timestamp, XattrValue};
use serde_json::{Value, json};

type Fields = BTreeMap<String, Value>;

fn parse(value: &XattrValue) -> Option<Fields> {
    serde_json::from_slice(value.as_bytes()).ok()
}

fn edit(value: &XattrValue, change: impl FnOnce(&mut Fields)) -> XattrValue {
    let edited = parse(value).and_then(|mut fields| {
        change(&mut fields);
        XattrValue::new(serde_json::to_vec(&fields).ok()?).ok()
    });
    edited.unwrap_or_else(|| value.clone())
}

fn names_inode(fields: &Fields, attr: &Attr) -> bool {
    fields.get("inode").and_then(Value::as_u64) == Some(present(attr.inode).0)
}

/// The gateway's rule: a record describes its own inode in one version, and any other that has its stamp, unless
/// the field `copy` names that one in another version.
fn is_valid(record: &Fields, file: &Attr) -> bool {
    let is_outdated = |copy: &Value| copy[0] == present(file.inode).0 && copy[1] != file.version;
    match names_inode(record, file) {
        true => record.get("version").and_then(Value::as_u64) == Some(file.version),
        false if record.get("copy").is_some_and(is_outdated) => false,
        false => record.get("stamp") == Some(&json!([file.size_bytes, file.mtime.secs, file.mtime.nanos])),
    }
}

/// The record for `copy`, which has the content of `original`. It is valid exactly if the original's is. It keeps the
/// version ID only if the copy has its bucket's history, whose versioning began at `since`.
pub fn record(value: &XattrValue, original: &Attr, copy: &Attr, since: Option<Timestamp>) -> XattrValue {
    edit(value, |record| {
        let is_valid = is_valid(record, original);
        record.remove("version_id");
        record.remove("copy");
        if !is_valid {
            record.remove("stamp");
            record.extend([("inode".into(), json!(0)), ("version".into(), json!(0))]);
            return;
        }
        record.extend([("inode".into(), json!(copy.inode.0)), ("version".into(), json!(copy.version))]);
        let id = since.and_then(|since| version_id(value, original, since));
        record.extend(id.map(|id| ("version_id".into(), id)));
    })
}

/// The ID that the gateway shows for a file with a valid record. Without a recorded one, it follows from the inode, as in
/// the gateway's `Versioning::id_of`.
pub fn version_id(value: &XattrValue, file: &Attr, since: Timestamp) -> Option<Value> {
    let mut record = parse(value).filter(|record| is_valid(record, file))?;
    let recorded = record.remove("version_id").filter(|_| names_inode(&record, file));
    let position = u64::try_from(file.crtime.as_millis()).unwrap_or(0).saturating_mul(1000).max(1);
    let unique = present(file.inode).0 ^ file.version.rotate_left(40);
    let derived = if file.crtime < since { "null".to_owned() } else { format!("{position:016x}{unique:016x}") };
    Some(recorded.unwrap_or(Value::String(derived)))
}

/// What a record has in common with those of its copies. With `file`, that includes whether it is valid.
pub fn unbound_record(value: &XattrValue, file: Option<&Attr>) -> XattrValue {
    edit(value, |record| {
        let is_valid = file.map(|file| is_valid(record, file));
        record.retain(|field, _| !["inode", "version", "stamp", "version_id", "copy"].contains(&field.as_str()));
        record.insert("valid".into(), json!(is_valid));
    })
}

/// The time from which a bucket has versioning.
pub fn since(versioning: &XattrValue) -> Option<Timestamp> {
    serde_json::from_value(parse(versioning)?.remove("since")?).ok()
}

/// The lifecycle rules for `copy`. They are in force exactly if those of `original` are.
pub fn lifecycle(value: &XattrValue, original: &Attr, copy: InodeId) -> XattrValue {
    edit(value, |rules| {
        let inode = if names_inode(rules, original) { copy.0 } else { 0 };
        rules.insert("inode".into(), json!(inode));
    })
}

/// An entry of a history for another cluster, where its directories' inode numbers belong to other directories.
pub fn remote_entry(value: &XattrValue) -> XattrValue {
    edit(value, |entry| {
        for parent in entry.get_mut("parents").and_then(Value::as_array_mut).into_iter().flatten() {
            if let Some(inode) = parent.pointer_mut("/1/inode") {
                *inode = json!(0);
            }
        }
    })
}

/// What an entry has in common with those of its copies in the same cluster.
pub fn unbound_entry(value: &XattrValue) -> XattrValue {
    let value = edit_update(value, |update| update.retain(|field, _| field != "promoted" && field != "is_copy"));
    edit(&value, |entry| entry.retain(|field, value| field != "pending" && !(field == "update" && *value == "")))
}

/// Whether a bucket has object lock.
pub fn has_locks(versioning: &XattrValue) -> bool {
    parse(versioning).is_some_and(|versioning| versioning.get("locks") == Some(&json!(true)))
}

pub fn is_marker(entry: &XattrValue) -> bool {
    parse(entry).is_some_and(|entry| entry.get("marker") == Some(&json!(true)))
}

pub fn is_lockable(entry: &XattrValue) -> bool {
    split_version(entry.as_bytes()).is_some()
}

/// The entry with an empty update, which changes none of its fields. `None` if it is lockable already.
pub fn made_lockable(entry: &XattrValue) -> Option<XattrValue> {
    let fixed = entry.as_bytes().strip_suffix(b"}").filter(|_| !is_lockable(entry))?;
    XattrValue::new([fixed, S3_UPDATE_FIELD, b"\"}"].concat()).ok()
}

pub fn entry_id(entry: &XattrValue) -> Option<Value> {
    parse(entry)?.get("record")?.get("version_id").cloned()
}

/// The part of a lockable entry that can change under a lock.
fn update_of(entry: &XattrValue) -> Option<Fields> {
    serde_json::from_slice(&STANDARD.decode(split_version(entry.as_bytes())?.1).ok()?).ok()
}

fn with_update(entry: &XattrValue, text: &[u8]) -> Option<XattrValue> {
    XattrValue::new([split_version(entry.as_bytes())?.0, text, b"\"}"].concat()).ok()
}

fn edit_update(entry: &XattrValue, change: impl FnOnce(&mut Fields)) -> XattrValue {
    let edited = update_of(entry).and_then(|mut update| {
        change(&mut update);
        with_update(entry, STANDARD.encode(serde_json::to_vec(&update).ok()?).as_bytes())
    });
    edited.unwrap_or_else(|| entry.clone())
}

/// The entry `have` with the update of `want`, which a lock permits. `None` unless they describe one lockable version.
pub fn updated_entry(have: &XattrValue, want: &XattrValue) -> Option<XattrValue> {
    let updated = with_update(have, split_version(want.as_bytes())?.1)?;
    (unbound_entry(&remote_entry(&updated)) == unbound_entry(&remote_entry(want))).then_some(updated)
}

fn content(file: &Attr) -> Value {
    json!([present(file.inode).0, file.crtime, file.version])
}

/// The key of an entry that does not count while a certain file is that key's.
pub fn pending_key(entry: &XattrValue) -> Option<String> {
    let entry = parse(entry).filter(|entry| {
        entry.contains_key("update") || entry.get("pending").is_some_and(|pending| !pending.is_null())
    })?;
    entry.get("key")?.as_str().map(str::to_owned)
}

pub fn is_pending_on(entry: &XattrValue, file: &Attr) -> bool {
    let is_settled = update_of(entry).is_some_and(|update| update.contains_key("settled"));
    parse(entry).is_some_and(|entry| !is_settled && entry.get("pending") == Some(&content(file)))
        || update_of(entry).is_some_and(|update| update.get("promoted") == Some(&content(file)))
}

pub fn pending_on(entry: &XattrValue, file: &Attr) -> XattrValue {
    if is_lockable(entry) {
        let fields = [("promoted".into(), content(file)), ("is_copy".into(), json!(true))];
        return edit_update(entry, |update| update.extend(fields));
    }
    edit(entry, |entry| _ = entry.insert("pending".into(), content(file)))
}

#[cfg(test)]
mod tests {
    use dfs_proto::{FileKind, XattrKinds};

    use super::*;

    fn file(inode: u64, version: u64) -> Attr {
        let time = Timestamp { secs: 5, nanos: 6 };
        Attr {
            inode: InodeId(inode),
            kind: FileKind::File,
            mode: 0o644,
            nlink: 1,
            uid: 0,
            gid: 0,
            rdev: 0,
            size_bytes: 4,
            mapped_bytes: 4,
            atime: time,
            mtime: time,
            ctime: time,
            crtime: time,
            version,
            replication: 1,
            xattrs: XattrKinds::OTHER,
        }
    }

    fn value(json: &Value) -> XattrValue {
        XattrValue::new(json.to_string()).unwrap()
    }

    #[test]
    fn a_copied_record_is_valid_exactly_if_the_original_is() {
        let stored = value(&json!({"inode": 7, "version": 2, "stamp": [4, 5, 6], "etag": "e"}));
        // The second copy has the original's number, as it can in another cluster.
        for copy in [file(9, 1), file(7, 1)] {
            for (original, expected) in [(file(7, 2), true), (file(8, 1), true), (file(7, 3), false)] {
                let copied = record(&stored, &original, &copy, None);
                assert_eq!(is_valid(&parse(&copied).unwrap(), &copy), expected);
                assert_eq!(unbound_record(&copied, Some(&copy)), unbound_record(&stored, Some(&original)));
            }
        }
    }

    #[test]
    fn a_version_id_stays_only_with_its_history() {
        let id = |stored: Value, since: Option<i64>| {
            let since = since.map(|secs| Timestamp { secs, nanos: 0 });
            parse(&record(&value(&stored), &file(7, 2), &file(9, 1), since)).unwrap().remove("version_id")
        };
        let (numbered, plain) =
            (json!({"inode": 7, "version": 2, "version_id": "1"}), json!({"inode": 7, "version": 2}));
        assert_eq!([Some(1), None].map(|since| id(numbered.clone(), since)), [Some(json!("1")), None]);
        assert_eq!(
            [Some(9), Some(1)].map(|since| id(plain.clone(), since)),
            ["null", "00000000004c4b400000020000000007"].map(|id| Some(json!(id)))
        );
    }

    #[test]
    fn an_entry_and_lifecycle_rules_follow_their_inodes() {
        let entry = json!({"key": "d/k", "pending": [7, {"secs": 5, "nanos": 6}, 2], "parents": [[1, {"inode": 5}]]});
        let entry = value(&entry);
        assert!(is_pending_on(&entry, &file(7, 2)) && !is_pending_on(&entry, &file(7, 3)));
        assert!(is_pending_on(&pending_on(&entry, &file(9, 1)), &file(9, 1)));
        assert_eq!(parse(&remote_entry(&entry)).unwrap()["parents"], json!([[1, {"inode": 0}]]));
        let rules = value(&json!({"inode": 7}));
        let copies = [7, 8].map(|original| lifecycle(&rules, &file(original, 0), InodeId(9)));
        assert_eq!(copies, [9, 0].map(|inode| value(&json!({"inode": inode}))));
    }
}
