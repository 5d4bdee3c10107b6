//! What S3 knows about an object beyond its bytes. The record is JSON in one extended attribute of the file.
//!
//! A record is tied to one version of the file's content. After a write through another protocol, only the fields that
//! do not depend on the bytes remain valid.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::LazyLock;
use std::time::{Duration, SystemTime};

use dfs_client::{Attr, ErrorKind, FileKind, XattrName, XattrValue};
use http::HeaderMap;
use s3s::dto::{ETag, Owner, Timestamp, TimestampFormat};
use serde::{Deserialize, Serialize};

use crate::access::Audience;
use crate::checksum::Checksum;
use crate::encryption;
use crate::error::Result;
use crate::object_lock::Terms;
use crate::tags::{self, Tags};
use crate::versions::id::VersionId;

pub static XATTR: LazyLock<XattrName> = LazyLock::new(|| XattrName::new("user.dfs.s3").expect("the name is valid"));

/// The attribute's value on a directory that exists only for the objects in it.
pub const IMPLICIT: &[u8] = dfs_client::files::reserved::S3_IMPLICIT;
/// Its value on such a directory that has outlived its objects, because it has settings of its own. It is no object.
pub const KEPT: &[u8] = b"kept";
/// Its value on a directory that another protocol has made, once S3 has removed an entry from it. It is no object, and stays.
pub const EMPTIED: &[u8] = b"emptied";

/// The standard headers that are stored with an object.
pub const STORED_HEADERS: [&str; 6] =
    ["cache-control", "content-disposition", "content-encoding", "content-language", "content-type", "expires"];

/// The content type of a key that ends in a slash, unless its upload names one.
pub const DIRECTORY_TYPE: &str = "application/x-directory";

/// S3's limit for the names and values of user metadata, in bytes.
const METADATA_MAX: usize = 2048;
/// Every listing carries the records, so the part sizes of a very irregular upload are not kept.
const PART_RUNS_MAX: usize = 256;
const EMPTY_MD5: &str = "d41d8cd98f00b204e9800998ecf8427e";

pub type Headers = BTreeMap<String, String>;

/// What an upload says about its object.
#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Metadata {
    pub headers: Headers,
    pub tags: Tags,
    pub acl: Audience,
    #[serde(skip_serializing_if = "Terms::is_empty")]
    pub object_lock: Terms,
}

impl Metadata {
    pub fn of(request: &HeaderMap) -> Result<Metadata> {
        Ok(Metadata {
            headers: stored_headers(request)?,
            tags: tags::of_headers(request)?,
            acl: Audience::of_headers(request)?,
            object_lock: Terms::of_headers(request)?,
        })
    }
}

#[derive(Clone, Default, Debug, Serialize, Deserialize)]
#[serde(default)]
pub struct Record {
    /// The record is valid while the file has this inode number and version. A write through another protocol
    /// raises the version.
    pub inode: u64,
    pub version: u64,
    /// The file's size, and the seconds and nanoseconds of its modification time. The record is also valid on another
    /// inode that has all three, as a copy by `cp -a` does.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub stamp: Option<(u64, i64, u32)>,
    /// The inode number and version that such a copy had when it got the record.
    #[serde(skip_serializing)]
    pub copy: Option<(u64, u64)>,
    pub etag: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub version_id: Option<VersionId>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub checksum: Option<Checksum>,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub headers: Headers,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub tags: Tags,
    /// The ID of the multipart upload that made the object.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub upload: Option<String>,
    /// The sizes of its parts, as runs of a size and a count.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub parts: Vec<(u64, u16)>,
    /// Only in a part that was copied: the permission bits that the completed object must not have.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub withheld: Option<u16>,
    /// [`key_hash`] of the key to which the object was uploaded. Another protocol may have moved the file since.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub key_hash: Option<u64>,
    /// For an upload while versioning was suspended: the [`Record::identity`] of the version below it. The upload has
    /// replaced an old version `null` only if that is this version or an older one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub follows: Option<(VersionId, u64)>,
    /// When a request last set the tags, in seconds since 1970.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub tagged_s: Option<i64>,
    /// The tags come from an outdated record of version 0.3.0 or earlier, which ignored them.
    #[serde(skip)]
    pub has_revived_tags: bool,
    /// In a versioned bucket, when the object became this version. A writer could forge it in the record, so it is stored
    /// elsewhere; see `versions/time.rs`.
    #[serde(skip)]
    pub time_s: Option<i64>,
    /// The file has returned to its key, so the entries that are still pending on it count; see `versions/settle.rs`.
    #[serde(skip)]
    pub has_returned: bool,
}

/// The inode number that a file also has in every snapshot.
pub fn own_number(attr: &Attr) -> u64 {
    attr.inode.snapshot().map_or(attr.inode, |(_, own)| own).0
}

