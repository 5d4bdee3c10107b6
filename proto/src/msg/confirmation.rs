//! The keys that a cluster accepts after a full restore. `client/backup/FORMAT.md`, section 5.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::{ErrorKind, NodeId, WireError};

/// The list is one row, and one item of the groups' shared state.
pub const CONFIRMED_KEYS_MAX: usize = 16_384;

/// The keys of clients and administrators that work unless they are revoked. `None` stands for all.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug, Default)]
pub struct ConfirmedKeys(pub Option<BTreeSet<NodeId>>);

impl ConfirmedKeys {
    pub const ALL: ConfirmedKeys = ConfirmedKeys(None);

    pub fn only(keys: impl IntoIterator<Item = NodeId>) -> ConfirmedKeys {
        ConfirmedKeys(Some(keys.into_iter().collect()))
    }

    pub fn contains(&self, key: NodeId) -> bool {
        self.0.as_ref().is_none_or(|keys| keys.contains(&key))
    }

    pub fn require(&self, key: NodeId) -> Result<(), WireError> {
        if self.contains(key) {
            return Ok(());
        }
        let remedy = format!("an administrator can enable it with `dfs cluster confirm {key}`");
        Err(WireError::new(
            ErrorKind::Forbidden,
            format!("the restore of a full backup has disabled this key; {remedy}"),
        ))
    }

    pub fn union(&self, other: &ConfirmedKeys) -> ConfirmedKeys {
        ConfirmedKeys(self.0.as_ref().zip(other.0.as_ref()).map(|(own, other)| own | other))
    }
}
