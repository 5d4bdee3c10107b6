//! The keys that a cluster accepts after a restore. `client/backup/FORMAT.md`, section 5.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::{ErrorKind, NodeId, WireError};

/// The list is one row, and one item of the groups' shared state.
pub const CONFIRMED_KEYS_MAX: usize = 16_384;

/// The keys that work unless they are revoked.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug, Default)]
pub struct ConfirmedKeys {
    /// The keys of clients and administrators. `None` stands for all.
    pub clients: Option<BTreeSet<NodeId>>,
    pub nodes: NodeKeys,
}

/// A node keeps its ID when it gets a new key, so the time of certification tells its keys apart.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug, Default)]
pub struct NodeKeys {
    /// Keys that were certified before this time are disabled.
    pub cutoff_ms: u64,
    /// The nodes that have their own cutoff instead.
    pub cutoffs_ms: BTreeMap<NodeId, u64>,
}

impl NodeKeys {
    pub const fn since(cutoff_ms: u64) -> NodeKeys {
        NodeKeys { cutoff_ms, cutoffs_ms: BTreeMap::new() }
    }

    pub fn cutoff_of(&self, node: NodeId) -> u64 {
        self.cutoffs_ms.get(&node).copied().unwrap_or(self.cutoff_ms)
    }

    pub fn admits(&self, node: NodeId, certified_ms: u64) -> bool {
        certified_ms >= self.cutoff_of(node)
    }

    /// Disables the existing keys of all nodes but `kept`, and enables no key.
    pub fn keeping(&self, kept: impl IntoIterator<Item = NodeId>, now_ms: u64) -> NodeKeys {
        NodeKeys {
            cutoff_ms: self.cutoffs_ms.values().copied().fold(now_ms.max(self.cutoff_ms), u64::max),
            cutoffs_ms: kept.into_iter().map(|node| (node, self.cutoff_of(node))).collect(),
        }
    }

    /// Whether a node's own cutoff disables a key that `earlier` admits.
    pub fn replaces_keys_of(&self, earlier: &NodeKeys) -> bool {
        self.cutoffs_ms.iter().any(|(node, cutoff_ms)| *cutoff_ms > earlier.cutoff_of(*node))
    }
}

impl ConfirmedKeys {
    pub const ALL: ConfirmedKeys = ConfirmedKeys { clients: None, nodes: NodeKeys::since(0) };

    pub fn only(clients: impl IntoIterator<Item = NodeId>) -> ConfirmedKeys {
        ConfirmedKeys { clients: Some(clients.into_iter().collect()), nodes: NodeKeys::default() }
    }

    /// Whether the key of a client or an administrator is enabled.
    pub fn contains(&self, key: NodeId) -> bool {
        self.clients.as_ref().is_none_or(|keys| keys.contains(&key))
    }

    pub fn count(&self) -> usize {
        self.clients.as_ref().map_or(0, BTreeSet::len) + self.nodes.cutoffs_ms.len()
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

    /// Adds the clients of a confirmation, and takes the cutoffs of the nodes that it names.
    pub fn with(mut self, more: &ConfirmedKeys) -> ConfirmedKeys {
        self.clients = self.clients.as_ref().zip(more.clients.as_ref()).map(|(own, more)| own | more);
        self.nodes.cutoffs_ms.extend(&more.nodes.cutoffs_ms);
        self
    }
}
