//! The part of the state that belongs to one directory tree. The checks scan whole tables; through a [`Restricted`] view
//! they read only the rows of the tree's inodes and chunks.

use dfs_proto::{ChunkId, InodeId};

use super::subtree::walk;
use crate::state::bitmap::Bitmap;
use crate::state::rows;
use crate::state::view::{Fault, Table, View};

/// Words of 64 numbers that one set holds, at some 30 bytes each.
const WORDS_MAX: usize = if cfg!(test) { 2 } else { 1 << 20 };

/// Names that the check of one file searches for its path. The caller has found the file by a path, so it needs none.
const NAMES_MAX: usize = if cfg!(test) { 10 } else { 1 << 16 };

/// The inodes of a tree within one range of numbers, and its chunks within another. One window holds at least a million
/// of each, and up to 64 times as many if their numbers are close together. A larger tree has one window for each pair
/// of ranges.
pub(super) struct Window {
    inodes: Numbers,
    chunks: Numbers,
}

impl Window {
    pub fn first() -> Window {
        Window::starting_at(0, 0)
    }

    fn starting_at(inode: u64, chunk: u64) -> Window {
        Window { inodes: Numbers::starting_at(inode), chunks: Numbers::starting_at(chunk) }
    }

    /// The window after this loaded one, if the tree did not fit.
    pub fn following(&self) -> Option<Window> {
        match self.chunks.end {
            Some(chunk) => Some(Window::starting_at(self.inodes.start, chunk)),
            None => self.inodes.end.map(|inode| Window::starting_at(inode, 0)),
        }
    }

    pub fn load(&mut self, view: &dyn View, root: InodeId) -> Result<(), Fault> {
        self.add(view, root)?;
        walk(view, root, &mut |_, inode, _| self.add(view, inode))
    }

    fn add(&mut self, view: &dyn View, inode: InodeId) -> Result<(), Fault> {
        self.inodes.insert(inode.0);
        let Some(row) = rows::inode(view, inode)? else { return Ok(()) };
        rows::extents_past(view, row.span(inode), 0, &mut |extent| {
            self.chunks.insert(extent.chunk.0);
            true
        })
    }

    pub fn restrict<'a>(&'a self, view: &'a dyn View) -> Restricted<'a> {
        Restricted { view, inodes: &self.inodes.members, chunks: &self.chunks.members }
    }

    /// Whether this is the one window that is responsible for an inode, a chunk, or the two together.
    pub fn covers(&self, inode: Option<InodeId>, chunk: Option<ChunkId>) -> bool {
        (inode.is_some() || chunk.is_some())
            && self.inodes.covers(inode.map(|inode| inode.0))
            && self.chunks.covers(chunk.map(|chunk| chunk.0))
    }
}

/// One path for each of `inodes`, which are `root` or lie below it. For a directory it reads only the names of the tree
/// and of the directories above it. A file does not record its parent, so its name is searched among the first
/// `NAMES_MAX` of the cluster.
pub(super) fn paths(view: &dyn View, root: InodeId, inodes: &[InodeId]) -> Result<Vec<Option<String>>, Fault> {
    // A file with several names must be shown by one inside the tree, which only the walk finds.
    let mut is_direct = crate::machine::links::complete_from(view)?.is_some();
    for inode in inodes {
        is_direct &= rows::links::of(view, *inode, 2)?.len() < 2;
    }
    if is_direct {
        return super::paths(view, inodes, usize::MAX);
    }
    let Some(above) = rows::parent_of(view, root)?.filter(|_| root != InodeId::ROOT && !inodes.is_empty()) else {
        return super::paths(view, inodes, if root == InodeId::ROOT { usize::MAX } else { NAMES_MAX });
    };
    let (mut wanted, mut parents) = (Bitmap::default(), vec![above]);
    inodes.iter().for_each(|inode| wanted.insert(inode.0));
    walk(view, root, &mut |parent, inode, _| {
        if wanted.contains(inode.0) {
            wanted.remove(inode.0);
            parents.push(parent);
        }
        Ok(())
    })?;
    let mut directories = Bitmap::default();
    while let Some(directory) = parents.pop() {
        if !directories.contains(directory.0) {
            directories.insert(directory.0);
            parents.extend(rows::parent_of(view, directory)?);
        }
    }
    super::paths(&Restricted { view, inodes: &directories, chunks: &Bitmap::default() }, inodes, usize::MAX)
}

