//! Invalidations, and the cache leases that keep a path through a busy directory cached. `CONSISTENCY.md`, section 6.1.

use serde::{Deserialize, Serialize};

use super::requests::MetaReply;
use crate::{Attr, InodeId, Name};

/// An invalidation, from the leader to a client on its cache stream. The client must drop the cached attributes of
/// these inodes, and the cached names in those that are directories.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct InvalidateInodes {
    /// Consecutive numbers from 1, or 0 if no change waits for the acknowledgement. With 0 and `inodes`, the client
    /// reports those that it has closed before it answers.
    pub number: u64,
    /// At most `limits::REVOKED_MAX`.
    pub inodes: Vec<InodeId>,
    /// The recalled delegations: directories that are delegated to this session and files with a journal of this
    /// session, which another client wants to access. The client must return them with all their pending changes. The
    /// leader repeats the recall until then. At most `limits::REVOKED_MAX`.
    pub recalled: Vec<InodeId>,
    /// Unless this is 0, the session must store all its pending changes, and confirm that with `MetaRequest::Stored`.
    pub store: u64,
}

/// From a client to the leader: it has processed all invalidations up to this number.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct InvalidationAck {
    pub number: u64,
}

/// From the leader, on a stream that `MetaRequest::OpenCacheStream` has opened. The client answers with an `InvalidationAck`.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct Invalidation {
    /// Of its `inodes`, the client also drops the permissions and the names of the subdirectories.
    pub base: InvalidateInodes,
    /// Directories that have gained or lost an entry. The client keeps their permissions and the names of their
    /// subdirectories. At most `limits::REVOKED_MAX`.
    pub entries: Vec<InodeId>,
    /// Directories that may have lost their own name. At most `limits::REVOKED_MAX`.
    pub moved: Vec<InodeId>,
    /// How many requests wait for the locks of the recalled file, or 0.
    pub lock_waiters: u32,
    pub inquiry: Option<super::clients::Inquiry>,
}

impl From<InvalidateInodes> for Invalidation {
    fn from(base: InvalidateInodes) -> Invalidation {
        Invalidation { base, entries: Vec::new(), moved: Vec::new(), lock_waiters: 0, inquiry: None }
    }
}

#[derive(Clone, Serialize, Deserialize, Debug)]
pub struct PartialReply {
    pub reply: MetaReply,
    pub coverage: Coverage,
}

/// How the lease differs from the answer.
#[derive(Clone, Default, Serialize, Deserialize, Debug)]
pub struct Coverage {
    /// Of these directories, the lease covers only the permissions and the names of the subdirectories.
    pub crowded: Vec<InodeId>,
    /// For a look-up whose lease covers the contents of the directory.
    pub parent: Option<Box<Parent>>,
}

/// The most names in a [`Parent`].
pub const PARENT_NAMES_MAX: u32 = 64;

/// The directory of a look-up.
#[derive(Clone, Serialize, Deserialize, Debug)]
pub struct Parent {
    pub attr: Attr,
    /// All of the directory's names, if the look-up found nothing, there are few, and the caller may list them.
    pub names: Option<Vec<Name>>,
}

/// The number under which a session watches the locks of a file, so that a new lock leaves the cached attributes valid and a
/// write leaves the cached lock tests valid. If an inode has the same number, it only gets needless invalidations.
pub fn locks_of(file: InodeId) -> InodeId {
    InodeId(!file.0)
}
