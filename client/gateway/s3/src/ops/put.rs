//! PutObject.

use dfs_client::Caller;
use s3s::dto::{PutObjectInput, PutObjectOutput};
use s3s::{S3Request, S3Response};

use super::Reply;
use crate::checksum::checksum_type;
use crate::error::Error;
use crate::object_key::ObjectKey;
use crate::record::{Record, stored_headers};
use crate::store::Store;
use crate::transfer::Incoming;

pub fn directory_with_content() -> Error {
    refuse!(InvalidArgument, "A key that ends in a slash is a directory, and cannot have content.")
}

pub async fn put_object(store: &Store, caller: &Caller, request: S3Request<PutObjectInput>) -> Reply<PutObjectOutput> {
    let S3Request { input, headers, trailing_headers, .. } = request;
    let (key, stored) = (ObjectKey::parse(&input.key)?, stored_headers(&headers)?);
    let body = Incoming::new(input.body, &headers, trailing_headers, None)?;
    let (object, checksum) = if key.is_directory {
        if body.len > 0 {
            return Err(directory_with_content());
        }
        let digests = body.receive(None).await?;
        (store.put_directory(caller, &input.bucket, &key, &headers, stored).await?, digests.checksum)
    } else {
        let draft = store.draft(caller, &input.bucket, key, &headers).await?;
        let digests = body.receive(Some(&draft.file)).await?;
        let record =
            Record { etag: digests.etag(), checksum: digests.checksum.clone(), headers: stored, ..Record::default() };
        (store.publish(caller, draft, record).await?, digests.checksum)
    };
    let checksum_type = checksum.as_ref().map(|_| checksum_type(false));
    let output = PutObjectOutput { e_tag: Some(object.etag()), checksum_type, ..PutObjectOutput::default() };
    Ok(S3Response::new(with_checksum!(output, checksum)))
}
