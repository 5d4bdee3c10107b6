//! Orders the steps of a restore.

use std::cmp::Reverse;
use std::collections::{BTreeMap, HashSet};

use dfs_client::files::reserved::RESTORE_IN_PROGRESS;
use dfs_proto::msg::history::TreeEntry;
use dfs_proto::{Attr, FileKind, InodeId};

use crate::diff::{DiffKind, Difference};
use crate::pairing::Side;
use crate::walk::depth;

/// A directory, by its identity, and a name.
pub(super) type Slot = (InodeId, Vec<u8>);

pub(super) struct Step<'a> {
    pub identity: InodeId,
    /// The wanted entry. For `Unlock`, `Remove` and a move out of the way, it is the present one.
    pub entry: &'a TreeEntry,
    pub action: Action<'a>,
}

pub(super) enum Action<'a> {
    /// Leaves access only to the wanted owner, so that no content is ever under the other tree's permissions.
    Close,
    /// Lets the owner change a read-only file or directory.
    Unlock,
    Remove(Slot),
    Move(Slot, Slot),
    Create(Slot),
    Link(Slot),
    /// Replaces the data of a file that still has the version in these attributes.
    Rewrite(&'a Attr),
    SetAttributes,
}

/// Steps that free quota come first. Directories get their names from the top down, so that no move forms a cycle.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Phase {
    Prepare,
    RemoveFiles,
    Shrink,
    Vacate,
    Place(usize),
    Link,
    Grow,
    RemoveDirectories(Reverse<usize>),
    Finish(Reverse<usize>),
}

struct Planner<'a> {
    have: &'a Side,
    want: &'a Side,
    waves: BTreeMap<Phase, Vec<Step<'a>>>,
    /// The inodes that a step changes.
    touched: HashSet<InodeId>,
}

/// The steps of one wave do not depend on each other. `salt` keeps temporary names apart from those of an earlier run.
pub(crate) fn waves<'a>([have, want]: &'a [Side; 2], differences: &'a [Difference], salt: u32) -> Vec<Vec<Step<'a>>> {
    let mut planner = Planner { have, want, waves: BTreeMap::new(), touched: HashSet::new() };
    planner.plan_names(differences, salt);
    planner.plan_inodes(differences);
    planner.waves.into_values().collect()
}

impl<'a> Planner<'a> {
    fn plan_names(&mut self, differences: &'a [Difference], salt: u32) {
        let (have, want, mut existing) = (self.have, self.want, self.have.identities());
        let wanted: HashSet<_> = want.entries.values().map(|entry| slot(want, entry)).collect();
        for (number, difference) in differences.iter().enumerate().filter(|(_, it)| it.kind != DiffKind::Changed) {
            let (entry, mut from) = (difference.entry(), None);
            let is_directory = entry.attr.kind == FileKind::Directory;
            if let Some(old) = &difference.before {
                let at = from.insert(slot(have, old));
                if wanted.contains(at) && (is_directory || difference.after.is_some()) {
                    let aside = (at.0, format!("{RESTORE_IN_PROGRESS}{salt:08x}-{number}").into_bytes());
                    self.add(Phase::Vacate, have, old, Action::Move(std::mem::replace(at, aside.clone()), aside));
                }
            }
            let (to, placing) =
                (difference.after.as_ref().map(|new| slot(want, new)), Phase::Place(depth(&entry.path)));
            self.touched.extend(from.iter().chain(&to).map(|(parent, _)| *parent));
            self.touched.extend((is_directory && to.is_some()).then(|| want.identity(entry)));
            match (from, to) {
                (Some(from), Some(to)) => self.add(placing, want, entry, Action::Move(from, to)),
                (Some(from), None) if is_directory => {
                    self.add(Phase::RemoveDirectories(Reverse(depth(&entry.path))), have, entry, Action::Remove(from));
                }
                (Some(from), None) => self.add(Phase::RemoveFiles, have, entry, Action::Remove(from)),
                (None, Some(to)) if existing.insert(want.identity(entry)) => {
                    self.add(placing, want, entry, Action::Create(to))
                }
                (None, Some(to)) => self.add(Phase::Link, want, entry, Action::Link(to)),
                (None, None) => {}
            }
        }
    }

    /// Handles each inode once, however many names it has.
    fn plan_inodes(&mut self, differences: &'a [Difference]) {
        let (have, want, mut seen, mut prepared) = (self.have, self.want, HashSet::new(), HashSet::new());
        for difference in differences.iter().filter(|it| it.data || it.permissions || it.xattrs || it.mtime) {
            let (Some(old), Some(new)) = (&difference.before, &difference.after) else { continue };
            if !seen.insert(have.identity(old)) {
                continue;
            }
            if difference.permissions && new.attr.kind != FileKind::Symlink {
                prepared.insert(have.identity(old));
                self.add(Phase::Prepare, want, new, Action::Close);
            }
            if difference.data {
                let phase = if new.attr.mapped_bytes < old.attr.mapped_bytes { Phase::Shrink } else { Phase::Grow };
                self.add(phase, want, new, Action::Rewrite(&old.attr));
            }
        }
        self.touched.extend(seen);
        for old in have.entries.values() {
            if self.touched.contains(&have.identity(old)) && prepared.insert(have.identity(old)) {
                self.add(Phase::Prepare, have, old, Action::Unlock);
            }
        }
        for new in want.entries.values() {
            if self.touched.remove(&want.identity(new)) {
                self.add(Phase::Finish(Reverse(depth(&new.path))), want, new, Action::SetAttributes);
            }
        }
    }

    fn add(&mut self, phase: Phase, side: &Side, entry: &'a TreeEntry, action: Action<'a>) {
        self.waves.entry(phase).or_default().push(Step { identity: side.identity(entry), entry, action });
    }
}

fn slot(side: &Side, entry: &TreeEntry) -> Slot {
    let (parent, name) = side.place(entry);
    (parent, name.to_vec())
}
