//! What `find` compares: sizes and ages with bounds.

use std::cmp::Ordering;

use crate::units;

/// `+N` holds for more than N, `-N` for less than N, and `N` for exactly N.
#[derive(Clone, Copy, Debug)]
pub struct Comparison<T>(Ordering, T);

impl<T: Ord> Comparison<T> {
    pub fn holds(self, value: T) -> bool {
        value.cmp(&self.1) == self.0
    }
}

/// `+1M`, `-4k`, `100`. Bytes are compared exactly, not rounded up to the unit first.
pub fn parse_size(text: &str) -> Result<Comparison<u64>, String> {
    let (ordering, size) = split_sign(text);
    Ok(Comparison(ordering, units::parse_size(size)?))
}

/// `+7`, `-1`, `0`.
pub fn parse_days(text: &str) -> Result<Comparison<i64>, String> {
    let (ordering, days) = split_sign(text);
    let days: u32 = days.parse().map_err(|_| "give a whole number of days, such as 7, +7 or -7".to_owned())?;
    Ok(Comparison(ordering, days.into()))
}

/// Rounds an age down to whole days, as GNU find does.
pub fn whole_days(age_s: i64) -> i64 {
    age_s.div_euclid(24 * 60 * 60)
}

fn split_sign(text: &str) -> (Ordering, &str) {
    match text.as_bytes().first() {
        Some(b'+') => (Ordering::Greater, &text[1..]),
        Some(b'-') => (Ordering::Less, &text[1..]),
        _ => (Ordering::Equal, text),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_are_compared_exactly() {
        let test = |text: &str| parse_size(text).unwrap();
        assert!(test("+1M").holds((1 << 20) + 1));
        assert!(!test("+1M").holds(1 << 20));
        assert!(test("-1k").holds(1023));
        assert!(test("100").holds(100));
        assert!(!test("100c").holds(101));
        assert!(parse_size("+").is_err());
        assert!(parse_size("big").is_err());
    }

    #[test]
    fn ages_are_rounded_down_to_days() {
        let holds =
            |text: &str| [0, 23, 24, 47, 48].map(|hours| parse_days(text).unwrap().holds(whole_days(hours * 3600)));
        assert_eq!(holds("-1"), [true, true, false, false, false]);
        assert_eq!(holds("1"), [false, false, true, true, false]);
        assert_eq!(holds("+1"), [false, false, false, false, true]);
    }
}
