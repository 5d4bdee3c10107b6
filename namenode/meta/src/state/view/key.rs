//! The key of a row in memory. It sorts as its bytes do. A look-up compares dozens of keys, so short ones are stored inline
//! and compared as numbers.

use std::cmp::Ordering;
use std::fmt;

const HEAD: usize = 24;

#[derive(Clone, PartialEq, Eq)]
pub(super) struct Key {
    /// The first bytes, padded with zeros.
    head: [[u8; 8]; HEAD / 8],
    rest: Rest,
}

/// Orders the keys that have the same head.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
enum Rest {
    /// The length of a key that fits its head.
    Short(u8),
    /// All bytes of a longer one.
    Long(Box<[u8]>),
}

impl Key {
    pub fn new(bytes: &[u8]) -> Key {
        let (mut head, len) = ([[0; 8]; HEAD / 8], bytes.len().min(HEAD));
        head.as_flattened_mut()[..len].copy_from_slice(&bytes[..len]);
        Key { head, rest: if bytes.len() <= HEAD { Rest::Short(len as u8) } else { Rest::Long(bytes.into()) } }
    }

    pub fn as_slice(&self) -> &[u8] {
        match &self.rest {
            Rest::Short(len) => &self.head.as_flattened()[..usize::from(*len)],
            Rest::Long(bytes) => bytes,
        }
    }
}

impl Ord for Key {
    #[inline]
    fn cmp(&self, other: &Key) -> Ordering {
        let word = |at: usize| u64::from_be_bytes(self.head[at]).cmp(&u64::from_be_bytes(other.head[at]));
        word(0).then_with(|| word(1)).then_with(|| word(2)).then_with(|| self.rest.cmp(&other.rest))
    }
}

impl PartialOrd for Key {
    fn partial_cmp(&self, other: &Key) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl fmt::Debug for Key {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.as_slice().fmt(formatter)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_of_any_length_keep_their_bytes_and_their_order() {
        let ends: [&[u8]; 5] = [&[], &[1], &[255], &[1, 0], &[1, 255]];
        let all: Vec<_> = (0..HEAD + 3).flat_map(|zeros| ends.map(|end| [&vec![0; zeros], end].concat())).collect();
        for first in &all {
            assert_eq!(Key::new(first).as_slice(), first);
            for second in &all {
                assert_eq!(Key::new(first).cmp(&Key::new(second)), first.cmp(second), "{first:?} and {second:?}");
            }
        }
    }
}
