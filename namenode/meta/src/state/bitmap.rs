//! A sparse set of inode or chunk numbers.

use std::collections::BTreeMap;

/// Takes some 30 bytes for each word of 64 numbers that has a member.
#[derive(Clone, Default, PartialEq, Eq, Debug)]
pub struct Bitmap(BTreeMap<u64, u64>);

impl Bitmap {
    pub fn insert(&mut self, number: u64) {
        *self.0.entry(number / 64).or_default() |= 1 << (number % 64);
    }

    pub fn remove(&mut self, number: u64) {
        let Some(bits) = self.0.get_mut(&(number / 64)) else { return };
        *bits &= !(1 << (number % 64));
        if *bits == 0 {
            self.0.remove(&(number / 64));
        }
    }

    pub fn contains(&self, number: u64) -> bool {
        self.0.get(&(number / 64)).is_some_and(|bits| bits & (1 << (number % 64)) != 0)
    }

    /// The members from `first` on, in ascending order.
    pub fn iter_from(&self, first: u64) -> impl Iterator<Item = u64> {
        let numbers = |(word, bits): (&u64, &u64)| {
            let (base, bits) = (word * 64, *bits);
            (0..64_u64).filter(move |bit| bits & (1 << bit) != 0).map(move |bit| base + bit)
        };
        self.0.range(first / 64..).flat_map(numbers).skip_while(move |number| *number < first)
    }

    pub fn words(&self) -> usize {
        self.0.len()
    }

    /// Removes the highest word, and returns the first number that it stood for.
    pub fn pop_word(&mut self) -> Option<u64> {
        self.0.pop_last().map(|(word, _)| word * 64)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn members_are_listed_from_any_number_and_empty_words_are_freed() {
        let mut set = Bitmap::default();
        for number in [3, 63, 64, 1000, u64::MAX] {
            set.insert(number);
        }
        set.remove(1000);
        set.remove(5);
        assert_eq!(set.iter_from(4).collect::<Vec<_>>(), [63, 64, u64::MAX]);
        assert_eq!((set.contains(3), set.contains(1000), set.words()), (true, false, 3));
    }
}
