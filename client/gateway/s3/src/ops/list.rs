//! ListObjects, ListObjectsV2 and ListObjectVersions.

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use dfs_client::proto::msg::listing::KeyRange;
use s3s::S3Response;
use s3s::dto::{
    self, CommonPrefix, DeleteMarkerEntry, EncodingType, ListObjectVersionsInput, ListObjectVersionsOutput,
    ListObjectsInput, ListObjectsOutput, ListObjectsV2Input, ListObjectsV2Output, ObjectVersion,
};
use s3s::xml::{SerResult, SerializeContent};

use super::Reply;
use crate::access::policy::Action;
use crate::call::Call;
use crate::call::response::Document;
use crate::checksum::checksum_type;
use crate::error::Result;
use crate::query::encode;
use crate::record::{Object, owner};
use crate::versions::id::VersionId;
use crate::versions::listing::Version;
use crate::xml;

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
        text.map(|text| if self.url { encode(text) } else { text.to_owned() })
    }

    /// Separates a page into its entries, which `describe` converts, and its common prefixes. It encodes all keys.
    pub fn split<T, U>(
        self,
        items: impl IntoIterator<Item = (String, Option<T>)>,
        describe: impl Fn(Option<String>, T) -> U,
    ) -> (Vec<U>, Vec<CommonPrefix>) {
        let (mut entries, mut prefixes) = (Vec::new(), Vec::new());
        for (key, entry) in items {
            let key = self.apply(Some(&key));
            match entry {
                Some(entry) => entries.push(describe(key, entry)),
                None => prefixes.push(CommonPrefix { prefix: key }),
            }
        }
        (entries, prefixes)
    }
}

pub fn range(prefix: &Option<String>, delimiter: &Option<String>, marker: &Option<String>) -> KeyRange {
    let [prefix, delimiter, marker] = [prefix, delimiter, marker].map(|text| text.clone().unwrap_or_default());
    KeyRange { prefix, delimiter, marker }
}

struct Listed {
    objects: Vec<dto::Object>,
    prefixes: Vec<CommonPrefix>,
    /// The last key or common prefix, not encoded, if more follow.
    next: Option<String>,
}

async fn list(call: &Call, bucket: &str, range: &KeyRange, max: usize, encoding: Encoding) -> Result<Listed> {
    let Call { store, caller, .. } = call;
    let page = store
        .as_reader(caller, bucket, Action::List(&range.prefix), |user| store.list(user, bucket, range, max))
        .await?;
    let (objects, prefixes) = encoding.split(page.items, |key, object| describe(key, &object));
    Ok(Listed { objects, prefixes, next: page.next })
}

fn describe(key: Option<String>, object: &Object) -> dto::Object {
    let checksum = object.record.checksum.as_ref();
    dto::Object {
        checksum_algorithm: checksum.map(|checksum| vec![checksum.algorithm.dto()]),
        checksum_type: checksum.map(|checksum| checksum_type(checksum.is_composite())),
        e_tag: Some(object.etag()),
        key,
        last_modified: Some(object.modified()),
        owner: Some(owner(object.attr.uid)),
        restore_status: None,
        size: Some(object.size() as i64),
        storage_class: Some("STANDARD".to_owned().into()),
    }
}

pub async fn list_objects(call: &Call, input: ListObjectsInput) -> Reply<ListObjectsOutput> {
    let encoding = Encoding::parse(input.encoding_type.as_ref())?;
    let (range, max) = (range(&input.prefix, &input.delimiter, &input.marker), page_size(input.max_keys)?);
    let listed = list(call, &input.bucket, &range, max, encoding).await?;
    Ok(S3Response::new(ListObjectsOutput {
        name: Some(input.bucket),
        prefix: encoding.apply(Some(range.prefix.as_str())),
        marker: encoding.apply(Some(range.marker.as_str())),
        max_keys: Some(max as i32),
        is_truncated: Some(listed.next.is_some()),
        contents: Some(listed.objects),
        common_prefixes: Some(listed.prefixes),
        delimiter: encoding.apply(Some(range.delimiter.as_str()).filter(|text| !text.is_empty())),
        next_marker: encoding.apply(listed.next.as_deref()),
        encoding_type: input.encoding_type,
        request_charged: None,
    }))
}

