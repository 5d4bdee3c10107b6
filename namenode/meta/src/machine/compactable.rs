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
        is_in_use(row)
            && match self {
                Purpose::Reclaim => row.live_bytes.saturating_mul(2) < u64::from(row.len),
                Purpose::Merge => row.len < SMALL_BYTES,
                Purpose::Defragment | Purpose::Separate => false,
            }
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
