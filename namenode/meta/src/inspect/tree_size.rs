//! Sums the file data below a directory in short steps, without a session and without recalling delegations.

use dfs_proto::{FileKind, InodeId};

use crate::state::rows::{self, Content};
use crate::state::view::{Fault, View};

/// Entries that one step reads.
const PAGE: usize = if cfg!(test) { 2 } else { 128 };

pub struct TreeSize {
    /// Directories to read, each with the last cookie that was counted. At most a page for each level of the tree.
    rest: Vec<(InodeId, u64)>,
    /// Before replication and without holes. Each name of a file counts for an equal share, which needs no memory.
    pub bytes: u64,
}

impl TreeSize {
    pub fn new(directory: InodeId) -> TreeSize {
        TreeSize { rest: vec![(directory, 0)], bytes: 0 }
    }

    pub fn is_complete(&self) -> bool {
        self.rest.is_empty()
    }

    /// Counts one page of entries, or a whole tree whose usage is recorded for a quota or a policy.
    pub fn step(&mut self, view: &dyn View) -> Result<(), Fault> {
        let Some((directory, after)) = self.rest.pop() else { return Ok(()) };
        let recorded = rows::owners::active_domain(view, directory)?.filter(|row| row.total.walks == 0);
        if let Some(row) = recorded.filter(|_| after == 0) {
            self.bytes = self.bytes.saturating_add(row.total.usage.bytes);
            return Ok(());
        }
        let entries = rows::list_dir(view, directory, after, PAGE)?;
        self.rest.extend(entries.get(PAGE - 1).map(|(cookie, _)| (directory, *cookie)));
        for (_, entry) in entries {
            if entry.kind == FileKind::Directory {
                self.rest.push((entry.inode, 0));
            } else if let Some(row) = rows::inode(view, entry.inode)?
                && let Content::File { mapped_bytes, .. } = row.content
            {
                self.bytes = self.bytes.saturating_add(mapped_bytes / u64::from(row.nlink.max(1)));
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use dfs_proto::msg::meta::Op;

    use super::*;
    use crate::testing::{Rig, name};

    #[test]
    fn a_tree_is_summed_in_pages_and_a_file_with_two_names_counts_once() {
        let mut rig = Rig::new();
        let top = rig.mkdir(InodeId::ROOT, "top").inode;
        let below = rig.mkdir(top, "below").inode;
        let files = ["a", "b", "c", "d"].map(|text| rig.write_new(below, text, 100));
        rig.op(Op::Link { inode: files[0], parent: top, name: name("link") }).unwrap();
        rig.write_new(top, "e", 7);
        rig.write_new(InodeId::ROOT, "outside", 1000);
        let (mut size, mut steps) = (TreeSize::new(top), 0);
        while !size.is_complete() {
            size.step(&rig.state).unwrap();
            steps += 1;
        }
        assert_eq!((size.bytes, steps), (407, 5));
    }
}
