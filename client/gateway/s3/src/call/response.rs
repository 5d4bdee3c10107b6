//! Corrections to the responses of s3s.

use bytes::Bytes;
use http::{Method, Response, StatusCode};
use s3s::Body;

use super::details;
use crate::error::Error;

/// An extension of a response: the XML that takes the place of the one that s3s has written.
#[derive(Clone)]
pub struct Document(pub Bytes);

pub fn of_error(error: Error) -> Response<Body> {
    error.0.to_http_response().unwrap_or_else(|_| with_status(StatusCode::INTERNAL_SERVER_ERROR))
}

pub fn with_status(status: StatusCode) -> Response<Body> {
    let mut response = Response::new(Body::empty());
    *response.status_mut() = status;
    response
}

pub fn correct(response: &mut Response<Body>, method: &Method, region: &str) {
    if method == Method::HEAD && response.status() == StatusCode::OK && response.headers().contains_key("content-range")
    {
        *response.status_mut() = StatusCode::PARTIAL_CONTENT;
    }
    if let Some(Document(xml)) = response.extensions_mut().remove() {
        *response.body_mut() = xml.into();
    }
    let details = if response.status().is_success() { String::new() } else { details::take(response.headers_mut()) };
    let id = rand::random::<u64>();
    response.headers_mut().insert("x-amz-request-id", id.into());
    crate::query::set(response.headers_mut(), "x-amz-bucket-region", region);
    // An object is a stream, so these bytes are a document of the gateway.
    let Some(xml) = response.body().bytes().filter(|bytes| bytes.starts_with(b"<?xml")) else { return };
    if response.status().is_success() && !xml.contains(&b'\r') {
        return;
    }
    // An XML parser reads a literal carriage return as a line feed.
    let mut xml = String::from_utf8_lossy(&xml).replace('\r', "&#13;");
    if let Some(error) = xml.strip_suffix("</Error>") {
        // s3cmd repeats its request for this region.
        let is_about_region = error.contains("<Code>AuthorizationHeaderMalformed<");
        let region = if is_about_region { format!("<Region>{region}</Region>") } else { String::new() };
        xml = format!("{error}{details}{region}<RequestId>{id}</RequestId></Error>");
        if response.status() != StatusCode::NOT_MODIFIED {
            // s3s omits the type if an error has headers of its own.
            crate::query::set(response.headers_mut(), "content-type", "application/xml");
        }
    }
    *response.body_mut() = xml.into();
}
