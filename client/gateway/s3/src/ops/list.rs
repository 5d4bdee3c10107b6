//! ListObjects, ListObjectsV2 and ListObjectVersions.

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use dfs_client::{Attr, Caller, Dfs, FileKind, XattrValue};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use s3s::dto::{
    self, CommonPrefix, EncodingType, ListObjectVersionsInput, ListObjectVersionsOutput, ListObjectsInput,
    ListObjectsOutput, ListObjectsV2Input, ListObjectsV2Output, ObjectVersion,
};
use s3s::{S3Request, S3Response};

use super::Reply;
use crate::checksum::checksum_type;
use crate::error::{Result, is_gone};
use crate::listing::{self, Entries, Kind, Request, Tree};
use crate::object_key::ObjectKey;
use crate::record::{Object, Record, XATTR, owner};
use crate::store::Store;

/// S3's limit for one page of keys, uploads or parts.
const PAGE_MAX: i32 = 1000;

pub fn page_size(wanted: Option<i32>) -> Result<usize> {
    usize::try_from(wanted.unwrap_or(PAGE_MAX).min(PAGE_MAX))
        .map_err(|_| refuse!(InvalidArgument, "The size of a page cannot be negative."))
}

/// How keys appear in a response. XML cannot carry control characters, so SDKs ask for URL encoding.
#[derive(Clone, Copy)]
pub struct Encoding {
    url: bool,
}

impl Encoding {
    pub fn parse(wanted: Option<&EncodingType>) -> Result<Encoding> {
        match wanted.map(EncodingType::as_str) {
            None | Some("url") => Ok(Encoding { url: wanted.is_some() }),
            Some(_) => Err(refuse!(InvalidArgument, "encoding-type must be `url`.")),
        }
    }

    pub fn apply(self, text: Option<&str>) -> Option<String> {
        const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'/').remove(b'-').remove(b'_').remove(b'.');
        text.map(|text| if self.url { utf8_percent_encode(text, ESCAPED).to_string() } else { text.to_owned() })
    }
}

pub fn request<'a>(
    prefix: &'a Option<String>,
    delimiter: &'a Option<String>,
    marker: &'a Option<String>,
    max: usize,
) -> Request<'a> {
    let [prefix, delimiter, marker] = [prefix, delimiter, marker].map(|text| text.as_deref().unwrap_or_default());
    Request { prefix, delimiter, marker, max }
}

struct Namespace {
    dfs: Dfs,
    caller: Caller,
}

impl Tree for Namespace {
    type Node = (Attr, Option<XattrValue>);

    fn kind((attr, xattr): &Self::Node) -> Kind {
        match attr.kind {
            FileKind::File => Kind::File,
            FileKind::Directory if Record::read(attr, xattr.as_ref()).is_some() => Kind::Folder,
            FileKind::Directory => Kind::Directory,
            _ => Kind::Hidden,
        }
    }

    async fn list(
        &self,
        directory: &Self::Node,
        after: &[u8],
        prefix: &[u8],
        limit: usize,
    ) -> Result<(Entries<Self::Node>, bool)> {
        match self.dfs.list_by_name(&self.caller, directory.0.inode, after, prefix, limit as u32, Some(&XATTR)).await {
            Ok(page) => {
                let entries = page.entries.into_iter().map(|entry| (entry.name.into(), (entry.attr, entry.xattr)));
                Ok((entries.collect(), page.end))
            }
            // One hidden entry, so that a directory that was just pruned is not taken for an empty one.
            Err(error) if is_gone(&error) => {
                Ok((vec![(Vec::new(), (Attr { kind: FileKind::Symlink, ..directory.0.clone() }, None))], true))
            }
            Err(error) => Err(error.into()),
        }
    }
}

#[derive(Default)]
struct Listed {
    objects: Vec<dto::Object>,
    prefixes: Vec<CommonPrefix>,
    /// The last key or common prefix, not encoded, if more follow.
    next: Option<String>,
}

async fn list(
    store: &Store,
    caller: &Caller,
    bucket: &str,
    request: Request<'_>,
    encoding: Encoding,
) -> Result<Listed> {
    let mut listed = Listed::default();
    // No key begins with a directory that is not a valid key.
    let names = ObjectKey::parse(request.directory()).map(|key| key.names).unwrap_or_default();
    let place = store.locate(caller, bucket, &names).await?;
    if !place.complete || place.last().kind != FileKind::Directory || names.is_empty() != request.directory().is_empty()
    {
        return Ok(listed);
    }
    let start = (place.last().clone(), place.xattr);
    let page = listing::page(&Namespace { dfs: store.dfs.clone(), caller: caller.clone() }, &start, request).await?;
    listed.next = page.items.last().filter(|_| page.is_truncated).map(|(key, _)| key.clone());
    for (key, node) in page.items {
        let key = encoding.apply(Some(&key));
        let Some((attr, xattr)) = node else {
            listed.prefixes.push(CommonPrefix { prefix: key });
            continue;
        };
        let object = Object::new(attr, xattr.as_ref());
        let checksum = object.record.checksum.as_ref();
        listed.objects.push(dto::Object {
            checksum_algorithm: checksum.map(|checksum| vec![checksum.algorithm.dto()]),
            checksum_type: checksum.map(|checksum| checksum_type(checksum.is_composite())),
            e_tag: Some(object.etag()),
            key,
            last_modified: Some(object.modified()),
            owner: Some(owner(object.attr.uid)),
            restore_status: None,
            size: Some(object.size() as i64),
            storage_class: Some("STANDARD".to_owned().into()),
        });
    }
    Ok(listed)
}

