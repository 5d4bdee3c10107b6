//! Operations on buckets.

use dfs_client::{Caller, ErrorKind, FileKind, InodeId};
use s3s::dto::{
    Bucket, CreateBucketInput, CreateBucketOutput, DeleteBucketInput, DeleteBucketOutput, GetBucketLocationInput,
    GetBucketLocationOutput, GetBucketVersioningInput, GetBucketVersioningOutput, HeadBucketInput, HeadBucketOutput,
    ListBucketsInput, ListBucketsOutput,
};
use s3s::{S3Request, S3Response};

use super::Reply;
use crate::error::{Error, Result};
use crate::record::{owner, timestamp};
use crate::store::{Store, UMASK, bucket_name};
use crate::uploads::name_prefix;

/// S3's limit for one page.
const BUCKETS_MAX: i32 = 10_000;

pub async fn create_bucket(
    store: &Store,
    caller: &Caller,
    request: S3Request<CreateBucketInput>,
) -> Reply<CreateBucketOutput> {
    let CreateBucketInput { bucket, create_bucket_configuration, .. } = request.input;
    let wanted = create_bucket_configuration.unwrap_or_default();
    if wanted.bucket.is_some() || wanted.location.is_some() {
        return Err(refuse!(NotImplemented, "Directory buckets are not supported."));
    }
    if wanted.location_constraint.is_some_and(|region| !["", store.region.as_str()].contains(&region.as_str())) {
        return Err(refuse!(InvalidLocationConstraint, "The gateway's region is {}.", store.region));
    }
    let root = ensure_root(store).await?;
    let taken = || refuse!(BucketAlreadyExists, "Another user's bucket, or a file, has this name.");
    match store.ensure_directory(caller, root, &bucket_name(&bucket)?, 0o777, UMASK).await {
        Ok((_, true)) => Ok(S3Response::new(CreateBucketOutput { location: Some(format!("/{bucket}")) })),
        Ok((attr, _)) if attr.uid == caller.uid => {
            Err(refuse!(BucketAlreadyOwnedByYou, "You already own this bucket."))
        }
        Ok(_) => Err(taken()),
        Err(error) if error.kind == ErrorKind::NotADirectory => Err(taken()),
        Err(error) => Err(error.into()),
    }
}

/// Creates the directory of the buckets if it is missing. As in /tmp, every user may then add to it.
async fn ensure_root(store: &Store) -> Result<InodeId> {
    if let Some(root) = store.find_root(&Caller::ROOT).await? {
        return Ok(root);
    }
    let mut directory = InodeId::ROOT;
    for (depth, name) in store.root.iter().enumerate() {
        let mode = if depth + 1 == store.root.len() { 0o1777 } else { 0o755 };
        directory = store.ensure_directory(&Caller::ROOT, directory, name, mode, 0).await?.0.inode;
    }
    Ok(directory)
}

pub async fn delete_bucket(
    store: &Store,
    caller: &Caller,
    request: S3Request<DeleteBucketInput>,
) -> Reply<DeleteBucketOutput> {
    let bucket = store.locate(caller, &request.input.bucket, &[]).await?.bucket();
    let root = store.find_root(caller).await?.ok_or_else(Error::contended)?;
    store.dfs.rmdir(caller, root, &bucket_name(&request.input.bucket)?).await.map_err(|error| match error.kind {
        ErrorKind::NotEmpty => refuse!(BucketNotEmpty, "The bucket has objects, or symlinks or special files."),
        ErrorKind::NotFound => refuse!(NoSuchBucket, "The bucket does not exist."),
        _ => error.into(),
    })?;
    let background = store.clone();
    // What this leaves behind expires.
    store.tasks.spawn(async move { background.purge_uploads(name_prefix(bucket), |_| true).await.is_ok() });
    Ok(S3Response::new(DeleteBucketOutput {}))
}

pub async fn head_bucket(
    store: &Store,
    caller: &Caller,
    request: S3Request<HeadBucketInput>,
) -> Reply<HeadBucketOutput> {
    let bucket = store.locate(caller, &request.input.bucket, &[]).await?.bucket();
    store.dfs.access(caller, bucket, 1).await?;
    Ok(S3Response::new(HeadBucketOutput::default()))
}

pub async fn get_bucket_location(
    store: &Store,
    caller: &Caller,
    request: S3Request<GetBucketLocationInput>,
) -> Reply<GetBucketLocationOutput> {
    store.locate(caller, &request.input.bucket, &[]).await?;
    // S3 leaves its first region unnamed.
    let location_constraint = (store.region != "us-east-1").then(|| store.region.clone().into());
    Ok(S3Response::new(GetBucketLocationOutput { location_constraint }))
}

/// Versioning has never been enabled.
pub async fn get_bucket_versioning(
    store: &Store,
    caller: &Caller,
    request: S3Request<GetBucketVersioningInput>,
) -> Reply<GetBucketVersioningOutput> {
    store.locate(caller, &request.input.bucket, &[]).await?;
    Ok(S3Response::new(GetBucketVersioningOutput::default()))
}

pub async fn list_buckets(
    store: &Store,
    caller: &Caller,
    request: S3Request<ListBucketsInput>,
) -> Reply<ListBucketsOutput> {
    let ListBucketsInput { bucket_region, continuation_token, max_buckets, prefix } = request.input;
    let max = max_buckets.unwrap_or(BUCKETS_MAX).clamp(1, BUCKETS_MAX) as usize;
    let mut root = store.find_root(caller).await?.filter(|_| bucket_region.is_none_or(|region| region == store.region));
    let (mut buckets, mut after) = (Vec::new(), continuation_token.unwrap_or_default().into_bytes());
    while let Some(directory) = root.filter(|_| buckets.len() <= max) {
        let name_prefix = prefix.as_deref().unwrap_or_default().as_bytes();
        let page = store.dfs.list_by_name(caller, directory, &after, name_prefix, 1000, None).await?;
        root = root.filter(|_| !page.end);
        for entry in page.entries {
            after = entry.name.into();
            let name = String::from_utf8_lossy(&after).into_owned();
            if entry.attr.kind == FileKind::Directory && s3s::path::check_bucket_name(&name) {
                let (creation_date, bucket_region) = (Some(timestamp(entry.attr.crtime)), Some(store.region.clone()));
                buckets.push(Bucket { name: Some(name), creation_date, bucket_region });
            }
        }
    }
    let continuation_token = buckets.get(max).and_then(|_| buckets[max - 1].name.clone());
    buckets.truncate(max);
    let owner = Some(owner(caller.uid));
    Ok(S3Response::new(ListBucketsOutput { buckets: Some(buckets), continuation_token, owner, prefix }))
}
