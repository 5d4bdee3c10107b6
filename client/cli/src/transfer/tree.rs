//! One side of a copy: the operations that the local file system and the cluster both provide. All of them block.

use std::ffi::{OsStr, OsString};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use bytes::Bytes;
use dfs_client::File;
use dfs_client::files::keep;
use dfs_proto::msg::meta::NewNode;
use dfs_proto::{FileKind, Timestamp};
use futures::future::BoxFuture;

use crate::error::{Failure, Result};

/// The device and the inode number. The cluster's device is 0.
pub type FileId = (u64, u64);

/// Identifies one version of a file's content.
pub type Fingerprint = [u8; 32];

#[derive(Clone, Debug)]
pub struct Meta {
    pub id: FileId,
    pub kind: FileKind,
    pub mode: u16,
    pub uid: u32,
    pub gid: u32,
    pub nlink: u32,
    pub rdev: u32,
    pub size_bytes: u64,
    /// The size without holes. An estimate for local files.
    pub data_bytes: u64,
    pub atime: Timestamp,
    pub mtime: Timestamp,
    pub ctime: Timestamp,
    /// The time of creation, if the file system records it.
    pub born: Option<Timestamp>,
    pub replication: Option<u8>,
    /// `false` if the file certainly has no extended attributes.
    pub may_have_xattrs: bool,
    /// `false` if it certainly has neither an access ACL nor a default ACL.
    pub may_have_acl: bool,
    pub access: Access,
}

/// How a path leads to its file.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Access {
    Direct,
    /// The last component may be a symbolic link, which is followed.
    Followed,
    /// A pipe or device that is read to its end, as if it were a regular file.
    Stream,
    Stdin,
}

#[derive(Clone, Debug)]
pub struct Node {
    pub path: PathBuf,
    pub meta: Meta,
}

impl Meta {
    /// An empty regular file without an identity, which root owns.
    pub fn empty_file(mode: u16, time: Timestamp) -> Meta {
        Meta {
            id: (0, 0),
            kind: FileKind::File,
            mode,
            uid: 0,
            gid: 0,
            nlink: 1,
            rdev: 0,
            size_bytes: 0,
            data_bytes: 0,
            atime: time,
            mtime: time,
            ctime: time,
            born: None,
            replication: None,
            may_have_xattrs: false,
            may_have_acl: false,
            access: Access::Direct,
        }
    }

    pub fn is_dir(&self) -> bool {
        self.kind == FileKind::Directory
    }

    /// A FIFO, socket or device.
    pub fn is_special(&self) -> bool {
        !matches!(self.kind, FileKind::File | FileKind::Directory | FileKind::Symlink)
    }
}

/// A change of attributes; `None` leaves one as it is.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug)]
pub struct Change {
    pub uid: Option<u32>,
    pub gid: Option<u32>,
    pub mode: Option<u16>,
    /// Access and modification time.
    pub times: Option<(Timestamp, Timestamp)>,
}

/// A regular file to create under a temporary name.
#[derive(Clone, Copy)]
pub struct NewFile<'a> {
    pub dir: &'a Node,
    pub name: &'a OsStr,
    /// The umask or the directory's default ACL applies to it.
    pub mode: u16,
    pub replication: Option<u8>,
    /// The source's fingerprint, if a later copy may continue this file.
    pub resume: Option<Fingerprint>,
}

pub type Entries<'a> = Box<dyn Iterator<Item = Result<(OsString, Meta)>> + 'a>;
/// Gets the name of a junction that is unavailable or missing, with the reason.
pub type Unreachable<'a> = &'a dyn Fn(OsString, Failure);
pub type Readers<'a> = Box<dyn Iterator<Item = Result<Box<dyn Reader>>> + 'a>;

