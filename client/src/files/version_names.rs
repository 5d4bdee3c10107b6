//! The names in a bucket's history. They sort by key, and then from the newest version to the oldest.
//!
//! A *flat name* has any length. [`path`] splits it into directories and a file, and keeps the order.

use crate::{BadName, Name};

/// Leaves space for a position within the 255 bytes of a name.
pub const PIECE_LEN: usize = 200;
/// Ends the key. It is lower than every byte of an encoded key.
const END: u8 = b' ';

/// How the flat names begin whose keys begin with `prefix`.
pub fn of_prefix(prefix: &str) -> Vec<u8> {
    let mut flat = Vec::new();
    for byte in prefix.bytes() {
        match byte {
            ..=b'!' => flat.extend([b'!', byte + 64]),
            b'.' => flat.extend(b".."),
            b'/' => flat.extend(b"._"),
            _ => flat.push(byte),
        }
    }
    flat
}

/// How the flat names of one key begin.
pub fn of_key(key: &str) -> Vec<u8> {
    [of_prefix(key), vec![END]].concat()
}

/// The flat name of one version.
pub fn of_version(key: &str, position: u64) -> Vec<u8> {
    [of_key(key), format!("{:016x}", !position).into_bytes()].concat()
}

/// Sorts directly after all flat names that begin with `start`, because UTF-8 has no byte 0xff.
pub fn beyond(start: Vec<u8>) -> Vec<u8> {
    [start, vec![0xff]].concat()
}

/// The first bytes of a flat name, if they become a directory.
pub fn piece(flat: &[u8]) -> Option<&[u8]> {
    flat.get(..PIECE_LEN).filter(|piece| !piece.contains(&END))
}

/// The directories and the file name.
pub fn path(mut flat: &[u8]) -> Result<(Vec<Name>, Name), BadName> {
    let mut directories = Vec::new();
    while let Some(piece) = piece(flat) {
        directories.push(Name::new([piece, b"+"].concat())?);
        flat = &flat[PIECE_LEN..];
    }
    Ok((directories, Name::new(flat)?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paths_sort_by_key_and_then_newest_first() {
        let ends = ["", "\x01", " ", "!", "\"", "+", "-", ".", "/", "0", "_", "é"];
        let mut keys = std::collections::BTreeSet::new();
        for len in [1, 197, 198, 199, 200, 399] {
            keys.extend(ends.iter().flat_map(|one| ends.map(|two| "k".repeat(len) + one + two)));
        }
        let flat = keys.iter().flat_map(|key| [u64::MAX, 16, 1].map(|position| of_version(key, position)));
        let paths = flat.map(|flat| path(&flat).unwrap()).map(|(directories, file)| [directories, vec![file]].concat());
        assert!(paths.is_sorted_by(|one, next| one < next));
    }

    #[test]
    fn the_stored_format_is_written() {
        assert_eq!(of_version("a b/c.d", 1), b"a!`b._c..d fffffffffffffffe");
    }
}
