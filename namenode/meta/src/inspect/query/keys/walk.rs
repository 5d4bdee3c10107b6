//! Lists a tree in the order of S3: by the bytes of the whole key.
//!
//! A directory is listed by name, but its subdirectory `a` sorts as `a/`: after `a+` and before `a0`. So the walk holds
//! a directory back until the names below `a/` have passed.
//!
//! A directory is a common prefix only if it holds a key, so the walk enters it, and leaves it at the first key.
//!
//! The leader runs the walk over its rows. It is asynchronous because a client runs it over `ListNames` queries if the
//! tree has a junction.

use std::collections::VecDeque;

use dfs_proto::limits::{CONTROL_FRAME_MAX, NAME_MAX, READDIR_PAGE_MAX};
use dfs_proto::msg::gateway::{NamePage, NamedEntry};
use dfs_proto::msg::listing::{KEY_MAX, KeyListing, KeyNode, KeyPage};
use dfs_proto::{FileKind, InodeId};

/// A page ends when the walk has read this many entries. Few in tests, so that small trees take several pages.
const ENTRIES_MAX: usize = if cfg!(test) { 5 } else { 16_384 };
/// A page ends at this size. The rest of the frame is enough for the largest item.
const PAGE_BYTES: usize = CONTROL_FRAME_MAX / 4 * 3;
/// More than an item's encoded attributes and lengths.
const ITEM_BYTES: usize = 160;

/// The first read within a common prefix. The walk needs a second name to know that a directory's turn has come.
const PROBED_ENTRIES: u32 = 2;

/// Where the walk reads directories.
pub trait Directories {
    type Error;

    /// The entries to read at once.
    const BATCH: u32;

    /// Whether the error says that this directory cannot be read, as opposed to a failure of the cluster.
    fn is_refusal(error: &Self::Error) -> bool;

    /// Like `Query::ListNames`. `None` if the directory has been removed.
    fn list(
        &mut self,
        directory: InodeId,
        after: &[u8],
        prefix: &[u8],
        limit: u32,
    ) -> impl Future<Output = Result<Option<NamePage>, Self::Error>>;
}

/// `start` is the directory of the range's prefix.
pub async fn page<D: Directories>(source: &mut D, start: &KeyNode, listing: &KeyListing) -> Result<KeyPage, D::Error> {
    let (range, mut page, mut bytes) = (&listing.range, KeyPage::default(), 0);
    if range.prefix.len() > KEY_MAX {
        return Ok(page);
    }
    let cursor = listing.cursor.as_slice().max(range.marker.as_bytes()).to_vec();
    let mut walk = Walk { source, listing, cursor, start: Some(start.clone()), levels: Vec::new(), entries: 0 };
    while let Some((key, listed)) = walk.next().await? {
        if key <= walk.cursor {
            continue;
        }
        walk.cursor = key;
        if let Some(node) = listed {
            let key = String::from_utf8_lossy(&walk.cursor).into_owned();
            bytes += ITEM_BYTES + key.len() + node.1.as_ref().map_or(0, |xattr| xattr.as_bytes().len());
            match range.common_prefix(&key) {
                None => page.items.push((key, Some(node))),
                Some(common) => {
                    page.items.extend((common > range.marker.as_str()).then(|| (common.to_owned(), None)));
                    // No key contains the byte 0xff, so this skips exactly the keys with that prefix.
                    walk.cursor = [common.as_bytes(), b"\xff"].concat();
                    if range.delimiter == "/" {
                        walk.levels.retain(|level| !level.path.starts_with(common.as_bytes()));
                    } else {
                        (walk.start, walk.levels) = (Some(start.clone()), Vec::new());
                    }
                }
            }
        }
        let is_full = page.items.len() >= listing.limit.clamp(1, READDIR_PAGE_MAX) as usize || bytes >= PAGE_BYTES;
        if is_full || walk.entries >= ENTRIES_MAX {
            page.next = Some(walk.cursor);
            break;
        }
    }
    Ok(page)
}

struct Walk<'a, D> {
    source: &'a mut D,
    listing: &'a KeyListing,
    /// The keys up to this one have passed.
    cursor: Vec<u8>,
    start: Option<KeyNode>,
    levels: Vec<Level>,
    /// The entries read so far. A read that finds none counts as one.
    entries: usize,
}

/// The position in one directory.
struct Level {
    /// The directory's key: empty for the top, and otherwise with a slash at its end.
    path: Vec<u8>,
    directory: InodeId,
    name_prefix: Vec<u8>,
    after: Vec<u8>,
    batch: VecDeque<NamedEntry>,
    end: bool,
    /// Directories whose turn has not come. The last has the smallest key.
    held: Vec<NamedEntry>,
}

