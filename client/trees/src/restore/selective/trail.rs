//! Sums up the change feed by inode: which changes the selected clients made, and which the others.

use std::collections::{HashMap, HashSet};

use dfs_client::api::history::blame::{AuthoredChange, Selector};
use dfs_client::files::reserved::S3_HISTORY;
use dfs_proto::msg::history::{ChangeAction, present};
use dfs_proto::{Attr, FileKind, InodeId, Name, Timestamp};

use super::Reason;

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(super) enum Authors {
    #[default]
    None,
    Selected,
    Others,
    /// Also stands for an author that the feed does not tell.
    Both,
}

impl Authors {
    pub fn and(self, more: Authors) -> Authors {
        match (self, more) {
            (Authors::None, only) | (only, Authors::None) => only,
            _ if self == more => self,
            _ => Authors::Both,
        }
    }

    pub fn has_selected(self) -> bool {
        matches!(self, Authors::Selected | Authors::Both)
    }

    pub fn has_others(self) -> bool {
        matches!(self, Authors::Others | Authors::Both)
    }

    pub fn of(change: &AuthoredChange, by: &[Selector]) -> Authors {
        let any = |verdict| by.iter().any(|selector| selector.matches(change) == verdict);
        match (any(Some(true)), any(None)) {
            (true, _) => Authors::Selected,
            (false, true) => Authors::Both,
            (false, false) => Authors::Others,
        }
    }
}

/// The authors of the changes to one inode, through any of its names in the cluster.
#[derive(Clone, Copy, Default)]
pub(super) struct Changes {
    pub any: Authors,
    pub created: Authors,
    pub moved: Authors,
    /// Its attributes or its place changed, which can keep users out.
    pub access: Authors,
    /// A name was removed, or moved out of the tree.
    pub removed: Authors,
    /// The directory gained or lost an entry.
    pub entries: Authors,
    /// Why the undo must keep it, regardless of the change's author.
    pub kept: Option<Reason>,
    /// The author of the last change of its entries.
    last_entry: Authors,
    /// When it first got a name, and the snapshot's time in its group.
    named: Option<(Timestamp, Timestamp)>,
    /// A name outside the tree was removed.
    is_unlinked_outside: bool,
}

type Levels = [(InodeId, Name)];

#[derive(Default)]
pub(super) struct Trail {
    /// The tree's directory in the snapshot, and then the present one.
    tops: Vec<InodeId>,
    /// The relative paths of the junctions in both trees.
    junctions: HashMap<InodeId, Vec<u8>>,
    /// The directories above the first of `tops`, from the root down.
    above: Vec<InodeId>,
    /// The snapshot's directory, and those between it and the tree. The snapshot's path follows only the first.
    pub way: Vec<InodeId>,
    /// The snapshot's time in the group whose records are being added.
    start: Timestamp,
    /// A directory outside the tree was removed, and the feed does not tell which hard links it had.
    has_removed_outside: bool,
    pub removed_junctions: Vec<InodeId>,
    /// The junctions that `dfs junction move` has filled.
    pub staged: HashSet<InodeId>,
    changes: HashMap<InodeId, Changes>,
    /// The last directory and relative path of each inode that changed within the tree.
    pub last_seen: HashMap<InodeId, (InodeId, Vec<u8>)>,
    pub has_selected: bool,
    /// The files that selected clients moved out of a history, each with its bucket and its former path in that.
    pub promoted: HashMap<InodeId, (InodeId, Vec<Name>)>,
}

impl Trail {
    pub fn new(tops: Vec<InodeId>, way: Vec<InodeId>, junctions: HashMap<InodeId, Vec<u8>>) -> Trail {
        Trail { tops, junctions, above: way.clone(), way, ..Trail::default() }
    }

    /// The records of one group follow. `place` is that of the snapshot's directory, if the group has it.
    pub fn begin(&mut self, start: Timestamp, place: &Levels) {
        self.start = start;
        self.above.splice(..0, place.iter().map(|(directory, _)| *directory));
    }

    /// The removal of a junction has no session. It counts as the work of the client that emptied the junction.
    pub fn settle_junctions(&mut self) {
        for junction in &self.removed_junctions {
            let changes = self.changes.entry(*junction).or_default();
            changes.removed = changes.removed.and(changes.last_entry);
        }
    }

    /// Whether the inode is older than the snapshot, and may have no other names than these new ones in the tree.
    pub fn has_only_new_names(&self, attr: &Attr, names: usize) -> bool {
        let changes = self.of(present(attr.inode));
        let is_old = changes.named.is_some_and(|(named, start)| attr.crtime != named && attr.crtime < start);
        let is_last = attr.kind == FileKind::Directory || attr.nlink as usize <= names;
        is_old && (is_last || changes.is_unlinked_outside || self.has_removed_outside)
    }

