//! Inodes, names and extents.

use dfs_proto::xattr::{pack_mode, unpack_mode};
use dfs_proto::{Attr, ChunkId, Extent, FileKind, InodeId, Name, SessionId, Timestamp, XattrKinds};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::{
    Key, Row, collect_back, collect_from, collect_range, decode, for_each, get, number_at, pair, prefix_end, row, scan,
    scan_prefix,
};
use crate::state::view::{Fault, Table, View};

/// Lower cookies are reserved for the mount's `.` and `..`.
pub const FIRST_COOKIE: u64 = 3;

/// Shown as the size of a directory, as most file systems do.
const DIRECTORY_SIZE_BYTES: u64 = 4096;

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct InodeRow {
    /// Permission bits with setuid, setgid and sticky: at most 0o7777.
    pub mode: u16,
    pub nlink: u32,
    pub uid: u32,
    pub gid: u32,
    pub atime: Timestamp,
    pub mtime: Timestamp,
    pub ctime: Timestamp,
    pub crtime: Timestamp,
    /// Raised by every change of a file's bytes or of a directory's entries.
    pub version: u64,
    pub content: Content,
    /// Set while `nlink` is 0: the first session that holds the inode, or `RECLAIM_QUEUE`. It ties the row to its
    /// `Orphans` rows.
    pub orphan: Option<SessionId>,
    /// Which kinds of extended attributes it has in `Xattrs`.
    pub xattrs: XattrKinds,
}

/// Field by field, with mode and kinds of extended attributes in one number: see `pack_mode`.
impl Serialize for InodeRow {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        (
            (pack_mode(self.mode, self.xattrs), self.nlink, self.uid, self.gid),
            (self.atime, self.mtime, self.ctime, self.crtime),
            (self.version, &self.content, self.orphan),
        )
            .serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for InodeRow {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<InodeRow, D::Error> {
        let ((packed, nlink, uid, gid), (atime, mtime, ctime, crtime), (version, content, orphan)) =
            Deserialize::deserialize(deserializer)?;
        let (mode, xattrs) = unpack_mode(packed);
        Ok(InodeRow { mode, nlink, uid, gid, atime, mtime, ctime, crtime, version, content, orphan, xattrs })
    }
}

/// The fields that depend on the kind of inode.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
#[serde(from = "Stored", into = "Stored")]
pub enum Content {
    File {
        size_bytes: u64,
        /// Sum of the extents' lengths.
        mapped_bytes: u64,
        /// The wanted number of replicas for each of its chunks.
        replication: u8,
    },
    Directory {
        /// The root is its own parent.
        parent: InodeId,
        /// The cookie of the next entry. It only increases, so no cookie is used for two entries.
        next_cookie: u64,
        /// The session to which the directory is delegated. While that session exists, it changes the directory locally
        /// and no other may see it; see `delegated_to`.
        delegated_to: Option<SessionId>,
    },
    Symlink {
        target: Vec<u8>,
    },
    Special {
        kind: FileKind,
        rdev: u32,
    },
}

/// The stored form of `Content`. A delegated directory is a variant of its own, so that rows from before delegations
/// still decode.
#[derive(Serialize, Deserialize)]
enum Stored {
    File { size_bytes: u64, mapped_bytes: u64, replication: u8 },
    Directory { parent: InodeId, next_cookie: u64 },
    Symlink { target: Vec<u8> },
    Special { kind: FileKind, rdev: u32 },
    DelegatedDirectory { parent: InodeId, next_cookie: u64, session: SessionId },
}

impl From<Stored> for Content {
    fn from(stored: Stored) -> Content {
        match stored {
            Stored::File { size_bytes, mapped_bytes, replication } => {
                Content::File { size_bytes, mapped_bytes, replication }
            }
            Stored::Directory { parent, next_cookie } => Content::Directory { parent, next_cookie, delegated_to: None },
            Stored::Symlink { target } => Content::Symlink { target },
            Stored::Special { kind, rdev } => Content::Special { kind, rdev },
            Stored::DelegatedDirectory { parent, next_cookie, session } => {
                Content::Directory { parent, next_cookie, delegated_to: Some(session) }
            }
        }
    }
}

impl From<Content> for Stored {
    fn from(content: Content) -> Stored {
        match content {
            Content::File { size_bytes, mapped_bytes, replication } => {
                Stored::File { size_bytes, mapped_bytes, replication }
            }
            Content::Directory { parent, next_cookie, delegated_to: None } => Stored::Directory { parent, next_cookie },
            Content::Directory { parent, next_cookie, delegated_to: Some(session) } => {
                Stored::DelegatedDirectory { parent, next_cookie, session }
            }
            Content::Symlink { target } => Stored::Symlink { target },
            Content::Special { kind, rdev } => Stored::Special { kind, rdev },
        }
    }
}

impl Content {
    pub fn kind(&self) -> FileKind {
        match self {
            Content::File { .. } => FileKind::File,
            Content::Directory { .. } => FileKind::Directory,
            Content::Symlink { .. } => FileKind::Symlink,
            Content::Special { kind, .. } => *kind,
        }
    }
}

row!(InodeRow in Inodes, key(inode: InodeId) = [inode]);

impl InodeRow {
    /// A new inode with one name. Its GID is 0.
    pub(crate) fn new(content: Content, mode: u16, uid: u32, now: Timestamp) -> InodeRow {
        InodeRow {
            mode,
            nlink: if content.kind() == FileKind::Directory { 2 } else { 1 },
            uid,
            gid: 0,
            atime: now,
            mtime: now,
            ctime: now,
            crtime: now,
            version: 1,
            content,
            orphan: None,
            xattrs: XattrKinds::NONE,
        }
    }