/// The first eight bytes of the key's SHA-256, as a big-endian number.
pub fn key_hash(key: &str) -> u64 {
    let digest = ring::digest::digest(&ring::digest::SHA256, key.as_bytes());
    u64::from_be_bytes(*digest.as_ref().first_chunk().expect("SHA-256 has 32 bytes"))
}

fn stamp(attr: &Attr) -> (u64, i64, u32) {
    (attr.size_bytes, attr.mtime.secs, attr.mtime.nanos)
}

pub fn encode(value: &impl Serialize) -> dfs_client::Result<XattrValue> {
    let json =
        serde_json::to_vec(value).map_err(|error| dfs_client::Error::new(ErrorKind::Internal, error.to_string()))?;
    Ok(XattrValue::new(json)?)
}

pub fn to_xattr(value: &impl Serialize) -> Result<XattrValue> {
    encode(value).map_err(|_| refuse!(MetadataTooLarge, "The object's headers are too large."))
}

impl Record {
    /// The stored record, if it describes the file as it is now.
    pub fn read(attr: &Attr, xattr: Option<&XattrValue>) -> Option<Record> {
        let mut record: Record = serde_json::from_slice(xattr?.as_bytes()).ok()?;
        // A copy is another version.
        record.version_id = record.version_id.filter(|_| record.inode == own_number(attr));
        let is_current = match record.inode == own_number(attr) {
            true => record.version == attr.version,
            false => {
                let is_changed = |(inode, version)| inode == own_number(attr) && version != attr.version;
                record.stamp == Some(stamp(attr)) && !record.copy.is_some_and(is_changed)
            }
        };
        (is_current || attr.kind == FileKind::Directory).then_some(record)
    }

    /// What remains of a record after another protocol has changed the content: all that does not follow from the bytes.
    fn outdated(xattr: Option<&XattrValue>) -> Record {
        let stored = xattr.and_then(|xattr| serde_json::from_slice(xattr.as_bytes()).ok());
        let Record { headers, tags, key_hash, tagged_s, .. } = stored.unwrap_or_default();
        Record { headers, tags, has_revived_tags: key_hash.is_none() && tagged_s.is_none(), ..Record::default() }
    }

    /// Identifies an entry of a history, also in a mirrored or restored bucket. The inode distinguishes versions `null`.
    pub fn identity(&self) -> (VersionId, u64) {
        (self.version_id.unwrap_or(VersionId::Null), self.inode)
    }

    /// The tags by which lifecycle rules select the object. An upgrade must not make a file expire.
    pub fn tags_for_rules(&self) -> &Tags {
        static NONE: Tags = Tags::new();
        if self.has_revived_tags { &NONE } else { &self.tags }
    }

    pub fn of_directory(Metadata { headers, tags, .. }: Metadata) -> Record {
        Record { etag: EMPTY_MD5.to_owned(), headers, tags, ..Record::default() }
    }

    /// Ties the record to a file whose writes are all committed.
    pub fn for_file(self, attr: &Attr) -> Record {
        let (inode, version) = (own_number(attr), attr.version);
        // The suffix tells clients that this is not an MD5.
        let etag = if self.etag.is_empty() { format!("{inode:016x}{version:016x}-1") } else { self.etag };
        Record { inode, version, stamp: Some(stamp(attr)), etag, ..self }
    }

    pub fn part_runs(sizes: impl IntoIterator<Item = u64>) -> Vec<(u64, u16)> {
        let mut runs: Vec<(u64, u16)> = Vec::new();
        for size in sizes {
            match runs.last_mut() {
                Some((same, count)) if *same == size => *count += 1,
                _ => runs.push((size, 1)),
            }
        }
        if runs.len() > PART_RUNS_MAX { Vec::new() } else { runs }
    }

    pub fn part_count(&self) -> usize {
        self.parts.iter().map(|(_, count)| usize::from(*count)).sum()
    }

    /// The bytes of a part, counted from 1.
    pub fn part_range(&self, number: u64) -> Option<Range<u64>> {
        let (mut start, mut index) = (0u64, number.checked_sub(1)?);
        for &(size, count) in &self.parts {
            start = start.checked_add(size.checked_mul(index.min(count.into()))?)?;
            if index < u64::from(count) {
                return Some(start..start.checked_add(size)?);
            }
            index -= u64::from(count);
        }
        None
    }
}

/// A file, or a directory that stands for the key with a slash at its end.
#[derive(Clone, Debug)]
pub struct Object {
    pub attr: Attr,
    pub record: Record,
}

impl Object {
    pub fn new(attr: Attr, xattr: Option<&XattrValue>) -> Object {
        let record = Record::read(&attr, xattr).unwrap_or_else(|| match attr.kind {
            FileKind::Directory => Record::of_directory(Metadata::default()),
            _ => Record::outdated(xattr).for_file(&attr),
        });
        Object { attr, record }
    }

