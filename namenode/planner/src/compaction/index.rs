//! The IDs of all mostly dead and all small chunks. Every namenode's survey keeps them up to date, so a new leader finds
//! its work without a scan of the chunk table.

use dfs_meta::state::bitmap::Bitmap;
use dfs_meta::state::rows::ChunkRow;
use dfs_proto::ChunkId;

use super::Purpose;

const PURPOSES: [Purpose; 2] = [Purpose::Reclaim, Purpose::Merge];

/// Takes some 30 bytes for each purpose and each run of 64 chunk IDs that has a candidate.
#[derive(Clone, Default, PartialEq, Eq, Debug)]
pub struct Index([Bitmap; PURPOSES.len()]);

impl Index {
    /// Records a chunk's current row, or `None` if the chunk is gone.
    pub(crate) fn update(&mut self, chunk: ChunkId, row: Option<&ChunkRow>) {
        for (set, purpose) in self.0.iter_mut().zip(PURPOSES) {
            match row.is_some_and(|row| purpose.selects(row)) {
                true => set.insert(chunk.0),
                false => set.remove(chunk.0),
            }
        }
    }

    /// The candidates for a purpose from the chunk `first` on.
    pub(crate) fn chunks_from(&self, purpose: Purpose, first: ChunkId) -> impl Iterator<Item = ChunkId> {
        let sets = self.0.iter().zip(PURPOSES).filter(move |(_, of)| *of == purpose);
        sets.flat_map(move |(set, _)| set.iter_from(first.0)).map(ChunkId)
    }

    #[cfg(test)]
    pub(crate) fn of(view: &dyn dfs_meta::state::view::View) -> Index {
        let mut index = Index::default();
        dfs_meta::state::rows::chunks(view, &mut |chunk, row| index.update(chunk, Some(&row))).unwrap();
        index
    }
}
