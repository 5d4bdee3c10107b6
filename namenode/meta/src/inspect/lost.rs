//! Lists the files with unreadable data. Unlike `fsck`, it starts from the survey's chunks and reads few rows.

use std::collections::BTreeMap;

use dfs_proto::{ChunkId, InodeId, NodeId};

use super::risk;
use crate::inspect::health::{self, Known};
use crate::state::rows;
use crate::state::view::{Fault, View};

// These bound one search, which the console repeats every few seconds.
const FILES_MAX: usize = if cfg!(test) { 3 } else { 500 };
pub const CHUNKS_MAX: usize = 4096;
const ROWS_MAX: usize = 100_000;

/// The chunks in which to look.
pub struct Candidates {
    pub chunks: Vec<ChunkId>,
    pub complete: bool,
}

#[derive(Default)]
pub struct File {
    /// `None` for a file that is open but has no name.
    pub path: Option<Vec<u8>>,
    pub bytes: u64,
    /// The datanodes that are down and have some of those bytes.
    pub down: Vec<NodeId>,
}

#[derive(Default)]
pub struct Report {
    pub files: BTreeMap<InodeId, File>,
    /// The unreadable chunks in which snapshots keep deleted data.
    pub snapshot_chunks: u64,
    /// False if there may be more.
    pub complete: bool,
}

pub fn find(view: &dyn View, known: Known<'_>, candidates: Candidates) -> Result<Report, Fault> {
    let (mut report, mut rows_left) = (Report { complete: candidates.complete, ..Report::default() }, ROWS_MAX);
    let mut chunks = rows::lost_ends(view)?;
    for chunk in candidates.chunks {
        chunks.entry(chunk).or_insert(0);
    }
    for (chunk, lost_end) in chunks {
        if !spend(&mut rows_left) {
            break;
        }
        let Some(row) = rows::chunk(view, chunk)? else { continue };
        let is_missing = known.good(chunk, &row) == 0 && health::margin(view, chunk, known)?.is_none();
        if !is_missing && lost_end == 0 {
            continue;
        }
        report.snapshot_chunks += u64::from(!row.is_written_off() && rows::kept_of(view, chunk)?.is_some());
        let mut users = Vec::new();
        rows::chunk_files(view, chunk, &mut |inode, bytes| {
            users.push((inode, bytes));
            spend(&mut rows_left)
        })?;
        for (inode, bytes) in users {
            let bytes = if is_missing { bytes } else { bytes_beyond(view, inode, chunk, row.len, &mut rows_left)? };
            if bytes > 0 {
                report.add(
                    inode,
                    bytes,
                    row.replicas.iter().copied().filter(|node| is_missing && !(known.live)(*node)),
                );
            }
        }
    }
    report.complete &= rows_left > 0;
    let paths = risk::paths_among(view, &Vec::from_iter(report.files.keys().copied()), ROWS_MAX)?;
    report.files.values_mut().zip(paths).for_each(|(file, path)| file.path = path);
    Ok(report)
}

impl Report {
    fn add(&mut self, inode: InodeId, bytes: u64, down: impl Iterator<Item = NodeId>) {
        if self.files.len() == FILES_MAX && !self.files.contains_key(&inode) {
            self.complete = false;
            return;
        }
        let file = self.files.entry(inode).or_default();
        file.bytes += bytes;
        file.down.extend(down);
        file.down.sort_unstable();
        file.down.dedup();
    }
}

/// Counts one row, and returns whether the caller may read another.
fn spend(rows_left: &mut usize) -> bool {
    *rows_left = rows_left.saturating_sub(1);
    *rows_left > 0
}

/// The bytes that a file maps beyond the first `len` of a chunk.
pub(super) fn bytes_beyond(
    view: &dyn View,
    inode: InodeId,
    chunk: ChunkId,
    len: u32,
    rows_left: &mut usize,
) -> Result<u64, Fault> {
    let mut bytes = 0;
    if spend(rows_left)
        && let Some(file) = rows::inode(view, inode)?
    {
        rows::extents_past(view, file.span(inode), 0, &mut |extent| {
            if extent.chunk == chunk {
                bytes += u64::from(extent.len.saturating_sub(len.saturating_sub(extent.chunk_offset)));
            }
            spend(rows_left)
        })?;
    }
    Ok(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::machine::command::Command;
    use crate::testing::{NODES, Rig};

    /// One chunk with 10 bytes of each of the files `/0` to `/3`.
    fn shared_chunk() -> (Rig, ChunkId) {
        let mut rig = Rig::new();
        let chunk = rig.allocate(1)[0];
        for number in 0..4 {
            let file = rig.create(InodeId::ROOT, &number.to_string()).inode;
            rig.commit_at(file, chunk, number * 10, 10, number == 3).unwrap();
        }
        (rig, chunk)
    }

    fn search(rig: &Rig, live: &[NodeId], chunks: &[ChunkId]) -> Report {
        let known = Known { live: &|node| live.contains(&node), ..Known::ALL_WELL };
        find(&rig.state, known, Candidates { chunks: chunks.to_vec(), complete: true }).unwrap()
    }

    #[test]
    fn a_missing_chunk_names_its_files_up_to_the_limit() {
        let (mut rig, chunk) = shared_chunk();
        assert!(search(&rig, &NODES[..1], &[chunk]).files.is_empty(), "one replica is enough");
        let report = search(&rig, &[], &[chunk]);
        assert_eq!((report.files.len(), report.snapshot_chunks, report.complete), (3, 0, false));
        assert!(report.files.values().all(|file| file.bytes == 10 && file.down == NODES[..3]));
        rig.snapshot_root("before");
        rig.unlink(InodeId::ROOT, "0", None).unwrap();
        let report = search(&rig, &[], &[chunk]);
        assert_eq!((report.files.len(), report.snapshot_chunks, report.complete), (3, 1, true));
    }

    #[test]
    fn a_truncated_chunk_names_only_the_files_beyond_its_end() {
        let (mut rig, chunk) = shared_chunk();
        let row = rows::chunk(&rig.state, chunk).unwrap().unwrap();
        rig.apply(Command::CutChunk { chunk, epoch: row.epoch, len: 26, replicas: row.replicas }).unwrap();
        let found = search(&rig, &NODES[..1], &[]).files.into_values();
        let found: Vec<_> = found.map(|file| (file.path.unwrap(), file.bytes, file.down.len())).collect();
        assert_eq!(found, [(b"/2".to_vec(), 4, 0), (b"/3".to_vec(), 10, 0)]);
    }
}
