//! The records of the change feed.

use dfs_proto::msg::blame::Author;
use dfs_proto::msg::history::ChangeAction;
use dfs_proto::{FileKind, InodeId, Name, Timestamp, XattrValue};
use serde::{Deserialize, Serialize};

use super::row;

/// Exists once the feed has been on.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug, Default)]
pub struct FeedRow {
    pub generation: u64,
    /// The records are numbered from `first` up to, but without, `next`.
    pub first: u64,
    pub next: u64,
    /// Their encoded size.
    pub bytes: u64,
}

row!(FeedRow in Counters, key() = [b"feed"]);

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct ChangeRow {
    pub time: Timestamp,
    pub action: ChangeAction,
    pub inode: InodeId,
    pub kind: FileKind,
    pub place: Place,
    pub from: Option<Place>,
}

row!(ChangeRow in Changes, key(number: u64) = [number]);

/// Accompanies each [`ChangeRow`] under rules 7.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct AuthorRow {
    /// The feed has a gap after the records of an earlier generation.
    pub generation: u64,
    /// `None` for the leader.
    pub author: Option<Author>,
    /// The second inode of an exchange.
    pub exchanged: Option<InodeId>,
}

row!(AuthorRow in Changes, key(number: u64) = [number, 1_u8]);

/// A path from the root.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug, Default)]
pub struct Place {
    pub levels: Vec<Level>,
    /// The directory at which the levels end, if the path is too long to record.
    pub cut_at: Option<InodeId>,
}

/// A directory with its permissions at that time, and the next name of the path.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct Level {
    pub directory: InodeId,
    pub owner: (u32, u32),
    pub mode: u16,
    pub acl: Option<XattrValue>,
    pub name: Name,
}
