//! Builds the result of a selective undo. Each inode has all its names and its content either from the snapshot, and is
//! then *reverted*, or from the present tree.

use std::collections::{BTreeMap, HashMap, HashSet};

use dfs_client::files::keep::private_to_owner;
use dfs_proto::msg::history::{TreeEntry, present};
use dfs_proto::{FileKind, InodeId};

use super::trail::{Authors, Trail};
use super::{Conflict, Reason};
use crate::diff::{DiffKind, Difference};
use crate::exposure::{is_closed, may_open};
use crate::pairing::{OUTSIDE, Place, Side};

pub(super) type ByPath<T> = BTreeMap<Vec<u8>, T>;

/// The names of one inode in the present tree, and in the snapshot.
type Names<'a> = [Vec<&'a TreeEntry>; 2];

struct Merge<'a> {
    sides: &'a [Side; 2],
    trail: &'a Trail,
    /// By identity.
    inodes: HashMap<InodeId, Names<'a>>,
    /// The inode that has each name now.
    occupants: HashMap<Place<'a>, InodeId>,
    /// The directory of each inode in the snapshot, both by their own numbers.
    old_parents: HashMap<InodeId, InodeId>,
    /// New directories that have the name of an old one, but other permissions. They could expose its entries.
    replaced: HashSet<InodeId>,
    /// The directories whose old permissions may let more users in.
    opening: HashSet<InodeId>,
    reverted: HashSet<InodeId>,
}

/// `sides` are the whole present tree and the whole snapshot. Returns the wanted tree and the conflicts.
pub(crate) fn merge(
    sides: &[Side; 2],
    differences: &[Difference],
    trail: &Trail,
) -> (ByPath<TreeEntry>, ByPath<Conflict>) {
    let mut merge = Merge::new(sides, differences, trail);
    let (mut conflicts, mut successors) = (BTreeMap::new(), HashSet::new());
    for (inode, (parent, path)) in &trail.last_seen {
        let changes = trail.of(*inode);
        let is_moved_in = changes.created == Authors::None && !merge.old_parents.contains_key(inode);
        if (changes.any.has_others() || is_moved_in) && merge.removers(*inode).has_selected() {
            conflicts.extend(changes.any.has_others().then(|| (path.clone(), Conflict::Lost)));
            // An editor replaces a file, so the one that has the name now may contain the other client's work.
            let name = path.rsplit(|byte| *byte == b'/').next().unwrap_or_default();
            successors.extend(merge.occupants.get(&(*parent, name)).copied());
        }
    }
    let differing: HashSet<_> =
        differences.iter().filter(|it| !is_directory_time(it)).map(|it| sides[1].identity(it.entry())).collect();
    // The inodes that the selected clients may have changed, each with the reason in case it stays.
    let mut candidates = BTreeMap::new();
    for (identity, names) in &merge.inodes {
        let authors = merge.authors(names);
        let reverts = if differing.contains(identity) {
            let reason = match authors {
                Authors::Others => None,
                Authors::None => Some(Reason::UnknownAuthor),
                Authors::Both => Some(merge.why_shared(names)),
                Authors::Selected if successors.contains(identity) => Some(Reason::Successor),
                Authors::Selected => Some(Reason::Changing),
            };
            candidates.extend(reason.map(|reason| (*identity, reason)));
            authors == Authors::Selected && !successors.contains(identity)
        } else {
            // Only the time of a directory can change.
            authors.and(trail.of(*identity).entries) == Authors::Selected
        };
        merge.reverted.extend(reverts.then_some(*identity));
    }
    // Each pass reverts fewer inodes, and the present tree is valid.
    let mut tree = loop {
        match merge.build() {
            Ok(tree) => break tree,
            Err(obstacles) => {
                let before = merge.reverted.len();
                for (identity, reason) in obstacles {
                    if merge.reverted.remove(&identity) {
                        candidates.entry(identity).and_modify(|known| *known = reason);
                    }
                }
                // A preview lists a tree that can change meanwhile, and so may not be valid.
                if merge.reverted.len() == before {
                    merge.reverted.clear();
                    break sides[0].entries.clone();
                }
            }
        }
    };
    for entry in tree.values_mut().filter(|entry| entry.attr.kind != FileKind::Symlink) {
        // The feed does not tell which permissions the other client chose.
        if merge.inodes[&sides[1].identity(entry)][0].is_empty() && trail.of(number(entry)).access.has_others() {
            entry.attr = private_to_owner(&entry.attr);
            conflicts.insert(entry.path.clone(), Conflict::Lost);
        }
    }
    let paths: HashMap<_, _> = tree.values().map(|entry| (sides[1].identity(entry), &entry.path)).collect();
    for (identity, reason) in candidates.iter().filter(|(identity, _)| !merge.reverted.contains(*identity)) {
        let path = paths.get(identity).copied().or(merge.inodes[identity][1].first().map(|old| &old.path));
        conflicts.extend(path.map(|path| (path.clone(), Conflict::Kept(*reason))));
        let [now, old] = &merge.inodes[identity];
        let missing_links = old.iter().filter(|link| now.len() < old.len() && merge.needs_name(link));
        conflicts.extend(missing_links.map(|link| (link.path.clone(), Conflict::Kept(*reason))));
    }
    (tree, conflicts)
}

