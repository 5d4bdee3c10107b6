//! The CORS rules, lifecycle rules, policy, public access block and tags of a bucket. They are for its owner and root.

use dfs_client::Caller;
use http::StatusCode;
use s3s::{S3Request, S3Response, dto};

use super::Reply;
use crate::access::Audience;
use crate::access::policy::Policy;
use crate::error::{Error, Result};
use crate::settings::Kind;
use crate::store::Store;
use crate::{cors, lifecycle, tags, xml};

pub fn not_configured(code: &'static str) -> Error {
    Error::custom(StatusCode::NOT_FOUND, code, "The bucket has no such configuration.")
}

async fn get(store: &Store, caller: &Caller, bucket: &str, kind: Kind, missing: &'static str) -> Result<Vec<u8>> {
    store.setting(&store.own_bucket(caller, bucket).await?, kind).await?.ok_or_else(|| not_configured(missing))
}

async fn set<T: Default>(store: &Store, caller: &Caller, bucket: &str, kind: Kind, value: Option<Vec<u8>>) -> Reply<T> {
    store.set_setting(bucket, store.own_bucket(caller, bucket).await?.inode, kind, value).await?;
    Ok(S3Response::new(T::default()))
}

pub async fn get_bucket_cors(
    store: &Store,
    caller: &Caller,
    request: S3Request<dto::GetBucketCorsInput>,
) -> Reply<dto::GetBucketCorsOutput> {
    let stored = get(store, caller, &request.input.bucket, Kind::Cors, "NoSuchCORSConfiguration").await?;
    let cors_rules = Some(xml::decode::<dto::CORSConfiguration>(&stored)?.cors_rules);
    Ok(S3Response::new(dto::GetBucketCorsOutput { cors_rules }))
}

pub async fn put_bucket_cors(
    store: &Store,
    caller: &Caller,
    request: S3Request<dto::PutBucketCorsInput>,
) -> Reply<dto::PutBucketCorsOutput> {
    let input = request.input;
    cors::validate(&input.cors_configuration.cors_rules)?;
    set(store, caller, &input.bucket, Kind::Cors, Some(xml::encode(&input.cors_configuration)?)).await
}

pub async fn delete_bucket_cors(
    store: &Store,
    caller: &Caller,
    request: S3Request<dto::DeleteBucketCorsInput>,
) -> Reply<dto::DeleteBucketCorsOutput> {
    set(store, caller, &request.input.bucket, Kind::Cors, None).await
}

pub async fn get_bucket_lifecycle_configuration(
    store: &Store,
    caller: &Caller,
    request: S3Request<dto::GetBucketLifecycleConfigurationInput>,
) -> Reply<dto::GetBucketLifecycleConfigurationOutput> {
    let stored = store.lifecycle(&store.own_bucket(caller, &request.input.bucket).await?).await?;
    let (_, configuration) = stored.ok_or_else(|| not_configured("NoSuchLifecycleConfiguration"))?;
    Ok(S3Response::new(dto::GetBucketLifecycleConfigurationOutput {
        rules: Some(configuration.rules),
        ..Default::default()
    }))
}

pub async fn put_bucket_lifecycle_configuration(
    store: &Store,
    caller: &Caller,
    request: S3Request<dto::PutBucketLifecycleConfigurationInput>,
) -> Reply<dto::PutBucketLifecycleConfigurationOutput> {
    let (bucket, mut configuration) = (request.input.bucket, request.input.lifecycle_configuration.unwrap_or_default());
    lifecycle::rules::parse(&configuration.rules)?;
    for rule in &mut configuration.rules {
        rule.id.get_or_insert_with(|| format!("{:016x}", rand::random::<u64>()));
    }
    let xml = String::from_utf8_lossy(&xml::encode(&configuration)?).into_owned();
    let stored =
        lifecycle::Stored { caller: caller.clone(), inode: store.own_bucket(caller, &bucket).await?.inode.0, xml };
    let json = serde_json::to_vec(&stored).map_err(|error| refuse!(InternalError, "{error}"))?;
    set(store, caller, &bucket, Kind::Lifecycle, Some(json)).await
}

pub async fn delete_bucket_lifecycle(
    store: &Store,
    caller: &Caller,
    request: S3Request<dto::DeleteBucketLifecycleInput>,
) -> Reply<dto::DeleteBucketLifecycleOutput> {
    set(store, caller, &request.input.bucket, Kind::Lifecycle, None).await
}