    /// Whether its ETag follows from the inode, as after a write through another protocol.
    pub fn lacks_record(&self) -> bool {
        self.record.etag == Object::new(self.attr.clone(), None).record.etag
    }

    pub fn is_directory(&self) -> bool {
        self.attr.kind == FileKind::Directory
    }

    pub fn size(&self) -> u64 {
        if self.is_directory() { 0 } else { self.attr.size_bytes }
    }

    pub fn etag(&self) -> ETag {
        ETag::Strong(self.record.etag.clone())
    }

    pub fn version_id(&self) -> VersionId {
        self.record.version_id.unwrap_or(VersionId::Null)
    }

    /// Whether this is a file with the ID `null`, which an old version of its key can have too.
    pub fn may_hide_null(&self) -> bool {
        self.version_id() == VersionId::Null && !self.is_directory()
    }

    /// For the response to a read. A bucket without versioning names no version.
    pub fn version_header(&self) -> Option<String> {
        self.record.version_id.map(String::from)
    }

    /// For the response to an upload, which does not name the version `null`.
    pub fn new_version_header(&self) -> Option<String> {
        self.version_header().filter(|_| self.version_id() != VersionId::Null)
    }

    pub fn modified(&self) -> Timestamp {
        timestamp(dfs_client::Timestamp { secs: self.modified_s(), nanos: 0 })
    }

    pub fn modified_s(&self) -> i64 {
        self.record.time_s.unwrap_or(if self.is_directory() { self.attr.crtime.secs } else { self.attr.mtime.secs })
    }
}

/// In whole seconds, as in HTTP dates, and within the years that they can express.
pub fn timestamp(time: dfs_client::Timestamp) -> Timestamp {
    const END_OF_9999: i64 = 253_402_300_799;
    (SystemTime::UNIX_EPOCH + Duration::from_secs(time.secs.clamp(0, END_OF_9999) as u64)).into()
}

pub fn format_time(time: &Timestamp, format: TimestampFormat) -> Result<String> {
    let mut text = Vec::new();
    time.format(format, &mut text).map_err(|error| refuse!(InternalError, "{error}"))?;
    Ok(String::from_utf8(text).unwrap_or_default())
}

pub fn owner(uid: u32) -> Owner {
    Owner { id: Some(uid.to_string()), display_name: Some(uid.to_string()) }
}

/// The headers of an upload that a download returns.
fn stored_headers(request: &HeaderMap) -> Result<Headers> {
    let (mut stored, mut metadata_len) = (Headers::new(), 0);
    for (name, value) in request {
        let (name, mut value) = (name.as_str(), String::from_utf8_lossy(value.as_bytes()).into_owned());
        if name == "content-encoding" {
            value = value.split(',').filter(|coding| coding.trim() != "aws-chunked").collect::<Vec<_>>().join(",");
        }
        if let Some(own_name) = name.strip_prefix("x-amz-meta-") {
            metadata_len += own_name.len() + value.len();
        } else if !STORED_HEADERS.contains(&name) || value.is_empty() {
            continue;
        }
        stored.insert(name.to_owned(), value.trim().to_owned());
    }
    if encryption::is_asked(request) {
        stored.insert(encryption::HEADER.into(), encryption::AES256.into());
    }
    if metadata_len > METADATA_MAX {
        return Err(refuse!(MetadataTooLarge, "The user metadata is larger than {METADATA_MAX} bytes."));
    }
    Ok(stored)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::query::headers;

    #[test]
    fn parts_are_found_in_their_runs() {
        let record = Record { parts: Record::part_runs([5, 5, 7, 2]), ..Record::default() };
        assert_eq!((record.parts.len(), record.part_count()), (3, 4));
        let ranges = [0, 1, 2, 3, 4, 5].map(|number| record.part_range(number));
        assert_eq!(ranges, [None, Some(0..5), Some(5..10), Some(10..17), Some(17..19), None]);
    }

    #[test]
    fn the_transfer_encoding_is_not_stored() {
        let stored = |coding| stored_headers(&headers(&[("content-encoding", coding), ("host", "a")])).unwrap();
        assert!(stored("aws-chunked").is_empty());
        assert_eq!(stored("aws-chunked, gzip")["content-encoding"], "gzip");
    }

    #[test]
    fn the_stored_format_is_read() {
        let json = r#"{"inode":7,"version":2,"etag":"e-2","checksum":{"algorithm":"CRC64NVME","value":"v"},
            "headers":{"content-type":"a/b"},"upload":"u","parts":[[5,2]],"later":1}"#;
        let record: Record = serde_json::from_str(json).unwrap();
        assert_eq!((record.inode, record.part_count(), record.checksum.unwrap().algorithm.name()), (7, 2, "CRC64NVME"));
    }
}