impl<D: Directories> Walk<'_, D> {
    /// The key of the next entry of any kind, so that a page can end anywhere, and its node if it is listed.
    async fn next(&mut self) -> Result<Option<(Vec<u8>, Option<KeyNode>)>, D::Error> {
        let range = &self.listing.range;
        if let Some(start) = self.start.take() {
            let is_listed = self.enter(range.directory(), &start).await?;
            return Ok(Some((range.directory().into(), is_listed.then_some(start))));
        }
        while let Some(mut level) = self.levels.pop() {
            let Some(NamedEntry { name, attr, xattr }) = self.next_in(&mut level).await? else { continue };
            let (kind, node) = (attr.kind, (attr, xattr));
            let key =
                [&level.path[..], name.as_bytes(), if kind == FileKind::Directory { &b"/"[..] } else { b"" }].concat();
            self.levels.push(level);
            let is_listed = match (std::str::from_utf8(&key).ok().filter(|key| key.len() <= KEY_MAX), kind) {
                (Some(_), FileKind::File) => true,
                (Some(key), FileKind::Directory) => match self.enter(key, &node).await {
                    // A common prefix needs no permission, and must not reveal whether a closed directory holds a key.
                    Err(error) if range.common_prefix(key).is_some() && D::is_refusal(&error) => true,
                    entered => entered?,
                },
                _ => false,
            };
            return Ok(Some((key, is_listed.then_some(node))));
        }
        Ok(None)
    }

    fn is_marked_unlisted(&self, (_, xattr): &KeyNode) -> bool {
        match &self.listing.unlisted_mark[..] {
            [] => xattr.is_some(),
            mark => xattr.as_ref().is_some_and(|xattr| xattr.as_bytes() == mark),
        }
    }

    /// Starts to walk a directory at the cursor. Returns whether the directory itself is listed.
    async fn enter(&mut self, path: &str, node: &KeyNode) -> Result<bool, D::Error> {
        let (directory, is_ahead) = (node.0.inode, path.as_bytes() > self.cursor.as_slice());
        let Some(rest) = self.cursor.strip_prefix(path.as_bytes()).or(is_ahead.then_some(b"")) else {
            return Ok(false);
        };
        // Further bytes change no comparison with a name.
        let after = rest[..rest.len().min(NAME_MAX + 1)].to_vec();
        let name_prefix = self.listing.range.prefix.strip_prefix(path).unwrap_or_default().as_bytes().to_vec();
        // A directory whose name is not after the cursor can still have keys that are: `a/b` is after `a` and `a+`.
        let mut held = Vec::new();
        let first_name_len = after.iter().position(|byte| *byte == b'/').unwrap_or(after.len());
        for len in 1..=first_name_len.min(NAME_MAX) {
            let name = &after[..len];
            if after.get(len).is_none_or(|next| *next <= b'/') && name.starts_with(&name_prefix) {
                let found = self.read(directory, b"", name, 1).await?.and_then(|mut page| page.entries.pop());
                held.extend(found.filter(|found| found.name.as_bytes() == name && is_directory(found)));
            }
        }
        let mut level =
            Level { path: path.into(), directory, name_prefix, after, batch: VecDeque::new(), end: false, held };
        let exists = self.fill(&mut level).await?;
        let is_marked = node.1.as_ref().is_some_and(|xattr| xattr.as_bytes().starts_with(&self.listing.listed_mark));
        let is_object = is_marked || (level.batch.is_empty() && !self.is_marked_unlisted(node));
        let is_listed = exists && is_ahead && is_object && level.name_prefix.is_empty();
        self.levels.push(level);
        Ok(is_listed)
    }

    /// The entry of a directory that has the next key.
    async fn next_in(&mut self, level: &mut Level) -> Result<Option<NamedEntry>, D::Error> {
        loop {
            if level.batch.is_empty() && !level.end {
                self.fill(level).await?;
            }
            let Some(entry) = level.batch.pop_front() else { return Ok(level.held.pop()) };
            if level.held.last().is_some_and(|held| held.name.as_bytes().iter().chain(b"/").lt(entry.name.as_bytes())) {
                level.batch.push_front(entry);
                return Ok(level.held.pop());
            }
            if !is_directory(&entry) {
                return Ok(Some(entry));
            }
            level.held.push(entry);
        }
    }

    /// Reads the next entries. Returns whether the directory still exists.
    async fn fill(&mut self, level: &mut Level) -> Result<bool, D::Error> {
        let is_probe =
            level.after.is_empty() && self.listing.range.common_prefix(&String::from_utf8_lossy(&level.path)).is_some();
        let limit = if is_probe { PROBED_ENTRIES } else { self.listing.limit.max(16).min(D::BATCH) };
        let page = self.read(level.directory, &level.after, &level.name_prefix, limit).await?;
        level.end = page.as_ref().is_none_or(|page| page.end || page.entries.is_empty());
        let Some(page) = page else { return Ok(false) };
        if let Some(last) = page.entries.last() {
            level.after = last.name.as_bytes().to_vec();
        }
        level.batch = page.entries.into();
        Ok(true)
    }

    async fn read(
        &mut self,
        directory: InodeId,
        after: &[u8],
        prefix: &[u8],
        limit: u32,
    ) -> Result<Option<NamePage>, D::Error> {
        let page = self.source.list(directory, after, prefix, limit).await?;
        self.entries += page.as_ref().map_or(0, |page| page.entries.len()).max(1);
        Ok(page)
    }
}

fn is_directory(entry: &NamedEntry) -> bool {
    entry.attr.kind == FileKind::Directory
}