/// Limits each forward scan of a whole table to the rows of some inodes and chunks. All other reads see every row.
pub(super) struct Restricted<'a> {
    view: &'a dyn View,
    inodes: &'a Bitmap,
    chunks: &'a Bitmap,
}

impl View for Restricted<'_> {
    fn get(&self, table: Table, key: &[u8]) -> Result<Option<Vec<u8>>, Fault> {
        self.view.get(table, key)
    }

    fn scan(
        &self,
        table: Table,
        start: &[u8],
        end: &[u8],
        visit: &mut dyn FnMut(&[u8], &[u8]) -> bool,
    ) -> Result<(), Fault> {
        use Table::*;
        let set = match table {
            _ if !start.is_empty() => return self.view.scan(table, start, end, visit),
            Inodes | Dentries | DirIndex | Extents | Xattrs | Hashes | Locks | Delegations | Holders | Members => {
                self.inodes
            }
            Chunks | ChunkFiles | Kept | Retained | LostEnds | Compactions | Attention | Codings => self.chunks,
            // These are keyed by session, so only the check of the whole cluster scans them.
            SessionChunks | SessionInodes | SessionLocks | SessionDelegations | Orphans | Replies => return Ok(()),
            _ => return self.view.scan(table, start, end, visit),
        };
        let (mut numbers, mut goes_on) = (set.iter_from(0).peekable(), true);
        while goes_on && let Some(first) = numbers.next() {
            // Consecutive numbers share one scan.
            let mut next = first.checked_add(1);
            while let Some(number) = numbers.next_if(|number| Some(*number) == next) {
                next = number.checked_add(1);
            }
            let next = next.map(u64::to_be_bytes);
            self.view.scan(
                table,
                &first.to_be_bytes(),
                next.as_ref().map_or(end, |next| &next[..]),
                &mut |key, value| {
                    goes_on = visit(key, value);
                    goes_on
                },
            )?;
        }
        Ok(())
    }

    fn scan_back(
        &self,
        table: Table,
        start: &[u8],
        end: &[u8],
        visit: &mut dyn FnMut(&[u8], &[u8]) -> bool,
    ) -> Result<(), Fault> {
        self.view.scan_back(table, start, end, visit)
    }
}

/// A set of the numbers from `start` up to `end`. It lowers `end` to stay within `WORDS_MAX`.
struct Numbers {
    members: Bitmap,
    start: u64,
    end: Option<u64>,
}

impl Numbers {
    fn starting_at(start: u64) -> Numbers {
        Numbers { members: Bitmap::default(), start, end: None }
    }

    fn insert(&mut self, number: u64) {
        if number >= self.start && self.end.is_none_or(|end| number < end) {
            self.members.insert(number);
        }
        if self.members.words() > WORDS_MAX {
            self.end = self.members.pop_word();
        }
    }

    /// The first range is responsible for what has no number.
    fn covers(&self, number: Option<u64>) -> bool {
        number.map_or(self.start == 0, |number| self.members.contains(number))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn successive_sets_hold_each_number_once_and_stay_within_their_limit() {
        let all: Vec<u64> = (0..300).map(|number| number * 37 % 1000).collect();
        let (mut seen, mut next) = (Vec::new(), Some(0));
        while let Some(start) = next {
            let mut set = Numbers::starting_at(start);
            for number in all.iter().chain(&all) {
                set.insert(*number);
                assert!(set.members.words() <= WORDS_MAX);
            }
            seen.extend(set.members.iter_from(0));
            next = set.end;
        }
        let mut sorted = all;
        sorted.sort_unstable();
        assert_eq!(seen, sorted);
    }
}
