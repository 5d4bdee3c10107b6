//! Decides whether a request with a valid signature is served, before any of its body is read.

pub mod features;
pub mod signature;

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use http::HeaderMap;
use s3s::S3Result;
use s3s::access::{S3Access, S3AccessContext};
use s3s::auth::{S3Auth, SecretKey};
use tokio::sync::Semaphore;

use crate::call::Call;
use crate::chunked::SIGNED_CHUNK_MAX;
use crate::error::Result;
use crate::keys::{AccessKey, Cache};
use crate::query::{Query, header};
use crate::{metrics, transfer};

/// The completion of 10,000 parts with SHA-256 checksums takes about 2 MiB.
pub const XML_BYTES_MAX: usize = 4 << 20;
/// For the buffers of all request bodies: about 100 large uploads at once.
const BODY_MEMORY_BYTES: usize = 160 << 20;
/// Shorter than the minute for which SDKs wait for a response.
const BODY_MEMORY_DEADLINE: Duration = Duration::from_secs(20);

#[derive(Clone)]
pub struct Admission {
    keys: Arc<Cache>,
    region: String,
    memory: Arc<Semaphore>,
}

impl Admission {
    pub fn new(keys: Cache, region: String) -> Admission {
        Admission { keys: Arc::new(keys), region, memory: Arc::new(Semaphore::new(BODY_MEMORY_BYTES)) }
    }

    async fn key(&self, id: &str) -> Result<Arc<AccessKey>> {
        self.keys.get(id).await?.ok_or_else(|| refuse!(InvalidAccessKeyId, "The access key does not exist."))
    }

    async fn admit(&self, request: &mut S3AccessContext<'_>) -> Result {
        let call = Call::of(request.extensions_mut())?;
        let credentials = request.credentials().ok_or_else(|| refuse!(AccessDenied, "The request is not signed."))?;
        let (operation, headers, query) = (request.s3_op().name(), request.headers(), Query::of(request.uri()));
        call.operation.get_or_init(|| metrics::operation(operation));
        let mut regions = vec![self.region.as_str()];
        if matches!(operation, "GetBucketLocation" | "ListBuckets") {
            // Clients send these before they know the region.
            regions.push("us-east-1");
        }
        signature::check(&query, headers, &regions, jiff::Timestamp::now().as_second())?;
        features::check(operation, request.method(), &query, headers)?;
        let key = self.key(&credentials.access_key).await?;
        let memory = self.memory.clone().acquire_many_owned(body_memory(operation, headers)? as u32);
        let Ok(Ok(memory)) = tokio::time::timeout(BODY_MEMORY_DEADLINE, memory).await else {
            return Err(refuse!(SlowDown, "The gateway is receiving too many uploads at once."));
        };
        call.admitted.get_or_init(|| (key.caller.clone(), memory));
        Ok(())
    }
}

/// The most memory that the body of a request can take.
fn body_memory(operation: &str, headers: &HeaderMap) -> Result<u64> {
    if matches!(operation, "PutObject" | "UploadPart") {
        let is_signed = header(headers, "x-amz-content-sha256").is_some_and(|hash| hash.starts_with("STREAMING-AWS4"));
        // One block is being received and one hashed, beside the connection's buffer.
        let buffers = 3 * transfer::BLOCK_BYTES as u64 + if is_signed { SIGNED_CHUNK_MAX } else { 0 };
        return Ok(transfer::body_len(headers)?.min(buffers));
    }
    if headers.contains_key("transfer-encoding") {
        return Err(refuse!(MissingContentLength, "This operation needs a Content-Length header."));
    }
    match header(headers, "content-length").and_then(|len| len.parse().ok()).unwrap_or(0u64) {
        len if len > XML_BYTES_MAX as u64 => Err(refuse!(MaxMessageLengthExceeded, "The XML is larger than 4 MiB.")),
        // The parsed document is larger than its text.
        len => Ok(8 * len),
    }
}

#[async_trait]
impl S3Auth for Admission {
    async fn get_secret_key(&self, access_key: &str) -> S3Result<SecretKey> {
        Ok(self.key(access_key).await?.secret.as_str().into())
    }
}

#[async_trait]
impl S3Access for Admission {
    async fn check(&self, request: &mut S3AccessContext<'_>) -> S3Result<()> {
        Ok(self.admit(request).await?)
    }
}
