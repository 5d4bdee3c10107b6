//! GetObjectAttributes.

use s3s::S3Response;
use s3s::dto::{self, GetObjectAttributesInput, GetObjectAttributesOutput, GetObjectAttributesParts, ObjectPart};
use s3s::xml::SerializeContent;

use super::Reply;
use super::list::page_size;
use crate::call::Call;
use crate::call::response::Document;
use crate::checksum::checksum_type;
use crate::conditions::{self, Verdict};
use crate::error::Result;
use crate::record::Record;
use crate::xml;

const NAMES: [&str; 5] = ["Checksum", "ETag", "ObjectParts", "ObjectSize", "StorageClass"];

pub async fn get_object_attributes(call: &Call, input: GetObjectAttributesInput) -> Reply<GetObjectAttributesOutput> {
    let asked = Vec::from_iter(input.object_attributes.iter().flat_map(|list| list.as_str().split(',')).map(str::trim));
    if let Some(name) = asked.iter().find(|name| !NAMES.contains(name)) {
        return Err(refuse!(InvalidArgument, "{name:?} is not an attribute of an object."));
    }
    let [has_checksum, has_etag, has_parts, has_size, has_class] = NAMES.map(|name| asked.contains(&name));
    let object = call.store.read_granted(&call.caller, target!(input)?, false).await?.object;
    let record = &object.record;
    match conditions::of_read(&call.headers, "", &record.etag, &object.modified()) {
        Verdict::Proceed => {}
        Verdict::Failed => return Err(conditions::failed()),
        Verdict::NotModified => return Err(refuse!(NotModified, "The object has not changed.")),
    }
    let checksum = record.checksum.clone().filter(|_| has_checksum).map(|mut checksum| {
        let checksum_type = Some(checksum_type(checksum.is_composite()));
        // Here a composite checksum lacks the number of parts.
        checksum.value.truncate(checksum.value.find('-').unwrap_or(checksum.value.len()));
        with_checksum!(dto::Checksum { checksum_type, ..Default::default() }, Some(checksum))
    });
    let rest = GetObjectAttributesOutput {
        checksum,
        object_parts: (has_parts && record.upload.is_some()).then(|| parts(record, &input)).transpose()?,
        object_size: has_size.then_some(object.size() as i64),
        storage_class: has_class.then(|| "STANDARD".to_owned().into()),
        ..Default::default()
    };
    let (last_modified, version_id) = (Some(object.modified()), object.version_header());
    let mut response = S3Response::new(GetObjectAttributesOutput { last_modified, version_id, ..Default::default() });
    let document = xml::response("GetObjectAttributesResponse", |out| {
        // In this document alone, S3 sends the ETag without quotes. s3s would add them.
        if has_etag {
            out.content("ETag", &record.etag)?;
        }
        rest.serialize_content(out)
    })?;
    response.extensions.insert(Document(document.into()));
    Ok(response)
}

/// One page of the parts. The ETag ends with their number, even if their sizes were too irregular to store.
fn parts(record: &Record, input: &GetObjectAttributesInput) -> Result<GetObjectAttributesParts> {
    let (max, marker) = (page_size(input.max_parts)?, input.part_number_marker.unwrap_or(0));
    let after = u16::try_from(marker)
        .map_err(|_| refuse!(InvalidArgument, "x-amz-part-number-marker is not a part number."))?;
    let mut rest = (u64::from(after) + 1..).map_while(|number| {
        let size = record.part_range(number).map(|range| (range.end - range.start) as i64)?;
        Some(ObjectPart { part_number: Some(number as i32), size: Some(size), ..Default::default() })
    });
    let page = Vec::from_iter(rest.by_ref().take(max));
    Ok(GetObjectAttributesParts {
        is_truncated: Some(rest.next().is_some()),
        max_parts: Some(max as i32),
        next_part_number_marker: page.last().and_then(|part| part.part_number),
        part_number_marker: Some(marker),
        parts: Some(page),
        total_parts_count: record.etag.rsplit_once('-').and_then(|(_, count)| count.parse().ok()),
    })
}
