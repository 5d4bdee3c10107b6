//! The protection that requests ask for, in S3's headers and documents.

use std::time::{Duration, SystemTime};

use dfs_client::Timestamp;
use dfs_client::api::history::protection::{RetentionEnd, RetentionMode};
use http::{HeaderMap, StatusCode};
use s3s::dto::{self, TimestampFormat};
use serde::{Deserialize, Serialize};

use crate::error::{Error, Result};
use crate::query::{header, set};
use crate::record::format_time;

pub const DAY_S: u64 = 86_400;

const MODE: &str = "x-amz-object-lock-mode";
const UNTIL: &str = "x-amz-object-lock-retain-until-date";
const LEGAL_HOLD: &str = "x-amz-object-lock-legal-hold";
pub const HEADERS: [&str; 3] = [MODE, UNTIL, LEGAL_HOLD];

/// The protection of a new version.
#[derive(Clone, Copy, Default, Serialize, Deserialize)]
pub struct Terms {
    pub lock: Option<(RetentionMode, RetentionEnd)>,
    pub has_legal_hold: bool,
}

/// The protection that a version has.
#[derive(Clone, Copy)]
pub struct State {
    pub retention: Option<(RetentionMode, Timestamp)>,
    pub has_legal_hold: bool,
    /// Includes other holds, which an administrator can add.
    pub has_any_hold: bool,
    pub had_legal_hold: bool,
}

/// It has either days or years.
#[derive(Clone, Copy, Serialize, Deserialize)]
pub struct DefaultRetention {
    mode: RetentionMode,
    days: Option<i32>,
    years: Option<i32>,
}

impl Terms {
    pub fn of_headers(headers: &HeaderMap) -> Result<Terms> {
        let [mode, until, hold] = HEADERS.map(|name| header(headers, name).filter(|it| !it.is_empty()));
        let lock = mode.and_then(parse_mode).zip(until.and_then(parse_time).map(RetentionEnd::At));
        if lock.is_none() && mode.or(until).is_some() {
            return Err(refuse!(
                InvalidArgument,
                "A lock needs GOVERNANCE or COMPLIANCE in {MODE}, and a time in {UNTIL}."
            ));
        }
        let invalid = || refuse!(InvalidArgument, "{LEGAL_HOLD} must be ON or OFF.");
        let has_legal_hold = parse_status(&hold.unwrap_or("OFF").to_ascii_uppercase()).ok_or_else(invalid)?;
        Ok(Terms { lock, has_legal_hold })
    }

    pub fn is_empty(&self) -> bool {
        self.lock.is_none() && !self.has_legal_hold
    }
}

impl State {
    /// Whether it forbids the version's deletion.
    pub fn keeps(self, bypass: bool) -> bool {
        self.has_any_hold || self.retention.is_some_and(|(mode, _)| !bypass || mode == RetentionMode::Compliance)
    }

    pub fn add_to(self, headers: &mut HeaderMap) {
        if let Some((mode, until)) = self.retention {
            set(headers, MODE, mode_name(mode));
            set(headers, UNTIL, format_time(&date(until), TimestampFormat::DateTime).unwrap_or_default());
        }
        if self.has_legal_hold || self.had_legal_hold {
            set(headers, LEGAL_HOLD, if self.has_legal_hold { "ON" } else { "OFF" });
        }
    }
}

impl DefaultRetention {
    pub fn of_rule(rule: dto::ObjectLockRule) -> Result<DefaultRetention> {
        let dto::DefaultRetention { days, mode, years } = rule.default_retention.unwrap_or_default();
        match (mode.and_then(|mode| parse_mode(mode.as_str())), days.xor(years)) {
            (Some(mode), Some(1..)) => Ok(DefaultRetention { mode, days, years }),
            (Some(_), Some(_)) => {
                Err(Error::custom(StatusCode::BAD_REQUEST, "InvalidRetentionPeriod", "The period must be positive."))
            }
            _ => Err(refuse!(MalformedXML, "A rule has the mode GOVERNANCE or COMPLIANCE, and either days or years.")),
        }
    }

    pub fn to_rule(self) -> dto::ObjectLockRule {
        let (mode, days, years) = (Some(mode_name(self.mode).into()), self.days, self.years);
        dto::ObjectLockRule { default_retention: Some(dto::DefaultRetention { days, mode, years }) }
    }

    /// A period in years includes the largest possible number of leap days.
    pub fn lock(self) -> (RetentionMode, RetentionEnd) {
        let [days, years] = [self.days, self.years].map(|count| u64::from(count.unwrap_or(0).unsigned_abs()));
        (self.mode, RetentionEnd::AfterSeconds((days + years * 365 + years.div_ceil(4)) * DAY_S))
    }
}

pub fn mode_name(mode: RetentionMode) -> String {
    mode.name().to_ascii_uppercase()
}

pub fn parse_mode(text: &str) -> Option<RetentionMode> {
    [RetentionMode::Governance, RetentionMode::Compliance].into_iter().find(|mode| mode_name(*mode) == text)
}

pub fn parse_status(text: &str) -> Option<bool> {
    ["ON", "OFF"].contains(&text).then_some(text == "ON")
}

/// In milliseconds, which is how responses show it.
fn parse_time(text: &str) -> Option<Timestamp> {
    let at = text.parse::<jiff::Timestamp>().ok()?;
    Some(Timestamp { secs: at.as_second(), nanos: at.subsec_millisecond().unsigned_abs() * 1_000_000 })
}

/// The other formats of s3s drop a date's offset from UTC.
pub fn time(date: &dto::Timestamp) -> Option<Timestamp> {
    let seconds: f64 = format_time(date, TimestampFormat::EpochSeconds).ok()?.parse().ok()?;
    let ms = (seconds * 1e6).round() as i64 / 1000;
    Some(Timestamp { secs: ms.div_euclid(1000), nanos: ms.rem_euclid(1000) as u32 * 1_000_000 })
}

pub fn date(time: Timestamp) -> dto::Timestamp {
    let secs = time.secs.clamp(0, jiff::Timestamp::MAX.as_second());
    (SystemTime::UNIX_EPOCH + Duration::new(secs as u64, time.nanos)).into()
}
