//! Inodes and names.

use std::collections::{BTreeMap, BTreeSet};

use dfs_proto::msg::admin::Counts;
use dfs_proto::{FileKind, InodeId, Name};

use super::Findings;
use crate::past;
use crate::rows::{self, Content, DentryRow, DirIndexRow, InodeRow, RemovalRow, SnapshotsRow};
use crate::view::{Fault, Table, View};

pub(super) struct Tree {
    pub inodes: BTreeMap<InodeId, InodeRow>,
    /// The names in each directory.
    entries: BTreeMap<InodeId, Vec<(Name, InodeId)>>,
    /// One of the names of each inode.
    named: BTreeMap<InodeId, (InodeId, Name)>,
}

impl Tree {
    /// Reads inodes and names, and checks them against each other.
    pub fn load(view: &dyn View, found: &mut Findings) -> Result<Tree, Fault> {
        let mut tree = Tree { inodes: BTreeMap::new(), entries: BTreeMap::new(), named: BTreeMap::new() };
        rows::inodes(view, &mut |inode, row| {
            tree.inodes.insert(inode, row);
        })?;
        let mut listed = load_index(view)?;
        rows::scan_all::<DentryRow>(view, &mut |key, row| match entry_key(key) {
            None => found.broken(format!("{} key {key:02x?} is malformed", Table::Dentries.name())),
            Some((parent, name)) => {
                let index = DirIndexRow { name: name.clone(), inode: row.inode, kind: row.kind };
                if listed.remove(&(parent, row.cookie)) != Some(index) {
                    found.broken_inode(parent, format!("the entry `{name}` does not match the directory listing"));
                }
                tree.check_entry(parent, &name, &row, found);
                tree.named.entry(row.inode).or_insert_with(|| (parent, name.clone()));
                tree.entries.entry(parent).or_default().push((name, row.inode));
            }
        })?;
        for ((parent, _), row) in listed {
            found.broken_inode(parent, format!("`{}` is in the directory listing but cannot be looked up", row.name));
        }
        if let Some(snapshots) = rows::snapshots_row(view)? {
            tree.check_snapshots(view, &snapshots, found)?;
            // It has no name that is listed.
            let name = past::directory_name()?;
            tree.named.insert(snapshots.directory, (InodeId::ROOT, name.clone()));
            tree.entries.entry(InodeId::ROOT).or_default().push((name, snapshots.directory));
        }
        let detached = rows::removals(view)?;
        for top in &detached {
            let is_directory = tree.inodes.get(top).is_some_and(InodeRow::is_directory);
            if !is_directory || rows::get(view, &RemovalRow::key(*top))?.is_none() {
                found.broken_inode(*top, format!("detached tree {top} lacks its directory or its record"));
            }
        }
        tree.check_links(&detached, found);
        tree.check_reachable(&detached, found);
        Ok(tree)
    }

    /// Inodes of each kind, of all or of some.
    pub fn counts(&self, only: Option<&BTreeSet<InodeId>>, chunks: usize, sessions: usize) -> Counts {
        let mut counts = Counts { chunks: chunks as u64, sessions: sessions as u64, ..Counts::default() };
        for (inode, row) in &self.inodes {
            if only.is_some_and(|only| !only.contains(inode)) {
                continue;
            }
            match &row.content {
                Content::File { mapped_bytes, .. } => {
                    counts.files += 1;
                    counts.mapped_bytes += mapped_bytes;
                }
                Content::Directory { .. } => counts.directories += 1,
                Content::Symlink { .. } | Content::Special { .. } => counts.symlinks_and_specials += 1,
            }
        }
        counts
    }

    /// `root` and everything below it; nothing if it does not exist.
    pub fn below(&self, root: InodeId) -> BTreeSet<InodeId> {
        let mut seen = BTreeSet::new();
        let mut open = vec![root];
        while let Some(inode) = open.pop() {
            if self.inodes.contains_key(&inode) && seen.insert(inode) {
                open.extend(self.entries.get(&inode).into_iter().flatten().map(|(_, inode)| *inode));
            }
        }
        seen
    }

    /// One of the paths of an inode, from the root; `None` if it has no name.
    pub fn path(&self, inode: InodeId) -> Option<String> {
        let mut names = Vec::new();
        let mut at = inode;
        while at != InodeId::ROOT {
            let (parent, name) = self.named.get(&at)?;
            names.push(name.to_string());
            // Longer than the tree has names: a circle.
            if names.len() > self.named.len() {
                return None;
            }
            at = *parent;
        }
        names.push(String::new());
        names.reverse();
        let path = names.join("/");
        Some(if path.is_empty() { "/".into() } else { path })
    }

