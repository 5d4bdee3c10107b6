//! What the error responses of S3 servers mean for a backup.

use std::fmt;

use http::StatusCode;

/// S3 sends some of these with the status 400 or 409, although a repeated request can succeed.
const TEMPORARY_CODES: [&str; 15] = [
    "BadDigest",
    "BandwidthLimitExceeded",
    "ConditionalRequestConflict",
    "IncompleteBody",
    "InternalError",
    "OperationAborted",
    "PriorRequestNotComplete",
    "RequestLimitExceeded",
    "RequestThrottled",
    "RequestTimeout",
    "RequestTimeoutException",
    "ServiceUnavailable",
    "SlowDown",
    "Throttling",
    "ThrottlingException",
];

/// S3 has no code for a full bucket, so servers use their own words. These are in lower case, without other characters.
const FULL_WORDS: [&str; 5] = ["quota", "capexceeded", "storagefull", "storagelimit", "insufficientstorage"];
/// The start of a response, which has its code and its message.
const EXAMINED_BYTES: usize = 4096;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Cause {
    Temporary,
    Full,
    /// The server does not accept such a request.
    Invalid,
}

#[derive(Debug)]
pub struct Refusal {
    pub cause: Cause,
    text: String,
}

impl Refusal {
    /// `None` for a success, and for the errors that `object_store` interprets correctly.
    pub fn of(is_upload: bool, status: StatusCode, body: &[u8]) -> Option<Refusal> {
        if status.as_u16() < 400 {
            return None;
        }
        let body = String::from_utf8_lossy(&body[..body.len().min(EXAMINED_BYTES)]);
        let element = |tag| body.split_once(tag).and_then(|(_, rest)| rest.split('<').next()).map(str::trim);
        let (code, message) = (element("<Code>").unwrap_or_default(), element("<Message>"));
        let words = [code, message.unwrap_or_default()].concat().to_lowercase().replace([' ', '_'], "");
        let cause = match status.as_u16() {
            _ if TEMPORARY_CODES.contains(&code) => Cause::Temporary,
            507 if is_upload => Cause::Full,
            501 | 505 | 507 => Cause::Invalid,
            408 | 429 | 500.. => Cause::Temporary,
            _ if is_upload && FULL_WORDS.iter().any(|word| words.contains(word)) => Cause::Full,
            400 => Cause::Invalid,
            _ => return None,
        };
        let detail = message.map_or_else(|| body.to_string(), |message| format!("{code}: {message}"));
        Some(Refusal { cause, text: format!("the server answered {status}: {detail}") })
    }
}

impl fmt::Display for Refusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

impl std::error::Error for Refusal {}
