//! The plans of the compactions in progress.

use std::collections::BTreeMap;

use dfs_proto::msg::node::Piece;
use dfs_proto::{ChunkId, Epoch};
use serde::{Deserialize, Serialize};

use super::{collect_rows, get, row};
use crate::state::view::{Fault, View};

/// Maps the sources into the new chunk, whose ID is the key. The pieces follow each other in that chunk.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct CompactionRow {
    /// The sources with their epochs when the compaction began. They may have been truncated or deleted since.
    pub sources: Vec<(ChunkId, Epoch)>,
    pub pieces: Vec<Piece>,
}

row!(CompactionRow in Compactions, key(chunk: ChunkId) = [chunk]);

impl CompactionRow {
    /// The total length of the pieces.
    pub fn bytes(&self) -> u64 {
        self.pieces.iter().map(|piece| u64::from(piece.len)).sum()
    }
}

pub fn compaction(view: &dyn View, chunk: ChunkId) -> Result<Option<CompactionRow>, Fault> {
    get(view, &CompactionRow::key(chunk))
}

/// All compactions in progress, by their new chunk.
pub fn compactions(view: &dyn View) -> Result<BTreeMap<ChunkId, CompactionRow>, Fault> {
    collect_rows(view, &[], usize::MAX, |chunk, row: CompactionRow| (ChunkId(chunk), row))
}
