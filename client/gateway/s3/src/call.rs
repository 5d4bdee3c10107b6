//! One request on its way through s3s: the checks before it, its body, and the corrections to its response.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use bytes::Bytes;
use dfs_client::Caller;
use dfs_metrics::Operation;
use http::request::Parts;
use http::{Extensions, HeaderMap, HeaderValue, Method, Request, Response, StatusCode, header as names};
use http_body_util::{BodyExt, StreamBody};
use hyper::body::{Body as _, Frame, Incoming};
use parking_lot::Mutex;
use s3s::service::S3Service;
use s3s::{Body, StdError};
use tokio::sync::OwnedSemaphorePermit;

use crate::checksum::{Claims, Digester};
use crate::chunked::Rechunker;
use crate::error::{Error, Result};
use crate::metrics;
use crate::query::{Query, header};

/// The URI and the headers together. S3 allows 8 KiB of headers, and an encoded key takes up to 3 KiB.
const HEAD_BYTES_MAX: usize = 16 << 10;
/// For the client to send more of a body.
const BODY_IDLE_DEADLINE: Duration = Duration::from_secs(30);
pub const BODY_IDLE: &str = "the client sent nothing for 30 s";

/// What the stages of one request tell each other. It travels in the request's extensions.
#[derive(Default)]
pub struct Call {
    pub operation: OnceLock<&'static Operation>,
    /// The access key's user, and the memory for the body.
    pub admitted: OnceLock<(Caller, OwnedSemaphorePermit)>,
    /// s3s has parsed the request and called the operation.
    started: AtomicBool,
    body_ended: AtomicBool,
    /// For the body of a batch delete, which s3s parses without verifying its checksums.
    xml: Mutex<Option<(Claims, Digester)>>,
}

impl Call {
    pub fn of(extensions: &Extensions) -> Result<Arc<Call>> {
        extensions.get().cloned().ok_or_else(|| refuse!(InternalError, "The request has lost its context."))
    }

    /// Returns the user for whom the operation runs.
    pub fn start(&self) -> Result<Caller> {
        self.started.store(true, Ordering::Relaxed);
        let xml = self.xml.lock().take();
        if let Some((claims, digester)) = xml {
            claims.verify(&digester.finish(), &HeaderMap::new())?;
        }
        let admitted = self.admitted.get().ok_or_else(|| refuse!(AccessDenied, "The request is not signed."))?;
        Ok(admitted.0.clone())
    }
}

pub async fn answer(service: S3Service, region: HeaderValue, request: Request<Incoming>) -> Response<Body> {
    let (began, call) = (Instant::now(), Arc::new(Call::default()));
    let (head, body) = request.into_parts();
    let (method, path) = (head.method.clone(), head.uri.path().to_owned());
    let mut response = forward(&service, &call, head, body).await.unwrap_or_else(error_response);
    if method == Method::HEAD && response.status() == StatusCode::OK && response.headers().contains_key("content-range")
    {
        *response.status_mut() = StatusCode::PARTIAL_CONTENT;
    }
    let (status, headers) = (response.status(), response.headers_mut());
    headers.insert("x-amz-bucket-region", region);
    headers.insert("x-amz-request-id", rand::random::<u64>().into());
    if !status.is_success() && !call.body_ended.load(Ordering::Relaxed) {
        headers.insert(names::CONNECTION, HeaderValue::from_static("close"));
    }
    if status == StatusCode::FORBIDDEN {
        metrics::DENIED.increment(1);
    }
    let failed = status.is_server_error() && status != StatusCode::NOT_IMPLEMENTED;
    let operation = call.operation.get().copied().unwrap_or(&metrics::OTHER);
    let uid = call.admitted.get().map(|(caller, _)| caller.uid);
    dfs_metrics::finish!(operation, began.elapsed(), failed, status = status.as_u16(), uid, path);
    response
}