pub async fn get_bucket_policy(
    store: &Store,
    caller: &Caller,
    request: S3Request<dto::GetBucketPolicyInput>,
) -> Reply<dto::GetBucketPolicyOutput> {
    let stored = get(store, caller, &request.input.bucket, Kind::Policy, "NoSuchBucketPolicy").await?;
    Ok(S3Response::new(dto::GetBucketPolicyOutput { policy: Some(String::from_utf8_lossy(&stored).into_owned()) }))
}

pub async fn get_bucket_policy_status(
    store: &Store,
    caller: &Caller,
    request: S3Request<dto::GetBucketPolicyStatusInput>,
) -> Reply<dto::GetBucketPolicyStatusOutput> {
    let bucket = &request.input.bucket;
    let settings = store.read_settings(bucket, &store.own_bucket(caller, bucket).await?).await?;
    let is_public = Some(settings.policy.is_public() || settings.acl != Audience::Private);
    Ok(S3Response::new(dto::GetBucketPolicyStatusOutput { policy_status: Some(dto::PolicyStatus { is_public }) }))
}

pub async fn put_bucket_policy(
    store: &Store,
    caller: &Caller,
    request: S3Request<dto::PutBucketPolicyInput>,
) -> Reply<dto::PutBucketPolicyOutput> {
    let (bucket, json) = (&request.input.bucket, request.input.policy.into_bytes());
    let directory = store.own_bucket(caller, bucket).await?;
    let is_public = Policy::parse(bucket, &json)?.is_public();
    if is_public && store.read_settings(bucket, &directory).await?.block.block_public_policy == Some(true) {
        return Err(refuse!(AccessDenied, "The bucket blocks public policies."));
    }
    // In this order, so that a policy which `chmod` has suspended does not come back in between.
    store.set_setting(bucket, directory.inode, Kind::Policy, Some(json)).await?;
    store.admit_guest(caller, &directory).await?;
    Ok(S3Response::new(Default::default()))
}

pub async fn delete_bucket_policy(
    store: &Store,
    caller: &Caller,
    request: S3Request<dto::DeleteBucketPolicyInput>,
) -> Reply<dto::DeleteBucketPolicyOutput> {
    set(store, caller, &request.input.bucket, Kind::Policy, None).await
}

pub async fn get_public_access_block(
    store: &Store,
    caller: &Caller,
    request: S3Request<dto::GetPublicAccessBlockInput>,
) -> Reply<dto::GetPublicAccessBlockOutput> {
    let missing = "NoSuchPublicAccessBlockConfiguration";
    let stored = get(store, caller, &request.input.bucket, Kind::PublicAccessBlock, missing).await?;
    Ok(S3Response::new(dto::GetPublicAccessBlockOutput {
        public_access_block_configuration: Some(xml::decode(&stored)?),
    }))
}

pub async fn put_public_access_block(
    store: &Store,
    caller: &Caller,
    request: S3Request<dto::PutPublicAccessBlockInput>,
) -> Reply<dto::PutPublicAccessBlockOutput> {
    let xml = xml::encode(&request.input.public_access_block_configuration)?;
    set(store, caller, &request.input.bucket, Kind::PublicAccessBlock, Some(xml)).await
}

pub async fn delete_public_access_block(
    store: &Store,
    caller: &Caller,
    request: S3Request<dto::DeletePublicAccessBlockInput>,
) -> Reply<dto::DeletePublicAccessBlockOutput> {
    set(store, caller, &request.input.bucket, Kind::PublicAccessBlock, None).await
}

pub async fn get_bucket_tagging(
    store: &Store,
    caller: &Caller,
    request: S3Request<dto::GetBucketTaggingInput>,
) -> Reply<dto::GetBucketTaggingOutput> {
    let stored = get(store, caller, &request.input.bucket, Kind::Tags, "NoSuchTagSet").await?;
    Ok(S3Response::new(dto::GetBucketTaggingOutput { tag_set: xml::decode::<dto::Tagging>(&stored)?.tag_set }))
}

pub async fn put_bucket_tagging(
    store: &Store,
    caller: &Caller,
    request: S3Request<dto::PutBucketTaggingInput>,
) -> Reply<dto::PutBucketTaggingOutput> {
    let tag_set = tags::to_set(tags::of_set(request.input.tagging.tag_set, tags::PER_BUCKET_MAX)?);
    let xml = (!tag_set.is_empty()).then(|| xml::encode(&dto::Tagging { tag_set })).transpose()?;
    set(store, caller, &request.input.bucket, Kind::Tags, xml).await
}

pub async fn delete_bucket_tagging(
    store: &Store,
    caller: &Caller,
    request: S3Request<dto::DeleteBucketTaggingInput>,
) -> Reply<dto::DeleteBucketTaggingOutput> {
    set(store, caller, &request.input.bucket, Kind::Tags, None).await
}
