//! The tags of objects.

use dfs_client::Caller;
use s3s::{S3Request, S3Response, dto};

use super::Reply;
use crate::store::Store;
use crate::tags::{self, Tags};

/// A grant to read the object is enough, because the AWS command line asks for the tags before it copies one.
pub async fn get_object_tagging(
    store: &Store,
    caller: &Caller,
    request: S3Request<dto::GetObjectTaggingInput>,
) -> Reply<dto::GetObjectTaggingOutput> {
    let object = store.read_granted(caller, target!(request.input)?, false).await?.object;
    Ok(S3Response::new(dto::GetObjectTaggingOutput {
        version_id: object.version_header(),
        tag_set: tags::to_set(object.record.tags),
    }))
}

pub async fn put_object_tagging(
    store: &Store,
    caller: &Caller,
    request: S3Request<dto::PutObjectTaggingInput>,
) -> Reply<dto::PutObjectTaggingOutput> {
    let tags = tags::of_set(request.input.tagging.tag_set, tags::PER_OBJECT_MAX)?;
    let version_id = store.set_tags(caller, target!(request.input)?, tags).await?.version_header();
    Ok(S3Response::new(dto::PutObjectTaggingOutput { version_id }))
}

pub async fn delete_object_tagging(
    store: &Store,
    caller: &Caller,
    request: S3Request<dto::DeleteObjectTaggingInput>,
) -> Reply<dto::DeleteObjectTaggingOutput> {
    let version_id = store.set_tags(caller, target!(request.input)?, Tags::new()).await?.version_header();
    Ok(S3Response::new(dto::DeleteObjectTaggingOutput { version_id }))
}
