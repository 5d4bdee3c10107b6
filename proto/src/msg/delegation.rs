//! Requests for the delegation of existing directories, and what the leader grants.

use serde::{Deserialize, Serialize};

use crate::attr::{Attr, Timestamp};
use crate::content_hash::FileHashes;
use crate::ids::InodeId;
use crate::msg::meta::{ChunkCommit, DirEntry, FileCommit};
use crate::name::Name;
use crate::xattr::{XattrName, XattrValue};

/// What `Op::MakeDelegated` does for the files that the session has closed before it.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug, Default)]
pub struct EarlierFiles {
    /// These three are as in `Op::Commit`.
    pub chunks: Vec<ChunkCommit>,
    pub files: Vec<FileCommit>,
    pub hashes: Vec<Option<FileHashes>>,
    /// As in `Op::Return`.
    pub returned: Vec<InodeId>,
}

/// Asks for a directory, or for more entries of a directory that the session holds.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct DelegationRequest {
    pub directory: InodeId,
    /// The session holds the directory already.
    pub held: bool,
    /// If this name exists, the reply has the page around it, and delegates the files of that page and the name's target.
    pub name: Option<Name>,
    /// Otherwise the page starts at this cookie, and delegates no files.
    pub from: u64,
    /// Also delegate the directories from `name` on, with their files and subdirectories.
    pub subtrees: bool,
    /// The files that no other session has open, in order. The leader fills this in; only these are delegated.
    pub unopened: Vec<InodeId>,
}

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct Delegation {
    /// The leader's time.
    pub at: Timestamp,
    /// The requested directory first. Every other one follows its parent.
    pub directories: Vec<DelegatedDirectory>,
}

/// All extended attributes of the inodes that a reply delegates, in the order of the inodes.
pub type DelegatedXattrs = Vec<(InodeId, XattrName, XattrValue)>;

/// A delegated directory and one page of its entries.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct DelegatedDirectory {
    pub attr: Attr,
    pub parent: InodeId,
    pub next_cookie: u64,
    /// `entries` has every entry with a cookie in `from..to`. `to` is `u64::MAX` on the last page.
    pub from: u64,
    pub to: u64,
    pub entries: Vec<DelegatedEntry>,
}

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct DelegatedEntry {
    /// It has attributes if this reply delegates its file. The entry of a directory has none.
    pub entry: DirEntry,
    /// The target of a delegated symlink, and otherwise empty.
    pub target: Vec<u8>,
}

impl DelegatedDirectory {
    /// The files that this page delegates.
    pub fn files(&self) -> impl Iterator<Item = InodeId> {
        self.entries.iter().filter(|listed| listed.entry.attr.is_some()).map(|listed| listed.entry.inode)
    }
}
