//! Refuses a restore that would remove a junction, add one that it cannot, or move an entry between metadata groups.

use dfs_client::files::reserved::Purpose;
use dfs_client::{Error, Result};
use dfs_proto::ErrorKind;
use dfs_proto::msg::groups::GroupId;
use dfs_proto::msg::history::TreeEntry;

use super::Restore;
use crate::diff::{DiffKind, Difference};
use crate::walk::shown;

/// The junctions that a refusal names.
const NAMED_MAX: usize = 20;

impl Restore {
    pub(super) fn require_same_junctions(&self) -> Result<()> {
        // A clone lies in the group of its destination.
        if self.purpose == Purpose::Copy || !self.dfs.knows_groups() {
            return Ok(());
        }
        if !self.sides[1].creates_junctions {
            self.require_no_missing_junction()?;
        }
        for difference in &self.differences {
            if let Some((problem, hint)) = self.obstacle(difference) {
                let error = Error::new(ErrorKind::InvalidArgument, problem).with_hint(hint);
                return Err(error.context(self.name_of(difference.entry())));
            }
        }
        Ok(())
    }

    fn require_no_missing_junction(&self) -> Result<()> {
        let created = self.differences.iter().filter(|it| it.kind == DiffKind::Created).map(Difference::entry);
        let missing: Vec<_> = created.filter(|entry| self.dfs.is_junction(entry.attr.inode)).collect();
        if missing.is_empty() {
            return Ok(());
        }
        let name = |it: &&TreeEntry| format!("{} (group {})", self.name_of(it), GroupId::of_inode(it.attr.inode));
        let mut names: Vec<_> = missing.iter().take(NAMED_MAX).map(name).collect();
        names.extend((missing.len() > NAMED_MAX).then(|| format!("and {} more", missing.len() - NAMED_MAX)));
        let text = format!("only an administrator's key can add the snapshot's junctions again: {}", names.join(", "));
        Err(Error::new(ErrorKind::InvalidArgument, text)
            .with_hint("use such a key, or first create plain directories there with `dfs mkdir`"))
    }

    fn name_of(&self, entry: &TreeEntry) -> String {
        let top = self.place.as_ref().filter(|_| entry.path.is_empty());
        shown(top.map_or(&entry.path[..], |(_, name)| name.as_bytes()))
    }

    fn obstacle(&self, difference: &Difference) -> Option<(&'static str, &'static str)> {
        let entry = difference.entry();
        match (difference.kind, self.dfs.is_junction(entry.attr.inode)) {
            (DiffKind::Created, true) if self.would_be_nested(entry) => Some((
                "the snapshot has a junction here, which would now lie inside another junction",
                "create a plain directory there first with `dfs mkdir`",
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

    fn would_be_nested(&self, junction: &TreeEntry) -> bool {
        let outside = self.place.as_ref().is_some_and(|(parent, _)| !GroupId::of_inode(*parent).is_first());
        outside || self.changes_group(junction)
    }

    /// Whether a directory of another group now stands for one above this entry of the snapshot.
    fn changes_group(&self, entry: &TreeEntry) -> bool {
        let (wanted, path) = (&self.sides[1], &entry.path);
        let ends = (0..path.len()).filter(|end| *end == 0 || path[*end] == b'/');
        ends.filter_map(|end| wanted.entries.get(&path[..end]))
            .any(|above| GroupId::of_inode(wanted.identity(above)) != GroupId::of_inode(above.attr.inode))
    }
}
