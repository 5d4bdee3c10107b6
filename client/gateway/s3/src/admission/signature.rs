//! The checks of a signature that s3s omits: its scope, its lifetime, and whether it covers the headers that matter.

use std::collections::HashSet;

use http::HeaderMap;
use s3s::region::Region;

use crate::error::Result;
use crate::query::{Query, header};

const PRESIGNED_MAX_S: i64 = 7 * 24 * 3600;
const CLOCK_SKEW_MAX_S: i64 = 15 * 60;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Version {
    Unsigned,
    V2,
    V4,
}

/// Returns the kind of signature that s3s must verify.
pub fn check(query: &Query, headers: &HeaderMap, now_s: i64) -> Result<Version> {
    // s3s leaves a repeated subresource out of a version 2 signature, but still routes by it.
    let mut names = HashSet::new();
    if let Some((name, _)) = query.0.iter().find(|(name, _)| !names.insert(name)) {
        return Err(refuse!(InvalidArgument, "The parameter {name:?} is repeated."));
    }
    let version = check_fields(query, headers, now_s)?;
    if version == Version::V2 && query.get("publicAccessBlock").is_some() {
        return Err(refuse!(InvalidRequest, "Signature version 2 does not cover this operation; use version 4."));
    }
    Ok(version)
}

fn check_fields(query: &Query, headers: &HeaderMap, now_s: i64) -> Result<Version> {
    let too_long = || refuse!(AuthorizationQueryParametersError, "A presigned URL may last at most seven days.");
    let number = |name: &str| query.get(name).and_then(|text| text.parse::<i64>().ok());
    match (header(headers, "authorization"), query.get("X-Amz-Signature"), query.get("Signature")) {
        (None, None, None) => Ok(Version::Unsigned),
        (Some(authorization), None, None) if authorization.starts_with("AWS ") => {
            check_date(headers, now_s).map(|()| Version::V2)
        }
        (Some(authorization), None, None) => {
            let malformed = |cause: String| refuse!(AuthorizationHeaderMalformed, "{cause}");
            let fields =
                fields(authorization).ok_or_else(|| malformed("The header is not signature version 4.".into()))?;
            check_scope(fields.0).map_err(malformed)?;
            check_coverage(fields.1, query, headers).map(|()| Version::V4)
        }
        (None, Some(_), None) => {
            if number("X-Amz-Expires").is_none_or(|lifetime_s| lifetime_s > PRESIGNED_MAX_S) {
                return Err(too_long());
            }
            check_scope(query.get("X-Amz-Credential").unwrap_or_default())
                .map_err(|cause| refuse!(AuthorizationQueryParametersError, "{cause}"))?;
            check_coverage(query.get("X-Amz-SignedHeaders").unwrap_or_default(), query, headers).map(|()| Version::V4)
        }
        // Version 2 has no scope, and covers every x-amz- header.
        (None, None, Some(_)) => match number("Expires") {
            Some(end_s) if end_s <= now_s + PRESIGNED_MAX_S + CLOCK_SKEW_MAX_S => Ok(Version::V2),
            _ => Err(too_long()),
        },
        _ => Err(refuse!(InvalidArgument, "A request must have exactly one signature.")),
    }
}

/// The credential and the signed headers of a version 4 `Authorization` header.
fn fields(authorization: &str) -> Option<(&str, &str)> {
    let fields: Vec<_> = authorization.strip_prefix("AWS4-HMAC-SHA256 ")?.split(',').map(str::trim).collect();
    let [credential, signed, _] = fields[..] else { return None };
    Some((credential.strip_prefix("Credential=")?, signed.strip_prefix("SignedHeaders=")?))
}

fn check_scope(credential: &str) -> std::result::Result<(), String> {
    match credential.split('/').collect::<Vec<_>>()[..] {
        // Any region will do, but s3s refuses other characters with an error from which s3cmd does not recover.
        [_, _, region, "s3", _] if region.is_empty() || region.parse::<Region>().is_ok() => Ok(()),
        [_, _, region, "s3", _] => {
            Err(format!("The region {region:?} may have only lower-case letters, digits and hyphens."))
        }
        _ => Err("The credential is not for the service s3.".to_owned()),
    }
}

