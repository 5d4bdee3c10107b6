//! The inodes that may differ between two snapshots. Unlike [`Dfs::diff`], it does not hold the files in memory, but
//! reads them again for each visit.

use std::collections::{BTreeMap, HashSet};

use dfs_proto::msg::history::{HistoryReply, HistoryRequest, TreeEntry, present};
use dfs_proto::{ErrorKind, FileKind, InodeId};
use parking_lot::Mutex;
use tokio::sync::Semaphore;

use super::kept::{bucket_of, is_kept};
use super::{ROOT, STEPS};
use crate::api::dfs::Dfs;
use crate::api::history::pairing::OUTSIDE;
use crate::api::history::parallel::for_each;
use crate::api::history::{left_out, path_below, shown};
use crate::error::{Result, unexpected_answer};
use crate::files::entries::Entries;
use crate::files::reserved::Purpose;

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
    known: Known,
}

/// A *file* is any inode but a directory. Each file of a delta is in one of the last three fields.
#[derive(Default)]
struct Known {
    /// Includes the top.
    directories: Changes,
    /// The files that the leader reports.
    reported: HashSet<InodeId>,
    /// The other files with several names.
    held: Changes,
    /// The directories on only one side that have further files.
    unreported_in: HashSet<InodeId>,
}

impl<'a> Delta<'a> {
    pub async fn load(dfs: &'a Dfs, old: Option<InodeId>, new: Option<InodeId>) -> Result<Delta<'a>> {
        let (mut delta, known) =
            (Delta { dfs, tops: [None, None], known: Known::default() }, Mutex::<Known>::default());
        for (side, top) in [(OLD, old), (NEW, new)] {
            let Some(top) = top else { continue };
            dfs.require_one_group(&ROOT, top, "a mirror").await?;
            let top = TreeEntry { path: Vec::new(), parent: OUTSIDE, attr: dfs.getattr(&ROOT, top).await? };
            add(&mut known.lock().directories, side, top.clone());
            delta.tops[side] = Some(top);
        }
        let note = async |page: Changes| {
            let mut known = known.lock();
            for (inode, change) in page {
                match change.entry().attr.kind {
                    FileKind::Directory => _ = known.directories.insert(inode, change),
                    _ => _ = known.reported.insert(inode),
                }
            }
            Ok(())
        };
        match Box::pin(delta.reported(note)).await {
            Ok(()) => Box::pin(delta.load_one_sided(&known)).await?,
            Err(error) if error.kind == ErrorKind::NotSupported => Box::pin(delta.load_whole(&known)).await?,
            Err(error) => return Err(error),
        }
        delta.known = known.into_inner();
        Ok(delta)
    }

    /// The leader does not report the unchanged entries of a directory that has moved in or out.
    async fn load_one_sided(&self, known: &Mutex<Known>) -> Result<()> {
        for side in [OLD, NEW] {
            let open = one_sided(&known.lock().directories, side).cloned().collect();
            let note = |entry: &TreeEntry| {
                let (mut known, inode) = (known.lock(), present(entry.attr.inode));
                if known.reported.contains(&inode) || known.directories.contains_key(&inode) {
                    return false;
                }
                match (entry.attr.kind, entry.attr.nlink) {
                    (FileKind::Directory, _) => add(&mut known.directories, side, entry.clone()),
                    (_, 2..) => add(&mut known.held, side, entry.clone()),
                    _ => _ = known.unreported_in.insert(entry.parent),
                }
                true
            };
            self.walk(open, note).await?;
        }
        let is_partial = |it: &Change| it.0[OLD].len() + it.0[NEW].len() < it.entry().attr.nlink as usize;
        if self.tops.contains(&None) || !known.lock().held.values().any(is_partial) {
            return Ok(());
        }
        self.walk_both(|side, entry| {
            if let Some(change) = known.lock().held.get_mut(&present(entry.attr.inode)) {
                change.add(side, entry.clone());
            }
        })
        .await
    }

    /// Holds both trees, because the names of one file do not fit a reply of the leader.
    async fn load_whole(&self, known: &Mutex<Known>) -> Result<()> {
        known.lock().reported.clear();
        self.walk_both(|side, entry| match entry.attr.kind {
            FileKind::Directory => add(&mut known.lock().directories, side, entry.clone()),
            _ => add(&mut known.lock().held, side, entry.clone()),
        })
        .await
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
        if !known.reported.is_empty() {
            self.reported(async |page| for_each(page.values(), STEPS, |change| Box::pin(visit(change))).await).await?;
        }
        for_each(known.held.values(), STEPS, |change| Box::pin(visit(change))).await?;
        for &side in sides {
            let visit_page = &async |entries: Vec<TreeEntry>| {
                let mut page = Changes::new();
                entries.into_iter().for_each(|entry| add(&mut page, side, entry));
                page.retain(|inode, _| !known.reported.contains(inode) && !known.held.contains_key(inode));
                for_each(page.values(), STEPS, |change| Box::pin(visit(change))).await
            };
            let listed = one_sided(&known.directories, side);
            let listed = listed.filter(|it| known.unreported_in.contains(&present(it.attr.inode)));
            for_each(listed, LISTINGS, |directory| self.list(directory, visit_page)).await?;
        }
        Ok(())
    }

    async fn reported(&self, visit: impl AsyncFn(Changes) -> Result<()>) -> Result<()> {
        let [Some(old), Some(new)] = &self.tops else { return Ok(()) };
        let mut position = Some(None);
        while let Some(from) = position {
            let request = HistoryRequest::Differing { sides: [old.attr.inode, new.attr.inode], from };
            let HistoryReply::Differing { sides, next } =
                self.dfs.at(new.attr.inode).await?.client.history(&ROOT, request).await?
            else {
                return Err(unexpected_answer("Differing"));
            };
            let mut page = Changes::new();
            for ((side, top), entries) in [(OLD, old), (NEW, new)].into_iter().zip(sides) {
                for entry in self.without_kept(entries).await? {
                    if left_out((self.dfs, &ROOT), Purpose::Mirror, top.attr.inode, &entry).await?.is_none() {
                        add(&mut page, side, entry);
                    }
                }
            }
            visit(page).await?;
            position = next.map(Some);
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

fn one_sided(changes: &Changes, side: usize) -> impl Iterator<Item = &TreeEntry> {
    changes.values().filter_map(move |change| change.first(side).filter(|_| change.0[1 - side].is_empty()))
}
