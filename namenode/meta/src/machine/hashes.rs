//! Keeps a file's recorded BLAKE3 subtrees in step with its content: `CONSISTENCY.md`, section 4.2.

use std::cmp::Reverse;
use std::ops::Range;

use dfs_proto::content_hash::{self, FileHashes, Subtree};
use dfs_proto::limits::{COMMIT_SUBTREES_MAX, SUBTREES_MAX, SUBTREES_TARGET};
use dfs_proto::{ErrorKind, InodeId};

use crate::machine::tx::{Failure, Tx, refuse};
use crate::state::rows::{self, HashesRow};
use crate::state::view::{Fault, View};

/// The subtrees that are recorded for this version of the file.
pub fn recorded(view: &dyn View, inode: InodeId, version: u64) -> Result<Vec<Subtree>, Fault> {
    let row = rows::get(view, &HashesRow::key(inode))?;
    Ok(row.filter(|row| row.version == version).map(|row| row.subtrees).unwrap_or_default())
}

/// Checks the hashes that come with a commit of `files` files.
pub(crate) fn require_valid(hashes: &[Option<FileHashes>], files: usize) -> Result<(), Failure> {
    let lists = || hashes.iter().flatten().map(|hashes| &hashes.subtrees[..]);
    let count: usize = lists().map(<[Subtree]>::len).sum();
    if hashes.len() > files || count > COMMIT_SUBTREES_MAX || !lists().all(content_hash::are_valid) {
        return Err(refuse(ErrorKind::Malformed, "the commit has too many content hashes, or invalid ones"));
    }
    Ok(())
}

/// What one command does to the content of a file.
pub(crate) struct Change<'a> {
    pub inode: InodeId,
    pub version_before: u64,
    pub version_after: u64,
    /// The ranges whose bytes may differ afterwards, in order. An extension with zeros changes none.
    pub ranges: &'a [Range<u64>],
    /// Values for the new content, in order.
    pub subtrees: &'a [Subtree],
}

impl Change<'_> {
    pub fn apply(&self, tx: &mut Tx<'_>) -> Result<(), Fault> {
        if self.version_before == self.version_after && self.subtrees.is_empty() {
            return Ok(());
        }
        let subtrees = self.applied_to(recorded(tx.view(), self.inode, self.version_before)?);
        match subtrees.is_empty() {
            true => forget(tx, self.inode),
            false => tx.put(HashesRow::key(self.inode), &HashesRow { version: self.version_after, subtrees }),
        }
    }

    fn applied_to(&self, mut subtrees: Vec<Subtree>) -> Vec<Subtree> {
        let replaced: Vec<_> = self.subtrees.iter().map(|new| new.span.offset..new.span.end()).collect();
        subtrees.retain(|old| !overlaps(self.ranges, old) && !overlaps(&replaced, old));
        subtrees.extend(self.subtrees);
        subtrees.sort_by_key(|subtree| subtree.span.offset);
        content_hash::coarsen(&mut subtrees, SUBTREES_TARGET);
        if subtrees.len() > SUBTREES_MAX {
            subtrees.sort_by_key(|subtree| Reverse(subtree.span.len));
            subtrees.truncate(SUBTREES_MAX);
            subtrees.sort_by_key(|subtree| subtree.span.offset);
        }
        subtrees
    }
}

/// A command has raised the file's version by one, and has turned `range` into a hole or cut it off. The range is empty
/// if the command only extended the file.
pub(crate) fn zeroed(tx: &mut Tx<'_>, inode: InodeId, version_after: u64, range: Range<u64>) -> Result<(), Fault> {
    let ranges = if range.is_empty() { &[] } else { std::slice::from_ref(&range) };
    Change { inode, version_before: version_after - 1, version_after, ranges, subtrees: &[] }.apply(tx)
}

pub(crate) fn forget(tx: &mut Tx<'_>, inode: InodeId) -> Result<(), Fault> {
    match tx.get(&HashesRow::key(inode))? {
        Some(_) => tx.remove(HashesRow::key(inode)),
        None => Ok(()),
    }
}

fn overlaps(ranges: &[Range<u64>], subtree: &Subtree) -> bool {
    let first = ranges.partition_point(|range| range.end <= subtree.span.offset);
    ranges.get(first).is_some_and(|range| range.start < subtree.span.end())
}

#[cfg(test)]
mod tests;
