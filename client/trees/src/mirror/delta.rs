//! The inodes that may differ between two snapshots. Unlike [`diff`](crate::diff::diff), it does not hold the files in memory, but
//! reads them again for each visit.

use std::collections::{BTreeMap, HashSet};

use dfs_client::api::junctions::Junction;
use dfs_client::error::unexpected_answer;
use dfs_client::files::entries::Entries;
use dfs_client::files::reserved::Purpose;
use dfs_client::{Dfs, Result};
use dfs_proto::msg::groups::GroupId;
use dfs_proto::msg::history::{TreeEntry, present};
use dfs_proto::{Attr, ErrorKind, FileKind, InodeId};
use parking_lot::Mutex;
use tokio::sync::Semaphore;

use super::kept::{bucket_of, is_kept};
use super::layout::Layout;
use super::{ROOT, STEPS};
use crate::pairing::OUTSIDE;
use crate::parallel::for_each;
use crate::parts::{self, Part};
use crate::walk::{left_out, path_below, shown};

pub(super) const OLD: usize = 0;
pub(super) const NEW: usize = 1;

/// Directories that are listed at the same time, each with a page in memory.
const LISTINGS: usize = 32;

/// All names of one inode on each side, ordered by path.
#[derive(Default)]
pub(super) struct Change(pub [Vec<TreeEntry>; 2]);

impl Change {
    pub fn first(&self, side: usize) -> Option<&TreeEntry> {
        self.0[side].first()
    }

    pub fn entry(&self) -> &TreeEntry {
        self.first(NEW).or(self.first(OLD)).expect("a change has a name")
    }

    /// The names that the other side does not have in the same directory.
    pub fn only(&self, side: usize) -> Vec<&TreeEntry> {
        fn place(entry: &TreeEntry) -> (InodeId, Option<&[u8]>) {
            (entry.parent, entry.path.rsplit(|byte| *byte == b'/').next())
        }
        let others: HashSet<_> = self.0[1 - side].iter().map(place).collect();
        self.0[side].iter().filter(|entry| !others.contains(&place(entry))).collect()
    }

    fn into_names(self) -> impl Iterator<Item = (usize, TreeEntry)> {
        self.0.into_iter().enumerate().flat_map(|(side, names)| names.into_iter().map(move |entry| (side, entry)))
    }

    fn add(&mut self, side: usize, entry: TreeEntry) {
        let names = &mut self.0[side];
        if let Err(at) = names.binary_search_by(|known| known.path.cmp(&entry.path)) {
            // Most inodes have one name, and a vector would grow to four.
            names.reserve_exact(1);
            names.insert(at, entry);
        }
    }
}

/// By the inode's number in the present tree.
type Changes = BTreeMap<InodeId, Change>;

fn add(changes: &mut Changes, side: usize, entry: TreeEntry) {
    changes.entry(present(entry.attr.inode)).or_default().add(side, entry);
}

pub(super) struct Delta<'a> {
    pub dfs: &'a Dfs,
    /// `None` stands for no tree.
    tops: [Option<TreeEntry>; 2],
    parts: Vec<Part>,
    /// The target's junctions before and after the delta.
    layouts: [Layout; 2],
    known: Known,
}

/// A directory that moves to another group of the target counts as two: one is removed, and the other is created.
type Directories = BTreeMap<(InodeId, Option<GroupId>), Change>;

/// A *file* is any inode but a directory. Each file of a delta is in one of the last three fields.
#[derive(Default)]
struct Known {
    /// Includes the top and the junctions.
    directories: Directories,
    /// The files that a leader reports with all their names.
    reported: HashSet<InodeId>,
    /// The other files whose names the delta has to collect.
    held: Changes,
    /// The directories on only one side that have further files.
    unreported_in: HashSet<InodeId>,
}

