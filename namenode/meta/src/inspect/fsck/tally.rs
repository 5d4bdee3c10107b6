//! Compares stored amounts with recounted ones, key by key, in bounded memory and in any order.
//!
//! The first pass keeps no key. It adds `amount * hash(key)` to one of a fixed number of buckets for what is stored, and
//! subtracts it for what is counted. If every bucket ends at zero, all amounts agree: the hashes are odd, so a single
//! difference always shows, and several cancel only by a collision of hashes. Otherwise a second pass adds up exactly
//! the keys of the buckets that differ.

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash, Hasher};

use super::Findings;
use crate::state::view::Fault;

const BUCKETS: usize = if cfg!(test) { 16 } else { 1 << 16 };

/// Keys that the second pass holds, at some 100 bytes each. With a billion keys that is enough for 17 damaged buckets.
const KEYS_MAX: usize = if cfg!(test) { 64 } else { 1 << 18 };

/// A key whose amounts differ.
#[derive(PartialEq, Eq, Debug)]
pub(super) struct Mismatch<K> {
    pub key: K,
    pub stored: u64,
    pub counted: u64,
}

pub(super) struct Tally<K> {
    buckets: Vec<u64>,
    /// In the second pass: the stored and counted amounts of the lowest keys in the buckets that differ.
    exact: Option<BTreeMap<K, (u64, u64)>>,
}

/// Reads the rows and reports their amounts. It must report the same when it runs again.
pub(super) type Pass<'a, K> = dyn FnMut(&mut Tally<K>, &mut Findings) -> Result<(), Fault> + 'a;

/// Runs `pass` and returns the keys whose amounts differ. If there are too many to hold, a finding says so. Findings
/// that `pass` adds count only once.
pub(super) fn compare<K: Ord + Hash>(found: &mut Findings, pass: &mut Pass<'_, K>) -> Result<Vec<Mismatch<K>>, Fault> {
    let mut tally = Tally { buckets: vec![0; BUCKETS], exact: None };
    pass(&mut tally, found)?;
    if tally.agrees() {
        return Ok(Vec::new());
    }
    tally.exact = Some(BTreeMap::new());
    pass(&mut tally, &mut Findings { only: found.only.clone(), ..Findings::default() })?;
    let mut mismatches = Vec::new();
    for (key, (stored, counted)) in tally.exact.take().unwrap_or_default() {
        if stored != counted {
            let (bucket, weight) = place(&key);
            tally.shift(bucket, weight, counted, stored);
            mismatches.push(Mismatch { key, stored, counted });
        }
    }
    if !tally.agrees() {
        found.incomplete("more rows contradict each other than one check can list".into());
    }
    Ok(mismatches)
}

impl<K: Ord + Hash> Tally<K> {
    /// Adds to the amount that the state records for the key.
    pub fn stored(&mut self, key: K, amount: u64) {
        self.add(key, amount, 0);
    }

    /// Adds to the amount that the recount gives for the key.
    pub fn counted(&mut self, key: K, amount: u64) {
        self.add(key, 0, amount);
    }

    fn add(&mut self, key: K, stored: u64, counted: u64) {
        let (bucket, weight) = place(&key);
        let Some(exact) = &mut self.exact else { return self.shift(bucket, weight, stored, counted) };
        if self.buckets[bucket] != 0 {
            let sums = exact.entry(key).or_default();
            *sums = (sums.0.wrapping_add(stored), sums.1.wrapping_add(counted));
            // A dropped key is higher than all that stay, so it is dropped again whenever it returns.
            if exact.len() > KEYS_MAX {
                exact.pop_last();
            }
        }
    }

    fn shift(&mut self, bucket: usize, weight: u64, up: u64, down: u64) {
        self.buckets[bucket] = self.buckets[bucket].wrapping_add(up.wrapping_sub(down).wrapping_mul(weight));
    }

    fn agrees(&self) -> bool {
        self.buckets.iter().all(|sum| *sum == 0)
    }
}

/// The bucket of a key, and its weight there.
fn place(key: &impl Hash) -> (usize, u64) {
    let mut hasher = DefaultHasher::new();
    key.hash(&mut hasher);
    let hash = hasher.finish();
    ((hash >> 48) as usize % BUCKETS, hash | 1)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the mismatches, the number of findings, the number of passes and the most keys held.
    fn run(keys: u64, error: impl Fn(u64) -> u64) -> (Vec<Mismatch<u64>>, u64, u32, usize) {
        let (mut found, mut passes, mut peak) = (Findings::default(), 0, 0);
        let mismatches = compare::<u64>(&mut found, &mut |tally, _| {
            passes += 1;
            (0..keys).for_each(|key| tally.stored(key, 5 + error(key)));
            for key in (0..keys).rev().chain(0..keys) {
                tally.counted(key, 2);
                peak = peak.max(tally.exact.as_ref().map_or(0, BTreeMap::len));
            }
            (0..keys).for_each(|key| tally.counted(key, 1));
            Ok(())
        });
        (mismatches.unwrap(), found.total, passes, peak)
    }

    #[test]
    fn amounts_that_agree_take_one_pass_and_no_key_is_held() {
        assert_eq!(run(10_000, |_| 0), (Vec::new(), 0, 1, 0));
    }

    #[test]
    fn a_difference_is_named_exactly() {
        let (mismatches, findings, passes, _) = run(500, |key| u64::from(key == 499));
        assert_eq!((mismatches, findings, passes), (vec![Mismatch { key: 499, stored: 6, counted: 5 }], 0, 2));
    }

    #[test]
    fn widespread_damage_is_reported_within_the_memory_limit() {
        let (mismatches, findings, _, peak) = run(10_000, |_| 1);
        assert_eq!((mismatches.len(), findings, peak), (KEYS_MAX, 1, KEYS_MAX));
        assert!(mismatches.iter().all(|mismatch| (mismatch.stored, mismatch.counted) == (6, 5)));
    }
}
