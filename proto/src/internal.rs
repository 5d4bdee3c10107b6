//! Items for the other crates of dfs. They are outside the compatibility promise, and can change in any release.

pub use crate::extended::Extended;
pub use crate::msg::added::*;
pub use crate::msg::added_data::*;
pub use crate::msg::confirmation::{CONFIRMED_KEYS_MAX, ConfirmedKeys, NodeKeys};
pub use crate::msg::duplicates::Duplicate;
pub use crate::msg::mounts::*;
pub use crate::msg::quotas::{QUOTA_DIRECTORIES_MAX, QuotaReply, QuotaRequest};
pub use crate::ranges::RangeSet;

/// The rules of the previous release. No leader serves under older ones, so a fallback for those is dead code. Each
/// fallback asserts that the rules which end it are above these: see `docs/CONTRIBUTING.md`.
pub const PREVIOUS_RULES: u32 = 9;

/// The wait reason of a chunk that has a replica on every live datanode that takes writes. The command line recognises
/// it by this text, as it does those of [`crate::stuck`].
pub const NO_NODE_WITHOUT_REPLICA: &str = "every available node already has a replica";

pub mod clients {
    pub use crate::msg::clients::*;
}

pub mod compression {
    pub use crate::msg::compression::*;
}

pub mod blame {
    pub use crate::msg::blame::*;
}

pub mod groups {
    pub use crate::msg::groups::*;
}

pub mod junctions {
    pub use crate::msg::junctions::*;
}

pub mod migration {
    pub use crate::msg::migration::*;
}

/// The bits of a file's mode above its permissions.
pub mod mode_bits {
    pub const SET_UID: u16 = 0o4000;
    pub const SET_GID: u16 = 0o2000;
    pub const SET_ID_BITS: u16 = SET_UID | SET_GID;
    pub const STICKY: u16 = 0o1000;
}

pub mod owners {
    pub use crate::msg::owners::*;
}

pub mod protection {
    pub use crate::msg::protection::*;
}

pub mod reachability {
    pub use crate::msg::reachability::*;
}

pub mod rates {
    pub use crate::msg::rates::*;
}

pub mod refusals {
    pub use crate::refusals::*;
}

pub mod session_journal {
    pub use crate::msg::session_journal::*;
}

pub mod tokens {
    pub use crate::msg::tokens::*;
}

pub mod watches {
    pub use crate::msg::watches::*;
}
