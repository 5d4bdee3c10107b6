//! Compares the replicas that a datanode reports with those that the rows count.
//!
//! A report is always slightly out of date: it may predate the last append, seal or completed copy. A destructive
//! verdict therefore rests only on facts that cannot change later: a sealed replica never grows, and a deleted chunk
//! never comes back.

use dfs_meta::machine::ops::recover::EPOCHS_PASSED_OVER;
use dfs_meta::state::rows::{self, ChunkRow, NodeDigestRow};
use dfs_meta::state::view::{Fault, View};
use dfs_proto::chunk::{digest_shard, replica_digest};
use dfs_proto::msg::groups::GroupId;
use dfs_proto::msg::node::ReplicaReport;
use dfs_proto::{ChunkId, Epoch, NodeId};

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Verdict {
    /// The replica matches the rows.
    Agrees,
    /// Order a seal at `len`. The datanode answers `Bad` if it has fewer bytes.
    Seal { epoch: Epoch, len: u32 },
    /// Order the deletion of the replica, if its epoch is still at most this one.
    Delete { epoch: Epoch },
    /// The replica has all bytes of a chunk with too few good replicas. Propose `AddReplica` with the row's epoch and
    /// length.
    Adopt,
    /// The replica is counted, sealed and too short. Propose `DropReplica` if good replicas remain, and repair the
    /// chunk.
    Short,
    /// The report allows no conclusion.
    Ignore,
}

/// Judges one replica. `next_chunk` is `Totals::next_chunk`: a lower chunk without a row has been deleted, and a higher
/// one is not known here yet. `good` says whether a datanode's counted replica is reliable now, which means that the
/// datanode is live and the replica is not reported as bad.
///
/// Copies that have just been completed (`Outcome::Copied`) must be proposed before the same datanode's report is
/// judged. Chunks with a copy in flight to `node` must not be judged at all.
pub fn judge(
    row: Option<&ChunkRow>,
    next_chunk: ChunkId,
    node: NodeId,
    report: &ReplicaReport,
    good: &dyn Fn(NodeId) -> bool,
) -> Verdict {
    if GroupId::of_chunk(report.chunk) != GroupId::of_chunk(next_chunk) {
        return Verdict::Ignore;
    }
    judge_own(row, next_chunk, node, report, good)
}

/// As [`judge`], for a replica that is known to belong to this metadata group.
pub fn judge_own(
    row: Option<&ChunkRow>,
    next_chunk: ChunkId,
    node: NodeId,
    report: &ReplicaReport,
    good: &dyn Fn(NodeId) -> bool,
) -> Verdict {
    let Some(row) = row else {
        return match report.chunk < next_chunk {
            true => Verdict::Delete { epoch: report.epoch },
            // The chunk is from a later state than this one, or from another cluster.
            false => Verdict::Ignore,
        };
    };
    if report.epoch > row.epoch {
        return Verdict::Ignore;
    }
    if row.is_written_off() {
        return Verdict::Delete { epoch: report.epoch };
    }
    match (row.is_sealed(), row.replicas.contains(&node)) {
        (true, true) => judge_counted(row, report),
        (true, false) => judge_uncounted(row, report, good),
        // The length of an open replica is checked only when it is sealed.
        (false, true) => Verdict::Agrees,
        // Its writer has dropped it, but it may be needed until the other replicas are sealed.
        (false, false) => Verdict::Ignore,
    }
}

fn judge_counted(row: &ChunkRow, report: &ReplicaReport) -> Verdict {
    let sealed_alike = report.sealed && report.epoch == row.epoch;
    match report.len.cmp(&row.len) {
        std::cmp::Ordering::Equal if sealed_alike => Verdict::Agrees,
        std::cmp::Ordering::Less if sealed_alike => Verdict::Short,
        // An unsealed replica may have grown since the report. The seal order will show that.
        _ => Verdict::Seal { epoch: row.epoch, len: row.len },
    }
}

