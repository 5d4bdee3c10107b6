//! The names by which programs have reached inodes, so that the log can give the path of a lost file. Does no I/O.

use std::collections::{HashMap, VecDeque};
use std::path::Path;

use dfs_proto::{Attr, FileKind, InodeId, Name};

/// The entries in one generation of each table. Both tables together take about 10 MiB at most.
const GENERATION_MAX: usize = 16_384;

/// More than the look-ups that concurrent programs make between one program's look-up and its rename.
const RECENT_MAX: usize = 64;

/// Bounds the walk to the root, because outdated entries can form a cycle.
const DEPTH_MAX: usize = 2048;

type Place = (InodeId, Name);

pub(super) struct Paths {
    pub root: InodeId,
    mountpoint: String,
    /// Separate tables, so that many files do not displace their directories.
    directories: Generations,
    files: Generations,
    recent: VecDeque<InodeId>,
}

#[derive(Default)]
struct Generations {
    new: HashMap<InodeId, Place>,
    old: HashMap<InodeId, Place>,
}

impl Generations {
    fn get(&self, inode: InodeId) -> Option<&Place> {
        self.new.get(&inode).or_else(|| self.old.get(&inode))
    }

    /// Drops the old generation if the new one is full, except for these inodes.
    fn turn(&mut self, kept: impl Iterator<Item = InodeId>) {
        if self.new.len() >= GENERATION_MAX {
            let mut dropped = std::mem::replace(&mut self.old, std::mem::take(&mut self.new));
            for (inode, place) in kept.filter_map(|inode| dropped.remove_entry(&inode)) {
                self.old.entry(inode).or_insert(place);
            }
        }
    }
}

impl Paths {
    pub fn new(root: InodeId, mountpoint: &Path) -> Paths {
        let mountpoint = mountpoint.to_string_lossy().trim_end_matches('/').replace(char::is_control, "?");
        let (directories, files, recent) = Default::default();
        Paths { root, mountpoint, directories, files, recent }
    }

    /// Returns whether the caller must call `evict`.
    pub fn note(&mut self, parent: InodeId, name: &Name, attr: &Attr) -> bool {
        self.recent.truncate(RECENT_MAX - 1);
        self.recent.push_front(attr.inode);
        let table = if attr.kind == FileKind::Directory { &mut self.directories } else { &mut self.files };
        if table.new.get(&attr.inode).is_none_or(|known| (known.0, &known.1) != (parent, name)) {
            table.new.insert(attr.inode, (parent, name.clone()));
        }
        table.new.len() >= GENERATION_MAX
    }

    /// Forgets the oldest entries, except for the paths of these files.
    pub fn evict(&mut self, in_use: &[InodeId]) {
        let above: Vec<InodeId> = in_use.iter().flat_map(|file| self.places(*file)).map(|place| place.0).collect();
        self.directories.turn(above.into_iter());
        self.files.turn(in_use.iter().copied());
    }

    /// `known` has the inodes that are now at `to` and at `from`, if the caller knows them.
    pub fn renamed(
        &mut self,
        from: (InodeId, &Name),
        to: (InodeId, &Name),
        exchanges: bool,
        known: [Option<InodeId>; 2],
    ) {
        let last_at = |at: (InodeId, &Name)| {
            self.recent.iter().copied().find(|inode| self.place(*inode).is_some_and(|place| (place.0, &place.1) == at))
        };
        let moved = known[0].or_else(|| last_at(from));
        let exchanged = known[1].or_else(|| last_at(to)).filter(|_| exchanges);
        for (inode, (parent, name)) in [(moved, to), (exchanged, from)] {
            let Some(inode) = inode else { continue };
            for table in [&mut self.directories, &mut self.files] {
                if let Some(place) = table.new.get_mut(&inode).or(table.old.get_mut(&inode)) {
                    *place = (parent, name.clone());
                }
            }
        }
    }

    /// The path with control characters escaped. It begins with an inode number where a name is unknown.
    pub fn of(&self, inode: InodeId) -> String {
        let places: Vec<&Place> = self.places(inode).collect();
        let top = places.last().map_or(inode, |place| place.0);
        let start = if top == self.root { self.mountpoint.clone() } else { format!("<inode {top}>") };
        places.iter().rev().fold(start, |path, (_, name)| format!("{path}/{name}"))
    }

    /// From the inode's own entry upwards.
    fn places(&self, inode: InodeId) -> impl Iterator<Item = &Place> {
        std::iter::successors(self.place(inode), |place| self.place(place.0)).take(DEPTH_MAX)
    }

    pub fn place(&self, inode: InodeId) -> Option<&Place> {
        self.files.get(inode).or_else(|| self.directories.get(inode)).filter(|_| inode != self.root)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::inode::test_attr;

    #[test]
    fn a_path_follows_renames_and_stays_while_its_file_is_in_use() {
        let mut paths = Paths::new(InodeId::ROOT, Path::new("/mnt"));
        let name = |text: &str| Name::new(text).unwrap();
        let (directory, file, idle) = (InodeId(10), InodeId(11), InodeId(12));
        paths.note(InodeId::ROOT, &name("d"), &Attr { kind: FileKind::Directory, ..test_attr(directory) });
        paths.note(directory, &name("tmp"), &test_attr(file));
        paths.note(directory, &name("idle"), &test_attr(idle));
        paths.renamed((directory, &name("tmp")), (directory, &name("a\nb")), false, [None; 2]);
        paths.renamed((InodeId::ROOT, &name("d")), (InodeId::ROOT, &name("e")), false, [None; 2]);
        for number in 100..100 + 3 * GENERATION_MAX as u64 {
            if paths.note(directory, &name("other"), &test_attr(InodeId(number))) {
                paths.evict(&[file]);
            }
        }
        assert_eq!([paths.of(file), paths.of(idle)], ["/mnt/e/a\\nb", "<inode 12>"]);
    }
}
