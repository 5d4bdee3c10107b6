//! Recorded content hashes belong to the current version of a regular file. Only `dfs hash --verify` checks their values.

use dfs_proto::limits::SUBTREES_MAX;
use dfs_proto::{FileKind, InodeId, content_hash};

use super::Findings;
use super::tree::number_at;
use crate::state::rows::{self, HashesRow};
use crate::state::view::{Fault, View};

pub(super) fn check(view: &dyn View, found: &mut Findings) -> Result<(), Fault> {
    rows::try_scan_all::<HashesRow>(view, &mut |key, HashesRow { version, subtrees }| {
        let Some(inode) = number_at(key, 0).map(InodeId) else {
            found.broken(format!("content hash key {key:02x?} is too short"));
            return Ok(());
        };
        let problem = match rows::inode(view, inode)?.filter(|row| row.kind() == FileKind::File) {
            None => "is not an existing regular file".to_owned(),
            Some(row) if row.version != version => format!("is at version {}, not {version}", row.version),
            Some(_) if !(1..=SUBTREES_MAX).contains(&subtrees.len()) || !content_hash::are_valid(&subtrees) => {
                "their ranges are invalid".to_owned()
            }
            Some(_) => return Ok(()),
        };
        found.broken_inode(inode, format!("inode {inode} has content hashes, but {problem}"));
        Ok(())
    })
}
