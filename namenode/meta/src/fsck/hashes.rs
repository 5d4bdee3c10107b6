//! Recorded content hashes belong to the current version of a regular file. Only `dfs hash --verify` checks their values.

use dfs_proto::limits::SUBTREES_MAX;
use dfs_proto::{FileKind, InodeId, content_hash};

use super::Findings;
use super::tree::{Tree, number_at};
use crate::rows::{self, HashesRow};
use crate::view::{Fault, View};

pub(super) fn check(view: &dyn View, tree: &Tree, found: &mut Findings) -> Result<(), Fault> {
    rows::scan_all::<HashesRow>(view, &mut |key, HashesRow { version, subtrees }| {
        let Some(inode) = number_at(key, 0).map(InodeId) else {
            return found.broken(format!("content hash key {key:02x?} is too short"));
        };
        let problem = match tree.inodes.get(&inode).filter(|row| row.kind() == FileKind::File) {
            None => "is not an existing regular file".to_owned(),
            Some(row) if row.version != version => format!("is at version {}, not {version}", row.version),
            Some(_) if !(1..=SUBTREES_MAX).contains(&subtrees.len()) || !content_hash::are_valid(&subtrees) => {
                "their ranges are invalid".to_owned()
            }
            Some(_) => return,
        };
        found.broken_inode(inode, format!("inode {inode} has content hashes, but {problem}"));
    })
}