/// Failures name the path that they are about.
pub trait Tree: Send + Sync {
    fn is_cluster(&self) -> bool;
    /// What the path leads to, with symbolic links followed.
    fn resolve(&self, path: &Path) -> Result<Option<Node>>;
    fn child(&self, dir: &Node, name: &OsStr) -> Result<Option<Node>>;
    /// The entries whose names are `wanted`.
    fn list<'a>(&'a self, dir: &Node, wanted: &'a dyn Fn(&OsStr) -> bool) -> Entries<'a>;
    /// As `list`, but a junction that is out of reach is left out instead of giving an error.
    fn list_reachable<'a>(&'a self, dir: &Node, wanted: &'a dyn Fn(&OsStr) -> bool, _: Unreachable<'a>) -> Entries<'a> {
        self.list(dir, wanted)
    }
    /// The names in a directory, as far as one page of its listing goes.
    fn first_names(&self, dir: &Node) -> Vec<OsString>;
    /// The directory and name at which the symbolic link `path` ends, if its text alone does not tell.
    fn link_end(&self, _path: &Path) -> Result<Option<(Node, OsString)>> {
        Ok(None)
    }
    /// Whether another file system is mounted on the entry `node` of `dir`.
    fn is_mount_point(&self, _dir: &Node, _node: &Node) -> bool {
        false
    }
    /// Whether the file system of `dir` rounds modification times to even seconds, as FAT does.
    fn has_even_seconds(&self, _dir: &Node) -> bool {
        false
    }
    fn read_link(&self, node: &Node) -> Result<Vec<u8>>;
    fn xattr_names(&self, node: &Node) -> Result<Vec<Vec<u8>>>;
    fn xattr(&self, node: &Node, name: &[u8]) -> Result<Vec<u8>>;
    /// The BLAKE3 hash of a regular file.
    fn hash(&self, node: &Node) -> Result<[u8; 32]>;
    /// One reader for each of these regular files, in order.
    fn open<'a>(&'a self, nodes: &'a [Node]) -> Readers<'a>;

    /// Creates anything but a regular file. Fails with `Exists` if the name is taken.
    fn make(&self, dir: &Node, name: &OsStr, node: NewNode, mode: u16) -> Result<Node>;
    fn link(&self, existing: (&Path, FileId), dir: &Node, name: &OsStr) -> Result;
    /// Fails with `Exists` if the name is taken.
    fn rename(&self, dir: &Node, from: &OsStr, to: &OsStr) -> Result;
    /// Renames over an existing entry. The cluster moves that entry to its trash, or fails with `Exists` if it has other
    /// permissions than `expected`.
    fn replace(&self, dir: &Node, from: &OsStr, to: &OsStr, expected: Option<&keep::Access>) -> Result;
    /// Removes files and empty directories of `dir`. A name that is already gone counts as removed.
    fn remove(&self, dir: &Node, entries: &[(OsString, FileKind)]) -> Vec<Result>;
    /// Waits until the changes so far in and below `dir` are stored, if that directory is in a cluster.
    fn store(&self, dir: &Node) -> Result;
    /// Waits until the files that this copy has removed or replaced use no quota.
    fn free_quota(&self) {}
    fn change(&self, node: &Node, change: Change) -> Result;
    /// `None` removes the attribute.
    fn set_xattr(&self, node: &Node, name: &[u8], value: Option<&[u8]>) -> Result;

    /// The number in this copy's temporary names: `preferred`, unless that would clash with a running copy.
    fn token(&self, preferred: u32) -> Result<u32>;
    /// Fails with `Exists` if the name is taken.
    fn create(&self, file: NewFile<'_>) -> Result<Box<dyn Writer>>;
    /// Deals with the temporary file `name` of another copy. It stays if that copy still runs. It is renamed and
    /// returned if it holds part of the source version that `successor` asks for. Otherwise it is removed.
    fn reclaim(&self, dir: &Node, name: &OsStr, successor: Option<NewFile<'_>>) -> Result<Option<Box<dyn Writer>>>;
    /// Whether a copy must write into this file instead of replacing it.
    fn is_stream(&self, meta: &Meta) -> bool;
    fn open_stream(&self, node: &Node) -> Result<Box<dyn Writer>>;
}

pub trait Reader {
    /// The attributes at the time the file was opened.
    fn meta(&self) -> &Meta;
    fn fingerprint(&self) -> Option<Fingerprint>;
    /// The first range of data at or after `offset`. It may extend beyond the end of the file.
    fn data_from(&mut self, offset: u64) -> Result<Option<Range<u64>>>;
    /// The front of the range; empty at the end of the file.
    fn read(&mut self, range: Range<u64>) -> Result<Bytes>;
    /// Whether the bytes read so far may belong to another version than the one that was opened.
    fn has_changed(&self) -> Result<bool>;
    fn cluster_file(&self) -> Option<&File> {
        None
    }
}

pub trait Writer {
    fn node(&self) -> &Node;
    /// The offset up to which a reclaimed file already equals its source.
    fn resume_offset(&mut self, source: &mut dyn Reader) -> Result<u64>;
    /// Offsets ascend; a gap becomes a hole.
    fn write(&mut self, offset: u64, bytes: Bytes) -> Result;
    /// Takes the front of a range from a file of the same cluster without moving data. Returns how many bytes, or
    /// `None` if this writer cannot.
    fn share(&mut self, _source: &File, _range: Range<u64>) -> Result<Option<u64>> {
        Ok(None)
    }
    /// Appends a hole.
    fn extend(&mut self, size_bytes: u64) -> Result;
    /// Completes when everything written is stored. A future, so that one wait covers many files.
    fn flush(&self) -> BoxFuture<'static, Result>;
}

pub fn timestamp(time: SystemTime) -> Option<Timestamp> {
    let since = time.duration_since(SystemTime::UNIX_EPOCH).ok()?;
    Some(Timestamp { secs: since.as_secs().try_into().ok()?, nanos: since.subsec_nanos() })
}

#[cfg(test)]
pub fn test_meta(kind: FileKind, size_bytes: u64, secs: i64) -> Meta {
    let time = Timestamp { secs, nanos: 0 };
    Meta { id: (0, 1), kind, size_bytes, data_bytes: size_bytes, ..Meta::empty_file(0o644, time) }
}
