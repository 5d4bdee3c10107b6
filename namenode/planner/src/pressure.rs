//! How urgently the leader must free space on the datanodes.

use dfs_proto::limits::CHUNK_MAX;
use dfs_proto::msg::admin::Liveness;

use crate::repair::NodeView;

const CHUNK: u64 = CHUNK_MAX as u64;

/// A datanode with this much free space has enough, even if that is less than a tenth.
const AMPLE_BYTES: u64 = 64 << 30;

/// A datanode that has been away for less than this is expected back, so that a restart causes no shortage.
const AWAY_MS: u64 = 10 * 60 * 1000;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Pressure {
    Ample,
    /// Too few datanodes have ample space for all replicas of a new chunk. The trash and dead bytes must give way.
    Short,
    /// Writers get no new chunk.
    Full,
}

impl Pressure {
    /// A chunk should have `copies` replicas, and needs `min_copies`. A datanode that is expected back counts with its last
    /// figures. One that has not reported the end of its scan has no reliable figures, and is assumed to have space.
    pub fn of(nodes: &[NodeView], copies: u8, min_copies: u8) -> Pressure {
        let counts = |node: &&NodeView| {
            let is_expected = node.liveness == Liveness::Live || node.since_ms < AWAY_MS;
            node.excused || is_expected && (node.writable || !node.scanned)
        };
        let counted = || nodes.iter().filter(counts);
        let too_few = |wanted: u8, has_space: fn(&&NodeView) -> bool| {
            counted().filter(|node| !node.scanned || has_space(node)).count() < counted().count().min(wanted.into())
        };
        // A tenth of a small disk can be less than a chunk, so the shortage begins one chunk before writers are refused.
        let is_ample = |node: &&NodeView| {
            node.free_bytes >= (node.total_bytes / 10).min(AMPLE_BYTES) && node.most_free_bytes >= 2 * CHUNK
        };
        if too_few(min_copies.min(copies), |node| node.most_free_bytes >= CHUNK) {
            Pressure::Full
        } else if too_few(copies, is_ample) {
            Pressure::Short
        } else {
            Pressure::Ample
        }
    }
}

#[cfg(test)]
mod tests {
    use dfs_meta::state::spread::Place;
    use dfs_proto::NodeId;

    use super::Pressure::{Ample, Full, Short};
    use super::*;

    fn node(total_mib: u64, free_mib: u64) -> NodeView {
        NodeView {
            node: NodeId(1),
            liveness: Liveness::Live,
            since_ms: 0,
            free_bytes: free_mib << 20,
            total_bytes: total_mib << 20,
            most_free_bytes: free_mib << 20,
            writable: true,
            excused: false,
            scanned: true,
            place: Place::default(),
        }
    }

    #[test]
    fn space_is_short_when_too_few_datanodes_have_a_tenth_free() {
        let of = |free_mib: &[u64]| {
            let dead = NodeView { liveness: Liveness::Dead, since_ms: AWAY_MS, ..node(10_000, 9000) };
            let nodes: Vec<_> = free_mib.iter().map(|free_mib| node(10_000, *free_mib)).chain([dead]).collect();
            Pressure::of(&nodes, 3, 2)
        };
        assert_eq!([of(&[]), of(&[1000, 1000, 1000, 0]), of(&[1000, 1000])], [Ample; 3]);
        assert_eq!([of(&[1000, 1000, 999]), of(&[1000, 64, 0]), of(&[1000, 63, 0])], [Short, Short, Full]);
        assert_eq!(Pressure::of(&[node(100 << 20, 65 << 10)], 1, 1), Ample);
    }

    #[test]
    fn a_datanode_that_restarts_causes_no_shortage() {
        let (old, new) = (|| node(10_000, 800), || node(10_000, 9000));
        let of = |third: NodeView| Pressure::of(&[old(), old(), old(), new(), new(), third], 3, 2);
        for liveness in [Liveness::Leaving, Liveness::Suspect, Liveness::Dead] {
            let away = |since_ms| NodeView { liveness, since_ms, ..new() };
            assert_eq!([of(away(AWAY_MS - 1)), of(away(AWAY_MS))], [Ample, Short]);
            assert_eq!(of(NodeView { excused: true, writable: false, ..away(AWAY_MS) }), Ample);
        }
        assert_eq!(of(NodeView { scanned: false, ..node(10_000, 0) }), Ample);
        assert_eq!(of(NodeView { writable: false, ..new() }), Short, "it is being decommissioned");
    }

    #[test]
    fn a_small_disk_is_short_of_space_before_it_is_full() {
        let pressures = [128, 127, 64, 63].map(|free_mib| Pressure::of(&[node(400, free_mib)], 1, 2));
        assert_eq!(pressures, [Ample, Short, Short, Full]);
    }
}
