//! Rate limits of keys and users, and the work that counts against them. `PROTOCOL.md`, section 3, "Rate limits".

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::ids::NodeId;
use crate::msg::activity::Load;
use crate::tags::tagged;

/// Keys and users with a limit. A busy client receives those of the users every second.
pub const LIMITS_MAX: usize = 1024;
/// Entries in a report, and in the leader's list of users.
pub const USERS_MAX: usize = 1024;
/// The period of `UserActivity::recent`.
pub const RECENT_S: u64 = 5;
/// At a lower rate, one block would take long enough for S3 and Hadoop clients to time out.
pub const BYTES_PER_S_MIN: u64 = 64 << 10;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, Debug)]
pub enum Consumer {
    Key(NodeId),
    User(u32),
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, Debug)]
pub enum Resource {
    Operations,
    /// Read and written together.
    Bytes,
}

/// Amounts per second. None is zero.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug, Default)]
pub struct Limits(pub BTreeMap<Consumer, BTreeMap<Resource, u64>>);

impl Limits {
    pub fn get(&self, consumer: Consumer, resource: Resource) -> Option<u64> {
        self.0.get(&consumer)?.get(&resource).copied()
    }

    /// The lower of the key's and the user's limit.
    pub fn lowest(&self, key: NodeId, uid: u32, resource: Resource) -> Option<u64> {
        [Consumer::Key(key), Consumer::User(uid)].into_iter().filter_map(|consumer| self.get(consumer, resource)).min()
    }
}

/// The most that one request reserves. A short share lets the clients under one limit alternate.
pub fn reservation_max(per_s: u64) -> u64 {
    per_s.div_ceil(5)
}

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct LimitChange {
    pub consumer: Consumer,
    /// `None` removes a limit. A resource that is not listed keeps its limit.
    pub per_s: BTreeMap<Resource, Option<u64>>,
}

/// Only the leader of metadata group 0 serves these.
#[tagged]
#[derive(Clone, Debug)]
pub enum RateRequest {
    /// Reply: `Limits`, after the change.
    Change(LimitChange) = 0,
    /// Reply: `Limits`.
    List = 1,
    /// The work of each user since the sender's last report. Reply: `Limits`, without those of other keys.
    Report(Vec<(u32, Load)>) = 2,
    /// Reply: `Reserved`.
    Reserve { uid: u32, resource: Resource, amount: u64 } = 3,
    /// Reply: `Users`.
    Users = 4,
}

#[tagged]
#[derive(Clone, Debug)]
pub enum RateReply {
    Limits(Limits) = 0,
    /// The client may use `amount` after `wait_ms`.
    Reserved {
        amount: u64,
        wait_ms: u64,
    } = 1,
    Users(Vec<UserActivity>) = 2,
}

/// The work of one user with one key, as the clients have reported it.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct UserActivity {
    pub uid: u32,
    pub key: NodeId,
    /// Only administrators get it.
    pub key_name: Option<String>,
    /// The user or the key has a limit.
    pub is_limited: bool,
    pub idle_ms: u64,
    pub total: Load,
    pub recent: Load,
}
