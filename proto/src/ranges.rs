//! A set of byte ranges.
//!
//! Inserting merges the ranges that overlap or touch, so the stored ranges are always non-empty and separated by gaps.

use std::collections::BTreeMap;

#[derive(Clone, Default, PartialEq, Eq, Debug)]
pub struct RangeSet {
    /// Maps each start to its exclusive end. No range is empty, and no two overlap or touch.
    ranges: BTreeMap<u64, u64>,
    /// The total length of the ranges.
    bytes: u64,
}

impl RangeSet {
    pub fn is_empty(&self) -> bool {
        self.ranges.is_empty()
    }

    pub fn clear(&mut self) {
        *self = RangeSet::default();
    }

    /// How many ranges there are.
    pub fn len(&self) -> usize {
        self.ranges.len()
    }

    /// How many bytes are in the set.
    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    pub fn insert(&mut self, mut start: u64, mut end: u64) {
        if start >= end {
            return;
        }
        // Merge the ranges that overlap or touch, going backwards from the last one that starts at or before `end`.
        while let Some((&s, &e)) = self.ranges.range(..=end).next_back() {
            if e < start {
                break;
            }
            self.take_out(s, e);
            start = start.min(s);
            end = end.max(e);
        }
        self.put_in(start, end);
    }

    pub fn remove(&mut self, start: u64, end: u64) {
        if start >= end {
            return;
        }
        while let Some((&s, &e)) = self.ranges.range(..end).next_back() {
            if e <= start {
                break;
            }
            self.take_out(s, e);
            if s < start {
                self.put_in(s, start);
            }
            if e > end {
                self.put_in(end, e);
            }
        }
    }

    fn put_in(&mut self, start: u64, end: u64) {
        self.ranges.insert(start, end);
        self.bytes += end - start;
    }

    fn take_out(&mut self, start: u64, end: u64) {
        self.ranges.remove(&start);
        self.bytes -= end - start;
    }

    /// The range with the lowest start.
    pub fn first(&self) -> Option<(u64, u64)> {
        self.ranges.first_key_value().map(|(&start, &end)| (start, end))
    }

    /// The range with the highest start.
    pub fn last(&self) -> Option<(u64, u64)> {
        self.ranges.last_key_value().map(|(&start, &end)| (start, end))
    }

    /// The first part of the set from `at` on: the rest of the range that holds it, or the next range.
    pub fn next_from(&self, at: u64) -> Option<(u64, u64)> {
        let rest = self.containing(at).map(|(_, end)| (at, end));
        rest.or_else(|| self.ranges.range(at..).next().map(|(&start, &end)| (start, end)))
    }

    /// The range that holds the byte at `at`.
    pub fn containing(&self, at: u64) -> Option<(u64, u64)> {
        self.ranges.range(..=at).next_back().map(|(&start, &end)| (start, end)).filter(|&(_, end)| end > at)
    }

    /// Whether every byte of `[start, end)` is in the set.
    pub fn covers(&self, start: u64, end: u64) -> bool {
        start >= end || self.containing(start).is_some_and(|(_, e)| e >= end)
    }

    /// Whether the set has any of these bytes.
    pub fn overlaps(&self, start: u64, end: u64) -> bool {
        start < end && self.next_from(start).is_some_and(|(first, _)| first < end)
    }

    pub fn iter(&self) -> impl Iterator<Item = (u64, u64)> + '_ {
        self.ranges.iter().map(|(&start, &end)| (start, end))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn a_range_set_equals_a_set_of_bytes(steps in prop::collection::vec((any::<bool>(), 0u64..60, 0u64..20), 1..60)) {
            let mut set = RangeSet::default();
            let mut model = [false; 100];
            for (insert, start, len) in steps {
                if insert { set.insert(start, start + len) } else { set.remove(start, start + len) }
                model[start as usize..(start + len) as usize].fill(insert);
                prop_assert_eq!(set.overlaps(len, start), (len..start).any(|at| model[at as usize]));
                for at in 0..100u64 {
                    prop_assert_eq!(set.containing(at).is_some(), model[at as usize]);
                }
                prop_assert_eq!(set.bytes(), model.iter().filter(|there| **there).count() as u64);
                let ranges: Vec<_> = set.iter().collect();
                prop_assert!(ranges.windows(2).all(|pair| pair[0].1 < pair[1].0), "touching: {:?}", ranges);
                prop_assert!(ranges.iter().all(|(start, end)| start < end));
            }
        }
    }
}
