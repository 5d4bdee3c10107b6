//! Parses sizes and durations as people type them, on the command line and in configuration files.
//!
//! Every size unit is a power of 1024.

use std::time::Duration;

/// Parses a size such as `512`, `10k`, `1.5G` or `1 GiB` into bytes. Every unit is 1024 times the one before it, and a
/// fraction of a byte is dropped.
pub fn parse_size(text: &str) -> Result<u64, String> {
    let invalid = |cause: &str| format!("`{text}` is not a size: {cause}");
    let trimmed = text.trim();
    let unit = trimmed.trim_start_matches(|c: char| c.is_ascii_digit() || c == '.' || c == ',');
    let number = &trimmed[..trimmed.len() - unit.len()];
    if number.contains(',') {
        return Err(invalid(COMMA));
    }
    if trimmed.starts_with('-') {
        return Err(invalid("it is negative"));
    }
    let (whole, fraction) = number.split_once('.').unwrap_or((number, ""));
    if fraction.contains('.') || whole.len() + fraction.len() == 0 {
        return Err(invalid("write a number and an optional unit, such as 512, 64K or 1.5G"));
    }
    let shift =
        unit_shift(unit).ok_or_else(|| invalid(&format!("unknown unit `{}`; use K, M, G, T or P", unit.trim())))?;
    if shift == 0 && !fraction.is_empty() {
        return Err(invalid("a number with a decimal point needs a unit, such as K, M or G"));
    }
    // Further digits are worth less than a byte.
    let fraction = &fraction[..fraction.len().min(18)];
    let digits = format!("{whole}{fraction}").parse::<u128>().ok();
    let bytes = digits.and_then(|digits| digits.checked_mul(1 << shift)).map(|n| n / 10u128.pow(fraction.len() as u32));
    bytes.and_then(|bytes| bytes.try_into().ok()).ok_or_else(|| format!("`{text}` is too large"))
}

const COMMA: &str = "a comma is ambiguous; use a point for decimals, and no thousands separator";

fn unit_shift(unit: &str) -> Option<u32> {
    let unit = unit.trim().to_ascii_lowercase();
    let prefix = ["bytes", "byte", "ib", "b"].iter().find_map(|end| unit.strip_suffix(end)).unwrap_or(&unit);
    match prefix {
        "" | "c" => Some(0),
        "k" | "ki" | "kilo" | "kibi" => Some(10),
        "m" | "mi" | "mega" | "mebi" => Some(20),
        "g" | "gi" | "giga" | "gibi" => Some(30),
        "t" | "ti" | "tera" | "tebi" => Some(40),
        "p" | "pi" | "peta" | "pebi" => Some(50),
        _ => None,
    }
}

/// Parses a duration such as `90s`, `1h30m`, `1.5H` or `7 days`. Units may have any case, except that a capital `M` is
/// a month: see [`has_capital_m`].
pub fn parse_duration(text: &str) -> Result<Duration, String> {
    let invalid = |cause: &str| format!("`{text}` is not a duration: {cause}");
    let trimmed = text.trim();
    if let Ok(duration) = humantime::parse_duration(trimmed) {
        return Ok(duration);
    }
    if trimmed.contains(',') {
        return Err(invalid(COMMA));
    }
    if trimmed.starts_with('-') {
        return Err(invalid("it is negative"));
    }
    if trimmed.parse::<f64>().is_ok_and(f64::is_finite) {
        return Err(invalid(&format!("it has no unit; write {trimmed}s, {trimmed}m, {trimmed}h or {trimmed}d")));
    }
    // After hours, as in `1H30M`, it can only be minutes.
    if has_capital_m(trimmed) && !units(trimmed).take_while(|unit| *unit != "M").any(|unit| unit == "H") {
        return Err(invalid(CAPITAL_M));
    }
    let lower = trimmed.to_lowercase().replace("milliseconds", "ms").replace("millisecond", "ms");
    humantime::parse_duration(&lower).map_err(|error| match error {
        humantime::DurationError::UnknownUnit { unit, .. } if !unit.is_empty() => {
            invalid(&format!("unknown unit `{unit}`; use ms, s, m, h, d or w"))
        }
        humantime::DurationError::NumberOverflow => invalid("it is too large or too precise"),
        _ => invalid("write numbers with units, such as 30s, 1h30m or 7d"),
    })
}

/// Why a duration for which [`has_capital_m`] is true may not be what its author meant.
pub const CAPITAL_M: &str = "`M` could mean minutes or months; write `m` or `months`";

/// Whether a duration has the unit `M`.
pub fn has_capital_m(text: &str) -> bool {
    units(text).any(|unit| unit == "M")
}

/// Whether [`parse_duration`] reads an `M` in `text` as months.
pub fn reads_m_as_months(text: &str) -> bool {
    has_capital_m(text) && humantime::parse_duration(text.trim()).is_ok()
}

fn units(text: &str) -> impl Iterator<Item = &str> {
    text.split(|c: char| !c.is_alphabetic()).filter(|unit| !unit.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_are_read_as_people_type_them() {
        for text in
            ["1.5G", "1.5g", "1.5 GiB", " 1.50GB ", "1.5Gi", "1536M", "1610612736", "1.5 gigabytes", "1.5\u{a0}G"]
        {
            assert_eq!(parse_size(text), Ok(3 << 29), "{text}");
        }
        assert_eq!(
            [".5k", "5c", "5 bytes", "0.1k", "2TB"].map(|text| parse_size(text).unwrap()),
            [512, 5, 5, 102, 2 << 40]
        );
        assert_eq!(parse_size("18446744073709551615"), Ok(u64::MAX));
    }

    #[test]
    fn a_refused_size_names_its_cause() {
        for (text, cause) in [
            ("1,5G", "comma"),
            ("1,000", "comma"),
            ("1.000", "needs a unit"),
            ("1.2.3G", "write a number"),
            ("", "write a number"),
            ("M", "write a number"),
            ("-1", "negative"),
            ("1X", "unknown unit `X`"),
            ("99999999P", "too large"),
            ("99999999999999999999999999999999999999999", "too large"),
        ] {
            assert!(parse_size(text).unwrap_err().contains(cause), "{text}");
        }
    }

    #[test]
    fn durations_are_read_as_people_type_them() {
        for text in
            ["90m", "1.5h", "1.5H", "1h30m", "1H30M", "1 Hour 30 Minutes", "90 MIN", " 5400S ", "5400000 milliseconds"]
        {
            assert_eq!(parse_duration(text), Ok(Duration::from_secs(5400)), "{text}");
            assert!(!reads_m_as_months(text), "{text}");
        }
        for text in ["7d", "7D", "7 days", "7Days", "1W"] {
            assert_eq!(parse_duration(text), Ok(Duration::from_secs(7 * 86_400)), "{text}");
        }
        assert_eq!(parse_duration("1M"), Ok(Duration::from_secs(2_630_016)));
        assert!(reads_m_as_months("1M") && !reads_m_as_months("1month"));
    }

    #[test]
    fn a_refused_duration_names_its_cause() {
        for (text, cause) in [
            ("7", "no unit"),
            ("1,5h", "comma"),
            ("-1h", "negative"),
            ("1D5M", "minutes or months"),
            ("3 fortnights", "unknown unit `fortnights`"),
            ("soon", "such as"),
            ("", "such as"),
        ] {
            assert!(parse_duration(text).unwrap_err().contains(cause), "{text}");
        }
    }
}
