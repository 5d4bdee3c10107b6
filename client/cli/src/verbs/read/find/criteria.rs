//! What `find` compares: sizes and ages with bounds.

use std::cmp::Ordering;
use std::str::FromStr;

use crate::units::parse_size;

/// `+1M`, `-4k`, `100`. Bytes are compared exactly, not rounded up to the unit first.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct SizeTest {
    ordering: Ordering,
    bytes: u64,
}

impl SizeTest {
    pub fn holds(self, bytes: u64) -> bool {
        bytes.cmp(&self.bytes) == self.ordering
    }
}

impl FromStr for SizeTest {
    type Err = String;

    fn from_str(text: &str) -> Result<SizeTest, String> {
        let (ordering, size) = split_sign(text);
        Ok(SizeTest { ordering, bytes: parse_size(size)? })
    }
}

/// `+7`, `-1`, `0`. The age is rounded down to whole days first, as GNU find does.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct AgeTest {
    ordering: Ordering,
    days: u32,
}

impl AgeTest {
    pub fn holds(self, age_s: i64) -> bool {
        age_s.div_euclid(24 * 60 * 60).cmp(&i64::from(self.days)) == self.ordering
    }
}

impl FromStr for AgeTest {
    type Err = String;

    fn from_str(text: &str) -> Result<AgeTest, String> {
        let (ordering, days) = split_sign(text);
        let days = days.parse().map_err(|_| "give a whole number of days, such as 7, +7 or -7".to_owned())?;
        Ok(AgeTest { ordering, days })
    }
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
        let test = |text: &str| text.parse::<SizeTest>().unwrap();
        assert!(test("+1M").holds((1 << 20) + 1));
        assert!(!test("+1M").holds(1 << 20));
        assert!(test("-1k").holds(1023));
        assert!(test("100").holds(100));
        assert!(!test("100c").holds(101));
        assert!("+".parse::<SizeTest>().is_err());
        assert!("big".parse::<SizeTest>().is_err());
    }

    #[test]
    fn ages_are_rounded_down_to_days() {
        let holds = |text: &str| [0, 23, 24, 47, 48].map(|hours| text.parse::<AgeTest>().unwrap().holds(hours * 3600));
        assert_eq!(holds("-1"), [true, true, false, false, false]);
        assert_eq!(holds("1"), [false, false, true, true, false]);
        assert_eq!(holds("+1"), [false, false, false, false, true]);
    }
}
