//! When the trash must give way to new data.

use crate::repair::NodeView;

/// A datanode is short of space if it has less than a tenth free, and also less than this many bytes.
const LITTLE_BYTES: u64 = 64 << 30;

/// Whether the trash should be purged early, because too few datanodes have ample space for all replicas of a new
/// chunk.
pub fn is_space_scarce(nodes: &[NodeView], copies: u8) -> bool {
    let serving = || nodes.iter().filter(|node| node.takes_copies());
    let roomy = serving().filter(|node| node.free_bytes >= (node.total_bytes / 10).min(LITTLE_BYTES)).count();
    roomy < serving().count().min(copies.into())
}

#[cfg(test)]
mod tests {
    use dfs_meta::state::spread::Place;
    use dfs_proto::NodeId;
    use dfs_proto::msg::admin::Liveness;

    use super::*;

    #[test]
    fn room_is_scarce_when_too_few_datanodes_have_some() {
        let node = |free_bytes| NodeView {
            node: NodeId(1),
            liveness: Liveness::Live,
            since_ms: 0,
            free_bytes,
            total_bytes: 1000,
            most_free_bytes: free_bytes,
            writable: true,
            excused: false,
            scanned: true,
            place: Place::default(),
        };
        let dead = || NodeView { liveness: Liveness::Dead, ..node(900) };
        assert!(!is_space_scarce(&[], 3));
        assert!(!is_space_scarce(&[node(100), node(100), node(100), node(0)], 3));
        assert!(is_space_scarce(&[node(100), node(100), node(99), dead()], 3));
        assert!(!is_space_scarce(&[node(100), node(100), dead()], 3));
        assert!(!is_space_scarce(&[NodeView { total_bytes: 100 << 40, ..node(65 << 30) }], 1));
    }
}
