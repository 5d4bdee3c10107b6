//! The CORS rules, lifecycle rules, policy, public access block, tags and versioning of a bucket.

use dfs_client::Caller;
use http::StatusCode;
use s3s::dto::TransitionDefaultMinimumObjectSize as TransitionMinimum;
use s3s::{S3Request, S3Response, dto};

use super::Reply;
use crate::access::Audience;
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
    let stored = stored.ok_or_else(|| not_configured("NoSuchLifecycleConfiguration"))?;
    Ok(S3Response::new(dto::GetBucketLifecycleConfigurationOutput {
        rules: Some(stored.configuration.rules),
        transition_default_minimum_object_size: Some(transition_minimum(stored.transition_minimum)?),
    }))
}

/// S3 names one in every response about lifecycle rules.
fn transition_minimum(wanted: Option<String>) -> Result<TransitionMinimum> {
    let known = [TransitionMinimum::ALL_STORAGE_CLASSES_128K, TransitionMinimum::VARIES_BY_STORAGE_CLASS];
    let found = known.into_iter().find(|name| wanted.as_deref().is_none_or(|wanted| wanted == *name));
    found.map(TransitionMinimum::from_static).ok_or_else(|| {
        refuse!(InvalidArgument, "x-amz-transition-default-minimum-object-size must be {}.", known.join(" or "))
    })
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
    let minimum =
        transition_minimum(request.input.transition_default_minimum_object_size.map(|name| name.as_str().into()))?;
    store.set_lifecycle(caller, &bucket, &configuration, Some(minimum.as_str().into())).await?;
    Ok(S3Response::new(dto::PutBucketLifecycleConfigurationOutput {
        transition_default_minimum_object_size: Some(minimum),
    }))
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
    store.set_policy(caller, &request.input.bucket, Some(request.input.policy.into_bytes())).await?;
    Ok(S3Response::new(Default::default()))
}

pub async fn delete_bucket_policy(
    store: &Store,
    caller: &Caller,
    request: S3Request<dto::DeleteBucketPolicyInput>,
) -> Reply<dto::DeleteBucketPolicyOutput> {
    store.set_policy(caller, &request.input.bucket, None).await?;
    Ok(S3Response::new(Default::default()))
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
    let xml = tags::to_setting(tags::of_set(request.input.tagging.tag_set, tags::PER_BUCKET_MAX)?)?;
    set(store, caller, &request.input.bucket, Kind::Tags, xml).await
}

pub async fn delete_bucket_tagging(
    store: &Store,
    caller: &Caller,
    request: S3Request<dto::DeleteBucketTaggingInput>,
) -> Reply<dto::DeleteBucketTaggingOutput> {
    set(store, caller, &request.input.bucket, Kind::Tags, None).await
}

/// Unlike the other settings, every user may read this one, because clients ask for it before they list or delete.
pub async fn get_bucket_versioning(
    store: &Store,
    caller: &Caller,
    request: S3Request<dto::GetBucketVersioningInput>,
) -> Reply<dto::GetBucketVersioningOutput> {
    let versioning = store.versioning(&store.locate(caller, &request.input.bucket, &[]).await?).await?;
    let status = versioning.map(|versioning| if versioning.enabled { "Enabled" } else { "Suspended" });
    let status = status.map(dto::BucketVersioningStatus::from_static);
    Ok(S3Response::new(dto::GetBucketVersioningOutput { status, mfa_delete: None }))
}

pub async fn put_bucket_versioning(
    store: &Store,
    caller: &Caller,
    request: S3Request<dto::PutBucketVersioningInput>,
) -> Reply<dto::PutBucketVersioningOutput> {
    let wanted = request.input.versioning_configuration;
    if wanted.mfa_delete.is_some_and(|mfa| mfa.as_str() != "Disabled") {
        return Err(refuse!(NotImplemented, "MFA delete is not supported."));
    }
    let enabled = match wanted.status.as_ref().map(|status| status.as_str()) {
        Some("Enabled") => true,
        Some("Suspended") => false,
        _ => return Err(refuse!(MalformedXML, "The status of versioning must be Enabled or Suspended.")),
    };
    store.set_versioning(caller, &request.input.bucket, enabled).await?;
    Ok(S3Response::new(Default::default()))
}
