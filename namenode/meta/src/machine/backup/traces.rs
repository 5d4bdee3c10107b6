//! Recognises, in the datanodes' replicas, a restore or a recovery that happened after the restored backup.
//! `CONSISTENCY.md`, section 13.5.

use dfs_proto::msg::node::ReplicaReport;
use dfs_proto::{ChunkId, NodeId};

use crate::machine::ops::recover::EPOCHS_PASSED_OVER;
use crate::state::rows::{self, ChunkRow};
use crate::state::view::{Fault, View};

/// More chunks than a metadata group creates after its last backup. A restore skips this many IDs for every 64 s since the
/// previous restore.
const GAP: u64 = 1 << 28;

/// The chunk rows in which the leader looks for a replica that is newer than the unknown ones.
const ROWS_MAX: usize = 1024;

/// What the replicas that the datanodes have reported in safe mode say about their history.
#[derive(Clone, Copy, Default, Debug)]
pub struct Traces {
    /// The highest chunk that has data and no row. Leaving safe mode deletes it.
    highest_unknown: Option<ChunkId>,
    /// A full restore has written a replica again, which gave it a much higher epoch than its row has.
    has_rewritten: bool,
}

impl Traces {
    pub fn note(&mut self, row: Option<&ChunkRow>, replica: &ReplicaReport) {
        match row {
            Some(row) => self.has_rewritten |= replica.epoch.0.saturating_sub(row.epoch.0) >= EPOCHS_PASSED_OVER / 2,
            None if replica.len > 0 => self.highest_unknown = self.highest_unknown.max(Some(replica.chunk)),
            None => {}
        }
    }

    /// Whether the replicas are not simply a continuation of the backup. `next_chunk` is the first ID that the backup had not
    /// used, and `has_replica` tells whether a datanode has reported a chunk.
    pub fn show_later_restore(
        self,
        view: &dyn View,
        next_chunk: ChunkId,
        has_replica: &dyn Fn(ChunkId, NodeId) -> bool,
    ) -> Result<bool, Fault> {
        let far = self.highest_unknown.filter(|chunk| chunk.0.abs_diff(next_chunk.0) >= GAP);
        match far {
            Some(unknown) if unknown < next_chunk && !self.has_rewritten => {
                // A restore with a slow clock continues at lower IDs. But a chunk that was deleted before the backup has a
                // low ID too, and then the datanodes also have newer chunks that the backup knows.
                let (newer, _) = rows::chunks_from(view, unknown, ROWS_MAX)?;
                Ok(!newer.iter().any(|(chunk, row)| row.replicas.iter().any(|node| has_replica(*chunk, *node))))
            }
            _ => Ok(self.has_rewritten || far.is_some()),
        }
    }
}

#[cfg(test)]
mod tests {
    use dfs_proto::{Epoch, InodeId};

    use super::*;
    use crate::testing::Rig;

    fn replica(chunk: u64, epoch: u64, len: u32) -> ReplicaReport {
        ReplicaReport { chunk: ChunkId(chunk), epoch: Epoch(epoch), len, sealed: true }
    }

    fn traces(row: Option<&ChunkRow>, replica: ReplicaReport) -> Traces {
        let mut traces = Traces::default();
        traces.note(row, &replica);
        traces
    }

    fn rig_with_chunk() -> (Rig, ChunkId) {
        let mut rig = Rig::new();
        let (file, chunk) = (rig.create(InodeId::ROOT, "a").inode, rig.allocate(1)[0]);
        rig.commit_at(file, chunk, 0, 500, false).unwrap();
        (rig, chunk)
    }

    #[test]
    fn only_data_whose_id_is_far_from_the_backup_shows_a_restore() {
        let (rig, next) = (Rig::new(), 1 << 40);
        for (chunk, len, expected) in [
            (next - 1_000_000, 1, false),
            (next + 1_000_000, 1, false),
            (next + GAP, 1, true),
            (next + GAP, 0, false),
            (next - GAP, 1, true),
        ] {
            let shown =
                traces(None, replica(chunk, 1, len)).show_later_restore(&rig.state, ChunkId(next), &|_, _| true);
            assert_eq!(shown, Ok(expected), "chunk {chunk} with {len} bytes");
        }
    }

    #[test]
    fn an_old_deleted_chunk_shows_no_restore_if_a_newer_chunk_of_the_backup_exists() {
        let (rig, chunk) = rig_with_chunk();
        let deleted = traces(None, replica(chunk.0 - 1, 1, 1));
        for exists in [false, true] {
            assert_eq!(deleted.show_later_restore(&rig.state, ChunkId(1 << 40), &|_, _| exists), Ok(!exists));
        }
    }

    #[test]
    fn the_epoch_of_a_full_restore_shows_it_and_that_of_a_cut_does_not() {
        let (rig, chunk) = rig_with_chunk();
        let row = rows::chunk(&rig.state, chunk).unwrap().unwrap();
        for (step, expected) in [(0, false), (2, false), (EPOCHS_PASSED_OVER, true)] {
            let traces = traces(Some(&row), replica(chunk.0, row.epoch.0 + step, 500));
            assert_eq!(traces.show_later_restore(&rig.state, ChunkId(chunk.0 + 1), &|_, _| true), Ok(expected));
        }
    }
}
