//! Refuses a restore that would create or remove a junction, or move an entry between metadata groups.

use dfs_proto::ErrorKind;
use dfs_proto::internal::groups::GroupId;
use dfs_proto::msg::history::TreeEntry;

use super::Restore;
use crate::api::history::diff::{DiffKind, Difference};
use crate::api::history::shown;
use crate::api::junctions::is_junction;
use crate::error::{Error, Result};
use crate::files::reserved::Purpose;

impl Restore {
    pub(super) fn require_same_junctions(&self) -> Result<()> {
        // A clone lies in the group of its destination.
        if self.purpose == Purpose::Copy || !self.dfs.knows_groups() {
            return Ok(());
        }
        for difference in &self.differences {
            if let Some((problem, hint)) = self.obstacle(difference) {
                let error = Error::new(ErrorKind::InvalidArgument, problem).with_hint(hint);
                let path = &difference.entry().path[..];
                let top = self.place.as_ref().filter(|_| path.is_empty());
                return Err(error.context(shown(top.map_or(path, |(_, name)| name.as_bytes()))));
            }
        }
        Ok(())
    }

    fn obstacle(&self, difference: &Difference) -> Option<(&'static str, &'static str)> {
        let entry = difference.entry();
        match (difference.kind, is_junction(&self.dfs, entry.attr.inode)) {
            (DiffKind::Created, true) if !self.sides[1].creates_junctions => Some((
                "the snapshot has a junction here, and a restore cannot create one",
                "create it first with `dfs junction add`, or with `dfs mkdir` for a plain directory",
            )),
            (DiffKind::Removed, true) => Some((
                "the snapshot lacks this junction, and a restore cannot remove one",
                "move it out of the tree or remove it first",
            )),
            (DiffKind::Renamed, _) if self.changes_group(entry) => Some((
                "the restore would move this entry into another metadata group",
                "restore the directory that contains it by itself first",
            )),
            _ => None,
        }
    }

    /// Whether a directory of another group now stands for one above this entry of the snapshot.
    fn changes_group(&self, entry: &TreeEntry) -> bool {
        let (wanted, path) = (&self.sides[1], &entry.path);
        let ends = (0..path.len()).filter(|end| *end == 0 || path[*end] == b'/');
        ends.filter_map(|end| wanted.entries.get(&path[..end]))
            .any(|above| GroupId::of_inode(wanted.identity(above)) != GroupId::of_inode(above.attr.inode))
    }
}