pub async fn list_objects_v2(call: &Call, input: ListObjectsV2Input) -> Reply<ListObjectsV2Output> {
    let encoding = Encoding::parse(input.encoding_type.as_ref())?;
    let marker = match input.continuation_token.as_deref() {
        None | Some("") => input.start_after.clone(),
        Some(token) => {
            let key = URL_SAFE_NO_PAD.decode(token).ok().and_then(|key| String::from_utf8(key).ok());
            Some(key.ok_or_else(|| refuse!(InvalidArgument, "The continuation token is not valid."))?)
        }
    };
    let (range, max) = (range(&input.prefix, &input.delimiter, &marker), page_size(input.max_keys)?);
    let mut listed = list(call, &input.bucket, &range, max, encoding).await?;
    if input.fetch_owner != Some(true) {
        listed.objects.iter_mut().for_each(|object| object.owner = None);
    }
    Ok(S3Response::new(ListObjectsV2Output {
        name: Some(input.bucket),
        prefix: encoding.apply(Some(range.prefix.as_str())),
        max_keys: Some(max as i32),
        key_count: Some((listed.objects.len() + listed.prefixes.len()) as i32),
        continuation_token: input.continuation_token,
        is_truncated: Some(listed.next.is_some()),
        next_continuation_token: listed.next.map(|key| URL_SAFE_NO_PAD.encode(key)),
        contents: Some(listed.objects),
        common_prefixes: Some(listed.prefixes),
        delimiter: encoding.apply(Some(range.delimiter.as_str()).filter(|text| !text.is_empty())),
        encoding_type: input.encoding_type,
        start_after: encoding.apply(input.start_after.as_deref()),
        request_charged: None,
    }))
}

pub async fn list_object_versions(call: &Call, input: ListObjectVersionsInput) -> Reply<ListObjectVersionsOutput> {
    let Call { store, caller, .. } = call;
    let encoding = Encoding::parse(input.encoding_type.as_ref())?;
    let (range, max) = (range(&input.prefix, &input.delimiter, &input.key_marker), page_size(input.max_keys)?);
    let after = VersionId::of_request(input.version_id_marker.as_deref().filter(|id| !id.is_empty()))?;
    if after.is_some_and(|id| id != VersionId::Null) && range.marker.is_empty() {
        return Err(refuse!(InvalidArgument, "version-id-marker needs a key-marker."));
    }
    let list = |user| store.list_versions(user, &input.bucket, (&range, after), max);
    let page = store.as_reader(caller, &input.bucket, Action::ListVersions(&range.prefix), list).await?;
    let (versions, prefixes) = encoding.split(page.items, |key, version| (key, version));
    let (next_key, next_id) = page.next.unzip();
    let rest = ListObjectVersionsOutput {
        name: Some(input.bucket),
        prefix: encoding.apply(Some(range.prefix.as_str())),
        key_marker: encoding.apply(Some(range.marker.as_str())),
        version_id_marker: input.version_id_marker,
        max_keys: Some(max as i32),
        is_truncated: Some(next_key.is_some()),
        next_key_marker: encoding.apply(next_key.as_deref()),
        next_version_id_marker: next_id.flatten().map(String::from),
        common_prefixes: Some(prefixes),
        delimiter: encoding.apply(Some(range.delimiter.as_str()).filter(|text| !text.is_empty())),
        encoding_type: input.encoding_type,
        ..ListObjectVersionsOutput::default()
    };
    // S3 sends versions and delete markers as one sequence, by key and newest first, and clients such as `mc` rely on
    // that. s3s would send two lists.
    let document = xml::response("ListVersionsResult", |out| {
        rest.serialize_content(out)?;
        versions.into_iter().try_for_each(|(key, version)| write_version(out, key, &version))
    })?;
    let mut response = S3Response::new(ListObjectVersionsOutput::default());
    response.extensions.insert(Document(document.into()));
    Ok(response)
}

fn write_version(out: &mut xml::Writer<'_>, key: Option<String>, version: &Version) -> SerResult {
    let (is_latest, version_id) = (Some(version.is_latest), Some(version.object.version_id().into()));
    let dto::Object { checksum_algorithm, checksum_type, e_tag, key, last_modified, owner, size, .. } =
        describe(key, &version.object);
    if version.is_marker {
        return out.content("DeleteMarker", &DeleteMarkerEntry { is_latest, key, last_modified, owner, version_id });
    }
    let entry = ObjectVersion {
        checksum_algorithm,
        checksum_type,
        e_tag,
        is_latest,
        key,
        last_modified,
        owner,
        restore_status: None,
        size,
        storage_class: Some("STANDARD".to_owned().into()),
        version_id,
    };
    out.content("Version", &entry)
}
