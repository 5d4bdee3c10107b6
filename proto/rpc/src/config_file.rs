//! Reads the TOML configuration files as people write and save them.
//!
//! A key that ends in `_bytes`, `_ms` or `_s` takes a plain integer in that unit, or a value with a unit of its own:
//! `reserve_bytes = "1.5G"`, `scrub_period_s = "7 days"`.

use std::ops::Range;
use std::time::Duration;

use serde::de::{DeserializeOwned, IgnoredAny};
use toml::Spanned;
use toml::de::{DeTable, DeValue, Deserializer};

use crate::quantity;
use crate::text_file::line_at;
pub use crate::text_file::read;

/// Parses the text of a configuration file. An error names the line and the cause, and then quotes the line.
pub fn parse<T: DeserializeOwned>(text: &str) -> Result<T, String> {
    Ok(parse_split::<T, IgnoredAny>(text, |_| false)?.0)
}

/// As [`parse`], for a file whose top-level keys fill two structs. `is_second` picks the keys of the second.
pub fn parse_split<T: DeserializeOwned, U: DeserializeOwned>(
    text: &str,
    is_second: fn(&str) -> bool,
) -> Result<(T, U), String> {
    let mut plain = quote_units(text);
    let document = DeTable::parse(&plain).map_err(|error| syntax_error(text, &plain, &error))?;
    let mut numbers = Vec::new();
    convert_units(document.get_ref(), &mut numbers).map_err(|(span, cause)| at(text, &plain, Some(span), &cause))?;
    drop(document);
    numbers.sort_by_key(|(span, _)| std::cmp::Reverse(span.start));
    for (span, number) in numbers {
        plain.replace_range(span, &number.to_string());
    }
    let explain = |error: toml::de::Error| {
        let cause = misplaced::<T, U>(error.message()).unwrap_or_else(|| in_plain_words(error.message()));
        // The span of a key that is missing at the top level is empty.
        at(text, &plain, error.span().filter(|span| !span.is_empty()), &cause)
    };
    let document = DeTable::parse(&plain).map_err(explain)?.into_inner();
    let (second, first): (DeTable, DeTable) = document.into_iter().partition(|(key, _)| is_second(key.get_ref()));
    let keys = |table| Deserializer::from(Spanned::new(0..0, table));
    Ok((T::deserialize(keys(first)).map_err(explain)?, U::deserialize(keys(second)).map_err(explain)?))
}

/// Puts quotes around a value such as `10G`, which TOML does not allow bare. No line moves.
pub fn quote_units(text: &str) -> String {
    let quote = |line: &str| {
        let (key, rest) = line.split_once('=')?;
        let value = rest.split('#').next()?.trim();
        let is_bare = Unit::of(key.trim()).is_some()
            && value.starts_with(|c: char| c.is_ascii_digit())
            && !value.contains(['"', '}', '=', '\\'])
            && DeValue::parse(value).is_err();
        is_bare.then(|| format!("{key}={}", rest.replacen(value, &format!("\"{value}\""), 1)))
    };
    text.split_inclusive('\n').map(|line| quote(line).unwrap_or_else(|| line.to_owned())).collect()
}

#[derive(Clone, Copy)]
enum Unit {
    Bytes,
    Time(Duration),
}

impl Unit {
    fn of(key: &str) -> Option<Unit> {
        match key.rsplit_once('_')?.1 {
            "bytes" => Some(Unit::Bytes),
            "ms" => Some(Unit::Time(Duration::from_millis(1))),
            "s" => Some(Unit::Time(Duration::from_secs(1))),
            _ => None,
        }
    }

    fn parse(self, text: &str) -> Result<i64, String> {
        let number = match (self, text.trim().parse::<u128>()) {
            (_, Ok(number)) => number,
            (Unit::Bytes, _) => quantity::parse_size(text)?.into(),
            (Unit::Time(_), _) if quantity::reads_m_as_months(text) => {
                return Err(format!("`{text}` is ambiguous: {}", quantity::CAPITAL_M));
            }
            (Unit::Time(step), _) => {
                let nanos = quantity::parse_duration(text)?.as_nanos();
                if !nanos.is_multiple_of(step.as_nanos()) {
                    return Err(format!("`{text}` is not a multiple of {step:?}"));
                }
                nanos / step.as_nanos()
            }
        };
        number.try_into().map_err(|_| format!("`{text}` is too large"))
    }
}

/// Collects the place and the integer value of every string that is a size or a duration.
fn convert_units(table: &DeTable<'_>, numbers: &mut Vec<(Range<usize>, i64)>) -> Result<(), (Range<usize>, String)> {
    for (key, value) in table {
        match (value.get_ref(), Unit::of(key.get_ref())) {
            (DeValue::Table(inner), _) => convert_units(inner, numbers)?,
            (DeValue::String(text), Some(unit)) => {
                numbers.push((value.span(), unit.parse(text).map_err(|cause| (value.span(), cause))?));
            }
            _ => {}
        }
    }
    Ok(())
}

/// The keys that are valid below `header`. They are taken from the error for an unknown key, which lists them.
fn keys_below<T: DeserializeOwned>(header: &str) -> Vec<String> {
    let error = toml::from_str::<T>(&format!("{header}\nprobe = 0")).err();
    let known = error.as_ref().and_then(|error| error.message().strip_prefix("unknown field `probe`"));
    known.unwrap_or_default().split('`').skip(1).step_by(2).map(str::to_owned).collect()
}

