//! Pages through the chunks that wait for a stripe, so that those which cannot be encoded now hide no others.

use dfs_meta::state::rows::{self, DueCodingRow};
use dfs_meta::state::view::{Fault, View};
use dfs_proto::ChunkId;
use dfs_proto::erasure::Scheme;

type Due = (ChunkId, DueCodingRow);

/// Where the next page of one scheme begins. The default is the longest chunk.
#[derive(Default)]
pub struct DueCursor(Option<Due>);

impl DueCursor {
    /// At most `limit` due chunks. After the shortest one, the page continues with the longest.
    pub fn page(&self, view: &dyn View, scheme: Scheme, limit: usize) -> Result<Vec<Due>, Fault> {
        let Some((chunk, due)) = self.0 else { return rows::due_chunks(view, scheme, limit) };
        let mut page = rows::due_chunks_from(view, chunk, due, limit)?;
        if page.len() < limit {
            let (first, longest) = (page.first().copied(), rows::due_chunks(view, scheme, limit - page.len())?);
            page.extend(longest.into_iter().take_while(|due| Some(*due) != first));
        }
        Ok(page)
    }

    /// Moves to the first chunk of a full page that is ready, or else to the end of the page.
    pub fn advance(&mut self, page: &[Due], limit: usize, is_ready: impl Fn(ChunkId) -> bool) {
        let next = page.iter().find(|(chunk, _)| is_ready(*chunk)).or(page.last());
        self.0 = next.copied().filter(|_| page.len() == limit);
    }
}

#[cfg(test)]
mod tests {
    use dfs_meta::machine::command::Command;
    use dfs_proto::InodeId;

    use super::*;
    use crate::testing::Rig;

    #[test]
    fn chunks_that_are_not_ready_hide_no_others_and_are_visited_again() {
        let (mut rig, scheme) = (Rig::new(), Scheme { data: 2, parity: 1 });
        let write = |number: u32| {
            let file = rig.write_new(InodeId::ROOT, &format!("f{number}"), 1000 - number);
            rig.extents(file)[0].chunk
        };
        let chunks: Vec<ChunkId> = (0..8).map(write).collect();
        rig.apply(Command::SetCoding { chunks: chunks.clone(), scheme: Some(scheme) }).unwrap();
        let mut cursor = DueCursor::default();
        let mut pass = |limit, ready: &[ChunkId]| {
            let page = cursor.page(&rig.state, scheme, limit).unwrap();
            cursor.advance(&page, limit, |chunk| ready.contains(&chunk));
            page.iter().map(|(chunk, _)| chunks.binary_search(chunk).unwrap()).collect::<Vec<_>>()
        };
        let pages = [(); 5].map(|()| pass(3, &chunks[6..]));
        assert_eq!(pages, [[0, 1, 2], [2, 3, 4], [4, 5, 6], [6, 7, 0], [6, 7, 0]]);
        assert_eq!(pass(9, &[]), [6, 7, 0, 1, 2, 3, 4, 5]);
        assert_eq!(pass(3, &[]), [0, 1, 2]);
    }
}