fn judge_uncounted(row: &ChunkRow, report: &ReplicaReport, good: &dyn Fn(NodeId) -> bool) -> Verdict {
    let good_copies = row.replicas.iter().filter(|replica| good(**replica)).count();
    let whole = report.sealed && report.epoch == row.epoch && report.len == row.len;
    // A recovery or a restore sealed the chunk, which the lost namenodes had sealed at a greater length. A seal order
    // trims it.
    let skipped = row.epoch.0.saturating_sub(report.epoch.0) >= EPOCHS_PASSED_OVER;
    let longer = report.sealed && skipped && report.len >= row.len;
    if (whole || longer) && good_copies < usize::from(row.target) {
        return Verdict::Adopt;
    }
    // Its disk has moved here from a datanode that missed the seal. A chunk has one append stream, so these are the
    // committed bytes. The next report has the replica as sealed.
    if good_copies == 0 && !report.sealed && report.epoch < row.epoch && report.len >= row.len {
        return Verdict::Seal { epoch: row.epoch, len: row.len };
    }
    if good_copies == 0 {
        // The replica is stale or short, but it may be the only remaining data.
        return Verdict::Ignore;
    }
    // Use the replica's own epoch, so that the order cannot delete a later copy from repair, which has a higher one.
    Verdict::Delete { epoch: report.epoch }
}

/// The replicas of a whole report (sorted by chunk) that may differ from the rows.
///
/// Usually a report differs in a few replicas that are open, missing or not counted. If the digests of all others add up
/// to what the rows count, those agree, and their rows need not be read.
pub fn suspects(
    view: &dyn View,
    node: NodeId,
    shard: usize,
    report: &[ReplicaReport],
) -> Result<Vec<ReplicaReport>, Fault> {
    let counted = rows::node_chunks_of_shard(view, node, shard)?;
    let (common, others): (Vec<ReplicaReport>, _) =
        report.iter().copied().partition(|replica| replica.sealed && counted.binary_search(&replica.chunk).is_ok());
    let mut difference = rows::get(view, &NodeDigestRow::key(node, shard))?.map_or(0, |row| row.digest);
    for chunk in counted {
        difference ^= match common.binary_search_by_key(&chunk, |replica| replica.chunk) {
            Ok(at) => replica_digest(chunk, common[at].epoch, common[at].len),
            Err(_) => {
                let row = rows::chunk(view, chunk)?.filter(ChunkRow::is_sealed);
                row.map_or(0, |row| replica_digest(chunk, row.epoch, row.len))
            }
        };
    }
    Ok(if difference == 0 { others } else { report.to_vec() })
}

/// The sealed chunks of a shard that the rows count on `node` and that its complete report lacks. `reported` is sorted.
/// Use it only for a datanode that has finished its first scan. A report may predate the replica's seal or repair, so
/// order a `Verify` before dropping anything.
pub fn missing(
    view: &dyn View,
    node: NodeId,
    shard: usize,
    reported: &[ChunkId],
) -> Result<Vec<(ChunkId, ChunkRow)>, Fault> {
    let mut found = Vec::new();
    for chunk in rows::node_chunks_of_shard(view, node, shard)? {
        debug_assert_eq!(digest_shard(chunk), shard);
        if reported.binary_search(&chunk).is_ok() {
            continue;
        }
        let row = rows::chunk(view, chunk)?.ok_or_else(|| {
            Fault(format!("node {node} is listed as a replica of chunk {chunk}, which does not exist"))
        })?;
        if row.is_sealed() {
            found.push((chunk, row));
        }
    }
    Ok(found)
}

#[cfg(test)]
mod tests {
    use dfs_meta::state::rows::ChunkState;
    use dfs_proto::{InodeId, SessionId};

    use super::*;
    use crate::testing::{NODES, Rig};

    const NEXT: ChunkId = ChunkId(10);

    fn row(state: ChunkState, epoch: u64) -> ChunkRow {
        let replicas = vec![NodeId(1), NodeId(2), NodeId(3)];
        ChunkRow { state, epoch: Epoch(epoch), len: 100, live_bytes: 100, target: 3, replicas }
    }

    fn report(epoch: u64, len: u32, sealed: bool) -> ReplicaReport {
        ReplicaReport { chunk: ChunkId(5), epoch: Epoch(epoch), len, sealed }
    }

    #[test]
    fn counted_replicas_of_a_sealed_chunk() {
        let sealed = row(ChunkState::Sealed, 2);
        let seal = Verdict::Seal { epoch: Epoch(2), len: 100 };
        for (reported, verdict) in [
            (report(2, 100, true), Verdict::Agrees),
            (report(2, 99, true), Verdict::Short),
            (report(2, 101, true), seal),
            (report(1, 100, false), seal),
            (report(1, 130, false), seal),
            (report(1, 30, false), seal),
            (report(3, 100, true), Verdict::Ignore),
        ] {
            assert_eq!(judge(Some(&sealed), NEXT, NodeId(1), &reported, &|_| true), verdict, "{reported:?}");
        }
    }

