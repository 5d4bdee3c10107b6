//! Queries about features that the gateway lacks. Each gets S3's response for a bucket that does not use the feature.

use dfs_client::Caller;
use s3s::{S3Request, S3Response, dto};

use super::Reply;
use super::configuration::not_configured;
use crate::store::Store;

macro_rules! answers {
    ($($name:ident($input:ident) -> $output:ident: $answer:expr;)*) => {
        $(pub async fn $name(store: &Store, caller: &Caller, request: S3Request<dto::$input>) -> Reply<dto::$output> {
            store.locate(caller, &request.input.bucket, &[]).await?;
            $answer.map(S3Response::new)
        })*
    };
}

answers! {
    delete_bucket_encryption(DeleteBucketEncryptionInput) -> DeleteBucketEncryptionOutput:
        Ok(Default::default());
    delete_bucket_ownership_controls(DeleteBucketOwnershipControlsInput) -> DeleteBucketOwnershipControlsOutput:
        Ok(Default::default());
    delete_bucket_replication(DeleteBucketReplicationInput) -> DeleteBucketReplicationOutput:
        Ok(Default::default());
    delete_bucket_website(DeleteBucketWebsiteInput) -> DeleteBucketWebsiteOutput:
        Ok(Default::default());
    get_bucket_accelerate_configuration(GetBucketAccelerateConfigurationInput)
        -> GetBucketAccelerateConfigurationOutput:
        Ok(Default::default());
    get_bucket_encryption(GetBucketEncryptionInput) -> GetBucketEncryptionOutput:
        Err(not_configured("ServerSideEncryptionConfigurationNotFoundError"));
    get_bucket_logging(GetBucketLoggingInput) -> GetBucketLoggingOutput:
        Ok(Default::default());
    get_bucket_notification_configuration(GetBucketNotificationConfigurationInput)
        -> GetBucketNotificationConfigurationOutput:
        Ok(Default::default());
    get_bucket_ownership_controls(GetBucketOwnershipControlsInput) -> GetBucketOwnershipControlsOutput:
        Err(not_configured("OwnershipControlsNotFoundError"));
    get_bucket_replication(GetBucketReplicationInput) -> GetBucketReplicationOutput:
        Err(not_configured("ReplicationConfigurationNotFoundError"));
    get_bucket_request_payment(GetBucketRequestPaymentInput) -> GetBucketRequestPaymentOutput:
        Ok(dto::GetBucketRequestPaymentOutput { payer: Some(dto::Payer::from_static("BucketOwner")) });
    get_bucket_website(GetBucketWebsiteInput) -> GetBucketWebsiteOutput:
        Err(not_configured("NoSuchWebsiteConfiguration"));
}
