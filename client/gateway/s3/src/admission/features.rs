//! The operations, headers and parameters that the gateway supports. It refuses all others, so that a feature of S3 is
//! never silently ignored.

use http::{HeaderMap, Method};

use crate::checksum::Algorithm;
use crate::error::Result;
use crate::query::Query;

/// Header names. `NAME=VALUE` allows only that value, and a name that ends in `-` is a prefix.
type Allowed = &'static [&'static str];

const ALWAYS: Allowed = &[
    "x-amz-api-version",
    "x-amz-checksum-algorithm",
    "x-amz-checksum-mode",
    "x-amz-content-sha256",
    "x-amz-date",
    "x-amz-optional-object-attributes",
    "x-amz-request-payer",
    "x-amz-sdk-checksum-algorithm",
    "x-amz-te",
    "x-amz-user-agent",
];
/// As on a bucket whose ACLs are disabled, these two grant nothing.
const ACL: Allowed = &["x-amz-acl=private", "x-amz-acl=bucket-owner-full-control", "x-amz-acl="];
const BUCKET: Allowed = &["x-amz-bucket-object-lock-enabled=false", "x-amz-object-ownership=BucketOwnerEnforced"];
const OBJECT: Allowed = &["x-amz-meta-", "x-amz-storage-class=STANDARD", "x-amz-tagging=", "x-amz-checksum-type"];
const BODY: Allowed = &["x-amz-decoded-content-length", "x-amz-trailer"];
const WRITE: Allowed = &["if-match", "if-none-match"];
const READ: Allowed = &["if-match", "if-none-match", "if-modified-since", "if-unmodified-since", "if-range"];
const SOURCE: Allowed = &["x-amz-copy-source", "x-amz-copy-source-if-"];
const DELETE: Allowed = &["if-match", "x-amz-if-match-size", "x-amz-if-match-last-modified-time"];

pub const OPERATIONS: [(&str, &[Allowed]); 23] = [
    ("AbortMultipartUpload", &[]),
    ("CompleteMultipartUpload", &[WRITE, &["x-amz-checksum-type", "x-amz-mp-object-size"]]),
    ("CopyObject", &[ACL, OBJECT, WRITE, SOURCE, &["x-amz-metadata-directive", "x-amz-tagging-directive"]]),
    ("CreateBucket", &[ACL, BUCKET]),
    ("CreateMultipartUpload", &[ACL, OBJECT]),
    ("DeleteBucket", &[]),
    ("DeleteObject", &[DELETE]),
    ("DeleteObjects", &[]),
    ("GetBucketLocation", &[]),
    ("GetBucketVersioning", &[]),
    ("GetObject", &[READ]),
    ("GetObjectTagging", &[]),
    ("HeadBucket", &[]),
    ("HeadObject", &[READ]),
    ("ListBuckets", &[]),
    ("ListMultipartUploads", &[]),
    ("ListObjectVersions", &[]),
    ("ListObjects", &[]),
    ("ListObjectsV2", &[]),
    ("ListParts", &[]),
    ("PutObject", &[ACL, OBJECT, WRITE, BODY]),
    ("UploadPart", &[BODY]),
    ("UploadPartCopy", &[SOURCE, &["x-amz-copy-source-range"]]),
];

/// Parameters that belong to a signature, or that may be empty or change something. In lower case.
const PARAMETERS: &str = "awsaccesskeyid expires signature content-md5 content-type x-id \
    x-amz-algorithm x-amz-credential x-amz-date x-amz-expires x-amz-signature x-amz-signedheaders \
    x-amz-checksum-mode x-amz-content-sha256 x-amz-user-agent \
    continuation-token delete delimiter encoding-type key-marker location marker partnumber prefix start-after tagging \
    upload-id-marker uploadid uploads version-id-marker versionid versioning versions";

pub fn check(operation: &str, method: &Method, query: &Query, headers: &HeaderMap) -> Result {
    let Some((_, groups)) = OPERATIONS.iter().find(|(name, _)| *name == operation) else {
        return Err(refuse!(NotImplemented, "The operation {operation} is not supported."));
    };
    let is_read = method == Method::GET || method == Method::HEAD;
    for (name, value) in headers {
        let name = name.as_str();
        let is_feature = name.starts_with("x-amz-") || name.starts_with("if-") || name == "content-range";
        if !is_feature && name != "content-md5" {
            continue;
        }
        let Some(value) =
            std::str::from_utf8(value.as_bytes()).ok().filter(|_| headers.get_all(name).iter().count() == 1)
        else {
            return Err(refuse!(InvalidArgument, "The header {name} is repeated or is not UTF-8."));
        };
        let mut allowed = groups.iter().copied().flatten().chain(ALWAYS);
        if is_feature && Algorithm::of_header(name).is_none() && !allowed.any(|rule| allows(rule, name, value)) {
            return Err(refuse!(NotImplemented, "{operation} does not support this {name} header."));
        }
    }
    for (name, value) in &query.0 {
        let lower = name.to_ascii_lowercase();
        // s3s routes an unknown subresource, such as `?renameObject`, as if it were absent. Other unknown parameters of
        // a read are harmless: clients add them to defeat caches.
        let matters = !is_read || value.is_empty() || lower.starts_with("x-amz-");
        // A version 2 URL repeats the headers that it signs.
        let repeats_header = headers.get(&lower).is_some_and(|header| header == value);
        if matters && !repeats_header && !PARAMETERS.split(' ').any(|known| known == lower) {
            return Err(refuse!(NotImplemented, "The parameter {name:?} is not supported."));
        }
    }
    check_version(query.get("versionId"))
}

/// A bucket without versioning has one version of each object, called `null`.
pub fn check_version(id: Option<&str>) -> Result {
    match id {
        None | Some("null") => Ok(()),
        Some(_) => Err(refuse!(NotImplemented, "Versioning is not supported.")),
    }
}

fn allows(rule: &str, name: &str, value: &str) -> bool {
    match rule.split_once('=') {
        Some((only_name, only_value)) => name == only_name && value.eq_ignore_ascii_case(only_value),
        None => name == rule || (rule.ends_with('-') && name.starts_with(rule)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::query::headers;

    fn is_supported(operation: &str, method: Method, uri: &str, pairs: &[(&str, &str)]) -> bool {
        check(operation, &method, &Query::of(&uri.parse().unwrap()), &headers(pairs)).is_ok()
    }

    #[test]
    fn a_feature_is_supported_or_refused() {
        let put = |uri, pairs: &[(&str, &str)]| is_supported("PutObject", Method::PUT, uri, pairs);
        assert!(put("/?x-id=PutObject", &[("x-amz-meta-a", "b"), ("x-amz-acl", "private"), ("if-match", "e")]));
        for pair in [
            ("x-amz-acl", "public-read"),
            ("x-amz-server-side-encryption", "AES256"),
            ("x-amz-write-offset-bytes", "1"),
            ("x-amz-checksum-xxhash64", "x"),
            ("if-unmodified-since", "x"),
            ("content-range", "bytes 1-2/3"),
        ] {
            assert!(!put("/", &[pair]), "{pair:?}");
        }
        assert!(!put("/?renameObject", &[]) && !put("/?x-amz-meta-a=b", &[]) && !put("/?versionId=1", &[]));
        assert!(is_supported("GetObject", Method::GET, "/?cache=1&versionId=null", &[]));
        assert!(!is_supported("ListObjects", Method::GET, "/?metadataConfiguration", &[]));
        assert!(!is_supported("PutBucketPolicy", Method::PUT, "/", &[]));
    }
}
