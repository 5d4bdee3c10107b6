//! Space reservations for buffered writes, and reports of buffered writes that were lost.

use serde::{Deserialize, Serialize};

use crate::tags::tagged;

/// The most bytes that one session can reserve ahead of its writes.
pub const RESERVATION_MAX: u64 = 256 << 20;

/// How long a client may use a reservation, from the moment at which it sent the request.
pub const RESERVATION_VALID_MS: u64 = 5_000;

/// The most clients whose losses the leader lists.
pub const LOSS_REPORTS_MAX: usize = 256;

/// Replaces a session's reservation. All amounts are file bytes, counted once and not per replica.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct SpaceRequest {
    /// Bytes that the client has accepted under earlier reservations and has not uploaded yet.
    pub held_bytes: u64,
    /// Bytes that it has accepted without a reservation and has not uploaded yet. A grant covers them too.
    pub unreserved_bytes: u64,
    /// What is left of the last grant.
    pub unused_bytes: u64,
    /// Bytes that it wants to accept in addition, at most [`RESERVATION_MAX`].
    pub wanted_bytes: u64,
    /// The replication of the file that is being written.
    pub replication: u8,
}

#[tagged]
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum SpaceReply {
    /// The client may accept this many more bytes, in place of what was left. 0 if the cluster is nearly full.
    Granted(u64) = 0,
    /// The leader would refuse a new chunk for lack of space.
    Full = 1,
}

/// A mount has lost changes that it had acknowledged.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct LossReport {
    /// A random number that identifies the mount across its sessions.
    pub mount: u64,
    /// The number of lost changes since the mount started.
    pub lost: u64,
    /// How many of them an administrator has acknowledged.
    pub acknowledged: u64,
}

/// A mount with losses that no administrator has acknowledged.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct LostChanges {
    /// The description of the mount's session.
    pub description: String,
    /// 0 if the mount's session has ended with pending changes, and the mount has not reported what became of them.
    pub count: u64,
}