    /// The names of snapshots against what is known of each.
    fn check_snapshots(&self, view: &dyn View, row: &SnapshotsRow, found: &mut Findings) -> Result<(), Fault> {
        let named = self.entries.get(&row.directory).into_iter().flatten();
        let named: BTreeMap<_, _> = named.map(|(name, inode)| (inode.snapshot(), name)).collect();
        let there = rows::snapshots(view)?;
        let known = there.iter().map(|(snapshot, row)| (Some((*snapshot, InodeId::ROOT)), &row.name));
        if named != known.collect() || there.len() != row.count as usize {
            found.broken(format!(
                "the snapshot count is {}, but there are {} snapshot records and {} names",
                row.count,
                there.len(),
                named.len()
            ));
        }
        Ok(())
    }

    fn check_entry(&self, parent: InodeId, name: &Name, row: &DentryRow, found: &mut Findings) {
        match self.inodes.get(&parent).map(|row| &row.content) {
            Some(Content::Directory { next_cookie, .. }) if row.cookie < *next_cookie => {}
            Some(Content::Directory { .. }) => {
                found.broken_inode(parent, format!("`{name}` has a listing position that was never allocated"))
            }
            _ => found.broken_inode(parent, format!("the parent of `{name}` is not a directory")),
        }
        match self.inodes.get(&row.inode) {
            None if row.inode.snapshot().is_some() => {}
            None => {
                found.broken_inode(row.inode, format!("`{name}` refers to inode {}, which does not exist", row.inode))
            }
            Some(inode) if inode.kind() != row.kind => {
                found.broken_inode(
                    row.inode,
                    format!("`{name}` has type {:?}, but its inode has type {:?}", row.kind, inode.kind()),
                );
            }
            Some(_) => {}
        }
    }

    /// Link counts against names; parents of directories.
    fn check_links(&self, detached: &[InodeId], found: &mut Findings) {
        let mut names: BTreeMap<InodeId, u32> = BTreeMap::new();
        let mut subdirectories: BTreeMap<InodeId, u32> = BTreeMap::new();
        for (parent, entries) in &self.entries {
            for (name, inode) in entries {
                *names.entry(*inode).or_default() += 1;
                if inode.snapshot().is_some() {
                    *subdirectories.entry(*parent).or_default() += 1;
                    continue;
                }
                let Some(Content::Directory { parent: up, .. }) = self.inodes.get(inode).map(|row| &row.content) else {
                    continue;
                };
                *subdirectories.entry(*parent).or_default() += 1;
                if up != parent {
                    found.broken_inode(*inode, format!("directory `{name}` is in {parent} but records parent {up}"));
                }
            }
        }
        for (inode, row) in &self.inodes {
            let named = names.get(inode).copied().unwrap_or(0);
            let expected = match row.kind() {
                FileKind::Directory => 2 + subdirectories.get(inode).copied().unwrap_or(0),
                _ => named,
            };
            if row.nlink != expected {
                found.broken_inode(*inode, format!("inode {inode} records {} links but has {expected}", row.nlink));
            }
            if row.is_directory() && named != u32::from(*inode != InodeId::ROOT && !detached.contains(inode)) {
                found.broken_inode(*inode, format!("directory {inode} has {named} names"));
            }
            if row.orphan.is_some() != (row.nlink == 0) {
                found.broken_inode(
                    *inode,
                    format!("inode {inode} has {} links but orphan state {:?}", row.nlink, row.orphan),
                );
            }
        }
    }

    /// Every directory lies below the root or in a detached tree, so none lies below itself.
    fn check_reachable(&self, detached: &[InodeId], found: &mut Findings) {
        let mut reached = self.below(InodeId::ROOT);
        reached.extend(detached.iter().flat_map(|top| self.below(*top)));
        for (inode, row) in &self.inodes {
            if row.is_directory() && !reached.contains(inode) {
                found.broken_inode(*inode, format!("directory {inode} cannot be reached from the root"));
            }
        }
    }
}

fn load_index(view: &dyn View) -> Result<BTreeMap<(InodeId, u64), DirIndexRow>, Fault> {
    let mut listed = BTreeMap::new();
    let mut fault = None;
    rows::scan_all::<DirIndexRow>(view, &mut |key, row| {
        let parts = number_at(key, 0).zip(number_at(key, 8));
        match parts {
            Some((parent, cookie)) => {
                listed.insert((InodeId(parent), cookie), row);
            }
            None => fault = Some(Fault(format!("{} key {key:02x?} is too short", Table::DirIndex.name()))),
        }
    })?;
    fault.map_or(Ok(listed), Err)
}

fn entry_key(key: &[u8]) -> Option<(InodeId, Name)> {
    let parent = number_at(key, 0)?;
    Some((InodeId(parent), Name::new(&key[8..]).ok()?))
}

/// The number at byte `at` of a key, if it is long enough.
pub(super) fn number_at(key: &[u8], at: usize) -> Option<u64> {
    Some(u64::from_be_bytes(key.get(at..at + 8)?.try_into().ok()?))
}
