//! The S3 gateway's record of an object, as the programs that copy extended attributes see it.
//!
//! A record is valid on its own inode while that has the recorded version, and on a copy that has the size and the
//! modification time in its `stamp`. A program can change a file and keep both. So a copy also records its own version
//! in the field `copy`, which readers do not see, and an outdated record is read without its stamp.
//!
//! `tar` sets the record before it writes the data. The client binds such a record again when the file gets its stamp.

use dfs_proto::msg::history::present;
use dfs_proto::{Attr, Caller, FileKind, InodeId, XattrMode, XattrName, XattrValue};
use serde_json::{Map, Value};

use super::reserved::S3_RECORD;
use crate::api::dfs::Dfs;
use crate::error::Result;

/// A program extracts one file at a time. The record of a file that the client has forgotten does not count.
const EARLY_MAX: usize = 256;

/// An inode's number and the version of its content.
type Content = (u64, u64);

/// The value that a copy of this file may get for the attribute `name`.
pub fn portable(attr: &Attr, name: &XattrName, value: XattrValue) -> XattrValue {
    if name.as_bytes() != S3_RECORD.as_bytes() || attr.kind != FileKind::File {
        return value;
    }
    unbound(value.as_bytes(), content(attr)).and_then(|json| XattrValue::new(json).ok()).unwrap_or(value)
}

/// Like [`Dfs::get_xattr`], for a reader that may copy the attribute.
pub async fn get_xattr(dfs: &Dfs, caller: &Caller, inode: InodeId, name: &XattrName) -> Result<XattrValue> {
    let value = dfs.get_xattr(caller, inode, name).await?;
    if name.as_bytes() != S3_RECORD.as_bytes() {
        return Ok(value);
    }
    Ok(portable(&Box::pin(committed(dfs, caller, inode)).await?, name, value))
}

/// Like [`Dfs::set_xattr`], for a writer that may have copied the attribute.
pub async fn set_xattr(
    dfs: &Dfs,
    caller: &Caller,
    inode: InodeId,
    name: &XattrName,
    mut value: XattrValue,
    mode: XattrMode,
) -> Result<Attr> {
    if name.as_bytes() == S3_RECORD.as_bytes() {
        let attr = Box::pin(committed(dfs, caller, inode)).await?;
        let json = bound(value.as_bytes(), content(&attr)).filter(|_| attr.kind == FileKind::File);
        let mut early = dfs.client.early_records.lock();
        early.retain(|(file, _)| *file != inode);
        if json.is_some() && stamp(&value).is_some_and(|(size_bytes, ..)| attr.size_bytes < size_bytes) {
            if early.len() == EARLY_MAX {
                early.pop_front();
            }
            early.push_back((inode, value.clone()));
        }
        value = json.and_then(|json| XattrValue::new(json).ok()).unwrap_or(value);
    }
    dfs.set_xattr(caller, inode, name, value, mode).await
}

/// The record that a file got before its data, if the file now has the size and the time in it.
pub(crate) fn take_early(dfs: &Dfs, attr: &Attr) -> Option<XattrValue> {
    let (mut early, now) = (dfs.client.early_records.lock(), (attr.size_bytes, attr.mtime.secs, attr.mtime.nanos));
    let at = early.iter().position(|(file, value)| *file == attr.inode && stamp(value) == Some(now))?;
    early.remove(at).map(|(_, value)| value)
}

/// Binds the result of [`take_early`] to the file's present content.
pub(crate) async fn bind_early(dfs: &Dfs, caller: &Caller, inode: InodeId, value: XattrValue) -> Result<Attr> {
    set_xattr(dfs, caller, inode, &XattrName::new(S3_RECORD)?, value, XattrMode::Replace).await
}

fn stamp(value: &XattrValue) -> Option<(u64, i64, u32)> {
    let mut record: Map<String, Value> = serde_json::from_slice(value.as_bytes()).ok()?;
    serde_json::from_value(record.remove("stamp")?).ok()
}

/// The version counts only committed writes.
async fn committed(dfs: &Dfs, caller: &Caller, inode: InodeId) -> Result<Attr> {
    let dfs = dfs.at(inode).await?;
    if let Some(file) = dfs.client.writes.dirty_file(inode) {
        dfs.client.flush(&file, dfs.client.deadline()).await?;
    }
    dfs.getattr(caller, inode).await
}

fn content(attr: &Attr) -> Content {
    (present(attr.inode).0, attr.version)
}

fn pair(first: Option<&Value>, second: Option<&Value>) -> Option<Content> {
    first?.as_u64().zip(second?.as_u64())
}

/// The end of a record that is bound to a copy. The rest keeps its bytes, so that `rsync -X` finds no difference.
fn binding((inode, version): Content) -> Vec<u8> {
    format!(r#","copy":[{inode},{version}]}}"#).into_bytes()
}

/// `None` leaves the record as it is.
fn bound(json: &[u8], own: Content) -> Option<Vec<u8>> {
    let record: Map<String, Value> = serde_json::from_slice(json).ok()?;
    let is_copy = record.get("inode")?.as_u64()? != own.0 && record.contains_key("stamp");
    let start = json.strip_suffix(b"}").filter(|_| is_copy && !record.contains_key("copy"))?;
    Some([start, &binding(own)].concat())
}

/// `None` leaves the record as it is.
fn unbound(json: &[u8], own: Content) -> Option<Vec<u8>> {
    let mut record: Map<String, Value> = serde_json::from_slice(json).ok()?;
    let copy = record.remove("copy").and_then(|copy| pair(copy.get(0), copy.get(1)));
    let recorded = pair(record.get("inode"), record.get("version")).into_iter().chain(copy).find(|it| it.0 == own.0);
    if recorded.is_some_and(|recorded| recorded != own) {
        record.remove("stamp")?;
    } else if let Some(start) = json.strip_suffix(&binding(copy?)[..]) {
        return Some([start, b"}"].concat());
    }
    serde_json::to_vec(&record).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    const RECORD: &[u8] = br#"{"inode":7,"version":2,"stamp":[4,2,3],"etag":"e"}"#;

    #[test]
    fn an_outdated_record_loses_its_stamp_on_the_original_and_on_a_copy() {
        let copied = bound(RECORD, (8, 1)).unwrap();
        for (json, changed) in [(RECORD, (7, 3)), (&copied[..], (8, 2))] {
            let read: Value = serde_json::from_slice(&unbound(json, changed).unwrap()).unwrap();
            assert_eq!(read, serde_json::json!({"inode": 7, "version": 2, "etag": "e"}));
        }
    }

    #[test]
    fn a_valid_record_is_read_as_it_was_written() {
        assert_eq!(unbound(&bound(RECORD, (8, 1)).unwrap(), (8, 1)).unwrap(), RECORD);
        assert_eq!(
            [unbound(RECORD, (7, 2)), unbound(RECORD, (8, 5)), unbound(b"implicit", (7, 3))],
            [None, None, None]
        );
        assert_eq!(bound(RECORD, (7, 3)), None);
    }
}
