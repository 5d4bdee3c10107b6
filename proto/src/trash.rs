//! The names of removed files in the trash, which record when and from where they were removed.
//!
//! `1766600596.4711.4923.report.pdf` is inode 4923, and was `report.pdf` in directory 4711 until 1766600596 seconds
//! after 1970. The inode makes names from the same second unique, and names sort by time.

pub mod records;

use crate::ids::InodeId;
use crate::limits::NAME_MAX;
use crate::name::Name;

/// The trash's name in the root directory. It has a directory for each owner of removed files, named after the user ID.
pub const DIRECTORY: &str = ".trash";

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Removed {
    /// Seconds since 1970.
    pub at_s: i64,
    /// The directory that it was in.
    pub parent: InodeId,
    pub inode: InodeId,
    /// Its name in that directory.
    pub name: Name,
}

impl Removed {
    /// The name in the trash. A very long name is truncated and followed by the inode number, so that it stays unique.
    pub fn to_name(&self) -> Name {
        let mut bytes = format!("{}.{}.{}.", self.at_s, self.parent.0, self.inode.0).into_bytes();
        let name = self.name.as_bytes();
        if bytes.len() + name.len() <= NAME_MAX {
            bytes.extend_from_slice(name);
        } else {
            let mark = format!("~{}", self.inode.0);
            let mut end = NAME_MAX - bytes.len() - mark.len();
            // Do not cut inside a multi-byte character.
            while end > 1 && name[end] & 0xc0 == 0x80 {
                end -= 1;
            }
            bytes.extend_from_slice(&name[..end]);
            bytes.extend_from_slice(mark.as_bytes());
        }
        Name::new(bytes).unwrap_or_else(|_| self.name.clone())
    }

    /// Returns `None` if the name does not have this format.
    pub fn parse(name: &Name) -> Option<Removed> {
        let mut parts = name.as_bytes().splitn(4, |byte| *byte == b'.');
        let mut number = || std::str::from_utf8(parts.next()?).ok()?.parse::<u64>().ok();
        let (at_s, parent, inode) = (number()?, InodeId(number()?), InodeId(number()?));
        Some(Removed { at_s: at_s.try_into().ok()?, parent, inode, name: Name::new(parts.next()?).ok()? })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn removed(name: impl Into<Vec<u8>>) -> Removed {
        Removed { at_s: 1_766_600_596, parent: InodeId(4711), inode: InodeId(4923), name: Name::new(name).unwrap() }
    }

    #[test]
    fn the_name_in_the_trash_says_when_and_where_it_was_removed() {
        for name in [&b"report.pdf"[..], b".hidden", b"a", b"1.2.3.4", b"\xff\xfe"] {
            let removed = removed(name);
            assert_eq!(Removed::parse(&removed.to_name()), Some(removed));
        }
        assert_eq!(removed("report.pdf").to_name().as_bytes(), b"1766600596.4711.4923.report.pdf");
        for other in ["report.pdf", "1.2.x.y", "1.2.3", "1.2.3.", "-1.2.3.a", "1.2.3.."] {
            assert_eq!(Removed::parse(&Name::new(other).unwrap()), None, "{other}");
        }
    }

    #[test]
    fn a_very_long_name_is_cut_between_two_characters() {
        let long = "\u{4e2d}".repeat(85);
        let kept = Removed::parse(&removed(long.as_str()).to_name()).unwrap().name;
        let text = std::str::from_utf8(kept.as_bytes()).unwrap();
        let beginning = text.strip_suffix("~4923").unwrap();
        assert!(long.starts_with(beginning) && beginning.len() > 200, "{text}");
    }
}
