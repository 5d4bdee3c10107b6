//! The tags of objects. They are part of the record, so changing them needs the permission to write to the file.

use dfs_client::{Caller, XattrMode};
use s3s::{S3Request, S3Response, dto};

use super::Reply;
use crate::error::Result;
use crate::record::{Record, XATTR, to_xattr};
use crate::store::Store;
use crate::tags::{self, Tags};

/// A grant to read the object is enough, because the AWS command line asks for the tags before it copies one.
pub async fn get_object_tagging(
    store: &Store,
    caller: &Caller,
    request: S3Request<dto::GetObjectTaggingInput>,
) -> Reply<dto::GetObjectTaggingOutput> {
    let (object, _) = store.read_granted(caller, &request.input.bucket, &request.input.key, false).await?;
    Ok(S3Response::new(dto::GetObjectTaggingOutput { tag_set: tags::to_set(object.record.tags), version_id: None }))
}

pub async fn put_object_tagging(
    store: &Store,
    caller: &Caller,
    request: S3Request<dto::PutObjectTaggingInput>,
) -> Reply<dto::PutObjectTaggingOutput> {
    let tags = tags::of_set(request.input.tagging.tag_set, tags::PER_OBJECT_MAX)?;
    replace(store, caller, &request.input.bucket, &request.input.key, tags).await?;
    Ok(S3Response::new(Default::default()))
}

pub async fn delete_object_tagging(
    store: &Store,
    caller: &Caller,
    request: S3Request<dto::DeleteObjectTaggingInput>,
) -> Reply<dto::DeleteObjectTaggingOutput> {
    replace(store, caller, &request.input.bucket, &request.input.key, Tags::new()).await?;
    Ok(S3Response::new(Default::default()))
}

async fn replace(store: &Store, caller: &Caller, bucket: &str, key: &str, tags: Tags) -> Result {
    let (object, _) = store.read(caller, bucket, key, false).await?;
    let record = Record { tags, ..object.record }.for_file(&object.attr);
    store.dfs.set_xattr(caller, object.attr.inode, &XATTR, to_xattr(&record)?, XattrMode::Set).await?;
    Ok(())
}
