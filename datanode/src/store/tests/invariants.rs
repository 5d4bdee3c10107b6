//! The assertions that protect stored data.

use super::*;
use crate::store::chunk_file::ChunkFile;
use crate::store::format::Header;

fn new_file(dir: &tempfile::TempDir) -> ChunkFile {
    ChunkFile::create(&dir.path().join("chunk"), &Header::open(ClusterId([1; 16]), CHUNK, FIRST), None).unwrap()
}

#[test]
#[should_panic(expected = "below its synced length 300")]
fn nothing_is_written_below_the_synced_length() {
    let dir = crate::scratch::folder();
    let (file, frames) = (new_file(&dir), frames(CHUNK, &[100, 200]));
    file.write_frames(0, &frames, 0).unwrap();
    let _ = file.write_frames(1, &frames[1..], 300);
}

#[test]
#[should_panic(expected = "is full")]
fn no_index_entry_is_written_over_the_data() {
    let dir = crate::scratch::folder();
    let _ = new_file(&dir).write_entries(CHUNK_FRAMES_MAX, &frames(CHUNK, &[100]), 0);
}

#[test]
#[should_panic(expected = "only under its gate")]
fn a_replica_is_discarded_only_under_its_gate() {
    let rig = Rig::with_volumes(1);
    let store = rig.open();
    store.create(CHUNK, FIRST, SyncPace::Prompt).unwrap();
    let _ = store.discard(CHUNK, &store.chunks.get(CHUNK).unwrap());
}