pub fn error_response(error: Error) -> Response<Body> {
    error.0.to_http_response().unwrap_or_else(|_| {
        let mut response = Response::new(Body::empty());
        *response.status_mut() = StatusCode::INTERNAL_SERVER_ERROR;
        response
    })
}

async fn forward(service: &S3Service, call: &Arc<Call>, mut head: Parts, body: Incoming) -> Result<Response<Body>> {
    call.body_ended.store(body.is_end_stream(), Ordering::Relaxed);
    let headers_len: usize = head.headers.iter().map(|(name, value)| name.as_str().len() + value.len()).sum();
    if headers_len + head.uri.path_and_query().map_or(0, |path| path.as_str().len()) > HEAD_BYTES_MAX {
        return Err(refuse!(RequestHeaderSectionTooLarge, "The URI and the headers are larger than 16 KiB."));
    }
    if head.method == Method::POST {
        // s3s would hold the whole file in memory, even without a signature.
        if header(&head.headers, "content-type").is_some_and(|kind| kind.to_lowercase().contains("multipart/form-data"))
        {
            return Err(refuse!(NotImplemented, "Uploads by HTML form are not supported; use a presigned PUT."));
        }
        if Query::of(&head.uri).get("delete").is_some() {
            let claims = Claims::parse(&head.headers, None)?;
            let digester = Digester::new(claims.algorithm);
            *call.xml.lock() = Some((claims, digester));
        }
    }
    let body = if body.is_end_stream() { Body::empty() } else { watched(call.clone(), &head.headers, body) };
    head.extensions.insert(call.clone());
    let response = service.call(Request::from_parts(head, body)).await;
    let response = response.map_err(|error| refuse!(InternalError, "{}", StdError::from(error)))?;
    // s3s reports every failure to read an XML body as its own fault.
    let was_reading = call.admitted.get().is_some() && !call.started.load(Ordering::Relaxed);
    if was_reading && response.status() == StatusCode::INTERNAL_SERVER_ERROR {
        return Err(refuse!(IncompleteBody, "The body is incomplete or does not match x-amz-content-sha256."));
    }
    Ok(response)
}

struct Watched {
    call: Arc<Call>,
    body: Incoming,
    chunks: Option<Rechunker>,
}

/// The body with a deadline for each read and with chunks of bounded size.
fn watched(call: Arc<Call>, headers: &HeaderMap, body: Incoming) -> Body {
    let streaming = header(headers, "x-amz-content-sha256").and_then(|hash| hash.strip_prefix("STREAMING-"));
    let chunks = streaming.map(|kind| Rechunker::new(!kind.starts_with("UNSIGNED")));
    let frames = futures::stream::try_unfold(Watched { call, body, chunks }, |mut watched| async move {
        let bytes = watched.next().await?;
        Ok::<_, std::io::Error>(bytes.map(|bytes| (Frame::data(bytes), watched)))
    });
    Body::http_body_unsync(StreamBody::new(frames))
}

impl Watched {
    async fn next(&mut self) -> std::io::Result<Option<Bytes>> {
        let frame = tokio::time::timeout(BODY_IDLE_DEADLINE, self.body.frame()).await;
        let Some(frame) = frame.map_err(|_| std::io::Error::other(BODY_IDLE))? else {
            self.call.body_ended.store(true, Ordering::Relaxed);
            return self
                .chunks
                .as_ref()
                .map_or(Ok(()), Rechunker::finish)
                .map(|()| None)
                .map_err(std::io::Error::other);
        };
        let bytes = frame.map_err(std::io::Error::other)?.into_data().unwrap_or_default();
        if let Some((_, digester)) = &mut *self.call.xml.lock() {
            digester.update(&bytes);
        }
        match &mut self.chunks {
            Some(chunks) => chunks.push(&bytes).map(Some).map_err(std::io::Error::other),
            None => Ok(Some(bytes)),
        }
    }
}
