//! The arguments and results of the requests that serve gateways: whole paths, ordered listings, conditions, write
//! leases and trees. `proto/PROTOCOL.md`, section 3, specifies them.

use std::net::SocketAddr;

use serde::{Deserialize, Serialize};

use crate::attr::{Attr, Timestamp};
use crate::ids::{InodeId, NodeId};
use crate::name::Name;
use crate::xattr::XattrValue;

/// How far a path was resolved.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct Resolved {
    /// The start, then the inode of each name that was found. Never empty.
    pub attrs: Vec<Attr>,
    /// Every name was found.
    pub complete: bool,
    /// The requested extended attribute of the target, if it exists and the caller may read it.
    pub xattr: Option<XattrValue>,
}

impl Resolved {
    /// The deepest inode that was reached. In an incomplete result it is either a directory that lacks the next name,
    /// or not a directory.
    pub fn last(&self) -> &Attr {
        &self.attrs[self.found()]
    }

    /// The number of names that were found.
    pub fn found(&self) -> usize {
        self.attrs.len() - 1
    }

    /// The inode at the end of the path, if it exists.
    pub fn target(&self) -> Option<&Attr> {
        self.attrs.last().filter(|_| self.complete)
    }
}

/// One page of a directory in name order.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct NamePage {
    /// Ordered by the bytes of their names.
    pub entries: Vec<NamedEntry>,
    /// No further entry matches.
    pub end: bool,
}

/// An entry of a [`NamePage`].
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct NamedEntry {
    /// The name in the directory.
    pub name: Name,
    /// The attributes of its inode.
    pub attr: Attr,
    /// The requested extended attribute, if it exists and the caller may read it.
    pub xattr: Option<XattrValue>,
}

/// What a name must refer to for a change to take place.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub enum Condition {
    /// Anything or nothing.
    Any,
    /// The name must not exist.
    Absent,
    /// The name must refer to this file, with unchanged content.
    Is {
        /// The file.
        inode: InodeId,
        /// Its [`Attr::version`].
        version: u64,
    },
}

/// All that decides who may access a file.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct FilePermissions {
    pub uid: u32,
    pub gid: u32,
    pub mode: u16,
    /// The stored access ACL.
    pub acl: Option<XattrValue>,
}

impl FilePermissions {
    pub fn new(attr: &Attr, acl: Option<XattrValue>) -> FilePermissions {
        FilePermissions { uid: attr.uid, gid: attr.gid, mode: attr.mode, acl }
    }
}

/// The settings of a new regular file.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct NewFile {
    /// The permission bits. Default: 0644.
    pub mode: u16,
    /// Bits to clear in the mode, unless the directory has a default ACL.
    pub umask: u16,
    /// The number of replicas, or `None` for the cluster's default.
    pub replication: Option<u8>,
}

impl Default for NewFile {
    fn default() -> NewFile {
        NewFile { mode: 0o644, umask: 0, replication: None }
    }
}

/// A change of a file's write lease.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub enum LeaseChange {
    /// Takes the lease, unless it is held and has not expired. Reply: `Leased`.
    Acquire { holder: String },
    /// Lets this session write under the lease. Reply: `Made`, with a grant.
    Open { epoch: u64 },
    /// Ends the holder's lease. Reply: `Attr`.
    Release { holder: String },
    /// Ends any lease, and fences the sessions that write under it. Reply: `Attr`.
    Recover,
    /// Gives the lease of this epoch a higher one, and fences the sessions that write under it. Reply: `Leased`.
    Advance { epoch: u64 },
}

/// A file's write lease.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct Lease {
    /// The name that the writer chose.
    pub holder: String,
    /// Higher than the epoch of every earlier lease in the cluster.
    pub epoch: u64,
    /// When the holder last acquired or renewed a lease.
    pub renewed: Timestamp,
    /// Another writer may take the lease over.
    pub expired: bool,
}

/// The totals of a tree. A file counts once for each of its names.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug, Default)]
pub struct Summary {
    /// Regular files.
    pub files: u64,
    /// Directories, including the top one.
    pub directories: u64,
    /// Symlinks and special files.
    pub others: u64,
    /// The sum of the sizes of the regular files.
    pub size_bytes: u64,
    /// The sum of their bytes outside holes, times their replication.
    pub stored_bytes: u64,
    /// Names of inodes that have more than one name.
    pub hard_links: u64,
}

impl Summary {
    /// The number of entries of all kinds.
    pub fn entries(&self) -> u64 {
        self.files + self.directories + self.others
    }

    /// Adds the totals of another part of the tree.
    pub fn include(&mut self, part: &Summary) {
        self.files += part.files;
        self.directories += part.directories;
        self.others += part.others;
        self.size_bytes = self.size_bytes.saturating_add(part.size_bytes);
        self.stored_bytes = self.stored_bytes.saturating_add(part.stored_bytes);
        self.hard_links += part.hard_links;
    }
}

/// The entries of a directory that follow a cookie.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct Unvisited {
    pub directory: InodeId,
    pub after: u64,
}

/// The answer to one `Query::Summarize`.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug, Default)]
pub struct SummaryPart {
    pub summary: Summary,
    /// What the query was given or has found, but has not visited.
    pub rest: Vec<Unvisited>,
    /// Visited inodes that are delegated to other sessions. The leader recalls them and starts again, so a client
    /// never receives any.
    pub delegated: Vec<InodeId>,
}

/// Where a range of a file is stored.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct RangeLocation {
    /// The start of the range in the file.
    pub offset: u64,
    /// The length of the range in bytes.
    pub len: u64,
    /// The datanodes that store it, live ones first.
    pub replicas: Vec<ReplicaLocation>,
}

/// A datanode that stores a range.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct ReplicaLocation {
    /// The datanode's ID.
    pub node: NodeId,
    /// The address at which clients reach it.
    pub addr: SocketAddr,
    /// Empty if it has no rack, or has not reported to the current leader.
    pub rack: String,
    /// The leader receives its heartbeats.
    pub live: bool,
}
