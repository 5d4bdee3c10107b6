//! Prepares the head of a request for s3s, whose parsers are stricter than S3's.

use http::{HeaderMap, HeaderName, HeaderValue, Uri};
use s3s::dto::Range;

use crate::checksum::{Algorithm, Digester};
use crate::error::Result;
use crate::query::{self, Query, header};
use crate::record::STORED_HEADERS;

/// The limit for the URI and the headers together. S3 allows 8 KiB of headers, and an encoded key takes up to 3 KiB.
const HEAD_BYTES_MAX: usize = 16 << 10;

/// The parameters of a presigned URL that are not headers, in lower case.
const SIGNATURE_PARAMETERS: [&str; 7] = [
    "x-amz-algorithm",
    "x-amz-content-sha256",
    "x-amz-credential",
    "x-amz-date",
    "x-amz-expires",
    "x-amz-signature",
    "x-amz-signedheaders",
];

pub fn check_size(uri: &Uri, headers: &HeaderMap) -> Result {
    let headers_len: usize = headers.iter().map(|(name, value)| name.as_str().len() + value.len()).sum();
    if headers_len + uri.path_and_query().map_or(0, |path| path.as_str().len()) > HEAD_BYTES_MAX {
        return Err(refuse!(RequestHeaderSectionTooLarge, "The URI and the headers are larger than 16 KiB."));
    }
    Ok(())
}

/// Adds the `x-amz-` headers that a presigned URL carries as parameters.
pub fn add_from_query(headers: &mut HeaderMap, query: &Query) -> Result {
    // The JavaScript SDK presigns an upload with the checksum of an empty body, because it has not seen the real one.
    let is_placeholder = |(name, value): &(String, String)| {
        let of_nothing =
            Algorithm::of_header(name).and_then(|algorithm| Digester::new(Some(algorithm)).finish().checksum);
        of_nothing.is_some_and(|checksum| checksum.value == *value)
    };
    let has_placeholder = query.get("X-Amz-Signature").is_some() && query.0.iter().any(is_placeholder);
    for pair @ (name, value) in &query.0 {
        let name = name.to_ascii_lowercase();
        let is_skipped = has_placeholder && (is_placeholder(pair) || name == "x-amz-sdk-checksum-algorithm");
        if !name.starts_with("x-amz-") || SIGNATURE_PARAMETERS.contains(&name.as_str()) || is_skipped {
            continue;
        }
        let (name, value) = parse_header(&name, value)?;
        if headers.get_all(&name).iter().any(|other| other != value) {
            return Err(refuse!(InvalidArgument, "The header {name} differs from the parameter of that name."));
        }
        headers.insert(name, value);
    }
    Ok(())
}

pub fn parse_header(name: &str, value: &str) -> Result<(HeaderName, HeaderValue)> {
    let parsed = HeaderName::try_from(name).ok().zip(HeaderValue::from_bytes(value.as_bytes()).ok());
    parsed.ok_or_else(|| refuse!(InvalidArgument, "{name:?} has a character that a header cannot have."))
}

/// The headers without the signature, and without those that the operations read for themselves.
pub fn headers_for_s3s(headers: &HeaderMap) -> HeaderMap {
    let is_withheld = |name: &str| match name {
        "authorization" => true,
        // S3 sends the whole object if it cannot parse the range, or if there are several.
        "range" => header(headers, name).is_none_or(|range| Range::parse(range).is_err()),
        _ => {
            STORED_HEADERS.contains(&name)
                || ["if-", "x-amz-copy-source-if-", "x-amz-meta-"].iter().any(|prefix| name.starts_with(prefix))
        }
    };
    headers
        .iter()
        .filter(|(name, _)| !is_withheld(name.as_str()))
        .map(|(name, value)| (name.clone(), value.clone()))
        .collect()
}

/// Filters the parameters as `headers_for_s3s` filters the headers, and uses the path in path style.
pub fn uri_for_s3s(path: &str, uri: &Uri) -> Result<Uri> {
    let is_kept = |pair: &&str| {
        let name = query::decode(pair.split('=').next().unwrap_or_default());
        !["Signature", "X-Amz-Signature", "response-expires"].contains(&name.as_str())
    };
    query::uri(path, &uri.query().unwrap_or_default().split('&').filter(is_kept).collect::<Vec<_>>().join("&"))
}
