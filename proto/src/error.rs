//! The error that is sent over the network.
//!
//! Its kind is coarse, and tells the caller how to react. Its message gives the reason in words.

use serde::{Deserialize, Serialize};

/// A kind exists only where the caller would act differently. It alone picks the errno at a mount and
/// the exit code at the command line. The few refusals that callers recognise by their message are in `refusals.rs`.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize, Debug)]
pub enum ErrorKind {
    // Errors about the namespace, each of which maps to one errno.
    NotFound,
    Exists,
    NotADirectory,
    IsADirectory,
    NotEmpty,
    /// The caller's permission bits do not allow it (EACCES).
    AccessDenied,
    /// Only the owner or root may do this (EPERM).
    NotPermitted,
    InvalidArgument,
    NameTooLong,
    TooManyLinks,
    TooManySymlinks,
    FileTooLarge,
    /// The inode is gone although a handle or a cache still names it (ESTALE).
    Stale,
    NotSupported,
    /// No datanode has enough free space (ENOSPC).
    NoSpace,

    // Errors that tell the caller what to do next.
    /// Ask the leader; `WireError::leader` may say who it is.
    NotLeader,
    /// Retry after a pause. The cause is an election, a start or an overload.
    Unavailable,
    /// The deadline passed, and a mutation may or may not have taken effect. Retry it with the same request number.
    Timeout,
    /// The session is unknown or has expired, and has lost everything that it held. Open a new one.
    SessionExpired,
    /// The epoch is stale, because the right to append has changed since. Ask the namenode again.
    StaleEpoch,
    /// The capability is expired or signed with a retired key: fetch a new one.
    CapabilityExpired,
    /// The peer may not do this: wrong role, forged capability, foreign cluster.
    Forbidden,
    /// The replica is missing or damaged here: read another one and report this one.
    BadReplica,
    /// No intact replica is left, or stored state is damaged (EIO, exit code 6).
    Corrupt,
    /// The message could not be understood: a bug or a hostile peer.
    Malformed,
    /// The node's disk or state machine failed.
    Internal,

    // Errors about locks, each of which maps to one errno.
    /// Another owner holds a conflicting lock (EAGAIN).
    WouldBlock,
    /// Waiting for the lock would cause a deadlock (EDEADLK).
    Deadlock,
    /// Too many locks, or a lock that was lost with its session (ENOLCK).
    NoLocks,
    /// Too many files are open (ENFILE).
    TooManyOpen,
    // More errors about the namespace.
    /// There is no such extended attribute (ENODATA).
    NoAttribute,
    /// A value exceeds its limit (E2BIG).
    TooBig,

    /// The directory or file is delegated to another session. The leader normally recalls the delegation and retries by
    /// itself. A commit gets this error instead, and its client then sends a new one.
    #[serde(rename = "Private")] // The name in the JSON of a hand-over.
    Delegated,

    /// Too few datanodes accept writes for a new chunk. Nothing was changed. Retry as a new request.
    TooFewNodes,

    /// The inode is in a snapshot, or the key is read-only (EROFS).
    ReadOnly,

    /// The change would exceed a directory's quota (EDQUOT).
    QuotaExceeded,
    /// A file would get hard links under different quotas (EXDEV).
    CrossQuota,
}

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug, thiserror::Error)]
#[error("{message}")]
pub struct WireError {
    pub kind: ErrorKind,
    pub message: String,
    /// With `NotLeader`, the ID of the leader if it is known.
    pub leader: Option<u64>,
}

impl WireError {
    pub fn new(kind: ErrorKind, message: impl Into<String>) -> WireError {
        WireError { kind, message: message.into(), leader: None }
    }
}

impl ErrorKind {
    /// Whether the same request may be sent again, to this or another node.
    pub fn retryable(self) -> bool {
        matches!(self, ErrorKind::NotLeader | ErrorKind::Unavailable | ErrorKind::Timeout | ErrorKind::TooFewNodes)
    }
}
