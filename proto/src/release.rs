//! What the previous release understands. `PROTOCOL.md`, section 1.
//!
//! Messages and commands change only by new [tags](crate::tags), each of which names the rules that it needs. The previous
//! release can therefore decode a value exactly if no tag in it needs newer rules than that release has.

mod walk;

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::error::{ErrorKind, WireError};

/// The protocol versions that a peer speaks, as the handshake has shown.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, Debug)]
pub enum Release {
    Previous,
    Current,
}

impl Release {
    /// In the order of preference.
    pub const ALL: [Release; 2] = [Release::Current, Release::Previous];
}

/// The commit of the previous release, which `cargo xtask upgrade` builds.
pub const PREVIOUS_COMMIT: &str = "ecd42746";

/// The rules of the previous release. No leader serves under older ones, so a fallback for those is dead code. Each
/// fallback asserts that the rules which end it are above these: see `docs/CONTRIBUTING.md`.
pub const PREVIOUS_RULES: u32 = 9;

/// A variant that the previous release does not have.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct NewVariant {
    pub of: &'static str,
    pub name: &'static str,
}

impl NewVariant {
    /// The error for a request or a command with this variant, while the upgrade is not finalized.
    pub fn refusal(self) -> WireError {
        let text = format!(
            "this feature ({}) is off until the upgrade is finalized; upgrade every node and client, then run \
             `dfs upgrade finalize`",
            self.name
        );
        WireError::new(ErrorKind::NotSupported, text)
    }
}

impl fmt::Display for NewVariant {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}::{}", self.of, self.name)
    }
}

/// The first variant in `value`, at any depth, that the previous release cannot decode.
///
/// `JunctionRequest::Step` and its reply carry encoded bytes, so this does not see a new step of a transaction.
#[inline(never)]
pub fn new_variant(value: &impl Serialize) -> Option<NewVariant> {
    match value.serialize(walk::Walk) {
        Err(walk::Stop::Found(variant)) => Some(variant),
        // The encoder reports a value that cannot be serialized.
        Ok(()) | Err(walk::Stop::Invalid) => None,
    }
}
