//! The body of a request: its deadline, and the documents that are read whole.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use http::HeaderMap;
use http_body_util::{BodyExt, StreamBody};
use hyper::body::{Body as _, Frame, Incoming};
use s3s::Body;

use super::Call;
use crate::checksum::{Claims, Digester};
use crate::chunked::Rechunker;
use crate::error::Result;
use crate::query::header;
use crate::xml;

/// The completion of 10,000 parts with SHA-256 checksums takes about 2 MiB.
const DOCUMENT_BYTES_MAX: u64 = 4 << 20;
/// How long the gateway waits for the client to send more of a body.
const IDLE_DEADLINE: Duration = Duration::from_secs(30);
pub const BODY_IDLE: &str = "the client sent nothing for 30 s";

struct Watched {
    ended: Arc<AtomicBool>,
    body: Incoming,
    chunks: Option<Rechunker>,
}

/// The body with a deadline for each read and with chunks of bounded size. Sets `ended` when all of it has been read.
pub fn watched(ended: Arc<AtomicBool>, headers: &HeaderMap, body: Incoming) -> Body {
    if body.is_end_stream() {
        ended.store(true, Ordering::Relaxed);
        return Body::empty();
    }
    let streaming = header(headers, "x-amz-content-sha256").and_then(|hash| hash.strip_prefix("STREAMING-"));
    let chunks = streaming.map(|kind| Rechunker::new(!kind.starts_with("UNSIGNED")));
    let frames = futures::stream::try_unfold(Watched { ended, body, chunks }, |mut watched| async move {
        let bytes = watched.next().await?;
        Ok::<_, std::io::Error>(bytes.map(|bytes| (Frame::data(bytes), watched)))
    });
    Body::http_body_unsync(StreamBody::new(frames))
}

impl Watched {
    async fn next(&mut self) -> std::io::Result<Option<Bytes>> {
        let frame = tokio::time::timeout(IDLE_DEADLINE, self.body.frame()).await;
        let Some(frame) = frame.map_err(|_| std::io::Error::other(BODY_IDLE))? else {
            self.ended.store(true, Ordering::Relaxed);
            self.chunks.as_ref().map_or(Ok(()), Rechunker::finish).map_err(std::io::Error::other)?;
            return Ok(None);
        };
        let bytes = frame.map_err(std::io::Error::other)?.into_data().unwrap_or_default();
        match &mut self.chunks {
            Some(chunks) => chunks.push(&bytes).map(Some).map_err(std::io::Error::other),
            None => Ok(Some(bytes)),
        }
    }
}

/// The length of a body that is XML or a policy.
pub fn document_len(headers: &HeaderMap) -> Result<u64> {
    if headers.contains_key("transfer-encoding") {
        return Err(refuse!(MissingContentLength, "This operation needs a Content-Length header."));
    }
    match header(headers, "content-length").and_then(|len| len.parse().ok()).unwrap_or(0) {
        len if len > DOCUMENT_BYTES_MAX => Err(refuse!(MaxMessageLengthExceeded, "The XML is larger than 4 MiB.")),
        len => Ok(len),
    }
}

/// Reads such a body, and verifies its checksums.
pub async fn read_document(call: &Call, mut body: Body) -> Result<Bytes> {
    let bytes = body.store_all_limited(DOCUMENT_BYTES_MAX as usize).await;
    let bytes =
        bytes.map_err(|_| refuse!(IncompleteBody, "The body is incomplete or does not match x-amz-content-sha256."))?;
    // The checksum of a completion describes the object.
    if call.query.get("uploadId").is_none() {
        let claims = Claims::parse(&call.headers, None)?;
        let mut digester = Digester::new(claims.algorithm);
        digester.update(&bytes);
        claims.verify(
            &digester.finish(),
            &call.trailers.as_ref().and_then(|trailers| trailers.take()).unwrap_or_default(),
        )?;
    }
    if call.query.get("policy").is_some() { Ok(bytes) } else { xml::without_cdata(bytes) }
}
