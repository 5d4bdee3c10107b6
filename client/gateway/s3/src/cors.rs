//! Which web pages of other origins may use a bucket.

use http::{HeaderMap, HeaderName, Method};
use s3s::dto::CORSRule;

use crate::error::Result;
use crate::query::{header, set};

/// S3's limit.
const RULES_MAX: usize = 100;
const METHODS: [&str; 5] = ["DELETE", "GET", "HEAD", "POST", "PUT"];

pub fn validate(rules: &[CORSRule]) -> Result {
    if !(1..=RULES_MAX).contains(&rules.len()) {
        return Err(refuse!(MalformedXML, "A CORS configuration must have from 1 to {RULES_MAX} rules."));
    }
    for rule in rules {
        if let Some(method) = rule.allowed_methods.iter().find(|method| !METHODS.contains(&method.as_str())) {
            return Err(refuse!(InvalidRequest, "A CORS rule cannot allow the method {method:?}."));
        }
        let mut patterns = rule.allowed_origins.iter().chain(rule.allowed_headers.iter().flatten());
        if let Some(pattern) = patterns.find(|pattern| pattern.matches('*').count() > 1) {
            return Err(refuse!(InvalidRequest, "{pattern:?} has more than one wildcard."));
        }
        if let Some(name) = rule.expose_headers.iter().flatten().find(|name| HeaderName::try_from(*name).is_err()) {
            return Err(refuse!(InvalidRequest, "{name:?} is not the name of a header."));
        }
    }
    Ok(())
}

/// The headers of the answer to an `OPTIONS` request.
pub fn preflight(rules: &[CORSRule], request: &HeaderMap) -> Result<HeaderMap> {
    let Some((origin, method)) = header(request, "origin").zip(header(request, "access-control-request-method")) else {
        return Err(refuse!(InvalidRequest, "OPTIONS needs the headers Origin and Access-Control-Request-Method."));
    };
    allow(rules, origin, method, header(request, "access-control-request-headers").unwrap_or_default())
        .ok_or_else(|| refuse!(AccessDenied, "No CORS rule of the bucket allows this origin, method and headers."))
}

/// The headers to add to the answer to any other request, including an error.
pub fn response_headers(rules: &[CORSRule], method: &Method, request: &HeaderMap) -> HeaderMap {
    let method = header(request, "access-control-request-method").unwrap_or(method.as_str());
    let mut headers = header(request, "origin").and_then(|origin| allow(rules, origin, method, "")).unwrap_or_default();
    // Even without an origin, or a browser would reuse this answer for a request that has one.
    set(&mut headers, "vary", "Origin");
    headers
}

fn allow(rules: &[CORSRule], origin: &str, method: &str, names: &str) -> Option<HeaderMap> {
    let rule = rules.iter().find(|rule| {
        let allows_header = |name: &str| rule.allowed_headers.iter().flatten().any(|pattern| matches(pattern, name));
        rule.allowed_methods.iter().any(|allowed| allowed == method)
            && rule.allowed_origins.iter().any(|pattern| matches(pattern, origin))
            && names.split(',').map(str::trim).filter(|name| !name.is_empty()).all(allows_header)
    })?;
    let is_for_all = rule.allowed_origins.iter().any(|pattern| pattern == "*");
    let mut headers = HeaderMap::new();
    for (name, value) in [
        ("access-control-allow-origin", if is_for_all { "*" } else { origin }),
        ("access-control-allow-credentials", if is_for_all { "" } else { "true" }),
        ("access-control-allow-methods", rule.allowed_methods.join(", ").as_str()),
        ("access-control-allow-headers", names),
        ("access-control-expose-headers", rule.expose_headers.as_deref().unwrap_or_default().join(", ").as_str()),
        (
            "access-control-max-age",
            rule.max_age_seconds.map(|seconds| seconds.to_string()).unwrap_or_default().as_str(),
        ),
        ("vary", "Origin, Access-Control-Request-Headers, Access-Control-Request-Method"),
    ] {
        if !value.is_empty() {
            set(&mut headers, name, value);
        }
    }
    Some(headers)
}

/// A pattern has at most one `*`, and ignores case.
fn matches(pattern: &str, text: &str) -> bool {
    let Some((start, end)) = pattern.split_once('*') else { return pattern.eq_ignore_ascii_case(text) };
    let text = text.as_bytes();
    text.len() >= start.len() + end.len()
        && text[..start.len()].eq_ignore_ascii_case(start.as_bytes())
        && text[text.len() - end.len()..].eq_ignore_ascii_case(end.as_bytes())
}
