//! Delegated files with several names. The leader recalls such a file before another session changes one of its names,
//! but not before this session does so in a directory outside the copy.

use std::collections::HashSet;

use dfs_proto::InodeId;
use dfs_proto::msg::delegation::Delegation;
use dfs_proto::msg::meta::Op;

use super::{Decided, Opens, State};

/// Stands for all files with several names among the busy inodes. No inode has this number.
const ANY_LINKED: InodeId = InodeId(0);

impl State {
    /// Gives these files up if the leader is about to remove or move a name, which may be one of theirs.
    pub(in crate::engine::delegated) fn give_up_linked(&mut self, op: &Op, decided: &mut Decided, opens: &dyn Opens) {
        let (Op::Unlink { .. } | Op::Rename { .. }, Decided::Ask { busy, open, left, .. }) = (op, decided) else {
            return;
        };
        busy.extend(self.occupy_all(vec![ANY_LINKED]));
        // One of them may have left the copy a moment ago.
        open.extend(self.settling.values().flatten());
        let linked: Vec<_> = self.tree.iter().flat_map(|tree| tree.linked_files()).collect();
        let files = self.give_up(&linked, opens);
        left.extend(self.unless_damaged(files).unwrap_or_default());
    }

    /// The files of a reply whose link count may have changed since the leader read it.
    pub(super) fn outdated_links(&self, delegation: &Delegation) -> HashSet<InodeId> {
        let has_raced =
            self.busy.contains_key(&ANY_LINKED) || self.outdated.iter().any(|set| set.contains(&ANY_LINKED));
        let entries = delegation.directories.iter().filter(|_| has_raced).flat_map(|page| &page.entries);
        entries
            .filter_map(|listed| listed.entry.attr.as_ref())
            .filter(|attr| attr.nlink > 1)
            .map(|attr| attr.inode)
            .collect()
    }

    /// The files that have stayed in the copy after the directory with which they came.
    pub(super) fn stray_links(&self) -> Vec<InodeId> {
        let Some(tree) = &self.tree else { return Vec::new() };
        tree.linked_files()
            .filter(|file| tree.delegated_with(*file).is_none_or(|home| !tree.is_directory(home)))
            .collect()
    }
}