/// Without this, the holder of a presigned upload could add `x-amz-copy-source` and read with the signer's rights.
fn check_coverage(signed: &str, query: &Query, headers: &HeaderMap) -> Result {
    let matters = |name: &&str| *name == "host" || (name.starts_with("x-amz-") && *name != "x-amz-content-sha256");
    let mut names = headers.keys().map(|name| name.as_str()).filter(matters);
    let repeats_parameter = |name: &str| query.get(name).is_some_and(|value| header(headers, name) == Some(value));
    match names.find(|name| !repeats_parameter(name) && !signed.split(';').any(|other| other == *name)) {
        Some(name) => Err(refuse!(AccessDenied, "The header {name} is not signed.")),
        None => Ok(()),
    }
}

/// Removes the headers that a version 4 signature covers only as parameters, because s3s would refuse them.
pub fn remove_repeated_parameters(query: &Query, headers: &mut HeaderMap) {
    let in_header = header(headers, "authorization").and_then(fields).map(|(_, signed)| signed);
    let signed = in_header.or(query.get("X-Amz-SignedHeaders")).unwrap_or_default().to_owned();
    for name in query.0.iter().map(|(name, _)| name.to_ascii_lowercase()) {
        if name.starts_with("x-amz-") && !signed.split(';').any(|other| other == name) {
            headers.remove(name);
        }
    }
}

/// A version 2 signature in a header would otherwise be valid for ever.
fn check_date(headers: &HeaderMap, now_s: i64) -> Result {
    let date = header(headers, "x-amz-date").or(header(headers, "date"));
    match date.and_then(|date| jiff::fmt::rfc2822::parse(date).ok()) {
        Some(date) if (date.timestamp().as_second() - now_s).abs() <= CLOCK_SKEW_MAX_S => Ok(()),
        Some(_) => Err(refuse!(RequestTimeTooSkewed, "The request's date is more than 15 minutes from the gateway's.")),
        None => Err(refuse!(AccessDenied, "The request has no valid date.")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::query::headers;

    fn code(uri: &str, pairs: &[(&str, &str)]) -> String {
        let checked = check(&Query::of(&uri.parse().unwrap()), &headers(pairs), 0);
        checked.err().map(|error| error.code().to_owned()).unwrap_or_default()
    }

    #[test]
    fn a_presigned_url_is_limited_to_what_was_signed() {
        let url = "/?X-Amz-Signature=s&X-Amz-Expires=604800&X-Amz-SignedHeaders=host%3Bx-amz-meta-a\
                   &X-Amz-Credential=k%2Fd%2Fhere%2Fs3%2Faws4_request";
        assert_eq!(code(url, &[("host", "h"), ("x-amz-meta-a", "1"), ("x-amz-content-sha256", "x")]), "");
        assert_eq!(code(url, &[("x-amz-copy-source", "b/k")]), "AccessDenied");
        assert_eq!(code(url, &[("authorization", "AWS k:s")]), "InvalidArgument");
        for (from, to) in [("604800", "604801"), ("here", "US"), ("s3", "sts")] {
            assert_eq!(code(&url.replace(from, to), &[]), "AuthorizationQueryParametersError");
        }
    }

    #[test]
    fn a_signature_in_a_header_needs_a_valid_region_and_a_recent_date() {
        let v4 = "AWS4-HMAC-SHA256 Credential=k/d/here/s3/aws4_request, SignedHeaders=host, Signature=s";
        assert_eq!(code("/", &[("authorization", v4), ("host", "h")]), "");
        assert_eq!(code("/", &[("authorization", v4), ("x-amz-acl", "private")]), "AccessDenied");
        assert_eq!(code("/", &[("authorization", &v4.replace("here", "US"))]), "AuthorizationHeaderMalformed");
        let v2 = |date| code("/", &[("authorization", "AWS k:s"), ("date", date)]);
        assert_eq!(v2("Thu, 01 Jan 1970 00:15:00 GMT"), "");
        assert_eq!(v2("Thu, 01 Jan 1970 00:15:01 +0000"), "RequestTimeTooSkewed");
    }
}
