//! The keys that a cluster accepts after a restore. `client/backup/FORMAT.md`, section 5.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::{NodeId, WireError, refusals};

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

    /// Whether a cutoff disables a key that `earlier` admits.
    pub fn replaces_keys_of(&self, earlier: &NodeKeys) -> bool {
        self.cutoff_ms > earlier.cutoff_ms
            || self.cutoffs_ms.iter().any(|(node, cutoff_ms)| *cutoff_ms > earlier.cutoff_of(*node))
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
        if self.contains(key) { Ok(()) } else { Err(refusals::disabled_key(key)) }
    }

    /// Adds the clients of a confirmation, and takes the cutoffs of the nodes that it names.
    pub fn with(mut self, more: &ConfirmedKeys) -> ConfirmedKeys {
        self.clients = self.clients.as_ref().zip(more.clients.as_ref()).map(|(own, more)| own | more);
        self.nodes.cutoffs_ms.extend(&more.nodes.cutoffs_ms);
        self
    }

    /// Disables the keys that a datanode's copy shows to have been disabled by a later restore. It enables no key.
    pub fn narrowed_by(mut self, copy: &ConfirmedKeys) -> ConfirmedKeys {
        // The general cutoff is the time of the last full restore.
        if copy.nodes.cutoff_ms < self.nodes.cutoff_ms {
            return self;
        }
        let own = self.nodes.clone();
        let later = |node: &NodeId| (*node, own.cutoff_of(*node).max(copy.nodes.cutoff_of(*node)));
        if copy.nodes.cutoff_ms == own.cutoff_ms {
            // The copy may lack recent confirmations, so only the keys that nodes have replaced count.
            let cutoffs = copy.nodes.cutoffs_ms.keys().map(later);
            self.nodes.cutoffs_ms.extend(cutoffs.filter(|(node, cutoff_ms)| *cutoff_ms > own.cutoff_of(*node)));
            return self;
        }
        let clients = match (self.clients, copy.clients.clone()) {
            (Some(own), Some(copied)) => Some(&own & &copied),
            (own, copied) => own.or(copied),
        };
        let cutoffs_ms = own.cutoffs_ms.keys().chain(copy.nodes.cutoffs_ms.keys()).map(later).collect();
        ConfirmedKeys { clients, nodes: NodeKeys { cutoff_ms: copy.nodes.cutoff_ms, cutoffs_ms } }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn keys(clients: &[u64], cutoff_ms: u64, cutoffs_ms: &[(u64, u64)]) -> ConfirmedKeys {
        let cutoffs_ms = cutoffs_ms.iter().map(|(node, ms)| (NodeId(*node), *ms)).collect();
        let clients = Some(clients.iter().copied().map(NodeId).collect());
        ConfirmedKeys { clients, nodes: NodeKeys { cutoff_ms, cutoffs_ms } }
    }

    #[test]
    fn a_copy_from_after_a_later_full_restore_disables_keys_and_enables_none() {
        let copy = keys(&[7, 9], 20, &[(1, 0), (2, 30)]);
        assert_eq!(ConfirmedKeys::ALL.narrowed_by(&copy), copy);
        let own = keys(&[7, 8], 10, &[(3, 5), (4, 40)]);
        assert_eq!(own.narrowed_by(&copy), keys(&[7], 20, &[(1, 10), (2, 30), (3, 20), (4, 40)]));
    }

    #[test]
    fn an_outdated_copy_undoes_no_confirmation() {
        let own = keys(&[7, 8], 20, &[(1, 5)]);
        assert_eq!(own.clone().narrowed_by(&keys(&[], 10, &[(1, 15)])), own);
        assert_eq!(own.clone().narrowed_by(&keys(&[7], 20, &[(2, 5)])), own);
    }

    #[test]
    fn a_replaced_key_of_a_node_is_disabled_again() {
        assert_eq!(keys(&[7], 20, &[]).narrowed_by(&keys(&[7], 20, &[(1, 30)])), keys(&[7], 20, &[(1, 30)]));
    }
}
