//! The entries of a target directory, in bounded memory. A large directory is compared in several passes, each over
//! the names whose hashes lie in one range.

use std::cell::RefCell;
use std::collections::HashMap;
use std::ffi::{OsStr, OsString};
use std::hash::{DefaultHasher, Hasher};

use super::temporary;
use super::tree::{Meta, Node, Tree};
use crate::error::{Failure, Result};

/// Entries of one pass: about 20 MiB.
const ENTRIES_MAX: usize = 114_000;

/// An inclusive range of hashes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Part(u64, u64);

impl Part {
    pub const ALL: Part = Part(0, u64::MAX);

    /// A temporary name is in the same part as its final name.
    pub fn holds(self, name: &OsStr) -> bool {
        self == Part::ALL
            || match temporary::parse(name) {
                Some((stem, _)) => self.holds_stem(stem),
                None => self.holds_stem(&temporary::stem(name)),
            }
    }

    fn holds_stem(self, stem: &[u8]) -> bool {
        let mut hasher = DefaultHasher::new();
        hasher.write(stem);
        (self.0..=self.1).contains(&hasher.finish())
    }

    pub fn next(self) -> Option<Part> {
        let first = self.1.checked_add(1)?;
        Some(Part(first, first.saturating_add(self.1 - self.0)))
    }
}

#[derive(Default)]
pub struct Index {
    pub entries: HashMap<OsString, Meta>,
    /// Temporary names, by stem.
    pub temporaries: HashMap<Vec<u8>, Vec<OsString>>,
    /// The junctions that are unavailable or missing. They fail only a copy that needs them.
    pub unreachable: HashMap<OsString, Failure>,
}

impl Index {
    /// Reads the entries in `part`, which shrinks if they are too many.
    pub fn read(tree: &dyn Tree, dir: &Node, part: &mut Part) -> Result<Index> {
        let (wanted, unreachable) = (*part, RefCell::new(Vec::new()));
        let note = |name: OsString, failure: Failure| unreachable.borrow_mut().push((name, failure));
        let mut index = Index::collect(tree.list_reachable(dir, &|name| wanted.holds(name), &note), part, ENTRIES_MAX)?;
        index.unreachable.extend(unreachable.into_inner().into_iter().filter(|(name, _)| part.holds(name)));
        Ok(index)
    }

    fn collect(entries: impl Iterator<Item = Result<(OsString, Meta)>>, part: &mut Part, max: usize) -> Result<Index> {
        let mut index = Index::default();
        for entry in entries {
            let (name, meta) = entry?;
            if part.holds(&name) && (meta.is_dir() || !index.add_temporary(&name)) {
                index.entries.insert(name, meta);
            }
            if index.entries.len() + index.temporaries.len() > max {
                part.1 = part.0 + (part.1 - part.0) / 4 * 3;
                index.entries.retain(|name, _| part.holds(name));
                index.temporaries.retain(|stem, _| part.holds_stem(stem));
            }
        }
        Ok(index)
    }

    /// Returns whether the name is a temporary one.
    pub fn add_temporary(&mut self, name: &OsStr) -> bool {
        let Some((stem, _)) = temporary::parse(name) else { return false };
        self.temporaries.entry(stem.to_vec()).or_default().push(name.to_owned());
        true
    }

    pub fn take_temporaries(&mut self, name: &OsStr) -> Vec<OsString> {
        if self.temporaries.is_empty() {
            return Vec::new();
        }
        self.temporaries.remove(&*temporary::stem(name)).unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use dfs_proto::FileKind;

    use super::*;
    use crate::transfer::tree::test_meta;

    #[test]
    fn passes_cover_each_name_once_with_its_temporary_file() {
        let names = || (0..500).map(|number| OsString::from(format!("file{number}")));
        let (mut next, mut seen) = (Some(Part::ALL), Vec::new());
        while let Some(mut part) = next {
            let listed = names().flat_map(|name| [temporary::name(&name, 1), name]);
            let entries = listed.map(|name| Ok((name, test_meta(FileKind::File, 0, 0))));
            let mut index = Index::collect(entries, &mut part, 100).unwrap();
            assert!(index.entries.len() <= 100);
            for name in names().filter(|name| part.holds(name)) {
                assert!(index.entries.remove(&name).is_some() && index.take_temporaries(&name).len() == 1);
                seen.push(name);
            }
            assert!(index.entries.is_empty() && index.temporaries.is_empty());
            next = part.next();
        }
        assert_eq!(seen.len(), 500);
    }
}