fn is_directory_time(difference: &Difference) -> bool {
    let Difference { kind, permissions, xattrs, .. } = difference;
    *kind == DiffKind::Changed && difference.entry().attr.kind == FileKind::Directory && !permissions && !xattrs
}

fn number(entry: &TreeEntry) -> InodeId {
    present(entry.attr.inode)
}

impl<'a> Merge<'a> {
    fn new(sides: &'a [Side; 2], differences: &[Difference], trail: &'a Trail) -> Merge<'a> {
        let mut inodes = HashMap::<_, Names<'a>>::new();
        for (index, side) in sides.iter().enumerate() {
            side.entries.values().for_each(|entry| inodes.entry(side.identity(entry)).or_default()[index].push(entry));
        }
        let with_permissions = differences.iter().filter(|it| it.permissions);
        let pairs = with_permissions.filter_map(|it| it.before.as_ref().zip(it.after.as_ref()));
        let mut replaced: HashSet<_> =
            pairs.clone().filter(|(now, old)| number(now) != number(old)).map(|(now, _)| number(now)).collect();
        for (now, old) in inodes.values().filter_map(|[now, old]| now.first().zip(old.first())) {
            // Another client may have closed the old directory, so only a private one can take its entries.
            if number(now) != number(old) && trail.of(number(old)).access.has_others() {
                match (now.attr.uid, now.attr.mode & 0o077) == (old.attr.uid, 0) {
                    true => replaced.remove(&number(now)),
                    false => replaced.insert(number(now)),
                };
            }
        }
        Merge {
            sides,
            trail,
            inodes,
            occupants: sides[0].entries.values().map(|entry| (sides[0].place(entry), number(entry))).collect(),
            old_parents: sides[1].entries.values().map(|entry| (number(entry), entry.parent)).collect(),
            opening: pairs
                .clone()
                .filter(|(now, old)| may_open(&now.attr, &old.attr))
                .map(|(now, _)| number(now))
                .collect(),
            replaced,
            reverted: HashSet::new(),
        }
    }

    /// The clients that took an inode out of the tree. The feed records only the top of a removed or moved directory.
    fn removers(&self, mut inode: InodeId) -> Authors {
        let mut passed = HashSet::new();
        while passed.insert(inode) && self.inodes.get(&inode).is_none_or(|[now, _]| now.is_empty()) {
            let removed = self.trail.of(inode).removed;
            let parent = self.trail.last_seen.get(&inode).map(|(parent, _)| parent).or(self.old_parents.get(&inode));
            match parent {
                Some(parent) if removed == Authors::None => inode = *parent,
                _ => return removed,
            }
        }
        Authors::None
    }

    /// The clients whose changes would be undone by reverting the inode.
    fn authors(&self, [now, old]: &Names<'a>) -> Authors {
        let Some(changes) = now.first().map(|entry| self.trail.of(number(entry))) else {
            return old.first().map_or(Authors::None, |entry| self.removers(number(entry)));
        };
        let Some(first) = old.first().map(|entry| number(entry)) else {
            // Removing what was moved into the tree would not return it to its old place.
            let is_new = changes.created.has_selected() && !self.trail.has_only_new_names(&now[0].attr, now.len());
            return if is_new { changes.any } else { changes.any.and(Authors::Others) };
        };
        let mut authors = changes.any.and(self.trail.of(first).any).and(self.removers(first));
        if old.len() > 1 {
            authors = old.iter().fold(authors, |authors, link| authors.and(self.removers(link.parent)));
        }
        let staying = old.iter().filter(|entry| !self.needs_name(entry)).count();
        // A hard link has arrived with its directory.
        let has_arrived = now.len() > staying && changes.created.and(changes.moved) == Authors::None;
        if has_arrived { authors.and(Authors::Others) } else { authors }
    }

    /// Why `authors` has returned `Both`.
    fn why_shared(&self, [now, old]: &Names<'a>) -> Reason {
        let Some(changes) = now.first().map(|entry| self.trail.of(number(entry))) else { return Reason::Shared };
        let is_moved_in = now.len() > old.len() && !changes.any.has_others();
        changes.kept.unwrap_or(if is_moved_in { Reason::MovedIn } else { Reason::Shared })
    }

    /// Whether the present tree lacks this name of the inode.
    fn needs_name(&self, entry: &'a TreeEntry) -> bool {
        self.occupants.get(&self.sides[1].place(entry)) != Some(&self.sides[1].identity(entry))
    }

    fn chosen(&self, identity: InodeId) -> &[&'a TreeEntry] {
        &self.inodes[&identity][usize::from(self.reverted.contains(&identity))]
    }

    /// The directories above an entry, from the nearest, in the present tree or in the wanted one.
    fn above(&self, entry: &'a TreeEntry, is_wanted: bool) -> Vec<InodeId> {
        let parent =
            |entry: &'a TreeEntry| Some(self.sides[1].place(entry).0).filter(|it| self.inodes.contains_key(it));
        let next = |directory: &InodeId| {
            let names = if is_wanted { self.chosen(*directory) } else { &self.inodes[directory][0][..] };
            parent(names.first().copied()?)
        };
        std::iter::successors(parent(entry), next).take(self.inodes.len()).collect()
    }

    /// The directories whose reversal would take another client's work out of a closed directory, or open that directory.
    fn exposing(&self) -> HashSet<InodeId> {
        let mut found = HashSet::new();
        for entry in self.sides[0].entries.values().filter(|entry| self.trail.of(number(entry)).any.has_others()) {
            let (now, wanted) = (self.above(entry, false), self.above(entry, true));
            let closed = now.iter().filter(|it| self.inodes[*it][0].iter().any(|it| is_closed(&it.attr)));
            for directory in closed {
                if !wanted.contains(directory) {
                    // The last one that both chains share has moved.
                    found.extend(now.iter().zip(&wanted).take_while(|(a, b)| a == b).last().map(|(moved, _)| *moved));
                } else if self.opening.contains(directory) {
                    found.insert(*directory);
                }
            }
        }
        &found & &self.reverted
    }

    /// Fails with the inodes that cannot be reverted.
    fn build(&self) -> Result<ByPath<TreeEntry>, HashMap<InodeId, Reason>> {
        let (side, mut obstacles) = (&self.sides[1], HashMap::new());
        let mut directories = HashMap::<InodeId, HashMap<&[u8], &'a TreeEntry>>::new();
        for &entry in self.inodes.keys().flat_map(|identity| self.chosen(*identity)) {
            let ((parent, name), identity) = (side.place(entry), side.identity(entry));
            if let Some(other) = directories.entry(parent).or_default().insert(name, entry) {
                obstacles.extend([identity, side.identity(other)].map(|it| (it, Reason::NameTaken)));
            }
            if parent != OUTSIDE && self.chosen(parent).is_empty() {
                obstacles.extend([(identity, Reason::NoDirectory), (parent, Reason::NotEmpty)]);
            } else if self.replaced.contains(&parent) && !self.reverted.contains(&parent) && self.needs_name(entry) {
                obstacles.insert(identity, Reason::ReplacedDirectory);
            }
        }
        if !obstacles.is_empty() {
            return Err(obstacles);
        }
        let (mut tree, mut open) = (BTreeMap::new(), vec![(OUTSIDE, Vec::<u8>::new())]);
        while let Some((directory, above)) = open.pop() {
            for (name, entry) in directories.remove(&directory).unwrap_or_default() {
                let path = if above.is_empty() { name.to_vec() } else { [&above[..], b"/", name].concat() };
                open.push((side.identity(entry), path.clone()));
                tree.insert(path.clone(), TreeEntry { path, ..entry.clone() });
            }
        }
        let unreached = directories.values().flat_map(HashMap::values).copied();
        let moved = unreached.filter(|entry| entry.attr.kind == FileKind::Directory && self.needs_name(entry));
        if !directories.is_empty() {
            return Err(moved.map(|entry| (side.identity(entry), Reason::NoDirectory)).collect());
        }
        let exposing = self.exposing();
        if exposing.is_empty() {
            Ok(tree)
        } else {
            Err(exposing.into_iter().map(|it| (it, Reason::Exposing)).collect())
        }
    }
}
