//! Version IDs, and the positions that order the versions of a key.

use std::fmt;

use dfs_client::{Attr, Timestamp};
use serde::{Deserialize, Serialize};

use crate::error::Result;
use crate::record::own_number;

/// The owner of a file can forge its ID. Ignoring higher positions leaves space for all later versions.
const PREFERRED_MAX: u64 = 1 << 62;
/// Puts a content version above the bits that inode numbers use in practice.
const VERSION_SHIFT: u32 = 40;

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(into = "String", try_from = "String")]
pub enum VersionId {
    Null,
    /// A version has this position unless another protocol has put its file above a newer one.
    Numbered {
        position: u64,
        unique: u64,
    },
}

/// The position that a version prefers if its file was created at this time.
pub fn position_at(time: Timestamp) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(0).saturating_mul(1000)
}

impl VersionId {
    /// The ID for a file whose key has versions up to the position `newest`.
    pub fn of_file(attr: &Attr, newest: u64) -> VersionId {
        VersionId::Numbered {
            position: position_at(attr.crtime).max(newest + 1),
            unique: own_number(attr) ^ attr.version.rotate_left(VERSION_SHIFT),
        }
    }

    pub fn of_request(text: Option<&str>) -> Result<Option<VersionId>> {
        let parsed = text.map(|text| VersionId::try_from(text.to_owned())).transpose();
        parsed.map_err(|cause| refuse!(InvalidArgument, "{cause}"))
    }

    /// The position of a current version whose key has old versions up to the position `newest`.
    pub fn position_above(self, newest: u64) -> u64 {
        match self {
            VersionId::Numbered { position, .. } if position <= PREFERRED_MAX => position.max(newest + 1),
            _ => newest + 1,
        }
    }

    /// An ID after which a listing continues at this position, even if the version is deleted meanwhile.
    pub fn at(self, position: u64) -> VersionId {
        match self {
            VersionId::Null => VersionId::Numbered { position, unique: 0 },
            VersionId::Numbered { unique, .. } => VersionId::Numbered { position, unique },
        }
    }
}

impl fmt::Display for VersionId {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            VersionId::Null => out.write_str("null"),
            VersionId::Numbered { position, unique } => write!(out, "{position:016x}{unique:016x}"),
        }
    }
}

impl From<VersionId> for String {
    fn from(id: VersionId) -> String {
        id.to_string()
    }
}

impl TryFrom<String> for VersionId {
    type Error = &'static str;

    fn try_from(text: String) -> std::result::Result<VersionId, &'static str> {
        let id = u128::from_str_radix(&text, 16)
            .map_or(VersionId::Null, |both| VersionId::Numbered { position: (both >> 64) as u64, unique: both as u64 });
        (id.to_string() == text).then_some(id).ok_or("A version ID must be `null` or 32 lower-case hexadecimal digits.")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_forged_id_neither_reorders_versions_nor_uses_up_the_positions() {
        let positions = [3, 9, u64::MAX].map(|position| VersionId::Null.at(position).position_above(5));
        assert_eq!(positions, [6, 9, 6]);
    }
}