impl<'a> Delta<'a> {
    pub async fn load(dfs: &'a Dfs, old: Option<InodeId>, new: Option<InodeId>) -> Result<Delta<'a>> {
        let (tops, parts, layouts, known) = Default::default();
        let (mut delta, known) = (Delta { dfs, tops, parts, layouts, known }, Mutex::<Known>::default());
        for (side, top) in [(OLD, old), (NEW, new)] {
            let Some(top) = top else { continue };
            let top = TreeEntry { path: Vec::new(), parent: OUTSIDE, attr: dfs.getattr(&ROOT, top).await? };
            delta.hold(&mut known.lock(), side, top.clone());
            delta.tops[side] = Some(top);
        }
        if let (Some(old), Some(new)) = (old, new) {
            let parts = Box::pin(parts::parts(dfs, &ROOT, [old, new])).await?;
            delta.parts = parts.ok_or_else(|| unexpected_answer("root's list of junctions"))?;
        }
        match Box::pin(delta.load_reported(&known)).await {
            Ok(()) => Box::pin(delta.load_one_sided(&known)).await?,
            Err(error) if error.kind == ErrorKind::NotSupported => Box::pin(delta.load_whole(&known)).await?,
            Err(error) => return Err(error),
        }
        delta.known = known.into_inner();
        Ok(delta)
    }

    /// Turns each move between the target's groups into a removal and a creation. Fails if the target's junctions, which
    /// have their old paths, do not permit the new side.
    pub async fn fit(&mut self, junctions: Vec<Junction>) -> Result<()> {
        if junctions.is_empty() {
            return Ok(());
        }
        let old = Layout(junctions.into_iter().map(|it| (it.path, it.group)).collect());
        let moves = self
            .directories()
            .filter_map(|it| Some((&it.first(OLD)?.path[..], it.first(NEW).map(|new| &new.path[..]))));
        let new = old.after(&moves.collect())?;
        self.layouts = [old, new];
        let has_split = self.directories().any(|change| self.crosses_groups(change));
        let directories = std::mem::take(&mut self.known.directories);
        let known = Mutex::new(std::mem::take(&mut self.known));
        for (side, entry) in directories.into_values().flat_map(Change::into_names) {
            self.hold(&mut known.lock(), side, entry);
        }
        if has_split {
            Box::pin(self.load_one_sided(&known)).await?;
        }
        self.known = known.into_inner();
        Box::pin(self.for_each_file(&[NEW], async |change| self.layouts[NEW].require_linkable(&change.0[NEW]))).await
    }

    fn crosses_groups(&self, change: &Change) -> bool {
        change.first(OLD).zip(change.first(NEW)).is_some_and(|(old, new)| self.key(OLD, old) != self.key(NEW, new))
    }

    fn key(&self, side: usize, entry: &TreeEntry) -> (InodeId, Option<GroupId>) {
        (present(entry.attr.inode), self.layouts[side].group_of(&entry.path))
    }

    /// Keeps a name in memory. Returns whether it is the inode's first on this side.
    fn hold(&self, known: &mut Known, side: usize, entry: TreeEntry) -> bool {
        let change = match entry.attr.kind {
            FileKind::Directory => known.directories.entry(self.key(side, &entry)).or_default(),
            _ => known.held.entry(present(entry.attr.inode)).or_default(),
        };
        let is_first = change.0[side].is_empty();
        change.add(side, entry);
        is_first
    }

    async fn load_reported(&self, known: &Mutex<Known>) -> Result<()> {
        for part in &self.parts {
            for (side, entry) in part.junction.iter().flatten().enumerate() {
                self.hold(&mut known.lock(), side, entry.clone());
            }
            let note = async |page: Changes| {
                let mut known = known.lock();
                for (side, entry) in page.into_values().flat_map(Change::into_names) {
                    match entry.attr.kind == FileKind::Directory || part.shares_inodes {
                        true => self.hold(&mut known, side, entry),
                        false => known.reported.insert(present(entry.attr.inode)),
                    };
                }
                Ok(())
            };
            self.reported(part, note).await?;
        }
        Ok(())
    }

    /// No leader reports the unchanged entries of a directory that has moved in or out, or any entry of a junction that
    /// only one side has.
    async fn load_one_sided(&self, known: &Mutex<Known>) -> Result<()> {
        let complete: HashSet<InodeId> = known.lock().held.keys().copied().collect();
        let open = [OLD, NEW].map(|side| Vec::from_iter(one_sided(&known.lock().directories, side).cloned()));
        for (side, open) in open.into_iter().enumerate() {
            let note = |entry: &TreeEntry| {
                let (mut known, Attr { inode, kind, nlink, .. }) = (known.lock(), &entry.attr);
                if known.reported.contains(&present(*inode)) {
                    return false;
                }
                if *kind == FileKind::Directory || *nlink > 1 || known.held.contains_key(&present(*inode)) {
                    return self.hold(&mut known, side, entry.clone());
                }
                known.unreported_in.insert(entry.parent);
                false
            };
            self.walk(open, note).await?;
        }
        let is_partial = |(inode, it): (&InodeId, &Change)| {
            !complete.contains(inode) && it.0[OLD].len().max(it.0[NEW].len()) < it.entry().attr.nlink as usize
        };
        let has_partial = !self.tops.contains(&None) && known.lock().held.iter().any(is_partial);
        Box::pin(self.load_paired(known)).await?;
        if !has_partial {
            return Ok(());
        }
        self.walk_both(|side, entry| {
            if let Some(change) = known.lock().held.get_mut(&present(entry.attr.inode)) {
                change.add(side, entry.clone());
            }
        })
        .await
    }

    /// Holds the files of the directories that the walks have found on both sides, because they moved between junctions.
    async fn load_paired(&self, known: &Mutex<Known>) -> Result<()> {
        for side in [OLD, NEW] {
            let open = {
                let known = known.lock();
                let paired = known.directories.values().filter_map(|it| it.first(1 - side).and(it.first(side)));
                paired.filter(|it| known.unreported_in.contains(&present(it.attr.inode))).cloned().collect()
            };
            let note = |entry: &TreeEntry| {
                self.hold(&mut known.lock(), side, entry.clone());
                false
            };
            self.walk(open, note).await?;
        }
        Ok(())
    }

    /// Holds both trees, because the names of one file do not fit a reply of the leader.
    async fn load_whole(&self, known: &Mutex<Known>) -> Result<()> {
        known.lock().reported.clear();
        self.walk_both(|side, entry| _ = self.hold(&mut known.lock(), side, entry.clone())).await
    }

    pub fn directories(&self) -> impl Iterator<Item = &Change> {
        self.known.directories.values()
    }

    /// Visits, once and concurrently, each file that has a name on one of these sides.
    pub async fn for_each_file(&self, sides: &[usize], visit: impl AsyncFn(&Change) -> Result<()>) -> Result<()> {
        let (known, permits) = (&self.known, Semaphore::new(STEPS));
        let visit = &async |change: &Change| {
            let TreeEntry { path, attr, .. } = change.entry();
            if attr.kind == FileKind::Directory || sides.iter().all(|side| change.0[*side].is_empty()) {
                return Ok(());
            }
            // The visit that closed the semaphore returns the error.
            let Ok(_permit) = permits.acquire().await else { return Ok(()) };
            Box::pin(visit(change)).await.map_err(|error| error.context(shown(path))).inspect_err(|_| permits.close())
        };
        let visit = &async |change: &Change| {
            if !self.crosses_groups(change) {
                return visit(change).await;
            }
            let [old, new] = change.0.clone();
            visit(&Change([old, Vec::new()])).await?;
            visit(&Change([Vec::new(), new])).await
        };
        for part in self.parts.iter().filter(|part| !part.shares_inodes && !known.reported.is_empty()) {
            self.reported(part, async |page| for_each(page.values(), STEPS, |change| Box::pin(visit(change))).await)
                .await?;
        }
        for_each(known.held.values(), STEPS, |change| Box::pin(visit(change))).await?;
        for &side in sides {
            let visit_page = &async |entries: Vec<TreeEntry>| {
                let mut page = Changes::new();
                entries.into_iter().for_each(|entry| add(&mut page, side, entry));
                let is_held = |inode: &InodeId| known.held.get(inode).is_some_and(|it| !it.0[side].is_empty());
                page.retain(|inode, _| !known.reported.contains(inode) && !is_held(inode));
                for_each(page.values(), STEPS, |change| Box::pin(visit(change))).await
            };
            let listed = one_sided(&known.directories, side);
            let listed = listed.filter(|it| known.unreported_in.contains(&present(it.attr.inode)));
            for_each(listed, LISTINGS, |directory| self.list(directory, visit_page)).await?;
        }
        Ok(())
    }

    async fn reported(&self, part: &Part, visit: impl AsyncFn(Changes) -> Result<()>) -> Result<()> {
        let [Some(old), Some(new)] = &self.tops else { return Ok(()) };
        let mut pages = part.pages();
        while let Some(sides) = Box::pin(pages.next(self.dfs, &ROOT)).await? {
            let mut page = Changes::new();
            for ((side, top), entries) in [(OLD, old), (NEW, new)].into_iter().zip(sides) {
                for entry in self.without_kept(entries).await? {
                    if left_out((self.dfs, &ROOT), Purpose::Mirror, top.attr.inode, &entry).await?.is_none() {
                        add(&mut page, side, entry);
                    }
                }
            }
            visit(page).await?;
        }
        Ok(())
    }

    async fn without_kept(&self, mut entries: Vec<TreeEntry>) -> Result<Vec<TreeEntry>> {
        let kept = Mutex::new(HashSet::new());
        let note = async |entry: &TreeEntry| {
            if is_kept(self.dfs, &entry.path, &entry.attr).await? {
                kept.lock().insert(entry.attr.inode);
            }
            Ok(())
        };
        let versions = entries.iter().filter(|entry| bucket_of(&entry.path).is_some());
        for_each(versions, STEPS, |entry| Box::pin(note(entry))).await?;
        let kept = kept.into_inner();
        entries.retain(|entry| !kept.contains(&entry.attr.inode));
        Ok(entries)
    }

    async fn walk_both(&self, visit: impl Fn(usize, &TreeEntry)) -> Result<()> {
        for (side, top) in self.tops.iter().enumerate() {
            let enter = |entry: &TreeEntry| {
                visit(side, entry);
                true
            };
            self.walk(Vec::from_iter(top.clone()), enter).await?;
        }
        Ok(())
    }

    /// Visits the entries of these directories, and enters those for which `visit` returns true.
    async fn walk(&self, mut open: Vec<TreeEntry>, visit: impl Fn(&TreeEntry) -> bool) -> Result<()> {
        while !open.is_empty() {
            let below = Mutex::new(Vec::new());
            let visit_page = async |entries: Vec<TreeEntry>| {
                below.lock().extend(entries.into_iter().filter(|it| visit(it) && it.attr.kind == FileKind::Directory));
                Ok(())
            };
            for_each(&open, LISTINGS, |directory| self.list(directory, &visit_page)).await?;
            open = below.into_inner();
        }
        Ok(())
    }

    async fn list(&self, directory: &TreeEntry, visit: &impl AsyncFn(Vec<TreeEntry>) -> Result<()>) -> Result<()> {
        let parent = present(directory.attr.inode);
        let mut listing = Entries::scan(self.dfs, &ROOT, directory.attr.inode, Purpose::Mirror);
        while let Some(page) = listing.next().await? {
            let entries = page.into_iter().map(|entry| {
                let path = path_below(&directory.path, &entry.name);
                Ok(TreeEntry { path, parent, attr: entry.attr.ok_or_else(|| unexpected_answer("ReadDir"))? })
            });
            visit(self.without_kept(entries.collect::<Result<_>>()?).await?).await?;
        }
        Ok(())
    }
}

fn one_sided(changes: &Directories, side: usize) -> impl Iterator<Item = &TreeEntry> {
    changes.values().filter_map(move |change| change.first(side).filter(|_| change.0[1 - side].is_empty()))
}
