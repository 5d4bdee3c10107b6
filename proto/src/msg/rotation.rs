//! Rotation of the certificate authority. `PROTOCOL.md`, section 1.2.

use serde::{Deserialize, Serialize};

use crate::attr::Timestamp;
use crate::ids::NodeId;

/// The generation of the authority with which a cluster is created.
pub const FIRST_GENERATION: u32 = 1;

/// Holders in one page of [`Progress`].
pub const PROGRESS_PAGE_MAX: usize = 4096;

/// The authorities in a holder's files. Each step of a rotation gives a greater value.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, Debug)]
pub struct Generations {
    /// The oldest and the newest root that the holder trusts.
    pub roots: (u32, u32),
    /// The authority that signed its certificate.
    pub issuer: u32,
}

impl Generations {
    pub const FIRST: Generations = Generations::only(FIRST_GENERATION);

    /// The state between rotations.
    pub const fn only(generation: u32) -> Generations {
        Generations { roots: (generation, generation), issuer: generation }
    }
}

/// The roots that every holder is to trust, signed with the key of the first.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct RootBundle {
    pub pem: String,
    pub signature: Vec<u8>,
}

/// What decides between two certificates of one holder.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct Validity {
    pub issuer: u32,
    /// `None` if the certificate never expires.
    pub expires: Option<Timestamp>,
}

impl Validity {
    pub fn outranks(self, other: Validity) -> bool {
        let rank = |of: Validity| (of.issuer, of.expires.is_none(), of.expires);
        rank(self) > rank(other)
    }
}

/// What the leader has for a holder.
#[derive(Clone, Serialize, Deserialize, Debug)]
pub struct Updates {
    pub roots: Option<RootBundle>,
    /// A certificate that lasts longer than the sender's, in PEM form.
    pub certificate: Option<String>,
    /// For a datanode whose digest differs: the revoked IDs and their digest. For a client: the revoked nodes, and 0.
    pub revoked: Option<(Vec<NodeId>, u64)>,
}

#[derive(Clone, Serialize, Deserialize, Debug)]
pub struct Progress {
    /// At most [`PROGRESS_PAGE_MAX`], by ID. A shorter page is the last one.
    pub holders: Vec<(NodeId, Reported)>,
    /// The leader has led long enough to have heard from every running holder.
    pub is_complete: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct Reported {
    pub generations: Generations,
    /// The report is at most a few seconds old.
    pub is_running: bool,
}