    #[test]
    fn uncounted_replicas_of_a_sealed_chunk() {
        let sealed = row(ChunkState::Sealed, 2);
        let delete = |epoch| Verdict::Delete { epoch: Epoch(epoch) };
        let all = |_: NodeId| true;
        let some = |node: NodeId| node == NodeId(1);
        let none = |_: NodeId| false;
        for (reported, good, verdict) in [
            (report(2, 100, true), &all as &dyn Fn(NodeId) -> bool, delete(2)),
            (report(2, 100, true), &some, Verdict::Adopt),
            (report(2, 100, true), &none, Verdict::Adopt),
            (report(1, 100, false), &some, delete(1)),
            (report(2, 99, true), &some, delete(2)),
            (report(1, 100, false), &none, Verdict::Seal { epoch: Epoch(2), len: 100 }),
            (report(1, 99, false), &none, Verdict::Ignore),
            (report(2, 99, true), &none, Verdict::Ignore),
            (report(3, 100, true), &all, Verdict::Ignore),
        ] {
            assert_eq!(judge(Some(&sealed), NEXT, NodeId(9), &reported, good), verdict, "{reported:?}");
        }
    }

    #[test]
    fn nothing_is_concluded_from_the_length_of_an_open_replica() {
        let open = row(ChunkState::Open { session: SessionId(1) }, 1);
        for len in [0, 50, 100, 500] {
            assert_eq!(judge(Some(&open), NEXT, NodeId(1), &report(1, len, false), &|_| true), Verdict::Agrees);
        }
        let stray = judge(Some(&open), NEXT, NodeId(9), &report(1, 100, false), &|_| true);
        assert_eq!(stray, Verdict::Ignore);
    }

    #[test]
    fn only_a_chunk_known_to_be_deleted_is_deleted() {
        let deleted = report(4, 100, true);
        assert_eq!(judge(None, NEXT, NodeId(1), &deleted, &|_| true), Verdict::Delete { epoch: Epoch(4) });
        let unknown = ReplicaReport { chunk: NEXT, ..deleted };
        assert_eq!(judge(None, NEXT, NodeId(1), &unknown, &|_| true), Verdict::Ignore);
    }

    #[test]
    fn only_the_replicas_that_differ_are_judged_unless_the_digest_hides_which() {
        let mut rig = Rig::new();
        let file = rig.write_new(InodeId::ROOT, "a", 10);
        let chunk = rig.extents(file)[0].chunk;
        let epoch = rows::chunk(&rig.state, chunk).unwrap().unwrap().epoch;
        let right = ReplicaReport { chunk, epoch, len: 10, sealed: true };
        let stray = ReplicaReport { chunk: ChunkId(chunk.0 + 256), ..right };
        let of = |report: &[ReplicaReport]| suspects(&rig.state, NODES[0], digest_shard(chunk), report).unwrap();
        assert_eq!((of(&[right]), of(&[right, stray]), of(&[stray])), (vec![], vec![stray], vec![stray]));
        for wrong in [ReplicaReport { len: 9, ..right }, ReplicaReport { sealed: false, ..right }] {
            assert_eq!(of(&[wrong, stray]), [wrong, stray]);
        }
    }

    #[test]
    fn a_counted_sealed_replica_that_is_not_reported_is_missing() {
        let mut rig = Rig::new();
        let file = rig.write_new(InodeId::ROOT, "a", 10);
        let sealed = rig.extents(file)[0].chunk;
        let shard = digest_shard(sealed);
        let found = missing(&rig.state, NODES[0], shard, &[]).unwrap();
        assert_eq!(found.iter().map(|(chunk, _)| *chunk).collect::<Vec<_>>(), [sealed]);
        assert!(missing(&rig.state, NODES[0], shard, &[sealed]).unwrap().is_empty());
        assert!(missing(&rig.state, NODES[3], shard, &[]).unwrap().is_empty());
        let open = rig.allocate(1)[0];
        assert!(missing(&rig.state, NODES[0], digest_shard(open), &[]).unwrap().is_empty());
    }
}
