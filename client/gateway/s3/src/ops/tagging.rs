//! The tags of objects.

use s3s::{S3Response, dto};

use super::Reply;
use crate::call::Call;
use crate::tags::{self, Tags};

/// A grant to read the object is enough, because the AWS command line asks for the tags before it copies one.
pub async fn get_object_tagging(call: &Call, input: dto::GetObjectTaggingInput) -> Reply<dto::GetObjectTaggingOutput> {
    let object = call.store.read_granted(&call.caller, target!(input)?, false).await?.object;
    Ok(S3Response::new(dto::GetObjectTaggingOutput {
        version_id: object.version_header(),
        tag_set: tags::to_set(object.record.tags),
    }))
}

pub async fn put_object_tagging(call: &Call, input: dto::PutObjectTaggingInput) -> Reply<dto::PutObjectTaggingOutput> {
    let tags = tags::of_set(input.tagging.tag_set, tags::PER_OBJECT_MAX)?;
    let version_id = call.store.set_tags(&call.caller, target!(input)?, tags).await?.version_header();
    Ok(S3Response::new(dto::PutObjectTaggingOutput { version_id }))
}

pub async fn delete_object_tagging(
    call: &Call,
    input: dto::DeleteObjectTaggingInput,
) -> Reply<dto::DeleteObjectTaggingOutput> {
    let version_id = call.store.set_tags(&call.caller, target!(input)?, Tags::new()).await?.version_header();
    Ok(S3Response::new(dto::DeleteObjectTaggingOutput { version_id }))
}
