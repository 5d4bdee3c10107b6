//! PutObject.

use dfs_client::Caller;
use http::HeaderMap;
use s3s::S3Response;
use s3s::dto::{PutObjectInput, PutObjectOutput};

use super::Reply;
use crate::call::Call;
use crate::checksum::{Checksum, checksum_type};
use crate::error::Result;
use crate::object_key::ObjectKey;
use crate::record::{Metadata, Object, Record};
use crate::store::Store;
use crate::transfer::Incoming;

pub async fn put_object(call: &Call, input: PutObjectInput) -> Reply<PutObjectOutput> {
    let (metadata, body) = (Metadata::of(&call.headers)?, Incoming::new(call, input.body, None)?);
    let (object, checksum) =
        upload(&call.store, &call.caller, (&input.bucket, &input.key), &call.headers, metadata, body).await?;
    let checksum_type = checksum.as_ref().map(|_| checksum_type(false));
    let output = PutObjectOutput {
        e_tag: Some(object.etag()),
        version_id: object.new_version_header(),
        checksum_type,
        ..PutObjectOutput::default()
    };
    Ok(S3Response::new(with_checksum!(output, checksum)))
}

pub async fn upload(
    store: &Store,
    caller: &Caller,
    (bucket, key): (&str, &str),
    headers: &HeaderMap,
    metadata: Metadata,
    body: Incoming,
) -> Result<(Object, Option<Checksum>)> {
    let key = ObjectKey::parse(key)?;
    if key.is_directory {
        let digests = body.receive(None).await?;
        return Ok((store.put_directory(caller, bucket, &key, headers, metadata).await?, digests.checksum));
    }
    let draft = store.draft(caller, bucket, key, headers, metadata, 0).await?;
    draft.file.charge_to(caller.uid);
    let digests = body.receive(Some(&draft.file)).await?;
    let record = Record { etag: digests.etag(), checksum: digests.checksum.clone(), ..Record::default() };
    Ok((store.publish(draft, record).await?, digests.checksum))
}
