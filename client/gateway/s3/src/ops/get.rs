//! GetObject and HeadObject.

use std::ops::Range;

use http::{HeaderMap, StatusCode};
use s3s::S3Response;
use s3s::dto::{self, GetObjectInput, GetObjectOutput, HeadObjectInput, HeadObjectOutput, TimestampFormat};

use super::Reply;
use crate::access::is_guest;
use crate::call::Call;
use crate::checksum::checksum_type;
use crate::conditions::{self, Verdict};
use crate::error::{Error, Result};
use crate::query::{header, set};
use crate::record::{DIRECTORY_TYPE, Object, STORED_HEADERS, format_time};
use crate::store::object::Found;
use crate::transfer;

pub async fn get_object(call: &Call, input: GetObjectInput) -> Reply<GetObjectOutput> {
    let found = call.store.read_granted(&call.caller, target!(input)?, true).await?;
    let (range, headers) = describe(call, &found, input.range, input.part_number).await?;
    let body = match found.file {
        Some(file) if !range.is_empty() => {
            file.charge_to(call.caller.uid);
            Some(transfer::send(file, found.object.attr.version, range).await?)
        }
        _ => None,
    };
    // s3s chooses the status by this field.
    let content_range = header(&headers, "content-range").map(str::to_owned);
    Ok(S3Response::with_headers(GetObjectOutput { body, content_range, ..GetObjectOutput::default() }, headers))
}

pub async fn head_object(call: &Call, input: HeadObjectInput) -> Reply<HeadObjectOutput> {
    let found = call.store.read_granted(&call.caller, target!(input)?, false).await?;
    let (_, headers) = describe(call, &found, input.range, input.part_number).await?;
    Ok(S3Response::with_headers(HeadObjectOutput::default(), headers))
}

/// Evaluates the preconditions, and returns the bytes to send and the headers of the response.
async fn describe(
    call: &Call,
    Found { object, lockable, .. }: &Found,
    range: Option<dto::Range>,
    part: Option<i32>,
) -> Result<(Range<u64>, HeaderMap)> {
    let (record, size, mut headers) = (&object.record, object.size(), HeaderMap::new());
    set(&mut headers, "last-modified", format_time(&object.modified(), TimestampFormat::HttpDate)?);
    set(&mut headers, "etag", format!("\"{}\"", record.etag));
    if let Some(id) = object.version_header() {
        set(&mut headers, "x-amz-version-id", id);
    }
    match conditions::of_read(&call.headers, "", &record.etag, &object.modified()) {
        Verdict::Proceed => {}
        Verdict::Failed => return Err(conditions::failed()),
        Verdict::NotModified => {
            for (name, value) in
                ["cache-control", "expires"].iter().filter_map(|name| record.headers.get_key_value(*name))
            {
                set(&mut headers, name, value);
            }
            let mut error = refuse!(NotModified, "The object has not changed.");
            error.0.set_headers(headers);
            return Err(error);
        }
    }
    let is_current = header(&call.headers, "if-range").is_none_or(|tag| conditions::names(tag, &record.etag));
    let selected = select(object, range.filter(|_| is_current), part, &call.headers)?;

    set(&mut headers, "accept-ranges", "bytes");
    set(&mut headers, "content-type", if object.is_directory() { DIRECTORY_TYPE } else { "binary/octet-stream" });
    // The file's owner can write any record, so this passes on only the headers that an upload can store.
    for (name, value) in &record.headers {
        if name.starts_with("x-amz-meta-") || STORED_HEADERS.contains(&name.as_str()) {
            set(&mut headers, name, value);
        }
    }
    if !record.tags.is_empty() {
        set(&mut headers, "x-amz-tagging-count", record.tags.len().to_string());
    }
    for (name, value) in &call.query.0 {
        if let Some(name) = name.strip_prefix("response-").filter(|name| STORED_HEADERS.contains(name)) {
            // A link could otherwise turn any public object into a web page.
            if is_guest(&call.caller) {
                return Err(refuse!(InvalidRequest, "Only a signed request can choose the headers of its response."));
            }
            set(&mut headers, name, value);
        }
    }
    if part.is_some() && record.part_count() > 0 {
        set(&mut headers, "x-amz-mp-parts-count", record.part_count().to_string());
    }
    if let Some(range) = &selected {
        set(&mut headers, "content-range", format!("bytes {}-{}/{size}", range.start, range.end - 1));
    } else if let Some(checksum) = record.checksum.as_ref().filter(|_| call.headers.contains_key("x-amz-checksum-mode"))
    {
        checksum.add_to(&mut headers);
        set(&mut headers, "x-amz-checksum-type", checksum_type(checksum.is_composite()).as_str());
    }
    let range = selected.unwrap_or(0..size);
    set(&mut headers, "content-length", (range.end - range.start).to_string());
    call.store.report_encryption(record, &mut headers).await;
    if lockable.is_some() && !is_guest(&call.caller) {
        Box::pin(call.store.reported_lock_state(*lockable)).await?.add_to(&mut headers);
    }
    Ok((range, headers))
}

/// The range that the request asks for, which is not empty, or `None` for the whole object.
fn select(
    object: &Object,
    range: Option<dto::Range>,
    part: Option<i32>,
    headers: &HeaderMap,
) -> Result<Option<Range<u64>>> {
    let (record, size) = (&object.record, object.size());
    let range = match (range, part) {
        (None, None) => return Ok(None),
        (Some(_), Some(_)) => return Err(refuse!(InvalidRequest, "A request cannot have both Range and partNumber.")),
        (Some(range), None) => {
            // AWS's CRT client starts every download with a range, and recognises an empty object by this size.
            let outside = |_| {
                refuse!(InvalidRange, "The range is outside the {size} bytes.")
                    .with("RangeRequested", header(headers, "range").unwrap_or_default())
                    .with("ActualObjectSize", size)
            };
            // The last bytes of an empty object are the whole object.
            return Ok(Some(range.check(size).map_err(outside)?).filter(|range| !range.is_empty()));
        }
        (None, Some(_)) if record.upload.is_some() && record.parts.is_empty() => {
            return Err(refuse!(NotImplemented, "The part sizes of this object were too irregular to keep."));
        }
        (None, Some(1)) if record.parts.is_empty() => Some(0..size),
        (None, Some(number)) => u64::try_from(number).ok().and_then(|number| record.part_range(number)),
    };
    let missing = || {
        Error::custom(StatusCode::RANGE_NOT_SATISFIABLE, "InvalidPartNumber", "The part does not exist.")
            .with("PartNumberRequested", part.unwrap_or_default())
            .with("ActualPartCount", record.part_count().max(1))
    };
    match range.filter(|range| range.end <= size).ok_or_else(missing)? {
        range if !range.is_empty() => Ok(Some(range)),
        _ if size == 0 => Ok(None),
        _ => Err(missing()),
    }
}
