//! Walks a directory tree, and remembers which inodes and chunks belong to it.

use std::collections::BTreeMap;

use dfs_proto::{ChunkId, FileKind, InodeId, Name};

use crate::rows::{self, Content, DentryRow};
use crate::view::{Fault, View};

/// Names that a walk reads at a time.
const PAGE: usize = if cfg!(test) { 2 } else { 256 };

/// Words of 64 numbers that one set holds, at some 30 bytes each.
const WORDS_MAX: usize = if cfg!(test) { 2 } else { 1 << 20 };

/// Visits every entry below `top`, and tells whether the walk enters it. It enters only a directory that records the
/// one with its name as its parent, so it ends even if the names form a cycle. It holds a page of names for each level.
pub(super) fn walk(
    view: &dyn View,
    top: InodeId,
    visit: &mut dyn FnMut(InodeId, bool) -> Result<(), Fault>,
) -> Result<(), Fault> {
    let mut levels = vec![Level::new(top)];
    while let Some(level) = levels.last_mut() {
        let directory = level.directory;
        let Some(DentryRow { inode, kind, .. }) = level.advance(view)? else {
            levels.pop();
            continue;
        };
        let is_child = |content| matches!(content, Content::Directory { parent, .. } if parent == directory);
        let enters = kind == FileKind::Directory
            && inode != top
            && rows::inode(view, inode)?.is_some_and(|row| is_child(row.content));
        visit(inode, enters)?;
        if enters {
            levels.push(Level::new(inode));
        }
    }
    Ok(())
}

/// The position of a walk in one directory.
struct Level {
    directory: InodeId,
    page: std::vec::IntoIter<(Name, DentryRow)>,
    /// The name after which the next page begins; `None` after the last page.
    after: Option<Vec<u8>>,
}

impl Level {
    fn new(directory: InodeId) -> Level {
        Level { directory, page: Vec::new().into_iter(), after: Some(Vec::new()) }
    }

    fn advance(&mut self, view: &dyn View) -> Result<Option<DentryRow>, Fault> {
        if self.page.as_slice().is_empty()
            && let Some(after) = self.after.take()
        {
            let page = rows::list_valid_names(view, self.directory, &after, PAGE)?;
            self.after = page.get(PAGE - 1).map(|(name, _)| name.as_bytes().to_vec());
            self.page = page.into_iter();
        }
        Ok(self.page.next().map(|(_, entry)| entry))
    }
}

/// The inodes and chunks of a tree within a range of numbers. One window holds at least a million of each, and up to 64
/// times as many if their numbers are close together. A larger tree is checked in several windows.
pub(super) struct Window {
    inodes: Numbers,
    chunks: Numbers,
}

impl Window {
    pub fn first() -> Window {
        Window { inodes: Numbers::starting_at(0), chunks: Numbers::starting_at(0) }
    }

    /// The window after this loaded one, if the tree did not fit.
    pub fn following(&self) -> Option<Window> {
        (self.inodes.end.min(self.chunks.end) < u64::MAX).then(|| Window {
            inodes: Numbers::starting_at(self.inodes.end),
            chunks: Numbers::starting_at(self.chunks.end),
        })
    }

    pub fn load(&mut self, view: &dyn View, root: InodeId) -> Result<(), Fault> {
        self.add(view, root)?;
        walk(view, root, &mut |inode, _| self.add(view, inode))
    }

    fn add(&mut self, view: &dyn View, inode: InodeId) -> Result<(), Fault> {
        self.inodes.insert(inode.0);
        let Some(row) = rows::inode(view, inode)? else { return Ok(()) };
        rows::extents_past(view, row.span(inode), 0, &mut |extent| {
            self.chunks.insert(extent.chunk.0);
            true
        })
    }

    pub fn inodes(&self) -> impl Iterator<Item = InodeId> {
        self.inodes.iter().map(InodeId)
    }

    pub fn chunks(&self) -> impl Iterator<Item = ChunkId> {
        self.chunks.iter().map(ChunkId)
    }

    /// Whether a problem with this inode and this chunk belongs to the window.
    pub fn covers(&self, inode: Option<InodeId>, chunk: Option<ChunkId>) -> bool {
        match inode {
            Some(inode) => self.inodes.contains(inode.0),
            None => chunk.is_some_and(|chunk| self.chunks.contains(chunk.0)),
        }
    }
}

/// A sparse bitmap of the words `start..end`. It lowers `end` to stay within `WORDS_MAX`.
struct Numbers {
    words: BTreeMap<u64, u64>,
    start: u64,
    end: u64,
}

impl Numbers {
    fn starting_at(start: u64) -> Numbers {
        Numbers { words: BTreeMap::new(), start, end: u64::MAX }
    }

    fn insert(&mut self, number: u64) {
        if (self.start..self.end).contains(&(number / 64)) {
            *self.words.entry(number / 64).or_default() |= 1 << (number % 64);
        }
        if self.words.len() > WORDS_MAX
            && let Some((word, _)) = self.words.pop_last()
        {
            self.end = word;
        }
    }

    fn contains(&self, number: u64) -> bool {
        self.words.get(&(number / 64)).is_some_and(|bits| bits & (1 << (number % 64)) != 0)
    }

    fn iter(&self) -> impl Iterator<Item = u64> {
        let numbers = |(word, bits): (&u64, &u64)| {
            let (first, bits) = (word * 64, *bits);
            (0..64_u64).filter(move |bit| bits & (1 << bit) != 0).map(move |bit| first + bit)
        };
        self.words.iter().flat_map(numbers)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn successive_sets_hold_each_number_once_and_stay_within_their_limit() {
        let all: Vec<u64> = (0..300).map(|number| number * 37 % 1000).collect();
        let (mut seen, mut start) = (Vec::new(), 0);
        while start < u64::MAX {
            let mut set = Numbers::starting_at(start);
            for number in all.iter().chain(&all) {
                set.insert(*number);
                assert!(set.words.len() <= WORDS_MAX);
            }
            assert!(set.iter().all(|number| set.contains(number)));
            seen.extend(set.iter());
            start = set.end;
        }
        let mut sorted = all;
        sorted.sort_unstable();
        assert_eq!(seen, sorted);
    }
}