pub async fn list_objects(store: &Store, caller: &Caller, s3: S3Request<ListObjectsInput>) -> Reply<ListObjectsOutput> {
    let input = s3.input;
    let encoding = Encoding::parse(input.encoding_type.as_ref())?;
    let request = request(&input.prefix, &input.delimiter, &input.marker, page_size(input.max_keys)?);
    let listed = list(store, caller, &input.bucket, request, encoding).await?;
    Ok(S3Response::new(ListObjectsOutput {
        name: Some(input.bucket),
        prefix: encoding.apply(Some(request.prefix)),
        marker: encoding.apply(Some(request.marker)),
        max_keys: Some(request.max as i32),
        is_truncated: Some(listed.next.is_some()),
        contents: Some(listed.objects),
        common_prefixes: Some(listed.prefixes),
        delimiter: encoding.apply(Some(request.delimiter).filter(|text| !text.is_empty())),
        next_marker: encoding.apply(listed.next.as_deref()),
        encoding_type: input.encoding_type,
        request_charged: None,
    }))
}

pub async fn list_objects_v2(
    store: &Store,
    caller: &Caller,
    s3: S3Request<ListObjectsV2Input>,
) -> Reply<ListObjectsV2Output> {
    let input = s3.input;
    let encoding = Encoding::parse(input.encoding_type.as_ref())?;
    let marker = match input.continuation_token.as_deref() {
        None | Some("") => input.start_after.clone(),
        Some(token) => {
            let key = URL_SAFE_NO_PAD.decode(token).ok().and_then(|key| String::from_utf8(key).ok());
            Some(key.ok_or_else(|| refuse!(InvalidArgument, "The continuation token is not valid."))?)
        }
    };
    let request = request(&input.prefix, &input.delimiter, &marker, page_size(input.max_keys)?);
    let mut listed = list(store, caller, &input.bucket, request, encoding).await?;
    if input.fetch_owner != Some(true) {
        listed.objects.iter_mut().for_each(|object| object.owner = None);
    }
    Ok(S3Response::new(ListObjectsV2Output {
        name: Some(input.bucket),
        prefix: encoding.apply(Some(request.prefix)),
        max_keys: Some(request.max as i32),
        key_count: Some((listed.objects.len() + listed.prefixes.len()) as i32),
        continuation_token: input.continuation_token,
        is_truncated: Some(listed.next.is_some()),
        next_continuation_token: listed.next.map(|key| URL_SAFE_NO_PAD.encode(key)),
        contents: Some(listed.objects),
        common_prefixes: Some(listed.prefixes),
        delimiter: encoding.apply(Some(request.delimiter).filter(|text| !text.is_empty())),
        encoding_type: input.encoding_type,
        start_after: encoding.apply(input.start_after.as_deref()),
        request_charged: None,
    }))
}

/// Lists each object as its only version. Tools call this to empty a bucket.
pub async fn list_object_versions(
    store: &Store,
    caller: &Caller,
    s3: S3Request<ListObjectVersionsInput>,
) -> Reply<ListObjectVersionsOutput> {
    let input = s3.input;
    let encoding = Encoding::parse(input.encoding_type.as_ref())?;
    let request = request(&input.prefix, &input.delimiter, &input.key_marker, page_size(input.max_keys)?);
    let listed = list(store, caller, &input.bucket, request, encoding).await?;
    let versions = listed.objects.into_iter().map(|object| ObjectVersion {
        checksum_algorithm: object.checksum_algorithm,
        checksum_type: object.checksum_type,
        e_tag: object.e_tag,
        is_latest: Some(true),
        key: object.key,
        last_modified: object.last_modified,
        owner: object.owner,
        restore_status: None,
        size: object.size,
        storage_class: Some("STANDARD".to_owned().into()),
        version_id: Some("null".to_owned()),
    });
    Ok(S3Response::new(ListObjectVersionsOutput {
        name: Some(input.bucket),
        prefix: encoding.apply(Some(request.prefix)),
        key_marker: encoding.apply(Some(request.marker)),
        version_id_marker: input.version_id_marker,
        max_keys: Some(request.max as i32),
        is_truncated: Some(listed.next.is_some()),
        next_key_marker: encoding.apply(listed.next.as_deref()),
        next_version_id_marker: listed.next.map(|_| "null".to_owned()),
        versions: Some(versions.collect()),
        common_prefixes: Some(listed.prefixes),
        delimiter: encoding.apply(Some(request.delimiter).filter(|text| !text.is_empty())),
        encoding_type: input.encoding_type,
        ..ListObjectVersionsOutput::default()
    }))
}
