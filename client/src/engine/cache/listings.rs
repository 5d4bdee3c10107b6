//! The cached listings of directories. Each change of an entry raises the directory's version, so a listing is current
//! while it accounts for every version. `CONSISTENCY.md`, section 6.1.

use std::collections::{BTreeMap, HashMap};
use std::ops::Bound;

use dfs_proto::limits::READDIR_PAGE_MAX;
use dfs_proto::msg::meta::{DirEntry, DirPage};
use dfs_proto::msg::requests::PostOpEntry;
use dfs_proto::{Attr, Caller, FileKind, InodeId, Name};

/// The entries of all listings: about 30 MiB.
const ENTRIES_MAX: usize = 256 << 10;
/// Bounds the search for the listing to evict.
const LISTINGS_MAX: usize = 256;
/// Each further caller replaces the oldest one.
const READERS_MAX: usize = 64;

#[derive(Default)]
pub(super) struct Listings {
    by_directory: HashMap<InodeId, Listing>,
    uses: u64,
}

pub(super) struct Listing {
    /// The entries show all changes up to this version.
    pub version: u64,
    /// By cookie.
    entries: BTreeMap<u64, (Name, InodeId, FileKind)>,
    is_complete: bool,
    parent: InodeId,
    /// The callers whom the leader has allowed to list the directory since it had the attributes `checked`.
    readers: Vec<Caller>,
    checked: Attr,
    last_use: u64,
}

impl Listing {
    pub fn last_cookie(&self) -> u64 {
        self.entries.last_key_value().map_or(0, |(cookie, _)| *cookie)
    }

    pub fn fits_one_page(&self) -> bool {
        self.entries.len() <= READDIR_PAGE_MAX as usize
    }

    pub fn serves(&self, directory: &Attr, caller: &Caller) -> bool {
        self.version == directory.version && self.checked == *directory && self.readers.contains(caller)
    }

    /// Without attributes.
    pub fn page(&self, after: u64) -> DirPage {
        let mut rest =
            self.entries.range((Bound::Excluded(after), Bound::Unbounded)).map(|(cookie, (name, inode, kind))| {
                DirEntry { name: name.clone(), inode: *inode, kind: *kind, cookie: *cookie, attr: None }
            });
        let entries = rest.by_ref().take(READDIR_PAGE_MAX as usize).collect();
        DirPage { parent: self.parent, entries, end: rest.next().is_none() }
    }

    fn add(&mut self, directory: &Attr, caller: &Caller, page: &DirPage) {
        self.entries
            .extend(page.entries.iter().map(|entry| (entry.cookie, (entry.name.clone(), entry.inode, entry.kind))));
        self.is_complete |= page.end;
        self.parent = page.parent;
        if self.checked != *directory {
            (self.checked, self.readers) = (directory.clone(), Vec::new());
        }
        if !self.readers.contains(caller) {
            self.readers.truncate(READERS_MAX - 1);
            self.readers.insert(0, caller.clone());
        }
    }
}

impl Listings {
    pub fn complete(&mut self, directory: InodeId) -> Option<&Listing> {
        let listing = self.by_directory.get_mut(&directory).filter(|listing| listing.is_complete)?;
        self.uses += 1;
        listing.last_use = self.uses;
        Some(listing)
    }

    pub fn forget(&mut self, directory: InodeId) {
        self.by_directory.remove(&directory);
    }

    /// The attributes must be from before the request for the page.
    pub fn learn(&mut self, directory: &Attr, caller: &Caller, after: u64, page: &DirPage) {
        let Attr { inode, version, .. } = *directory;
        if after == 0 && self.by_directory.get(&inode).is_none_or(|listing| listing.version < version) {
            self.uses += 1;
            let (entries, readers, checked) = (BTreeMap::new(), Vec::new(), directory.clone());
            let empty = Listing {
                version,
                entries,
                is_complete: false,
                parent: page.parent,
                readers,
                checked,
                last_use: self.uses,
            };
            self.by_directory.insert(inode, empty);
        }
        if let Some(listing) = self.by_directory.get_mut(&inode)
            && listing.version == version
            && after <= listing.last_cookie()
        {
            listing.add(directory, caller, page);
            self.evict();
        }
    }

    /// Takes the entries after the last cookie that the listing had at version `from`, if they explain all versions since.
    /// The directory must have had these attributes before and after the request.
    pub fn catch_up(&mut self, from: u64, directory: &Attr, caller: &Caller, tail: &DirPage) {
        let listing = self.by_directory.get_mut(&directory.inode);
        let Some(listing) = listing.filter(|listing| listing.is_complete && listing.version == from) else { return };
        if tail.end && from + tail.entries.len() as u64 == directory.version {
            listing.version = directory.version;
            listing.add(directory, caller, tail);
            self.evict();
        } else {
            self.forget(directory.inode);
        }
    }

    /// Follows this client's removal or rename, if that is the directory's only change. `post_op` has all names of the request.
    pub fn follow(&mut self, post_op: &[PostOpEntry]) {
        for gone in post_op.iter().filter(|post_op| post_op.leads_to.is_none()) {
            let Attr { inode, version, .. } = gone.directory;
            if let Some(listing) = self.by_directory.get_mut(&inode)
                && listing.is_complete
                && listing.version + 1 == version
                && let Some((&cookie, (name, ..))) = listing.entries.iter_mut().find(|(_, entry)| entry.0 == gone.name)
            {
                match post_op.iter().find(|new| new.directory.inode == inode && new.leads_to.is_some()) {
                    Some(new) => *name = new.name.clone(),
                    None => _ = listing.entries.remove(&cookie),
                }
                listing.version = version;
            }
        }
    }

    fn evict(&mut self) {
        let all = &mut self.by_directory;
        let entries_max = crate::capacity::capacity(ENTRIES_MAX);
        while (all.len() > LISTINGS_MAX
            || all.values().map(|listing| listing.entries.len()).sum::<usize>() > entries_max)
            && let Some((&oldest, _)) = all.iter().min_by_key(|(_, listing)| listing.last_use)
        {
            all.remove(&oldest);
        }
    }
}
