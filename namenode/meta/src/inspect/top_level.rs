//! Maps an inode to the top-level directory above it, for activity accounting.
//!
//! A file's row names no parent, so the mapping is a bounded cache of the links that requests reveal. A hit costs two
//! hash look-ups. A directory that the cache lacks is resolved once from the rows; such a file stays [`UNKNOWN`] until a
//! client looks it up.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use dfs_proto::{FileKind, InodeId, Name};

use crate::state::rows;
use crate::state::view::{Fault, View};

pub const UNKNOWN: InodeId = InodeId(0);
/// Stands for everything in snapshots.
pub const SNAPSHOTS: InodeId = InodeId(u64::MAX);

/// Links in each of the cache's two generations.
const GENERATION: usize = if cfg!(test) { 8 } else { 100_000 };
/// Ends a walk through outdated links that form a cycle.
const DEPTH_MAX: usize = 4096;
/// Entries of the root directory that are searched for names, and how many at a time.
const ROOT_ENTRIES_MAX: usize = 262_144;
const PAGE: usize = 1024;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Link {
    pub inode: InodeId,
    pub parent: InodeId,
    pub is_directory: bool,
}

impl Link {
    pub fn new(inode: InodeId, parent: InodeId, kind: FileKind) -> Link {
        Link { inode, parent, is_directory: kind == FileKind::Directory }
    }
}

#[derive(Default)]
pub struct TopLevel {
    recent: HashMap<InodeId, Link>,
    older: HashMap<InodeId, Link>,
    /// The results for directories.
    tops: HashMap<InodeId, InodeId>,
}

impl TopLevel {
    pub fn learn(&mut self, link: Link) {
        if link.inode == InodeId::ROOT || link.inode.snapshot().is_some() {
            return;
        }
        if self.recent.len() >= GENERATION {
            std::mem::swap(&mut self.recent, &mut self.older);
            self.recent.clear();
        }
        let before = self.recent.insert(link.inode, link).or_else(|| self.older.get(&link.inode).copied());
        if link.is_directory && before != Some(link) && self.tops.contains_key(&link.inode) {
            self.tops.clear();
        }
    }

    /// The top-level directory; the root for itself and the files in it.
    ///
    /// # Errors
    /// The inode whose link is missing; see [`links_above`].
    pub fn of(&mut self, inode: InodeId) -> Result<InodeId, InodeId> {
        if inode.snapshot().is_some() {
            return Ok(SNAPSHOTS);
        }
        if self.tops.len() >= GENERATION {
            self.tops.clear();
        }
        let (mut at, mut directories) = (inode, Vec::new());
        let top = loop {
            if at == InodeId::ROOT || at == UNKNOWN {
                break at;
            }
            if let Some(top) = self.tops.get(&at) {
                break *top;
            }
            let link = self.link(at).ok_or(at)?;
            if link.is_directory {
                directories.push(at);
            }
            match link.parent {
                InodeId::ROOT if link.is_directory => break at,
                _ if directories.len() > DEPTH_MAX || (at != inode && !link.is_directory) => break UNKNOWN,
                parent => at = parent,
            }
        };
        self.tops.extend(directories.into_iter().map(|directory| (directory, top)));
        Ok(top)
    }

    /// A link that is in use moves to the recent generation.
    fn link(&mut self, inode: InodeId) -> Option<Link> {
        if let Some(link) = self.recent.get(&inode) {
            return Some(*link);
        }
        let link = *self.older.get(&inode)?;
        self.learn(link);
        Some(link)
    }
}

/// The links from an inode up to the root, as far as the rows have them.
pub fn links_above(view: &dyn View, mut inode: InodeId) -> Result<Vec<Link>, Fault> {
    let mut links = Vec::new();
    while inode != InodeId::ROOT && inode != UNKNOWN && links.len() < DEPTH_MAX {
        let parent = rows::parent_of(view, inode)?;
        let link = Link { inode, parent: parent.unwrap_or(UNKNOWN), is_directory: parent.is_some() };
        links.push(link);
        inode = link.parent;
    }
    Ok(links)
}

/// The current names of top-level directories. The root is listed only if a name given here is missing or outdated.
pub fn names(view: &dyn View, last: Vec<(InodeId, Option<Name>)>) -> Result<BTreeMap<InodeId, Name>, Fault> {
    let (mut found, mut wanted) = (BTreeMap::new(), BTreeSet::new());
    for (inode, name) in last {
        match name {
            Some(name) if rows::dentry(view, InodeId::ROOT, &name)?.is_some_and(|entry| entry.inode == inode) => {
                found.insert(inode, name);
            }
            _ => _ = wanted.insert(inode),
        }
    }
    let (mut after, mut pages) = (0, 0);
    while !wanted.is_empty() && pages < ROOT_ENTRIES_MAX / PAGE {
        let page = rows::list_dir(view, InodeId::ROOT, after, PAGE)?;
        let Some((last, _)) = page.last() else { break };
        (after, pages) = (*last, pages + 1);
        found.extend(
            page.into_iter().filter(|(_, row)| wanted.remove(&row.inode)).map(|(_, row)| (row.inode, row.name)),
        );
    }
    Ok(found)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{Rig, name};

    fn link(inode: u64, parent: u64, is_directory: bool) -> Link {
        Link { inode: InodeId(inode), parent: InodeId(parent), is_directory }
    }

    #[test]
    fn files_follow_their_directory_when_it_moves() {
        let mut cache = TopLevel::default();
        for link in [link(2, 1, true), link(3, 1, true), link(4, 2, true), link(5, 4, false), link(6, 1, false)] {
            cache.learn(link);
        }
        assert_eq!([1, 2, 4, 5, 6].map(|inode| cache.of(InodeId(inode)).unwrap().0), [1, 2, 2, 2, 1]);
        cache.learn(link(4, 3, true));
        assert_eq!(cache.of(InodeId(5)), Ok(InodeId(3)));
        cache.learn(link(3, 4, true));
        assert_eq!(cache.of(InodeId(5)), Ok(UNKNOWN), "a cycle ends");
    }

    #[test]
    fn the_cache_is_bounded_and_keeps_the_links_in_use() {
        let mut cache = TopLevel::default();
        cache.learn(link(2, 1, true));
        cache.learn(link(3, 2, false));
        for inode in 10..1000 {
            cache.learn(link(inode, 2, false));
            assert_eq!(cache.of(InodeId(3)), Ok(InodeId(2)));
        }
        assert!(cache.recent.len() + cache.older.len() <= 2 * GENERATION);
        assert_eq!(cache.of(InodeId(10)), Err(InodeId(10)));
    }

    #[test]
    fn the_rows_supply_missing_directories_and_names() {
        let mut rig = Rig::new();
        let top = rig.mkdir(InodeId::ROOT, "top").inode;
        let below = rig.mkdir(top, "below").inode;
        let file = rig.create(below, "file").inode;
        let mut cache = TopLevel::default();
        for (inode, expected) in [(below, top), (file, UNKNOWN)] {
            let missing = cache.of(inode).unwrap_err();
            links_above(&rig.state, missing).unwrap().into_iter().for_each(|link| cache.learn(link));
            assert_eq!(cache.of(inode), Ok(expected));
        }
        let found = names(&rig.state, vec![(top, Some(name("old"))), (below, None)]).unwrap();
        assert_eq!(found, [(top, name("top"))].into());
    }
}