    /// A directory that the namenodes create themselves. Its GID is 0, and it is not delegated.
    pub(crate) fn empty_directory(parent: InodeId, mode: u16, uid: u32, now: Timestamp) -> InodeRow {
        InodeRow::new(Content::Directory { parent, next_cookie: FIRST_COOKIE, delegated_to: None }, mode, uid, now)
    }

    /// The inode whose row has this key; `None` for an invalid key.
    pub fn inode_of_key(key: &[u8]) -> Option<InodeId> {
        key.try_into().ok().map(|bytes| InodeId(u64::from_be_bytes(bytes)))
    }

    pub fn kind(&self) -> FileKind {
        self.content.kind()
    }

    pub fn is_directory(&self) -> bool {
        matches!(self.content, Content::Directory { .. })
    }

    /// `None` unless the inode is a directory.
    pub fn parent(&self) -> Option<InodeId> {
        if let Content::Directory { parent, .. } = self.content { Some(parent) } else { None }
    }

    /// Moves a directory. The row of another inode records no parent, and stays as it is.
    pub fn set_parent(&mut self, to: InodeId) {
        if let Content::Directory { parent, .. } = &mut self.content {
            *parent = to;
        }
    }

    /// The session to which the directory is delegated. The delegation is void if that session has ended.
    pub fn delegated_to(&self) -> Option<SessionId> {
        match self.content {
            Content::Directory { delegated_to, .. } => delegated_to,
            _ => None,
        }
    }

    /// The range in which its extents lie. It is empty unless the inode is a regular file.
    pub fn span(&self, inode: InodeId) -> FileSpan {
        let size_bytes = if let Content::File { size_bytes, .. } = self.content { size_bytes } else { 0 };
        FileSpan { inode, size_bytes }
    }

    pub fn attr(&self, inode: InodeId) -> Attr {
        let (size_bytes, mapped_bytes, replication, rdev) = match &self.content {
            Content::File { size_bytes, mapped_bytes, replication } => (*size_bytes, *mapped_bytes, *replication, 0),
            Content::Directory { .. } => (DIRECTORY_SIZE_BYTES, 0, 0, 0),
            Content::Symlink { target } => (target.len() as u64, 0, 0, 0),
            Content::Special { rdev, .. } => (0, 0, 0, *rdev),
        };
        Attr {
            inode,
            kind: self.kind(),
            mode: self.mode,
            nlink: self.nlink,
            uid: self.uid,
            gid: self.gid,
            rdev,
            size_bytes,
            mapped_bytes,
            atime: self.atime,
            mtime: self.mtime,
            ctime: self.ctime,
            crtime: self.crtime,
            version: self.version,
            replication,
            xattrs: self.xattrs,
        }
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct DentryRow {
    pub inode: InodeId,
    pub kind: FileKind,
    /// Its key in `DirIndex`.
    pub cookie: u64,
}

row!(DentryRow in Dentries, key(parent: InodeId, name: &Name) = [parent, name.as_bytes()]);

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct DirIndexRow {
    pub name: Name,
    pub inode: InodeId,
    pub kind: FileKind,
}

row!(DirIndexRow in DirIndex, key(parent: InodeId, cookie: u64) = [parent, cookie]);

/// An extent without the fields in its key, which are the inode and the end of the file range.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct ExtentRow {
    pub chunk: ChunkId,
    pub chunk_offset: u32,
    pub len: u32,
}

impl Row for ExtentRow {
    const TABLE: Table = Table::Extents;
}

impl ExtentRow {
    pub fn key(inode: InodeId, extent: &Extent) -> Key<ExtentRow> {
        ExtentRow::key_at(inode, extent.file_end())
    }