    pub fn of(&self, inode: InodeId) -> Changes {
        self.changes.get(&inode).copied().unwrap_or_default()
    }

    /// Keeps the inode from being reverted, as another client's change would.
    pub fn keep(&mut self, inode: InodeId, reason: Reason) {
        let changes = self.changes.entry(inode).or_default();
        (changes.any, changes.kept) = (changes.any.and(Authors::Others), changes.kept.or(Some(reason)));
    }

    /// Lets the undo remove a file that was moved into the tree, as if a selected client had created it.
    pub fn count_as_new(&mut self, inode: InodeId) {
        let changes = self.changes.entry(inode).or_default();
        (changes.created, changes.named) = (changes.created.and(Authors::Selected), None);
    }

    pub fn add(&mut self, change: &AuthoredChange, authors: Authors) {
        let (place, from) = (&change.place[..], change.from.as_deref());
        self.has_selected |= authors == Authors::Selected;
        self.note(change, authors, change.inode, from, place);
        if let Some(from) = from.filter(|_| authors == Authors::Selected && change.kind == FileKind::File)
            && let Some(depth) = from.iter().position(|(_, name)| name.as_bytes() == S3_HISTORY)
        {
            let names = from[depth..].iter().map(|(_, name)| name.clone()).collect();
            self.promoted.insert(change.inode, (from[depth].0, names));
        }
        if let Some((other, from)) = change.exchanged.zip(from) {
            self.note(change, authors, other, Some(place), from);
        }
        if !matches!(change.action, ChangeAction::Written | ChangeAction::Attributes) {
            for (parent, _) in from.into_iter().chain([place]).filter_map(<Levels>::last) {
                let changes = self.changes.entry(*parent).or_default();
                (changes.entries, changes.last_entry) = (changes.entries.and(authors), authors);
            }
        }
    }

    fn note(&mut self, change: &AuthoredChange, authors: Authors, inode: InodeId, from: Option<&Levels>, to: &Levels) {
        let (before, after) = (from.and_then(|from| self.inside(from)), self.inside(to));
        let is_top = self.tops.contains(&inode);
        let is_removed = match from {
            Some(_) => is_top || (before.is_some() && after.is_none()),
            None => change.action == ChangeAction::Removed && (is_top || after.is_some()),
        };
        if from.is_some() || change.action == ChangeAction::Removed {
            self.record_above(authors, inode, from.map(|_| to));
        }
        let Changes { any, created, moved, access, removed, named, is_unlinked_outside, .. } =
            self.changes.entry(inode).or_default();
        let is_created = change.action == ChangeAction::Created;
        *named = named.or(is_created.then_some((change.time, self.start)));
        if change.action == ChangeAction::Removed && !is_removed {
            *is_unlinked_outside = true;
            self.has_removed_outside |= change.kind == FileKind::Directory;
        }
        let sets_access = from.is_some() || change.action == ChangeAction::Attributes;
        for (field, applies) in
            [(access, sets_access), (any, true), (created, is_created), (moved, from.is_some()), (removed, is_removed)]
        {
            if applies {
                *field = field.and(authors);
            }
        }
        self.last_seen.extend(after.or(before).filter(|_| !change.is_cut).map(|place| (inode, place)));
    }

    /// An inode was moved to `to`, or removed. A directory above the tree takes the tree along.
    fn record_above(&mut self, authors: Authors, inode: InodeId, to: Option<&Levels>) {
        let Some(depth) = self.above.iter().chain(&self.tops[..1]).position(|it| *it == inode) else { return };
        if let Some(to) = to {
            self.above.splice(..depth, to.iter().map(|(directory, _)| *directory));
        }
        if to.is_none() || self.way.iter().skip(1).any(|it| *it == inode) {
            let top = self.changes.entry(self.tops[0]).or_default();
            top.removed = top.removed.and(authors);
        }
    }

    /// The directory and the relative path. The old versions of a bucket are outside the tree.
    fn inside(&self, levels: &Levels) -> Option<(InodeId, Vec<u8>)> {
        let (start, junction) = match levels.iter().position(|(directory, _)| self.tops.contains(directory)) {
            Some(start) => (start, None),
            None => (0, Some(&self.junctions.get(&levels.first()?.0)?[..])),
        };
        let names: Vec<_> =
            junction.into_iter().chain(levels[start..].iter().map(|(_, name)| name.as_bytes())).collect();
        let parent = levels.last()?.0;
        (!names.contains(&S3_HISTORY)).then(|| (parent, names.join(&b'/')))
    }
}