/// Explains an unknown key that would be valid elsewhere in the file.
fn misplaced<T: DeserializeOwned, U: DeserializeOwned>(message: &str) -> Option<String> {
    let key = message.strip_prefix("unknown field `")?.split('`').next()?.to_owned();
    let top = keys_below::<T>("");
    if top.contains(&key) || keys_below::<U>("").contains(&key) {
        return Some(format!("`{key}` is a top-level key: move it above the first [section] of the file"));
    }
    let mut headers = top.iter().flat_map(|table| [format!("[{table}]"), format!("[[{table}]]")]);
    let header = headers.find(|header| keys_below::<T>(header).contains(&key))?;
    Some(format!("`{key}` belongs in a {header} section: move it there"))
}

/// A message of serde without the names of Rust types.
fn in_plain_words(message: &str) -> String {
    let Some((found, _)) = message.rsplit_once(", expected u").filter(|(_, bits)| bits.len() <= 4) else {
        return message.replacen(" field `", " key `", 1);
    };
    let how = if found.starts_with("invalid type: string") { " without quotes" } else { " within the key's range" };
    format!("{found}, expected a whole number{how}")
}

fn syntax_error(text: &str, plain: &str, error: &toml::de::Error) -> String {
    let line = error.span().and_then(|span| text.lines().nth(line_at(plain.as_bytes(), span.start) - 1));
    let cause = match line.unwrap_or_default() {
        line if line.contains(['“', '”', '„', '‘', '’']) => {
            "typographic quotes are not valid; use straight quotes (\")"
        }
        line if line.contains(['\u{a0}', '\u{202f}', '\u{200b}', '\u{feff}']) => {
            "the line contains a no-break or zero-width space; use plain spaces"
        }
        _ => error.message(),
    };
    at(text, plain, error.span(), cause)
}

/// `span` is a place in `plain`, which has the same lines as `text`.
fn at(text: &str, plain: &str, span: Option<Range<usize>>, cause: &str) -> String {
    let Some(span) = span else { return cause.to_owned() };
    let line = line_at(plain.as_bytes(), span.start);
    let quoted: String = text.lines().nth(line - 1).unwrap_or_default().trim().chars().take(200).collect();
    format!("line {line}: {cause}\n  {quoted}").trim_end().to_owned()
}

#[cfg(test)]
mod tests {
    use serde::Deserialize;

    use super::*;

    #[derive(Deserialize, Default, PartialEq, Debug)]
    #[serde(deny_unknown_fields, default)]
    struct Sample {
        rack: String,
        reserve_bytes: u64,
        period_s: u64,
        timers: Timers,
        peers: Vec<Peer>,
    }

    #[derive(Deserialize, Default, PartialEq, Debug)]
    #[serde(deny_unknown_fields)]
    struct Timers {
        lease_ms: u64,
    }

    #[derive(Deserialize, PartialEq, Debug)]
    #[serde(deny_unknown_fields)]
    struct Peer {
        id: u64,
    }

    #[test]
    fn sizes_and_durations_may_have_units_with_or_without_quotes() {
        let expected = Sample {
            reserve_bytes: 3 << 29,
            period_s: 604_800,
            timers: Timers { lease_ms: 1500 },
            ..Sample::default()
        };
        for text in [
            "reserve_bytes = 1_610_612_736\nperiod_s = 0x93a80\n[timers]\nlease_ms = 1500",
            "reserve_bytes = \"1.5G\"\nperiod_s = '7D'\ntimers = { lease_ms = \"1.5s\" }",
            "reserve_bytes=1.5 GiB # spare\r\nperiod_s = 7 days\r\ntimers.lease_ms = 1500ms\r\n",
            "reserve_bytes = 1536M\nperiod_s = \"604800\"\n[timers]\n  lease_ms = \"1500\"",
        ] {
            assert_eq!(parse::<Sample>(text).as_ref(), Ok(&expected), "{text}");
        }
        assert_eq!(parse::<Sample>("rack = \"10G\"").unwrap().rack, "10G");
    }

    #[test]
    fn an_error_names_the_line_and_the_cause() {
        for (text, cause) in [
            ("\nreserve_bytes = 1,5G", "a comma is ambiguous"),
            ("\nperiod_s = \"1M\"", "minutes or months"),
            ("\nperiod_s = 1500ms", "not a multiple of 1s"),
            ("[[peers]]\nrack = \"b\"\nid = 1", "move it above the first [section]"),
            ("reserve_bytes = 1G\nlease_ms = 5", "belongs in a [timers] section"),
            ("[[peers]]\nid = \"5\"", "expected a whole number without quotes"),
            ("\nid = 5", "belongs in a [[peers]] section"),
            ("\nrak = \"b\"", "unknown key `rak`, expected one of `rack`"),
            ("\nrack = “b”", "straight quotes"),
            ("\nrack\u{a0}= \"b\"", "no-break"),
        ] {
            let error = parse::<Sample>(text).unwrap_err();
            assert!(error.starts_with("line 2: ") && error.contains(cause), "{error}");
            assert!(error.ends_with(text.lines().nth(1).unwrap()), "{error}");
        }
    }
}
