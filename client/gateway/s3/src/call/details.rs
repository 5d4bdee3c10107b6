//! The elements that S3 adds to an error beside its code and message.
//!
//! An error of s3s has no field for them, so they travel in a header until the response is corrected.

use http::{HeaderMap, HeaderValue, Response};
use quick_xml::escape::escape;
use s3s::Body;
use s3s::path::S3Path;

use super::Call;
use crate::query::header;

const CARRIER: &str = "x-dfs-error-details";

/// Leaves out a value that XML cannot carry, because the client could then not read the error's code either.
pub fn add(headers: &mut HeaderMap, name: &str, value: &str) {
    if value.contains(|letter: char| letter.is_control() || matches!(letter, '\u{fffe}' | '\u{ffff}')) {
        return;
    }
    if let Ok(element) = HeaderValue::from_bytes(format!("<{name}>{}</{name}>", escape(value)).as_bytes()) {
        headers.append(CARRIER, element);
    }
}

/// Removes the elements from the headers, and returns their XML.
pub fn take(headers: &mut HeaderMap) -> String {
    let xml = headers.get_all(CARRIER).iter().map(|element| String::from_utf8_lossy(element.as_bytes())).collect();
    headers.remove(CARRIER);
    xml
}

/// Adds the elements that repeat a part of the request, unless the error already has its own.
pub fn add_from_request(response: &mut Response<Body>, target: &S3Path, call: &Call) {
    if !response.status().is_client_error() || response.headers().contains_key(CARRIER) {
        return;
    }
    let xml = response.body().bytes().unwrap_or_default();
    let xml = String::from_utf8_lossy(&xml);
    let Some((code, _)) = xml.split_once("<Code>").and_then(|(_, rest)| rest.split_once('<')) else { return };
    let subject = Subject {
        bucket: target.get_bucket_name(),
        key: target.get_object_key(),
        version: call.query.get("versionId"),
        upload: call.query.get("uploadId"),
    };
    for (name, value) in subject.elements(code) {
        add(response.headers_mut(), name, value);
    }
    if code == "PreconditionFailed"
        && let Some(condition) = failed_condition(&call.headers, "")
    {
        add(response.headers_mut(), "Condition", &condition);
    }
}

/// The target of a request, or the source of a copy.
pub struct Subject<'a> {
    pub bucket: Option<&'a str>,
    pub key: Option<&'a str>,
    pub version: Option<&'a str>,
    pub upload: Option<&'a str>,
}

impl<'a> Subject<'a> {
    pub fn elements(&self, code: &str) -> Vec<(&'static str, &'a str)> {
        let elements = match code {
            "NoSuchKey" => vec![("Key", self.key)],
            "NoSuchVersion" => vec![("Key", self.key), ("VersionId", self.version)],
            "InvalidPart" | "InvalidPartOrder" | "NoSuchUpload" => vec![("UploadId", self.upload)],
            "BucketAlreadyExists"
            | "BucketAlreadyOwnedByYou"
            | "BucketNotEmpty"
            | "NoSuchBucket"
            | "NoSuchBucketPolicy"
            | "NoSuchCORSConfiguration"
            | "NoSuchLifecycleConfiguration"
            | "NoSuchPublicAccessBlockConfiguration"
            | "NoSuchTagSet"
            | "NoSuchWebsiteConfiguration"
            | "ObjectLockConfigurationNotFoundError"
            | "OwnershipControlsNotFoundError"
            | "ReplicationConfigurationNotFoundError"
            | "ServerSideEncryptionConfigurationNotFoundError" => vec![("BucketName", self.bucket)],
            _ => Vec::new(),
        };
        elements.into_iter().filter_map(|(name, value)| Some((name, value?))).collect()
    }
}

/// The first condition in the order of evaluation, among the headers whose names begin with `prefix`.
pub fn failed_condition(headers: &HeaderMap, prefix: &str) -> Option<String> {
    let names = ["If-Match", "If-Unmodified-Since", "If-None-Match", "If-Modified-Since"];
    names.iter().map(|name| format!("{prefix}{name}")).find(|name| header(headers, name).is_some())
}
