//! Which chunks are candidates for compaction by their rows alone.

use dfs_proto::ChunkId;

use crate::machine::command::Event;
use crate::state::rows::{self, ChunkRow};
use crate::state::view::{Change, Fault, Table};

/// Chunks shorter than this are merged.
pub const SMALL_BYTES: u32 = 2 << 20;

/// Why data is copied into a new chunk.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Purpose {
    /// To free the dead bytes of mostly dead chunks.
    Reclaim,
    /// To free the dead bytes of chunks of which more than a tenth is dead. Only a shortage of space justifies that.
    ReclaimUrgently,
    /// To replace many small chunks by one.
    Merge,
    /// To put a file's scattered extents in order.
    Defragment,
    /// To separate files with different policies.
    Separate,
}

impl Purpose {
    /// Whether the chunk's row alone makes it a candidate.
    pub fn selects(self, row: &ChunkRow) -> bool {
        is_in_use(row) && self.is_worthwhile(row.live_bytes, row.len)
    }

    /// Whether a chunk with these sizes is worth copying.
    pub fn is_worthwhile(self, live_bytes: u64, len: u32) -> bool {
        match self {
            Purpose::Reclaim => live_bytes.saturating_mul(2) < u64::from(len),
            Purpose::ReclaimUrgently => live_bytes.saturating_mul(10) < 9 * u64::from(len),
            Purpose::Merge => len < SMALL_BYTES,
            Purpose::Defragment | Purpose::Separate => false,
        }
    }

    pub fn frees_space(self) -> bool {
        matches!(self, Purpose::Reclaim | Purpose::ReclaimUrgently)
    }
}

/// A sealed chunk without live bytes exists only for backups or for its stripe.
pub fn is_in_use(row: &ChunkRow) -> bool {
    row.is_sealed() && row.live_bytes > 0
}

/// An event for each written chunk row that is mostly dead or small.
pub(crate) fn events(changes: &[Change]) -> Result<Vec<Event>, Fault> {
    let mut events = Vec::new();
    for Change { key, value, .. } in changes.iter().filter(|change| change.table == Table::Chunks) {
        let Some(value) = value else { continue };
        let row = rows::decode::<ChunkRow>(key, value)?;
        if Purpose::Reclaim.selects(&row) || Purpose::Merge.selects(&row) {
            events.push(Event::Compactable(ChunkId(rows::key_number::<ChunkRow>(key, 0)?)));
        }
    }
    Ok(events)
}