    /// The key of the extent that ends at this file offset.
    pub fn key_at(inode: InodeId, file_end: u64) -> Key<ExtentRow> {
        Key::new(pair(inode.0, file_end))
    }

    pub fn of(extent: &Extent) -> ExtentRow {
        ExtentRow { chunk: extent.chunk, chunk_offset: extent.chunk_offset, len: extent.len }
    }

    pub(crate) fn extent(self, file_end: u64) -> Result<Extent, Fault> {
        let file_offset = file_end
            .checked_sub(u64::from(self.len))
            .ok_or_else(|| Fault(format!("an extent of {} bytes cannot end at offset {file_end}", self.len)))?;
        Ok(Extent { file_offset, chunk: self.chunk, chunk_offset: self.chunk_offset, len: self.len })
    }
}

pub fn inode(view: &dyn View, inode: InodeId) -> Result<Option<InodeRow>, Fault> {
    get(view, &InodeRow::key(inode))
}

/// `None` unless the inode is an existing directory.
pub fn parent_of(view: &dyn View, directory: InodeId) -> Result<Option<InodeId>, Fault> {
    Ok(inode(view, directory)?.and_then(|row| row.parent()))
}

/// Visits every inode in order of ids.
pub fn inodes(view: &dyn View, visit: &mut dyn FnMut(InodeId, InodeRow)) -> Result<(), Fault> {
    for_each(view, &[], InodeId, |inode, row| {
        visit(inode, row);
        Ok(())
    })
}

pub fn dentry(view: &dyn View, parent: InodeId, name: &Name) -> Result<Option<DentryRow>, Fault> {
    get(view, &DentryRow::key(parent, name))
}

/// Entries of a directory with cookies above `after`, in order, at most `limit`.
pub fn list_dir(view: &dyn View, parent: InodeId, after: u64, limit: usize) -> Result<Vec<(u64, DirIndexRow)>, Fault> {
    let Some(first) = after.checked_add(1) else { return Ok(Vec::new()) };
    collect_from(view, &parent.0.to_be_bytes(), first, limit, |cookie, row| (cookie, row))
}

/// The inodes of at most `limit` entries of a directory that come just before a cookie.
pub(crate) fn before_cookie(
    view: &dyn View,
    parent: InodeId,
    cookie: u64,
    limit: usize,
) -> Result<Vec<InodeId>, Fault> {
    let end = DirIndexRow::key(parent, cookie);
    collect_back(view, &parent.0.to_be_bytes(), end.bytes(), limit, |_, row: DirIndexRow| Ok(row.inode))
}

/// The inodes of at most `limit` entries of a directory that come just before a name.
pub(crate) fn before_name(view: &dyn View, parent: InodeId, name: &Name, limit: usize) -> Result<Vec<InodeId>, Fault> {
    let end = DentryRow::key(parent, name);
    collect_back(view, &parent.0.to_be_bytes(), end.bytes(), limit, |_, row: DentryRow| Ok(row.inode))
}

/// Entries of a directory whose names are greater than `after` and begin with `prefix`, in name order, at most `limit`.
pub fn list_names(
    view: &dyn View,
    parent: InodeId,
    after: &[u8],
    prefix: &[u8],
    limit: usize,
) -> Result<Vec<(Name, DentryRow)>, Fault> {
    // No name contains NUL, and the key order of `PreImages` relies on that.
    let after = after.split(|byte| *byte == 0).next().unwrap_or_default();
    let parent = parent.0.to_be_bytes();
    let first = [&parent[..], prefix].concat();
    let (end, start) = (prefix_end(&first), first.max([&parent[..], after, &[1]].concat()));
    if start >= end || prefix.contains(&0) {
        return Ok(Vec::new());
    }
    collect_range(view, &start, &end, limit, |key, row| {
        let malformed = |_| Fault(format!("{} key {key:02x?} is malformed", Table::Dentries.name()));
        Ok((Name::new(key.get(parent.len()..).unwrap_or_default()).map_err(malformed)?, row))
    })
}

/// At most `limit` entries of a directory after the name `after`, for `fsck`: a malformed key is skipped, not a fault.
pub(crate) fn list_valid_names(
    view: &dyn View,
    parent: InodeId,
    after: &[u8],
    limit: usize,
) -> Result<Vec<(Name, DentryRow)>, Fault> {
    let (parent, mut found) = (parent.0.to_be_bytes(), Vec::new());
    scan::<DentryRow>(view, &[&parent[..], after, &[0]].concat(), &prefix_end(&parent), |key, row| {
        found.extend(Name::new(&key[parent.len()..]).ok().map(|name| (name, row)));
        Ok(found.len() < limit)
    })?;
    Ok(found)
}

/// Visits the entries of all directories, each with its directory, until `visit` returns false.
pub fn all_entries(view: &dyn View, visit: &mut dyn FnMut(InodeId, DirIndexRow) -> bool) -> Result<(), Fault> {
    scan_prefix(view, &[], |key, row| Ok(visit(InodeId(number_at(Table::DirIndex, key, 0)?), row)))
}

pub fn has_entries(view: &dyn View, parent: InodeId) -> Result<bool, Fault> {
    Ok(!list_dir(view, parent, 0, 1)?.is_empty())
}

/// The range in which an inode's extents can lie: none ends beyond the file's size. Scans stop there, because deleted
/// rows take as long to scan as live ones until RocksDB compacts them.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct FileSpan {
    pub inode: InodeId,
    pub size_bytes: u64,
}

impl FileSpan {
    /// The key range of the extents that end after `offset`; `None` if there can be none.
    fn keys_past(self, offset: u64) -> Option<(Vec<u8>, Vec<u8>)> {
        let (start, end) = (offset.checked_add(1)?, self.size_bytes.saturating_add(1));
        (start < end).then(|| (pair(self.inode.0, start), pair(self.inode.0, end)))
    }
}

/// Visits a file's extents that end after `offset`, in order, until `visit` returns false.
pub fn extents_past(
    view: &dyn View,
    file: FileSpan,
    offset: u64,
    visit: &mut dyn FnMut(Extent) -> bool,
) -> Result<(), Fault> {
    let Some((start, end)) = file.keys_past(offset) else { return Ok(()) };
    scan(view, &start, &end, |key, row: ExtentRow| Ok(visit(row.extent(number_at(Table::Extents, key, 8)?)?)))
}

/// Visits a file's extents that end after `offset`, from the last to the first, until `visit` returns false.
pub fn extents_back(
    view: &dyn View,
    file: FileSpan,
    offset: u64,
    visit: &mut dyn FnMut(Extent) -> bool,
) -> Result<(), Fault> {
    let Some((start, end)) = file.keys_past(offset) else { return Ok(()) };
    let mut outcome = Ok(true);
    view.scan_back(Table::Extents, &start, &end, &mut |key, bytes| {
        let row = decode::<ExtentRow>(key, bytes);
        outcome = row.and_then(|row| row.extent(number_at(Table::Extents, key, 8)?)).map(&mut *visit);
        matches!(outcome, Ok(true))
    })?;
    outcome.map(drop)
}

/// Extents of a file that overlap or touch the range `[start, end]`, in order.
pub fn extents_touching(view: &dyn View, file: FileSpan, start: u64, end: u64) -> Result<Vec<Extent>, Fault> {
    let mut found = Vec::new();
    // One byte earlier, so that the extent that ends exactly at `start` is among them.
    extents_past(view, file, start.saturating_sub(1), &mut |extent| {
        let touches = extent.file_offset <= end;
        if touches {
            found.push(extent);
        }
        touches
    })?;
    Ok(found)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{Rig, Watched};

    #[test]
    fn extents_are_looked_for_up_to_the_end_of_the_file_and_no_further() {
        let mut rig = Rig::new();
        let inode = rig.write_scattered(InodeId::ROOT, "f", 10);
        let file = span_of(&rig, inode);
        assert_eq!(file.size_bytes, 100);
        let view = Watched::new(&rig.state);
        let mut found = 0;
        let mut count = |_| {
            found += 1;
            true
        };
        extents_past(&view, file, 25, &mut count).unwrap();
        extents_back(&view, file, 25, &mut count).unwrap();
        assert_eq!(extents_touching(&view, file, 95, u64::MAX).unwrap().len(), 1);
        assert_eq!(found, 16);
        assert_eq!(*view.ends.borrow(), vec![pair(inode.0, 101); 3]);
        // No scan looks beyond the file's size.
        extents_past(&view, file, 100, &mut |_| panic!("behind the end")).unwrap();
        extents_back(&view, span_of(&rig, InodeId::ROOT), 0, &mut |_| panic!("in a directory")).unwrap();
        assert_eq!(view.ends.borrow().len(), 3);
    }

    fn span_of(rig: &Rig, inode: InodeId) -> FileSpan {
        super::inode(&rig.state, inode).unwrap().unwrap().span(inode)
    }
}
