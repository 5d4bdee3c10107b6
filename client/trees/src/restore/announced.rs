//! Selects the directories on which a restore announces itself to the leaders.

use dfs_proto::msg::history::present;
use dfs_proto::{FileKind, InodeId, XattrKinds};

use super::Restore;
use crate::diff::{DiffKind, Difference};

impl Restore {
    /// The restored directory and its junctions, unless the restore can change no S3 object.
    pub(super) fn directories_to_lock(&self) -> Vec<InodeId> {
        let mut entries = self.sides[0].entries.values().map(|entry| &entry.attr);
        let Some(top) = entries.next().filter(|_| self.differences.iter().any(may_change_object)) else {
            return Vec::new();
        };
        let top = match &self.place {
            Some((parent, _)) if top.kind != FileKind::Directory => *parent,
            _ => present(top.inode),
        };
        let junctions = entries.filter(|attr| self.dfs.is_junction(attr.inode)).map(|attr| present(attr.inode));
        junctions.chain([top]).collect()
    }
}

fn may_change_object(difference: &Difference) -> bool {
    difference.before.as_ref().is_some_and(|entry| match entry.attr.kind {
        FileKind::Directory => difference.kind == DiffKind::Renamed,
        _ => entry.attr.xattrs.contains(XattrKinds::OTHER),
    })
}
