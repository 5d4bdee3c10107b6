//! Preconditions of reads and writes, in the order of RFC 9110.
//!
//! The leader checks the precondition of a write again when it publishes the new file.

use dfs_client::Condition;
use http::HeaderMap;
use jiff::fmt::rfc2822::DateTimeParser;
use s3s::dto::Timestamp;

use crate::error::{Error, Result};
use crate::query::header;
use crate::record::{Object, timestamp};

#[derive(PartialEq, Eq, Debug)]
pub enum Verdict {
    Proceed,
    NotModified,
    Failed,
}

pub fn failed() -> Error {
    refuse!(PreconditionFailed, "A precondition of the request does not hold.")
}

pub fn conflict() -> Error {
    refuse!(ConditionalRequestConflict, "Another client changed the object during the request.")
}

/// Whether a list of entity tags, or `*`, names `etag`. Clients also send tags without quotes.
pub fn names(list: &str, etag: &str) -> bool {
    list.split(',').map(str::trim).any(|tag| tag == "*" || tag.trim_matches('"') == etag)
}

/// Evaluates the four `if-` headers whose names begin with `prefix`, in the order of RFC 9110.
pub fn of_read(headers: &HeaderMap, prefix: &str, etag: &str, modified: &Timestamp) -> Verdict {
    let text = |name: &str| header(headers, &format!("{prefix}{name}"));
    let date = |name: &str| parse_date(text(name)?);
    let holds = match text("if-match") {
        Some(list) => names(list, etag),
        None => date("if-unmodified-since").is_none_or(|since| *modified <= since),
    };
    let is_unchanged = match text("if-none-match") {
        Some(list) => names(&list.replace("W/", ""), etag),
        None => date("if-modified-since").is_some_and(|since| *modified <= since),
    };
    match (holds, is_unchanged) {
        (false, _) => Verdict::Failed,
        (true, true) => Verdict::NotModified,
        (true, false) => Verdict::Proceed,
    }
}

/// Also accepts a day with one digit and a numeric zone. RFC 9110 says to ignore a condition with an invalid date.
fn parse_date(text: &str) -> Option<Timestamp> {
    let time = DateTimeParser::new().relaxed_weekday(true).parse_timestamp(text).ok()?;
    Some(timestamp(dfs_client::Timestamp { secs: time.as_second(), nanos: 0 }))
}

/// Checks a write against the object as it is now. The leader checks the result again when it publishes the new file.
pub fn of_write(headers: &HeaderMap, current: Option<&Object>) -> Result<Condition> {
    match (header(headers, "if-match"), header(headers, "if-none-match"), current) {
        (None, None, _) => Ok(Condition::Any),
        (None, Some("*"), None) => Ok(Condition::Absent),
        (None, Some("*"), Some(_)) => Err(failed()),
        (_, Some(_), _) => Err(refuse!(NotImplemented, "On a write, If-None-Match must be `*` and stand alone.")),
        (Some(_), None, None) => Err(Error::no_such_key()),
        (Some(list), None, Some(Object { attr, record })) if names(list, &record.etag) => {
            Ok(Condition::Is { inode: attr.inode, version: attr.version })
        }
        (Some(_), None, Some(_)) => Err(failed()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::query::headers;

    #[test]
    fn tags_take_precedence_over_dates() {
        let (before, then) = ("Wed, 31 Dec 2025 23:59:59 GMT", "Thu, 01 Jan 2026 00:00:00 GMT");
        let modified = parse_date(then).unwrap();
        let verdict = |pairs: &[(&str, &str)]| of_read(&headers(pairs), "", "e", &modified);
        assert_eq!(verdict(&[("if-match", "\"x\", \"e\""), ("if-unmodified-since", before)]), Verdict::Proceed);
        assert_eq!(verdict(&[("if-match", "W/\"e\"")]), Verdict::Failed);
        assert_eq!(verdict(&[("if-unmodified-since", before)]), Verdict::Failed);
        assert_eq!(verdict(&[("if-none-match", "W/\"e\""), ("if-modified-since", before)]), Verdict::NotModified);
        assert_eq!(verdict(&[("if-none-match", "x"), ("if-modified-since", then)]), Verdict::Proceed);
        assert_eq!(verdict(&[("if-modified-since", then)]), Verdict::NotModified);
    }
}
