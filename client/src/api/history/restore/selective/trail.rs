//! Sums up the change feed by inode: which changes the selected clients made, and which the others.

use std::collections::HashMap;

use dfs_proto::msg::history::ChangeAction;
use dfs_proto::{InodeId, Name};

use crate::api::history::blame::{AuthoredChange, Selector};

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

    fn of(change: &AuthoredChange, by: &[Selector]) -> Authors {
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
}

type Levels = [(InodeId, Name)];

pub(super) struct Trail {
    /// The tree's present directory, and the one in the snapshot.
    tops: [InodeId; 2],
    changes: HashMap<InodeId, Changes>,
    /// The last directory and relative path of each inode that changed within the tree.
    pub last_seen: HashMap<InodeId, (InodeId, Vec<u8>)>,
    pub has_selected: bool,
}

impl Trail {
    pub fn new(tops: [InodeId; 2]) -> Trail {
        Trail { tops, changes: HashMap::new(), last_seen: HashMap::new(), has_selected: false }
    }

    pub fn of(&self, inode: InodeId) -> Changes {
        self.changes.get(&inode).copied().unwrap_or_default()
    }

    /// Keeps the inode from being reverted, as another client's change would.
    pub fn keep(&mut self, inode: InodeId) {
        let changes = self.changes.entry(inode).or_default();
        changes.any = changes.any.and(Authors::Others);
    }

    pub fn add(&mut self, change: &AuthoredChange, by: &[Selector]) {
        let (authors, place, from) = (Authors::of(change, by), &change.place[..], change.from.as_deref());
        self.has_selected |= authors == Authors::Selected;
        self.note(change, authors, change.inode, from, place);
        if let Some((other, from)) = change.exchanged.zip(from) {
            self.note(change, authors, other, Some(place), from);
        }
        if !matches!(change.action, ChangeAction::Written | ChangeAction::Attributes) {
            for (parent, _) in from.into_iter().chain([place]).filter_map(<Levels>::last) {
                let changes = self.changes.entry(*parent).or_default();
                changes.entries = changes.entries.and(authors);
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
        let Changes { any, created, moved, access, removed, .. } = self.changes.entry(inode).or_default();
        let is_created = change.action == ChangeAction::Created;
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

    fn inside(&self, levels: &Levels) -> Option<(InodeId, Vec<u8>)> {
        let below = &levels[levels.iter().position(|(directory, _)| self.tops.contains(directory))?..];
        Some((below.last()?.0, below.iter().map(|(_, name)| name.as_bytes()).collect::<Vec<_>>().join(&b'/')))
    }
}
