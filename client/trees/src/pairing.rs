//! Decides which names of two trees belong together.

use std::collections::{BTreeMap, HashMap, HashSet};

use dfs_client::files::reserved::Reserved;
use dfs_proto::InodeId;
use dfs_proto::msg::history::{TreeEntry, present};

/// The parent of a tree's top.
pub(crate) const OUTSIDE: InodeId = InodeId(0);

/// A directory, by its identity, and a name. The top's name is empty.
pub(crate) type Place<'a> = (InodeId, &'a [u8]);

/// The names of one tree that may differ from the other's. Inodes with the same *identity* count as one file.
#[derive(Default)]
pub(crate) struct Side {
    /// By path, so a directory comes before its entries.
    pub entries: BTreeMap<Vec<u8>, TreeEntry>,
    /// The identities that are not the inode's own number.
    pub aliases: HashMap<InodeId, InodeId>,
    /// The reserved entries that may differ too, by path. What they contain is unknown.
    pub left_out: BTreeMap<Vec<u8>, (Reserved, TreeEntry)>,
    /// A restore of this side adds its missing junctions, which needs an administrator's key.
    pub creates_junctions: bool,
}

impl Side {
    pub fn add(&mut self, entry: TreeEntry) {
        self.entries.insert(entry.path.clone(), entry);
    }

    pub fn identity(&self, entry: &TreeEntry) -> InodeId {
        self.identity_of(present(entry.attr.inode))
    }

    pub fn identities(&self) -> HashSet<InodeId> {
        self.entries.values().map(|entry| self.identity(entry)).collect()
    }

    pub fn place<'a>(&self, entry: &'a TreeEntry) -> Place<'a> {
        (self.identity_of(entry.parent), entry.path.rsplit(|byte| *byte == b'/').next().unwrap_or_default())
    }

    fn identity_of(&self, inode: InodeId) -> InodeId {
        self.aliases.get(&inode).copied().unwrap_or(inode)
    }
}

/// Pairs each name with the same name of the same file, or else with a name that this file has only on the other side.
pub(crate) fn pairs(sides: &[Side; 2]) -> Vec<[Option<&TreeEntry>; 2]> {
    let mut files = BTreeMap::<InodeId, [BTreeMap<Place<'_>, &TreeEntry>; 2]>::new();
    for (index, side) in sides.iter().enumerate() {
        for entry in side.entries.values() {
            files.entry(side.identity(entry)).or_default()[index].insert(side.place(entry), entry);
        }
    }
    let mut pairs = Vec::new();
    for [before, mut after] in files.into_values() {
        let kept: Vec<_> = before.into_iter().map(|(place, old)| (old, after.remove(&place))).collect();
        let mut gained = after.into_values();
        pairs.extend(kept.into_iter().map(|(old, new)| [Some(old), new.or_else(|| gained.next())]));
        pairs.extend(gained.map(|new| [None, Some(new)]));
    }
    pairs
}
