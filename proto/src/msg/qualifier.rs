//! Conditions and options that travel beside an `Op`, in `MetaRequest::Qualified`.

use serde::{Deserialize, Serialize};

use crate::msg::gateway::FilePermissions;
use crate::msg::meta::{NewNode, Op, RenameMode};
use crate::tags::tagged;

/// Turns an operation into a new one, by a condition or an option. The `Op` still says which names and inodes the
/// operation touches, which a key must be allowed, and what the audit log records.
#[tagged]
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Qualifier {
    /// For a replacing `Rename` or a publication: the trash keeps the replaced file.
    Replace {
        /// A `Rename` fails with `Exists` if that file has other permissions.
        expected: Option<FilePermissions>,
        /// The trash also keeps a file below its minimum age.
        keeps_young: bool,
    } = 0,
    /// For an exclusive `MakeMasked` by root: the new inode belongs to this user.
    Owner { uid: u32 } = 1,
    /// For a publication or an `UnlinkIf` that keeps no S3 version: it fails with `Stale` if the bucket has versioning. The
    /// trash keeps a replaced file as it keeps a removed one.
    Unversioned { bucket: crate::InodeId } = 2,
    /// For the `RemoveXattr` of a file's S3 ACL: it does nothing unless the file has another ACL than `source`, which is in
    /// a snapshot. The caller need only own the file or have permission to write to it.
    Unshare { source: crate::InodeId } = 3,
    /// For a `Batch`, which may then have commits anywhere: `chunk` is the session's journal, and the steps include its
    /// records before the number `next`.
    Journaled { chunk: crate::ChunkId, next: u64 } = 4,
    /// For an empty `Release`: the session takes over all locks of another session of its key, and its nameless
    /// files when that session ends.
    InheritLocks { from: crate::SessionId } = 5,
    /// For a `BeginJournal`: it fails with `NotPermitted` unless the session writes under the file's lease.
    Leased = 6,
    /// For a publication: the same command publishes and protects the object's copy, or does neither.
    LockedCopy(Box<super::protection::LockedCopy>) = 7,
    /// For a publication, a `Rename` or an `UnlinkIf`: the same command removes this lockable S3 version, or does neither.
    /// With `bypass`, a governance lock does not prevent that.
    DeleteVersion { file: crate::InodeId, bypass: bool } = 8,
    /// For an empty `SetAttr` of a directory by root: the session's mirror must not undo other clients' changes of
    /// attributes below it. See `client/MIRROR.md`, section 3.8.
    TrackConflicts(Tracking) = 9,
    /// For a `Lock`: it fails with `NoLocks` unless `from`, an expired session of the same key, had locks on the file, and
    /// no other session has taken a conflicting one since.
    Reclaim { from: crate::SessionId } = 10,
    /// For a `MakeMasked`: the new inode gets this number, if `from`, an expired session of the same key, had reserved it and
    /// has not used it.
    Numbered { from: crate::SessionId, inode: crate::InodeId } = 11,
    /// For the exclusive `MakeMasked` of a directory: the same command creates the path `below` in it, and gives each new
    /// directory the `user` attribute `name`.
    Marked { below: Vec<crate::Name>, name: crate::XattrName, value: crate::XattrValue } = 12,
    /// For an `Rmdir`: it fails with `NotEmpty` if the directory's attribute `name` begins with `prefix`.
    UnlessMarked { name: crate::XattrName, prefix: crate::XattrValue } = 13,
}

/// The directories that one [`Qualifier::Marked`] creates.
pub const MARKED_DIRECTORIES_MAX: usize = 64;

#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub enum Tracking {
    /// Discards the changes that the leader has recorded.
    Begin,
    /// Keeps them, for the session that continues an interrupted pass.
    Resume,
    End,
}

impl Qualifier {
    /// The state machine refuses a qualifier on any other operation.
    pub fn applies_to(&self, op: &Op) -> bool {
        match self {
            Qualifier::Replace { expected, .. } => match op {
                Op::Rename { mode, .. } => *mode == RenameMode::Replace,
                Op::Publish { .. } => expected.is_none(),
                _ => false,
            },
            Qualifier::Owner { .. } => matches!(op, Op::MakeMasked { exclusive: true, .. }),
            Qualifier::Unversioned { .. } => {
                matches!(op, Op::Publish { .. } | Op::UnlinkIf { .. })
            }
            Qualifier::LockedCopy(_) => matches!(op, Op::Publish { .. }),
            Qualifier::DeleteVersion { .. } => {
                matches!(op, Op::Publish { expected: None, .. } | Op::Rename { .. } | Op::UnlinkIf { .. })
            }
            Qualifier::TrackConflicts(_) => {
                matches!(op, Op::SetAttr { set, grant: None, .. } if *set == crate::SetAttr::default())
            }
            Qualifier::Unshare { .. } => matches!(op, Op::RemoveXattr { .. }),
            Qualifier::Journaled { .. } => matches!(op, Op::Batch { .. }),
            Qualifier::Leased => matches!(op, Op::BeginJournal { .. }),
            Qualifier::Reclaim { .. } => matches!(op, Op::Lock { fencing: None, .. }),
            Qualifier::Numbered { .. } => matches!(op, Op::MakeMasked { .. }),
            Qualifier::Marked { below, name, .. } => {
                matches!(
                    op,
                    Op::MakeMasked { node: NewNode::Directory, exclusive: true, open: None, delegated: false, .. }
                ) && below.len() < MARKED_DIRECTORIES_MAX
                    && name.as_bytes().starts_with(b"user.")
            }
            Qualifier::UnlessMarked { .. } => matches!(op, Op::Rmdir { .. }),
            Qualifier::InheritLocks { .. } => matches!(op, Op::Release { inodes } if inodes.is_empty()),
        }
    }
}
