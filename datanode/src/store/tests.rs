//! Tests the store's guarantees on real files: what survives a crash, which damage it detects, and what it refuses.

mod adoption;
mod classes;
mod compression;
mod crashes;
mod hanging;
mod invariants;
mod journal;
mod reframing;
mod short_reads;
mod space;
mod staging;
mod start;
mod volumes;

use std::fs::{self, File, OpenOptions};
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::PathBuf;
use std::time::Duration;

use bytes::Bytes;
use dfs_proto::chunk::replica_digest;
use dfs_proto::limits::{CHUNK_FRAMES_MAX, FRAME_MAX};
use dfs_proto::{Epoch, FrameHeader, NodeId, PeerIdentity, Role};
use dfs_rpc::TlsFiles;
use proptest::prelude::*;
use rustix::io::Errno;
use tempfile::TempDir;

use super::format::{data_offset, entry_offset};
use super::seal::Sealed;
use super::*;
use crate::clock;

const CHUNK: ChunkId = ChunkId(0x1234);
const FIRST: Epoch = Epoch(1);
const SECOND: Epoch = Epoch(2);

/// A datanode's directories, which a test can reopen as if after a crash.
struct Rig {
    _dir: TempDir,
    config: Config,
}

impl Rig {
    fn with_volumes(count: usize) -> Rig {
        Rig::in_folder(crate::scratch::folder(), count)
    }

    fn in_folder(dir: TempDir, count: usize) -> Rig {
        let me = PeerIdentity { cluster: ClusterId([7; 16]), role: Role::Datanode, id: NodeId(11) };
        let tls = TlsFiles { ca: PathBuf::new(), cert: PathBuf::new(), key: PathBuf::new() };
        let data_dir = dir.path().join("data");
        let mut config = Config::new(me, "dn".into(), data_dir, "127.0.0.1:0".parse().unwrap(), Vec::new(), tls);
        config.volumes = (0..count).map(|number| dir.path().join(format!("volume{number}"))).collect();
        Rig { _dir: dir, config }
    }

    fn open(&self) -> Store {
        let store = Store::open(&self.config).unwrap();
        store.scan();
        store
    }

    fn file(&self, chunk: ChunkId) -> PathBuf {
        let name = format!("chunks/{:02x}/{:016x}.chunk", chunk.0 % 256, chunk.0);
        let mut paths = self.config.volumes.iter().map(|volume| volume.join(&name));
        paths.find(|path| path.exists()).expect("the chunk has a file")
    }

    fn overwrite(&self, chunk: ChunkId, offset: u64, bytes: &[u8]) {
        let file = OpenOptions::new().write(true).open(self.file(chunk)).unwrap();
        file.write_all_at(bytes, offset).unwrap();
    }

    fn flip(&self, chunk: ChunkId, offset: u64) {
        let file = OpenOptions::new().read(true).write(true).open(self.file(chunk)).unwrap();
        let mut byte = [0];
        file.read_exact_at(&mut byte, offset).unwrap();
        file.write_all_at(&[byte[0] ^ 0x40], offset).unwrap();
    }
}

/// Frames of these lengths from offset 0, each with different bytes.
fn frames(chunk: ChunkId, lens: &[u32]) -> Vec<(FrameHeader, Bytes)> {
    let mut offset = 0;
    let mut frames = Vec::new();
    for (number, len) in lens.iter().enumerate() {
        let bytes: Vec<u8> = (0..*len).map(|i| (number as u32 * 31 + i * 7 + 1) as u8).collect();
        frames.push((FrameHeader::new(chunk, offset, &bytes), bytes.into()));
        offset += len;
    }
    frames
}

fn end(frames: &[(FrameHeader, Bytes)]) -> u32 {
    frames.last().map_or(0, |(frame, _)| frame.end())
}

/// Reads the whole chunk, and verifies each frame as a client would.
fn read_all(store: &Store, chunk: ChunkId) -> Result<Vec<(FrameHeader, Bytes)>, StoreError> {
    let len = store.get(chunk).unwrap().len;
    let mut reader = store.reader(chunk, FIRST, 0, len)?;
    let mut read = Vec::new();
    while let Some(batch) = reader.next_batch()? {
        read.extend(batch.iter().map(|(frame, bytes)| (*frame, bytes)));
    }
    Ok(read)
}

fn verify(store: &Store, chunk: ChunkId) -> Result<Verdict, StoreError> {
    let mut verification = store.begin_verification(chunk)?;
    while store.step_verification(&mut verification) {}
    Ok(store.end_verification(verification))
}

/// One round of the datanode's maintenance.
fn maintain(store: &Store, trash_before_s: u64) {
    store.usable_volumes().into_iter().for_each(|volume| store.maintain_volume(volume, trash_before_s));
    store.close_unused_files();
}

fn sealed(store: &Store, frames: &[(FrameHeader, Bytes)]) {
    let open = store.create(CHUNK, FIRST, SyncPace::Prompt).unwrap();
    store.append(&open, frames, 0).unwrap();
    assert_eq!(store.seal(CHUNK, SECOND, end(frames)).unwrap(), Sealed::Now);
}

/// Some of the writes bypass the page cache, and some do not.
#[test]
fn large_and_small_writes_of_one_chunk_are_read_back_also_after_a_crash() {
    let rig = Rig::with_volumes(1);
    let large = [FRAME_MAX; 24];
    // The fourth write is not page-aligned.
    let writes: [&[u32]; 5] = [&large, &[4096], &large, &[100], &large];
    let all = frames(CHUNK, &writes.concat());
    let store = rig.open();
    let open = store.create(CHUNK, FIRST, SyncPace::Prompt).unwrap();
    let mut done = 0;
    for write in writes {
        store.append(&open, &all[done..done + write.len()], 0).unwrap();
        done += write.len();
        assert_eq!(read_all(&store, CHUNK).unwrap(), all[..done]);
    }
    store.sync_open(&open).unwrap();
    drop((open, store));
    let store = rig.open();
    assert_eq!(read_all(&store, CHUNK).unwrap(), all);
    assert_eq!(store.seal(CHUNK, SECOND, end(&all)).unwrap(), Sealed::Now);
    assert!(matches!(verify(&store, CHUNK).unwrap(), Verdict::Whole { .. }));
}

/// Whether the byte is in the page cache. `RWF_NOWAIT` cannot tell: it starts a read, and succeeds if that ends quickly.
fn is_cached(file: &File, at: u64) -> bool {
    let disk_reads = || {
        let counters = fs::read_to_string("/proc/thread-self/io").unwrap();
        counters.lines().find(|line| line.starts_with("read_bytes:")).unwrap().to_owned()
    };
    let before = disk_reads();
    file.read_exact_at(&mut [0], at).unwrap();
    disk_reads() == before
}

/// From the fifth small sync on, the blocks that it writes are already allocated.
#[test]
fn a_chunk_that_is_synced_a_little_at_a_time_does_not_grow_each_time() {
    let rig = Rig::with_volumes(1);
    let all = frames(CHUNK, &[&[4096; 60][..], &[FRAME_MAX; 24]].concat());
    let store = rig.open();
    let open = store.create(CHUNK, FIRST, SyncPace::Prompt).unwrap();
    let mut sizes = Vec::new();
    for frame in &all[..60] {
        store.append(&open, std::slice::from_ref(frame), 0).unwrap();
        store.sync_open(&open).unwrap();
        sizes.push(fs::metadata(rig.file(CHUNK)).unwrap().len());
    }
    sizes.dedup();
    assert_eq!(sizes.len(), 5, "{sizes:?}");
    assert_eq!(read_all(&store, CHUNK).unwrap(), all[..60]);
    store.append(&open, &all[60..], 0).unwrap();
    assert_eq!(read_all(&store, CHUNK).unwrap(), all);
    drop((open, store));
    let store = rig.open();
    assert_eq!(store.get(CHUNK).unwrap().len, end(&all));
    assert_eq!(store.seal(CHUNK, SECOND, end(&all[..7])).unwrap(), Sealed::Now);
    assert_eq!(fs::metadata(rig.file(CHUNK)).unwrap().len(), data_offset(end(&all[..7])));
}

/// The zeros may still be in the page cache, and their write-back would overwrite a direct write.
#[test]
#[ignore = "needs direct writes in the temporary directory; `cargo xtask test` runs it"]
fn a_large_write_that_begins_where_zeros_are_goes_through_the_page_cache() {
    // This needs a real disk, because a file system in memory caches everything.
    let rig = Rig::in_folder(tempfile::tempdir().unwrap(), 1);
    let store = rig.open();
    let cached = |small: usize| {
        let chunk = ChunkId(small as u64 + 1);
        let all = frames(chunk, &[&vec![4096; small][..], &[FRAME_MAX; 24]].concat());
        let open = store.create(chunk, FIRST, SyncPace::Prompt).unwrap();
        for frame in &all[..small] {
            store.append(&open, std::slice::from_ref(frame), 0).unwrap();
            store.sync_open(&open).unwrap();
        }
        store.append(&open, &all[small..], 0).unwrap();
        is_cached(&File::open(rig.file(chunk)).unwrap(), data_offset(all[small].0.offset))
    };
    match cached(1) {
        true => dfs_rpc::skipped_tests::skip_test("this disk takes no direct writes"),
        false => assert!(cached(20)),
    }
}

/// The kernel writes back the page cache by itself, and an early sync of it would only delay the writer.
#[test]
#[ignore = "needs direct writes in the temporary directory; `cargo xtask test` runs it"]
fn only_what_went_past_the_page_cache_is_synced_before_anybody_asks() {
    let rig = Rig::in_folder(tempfile::tempdir().unwrap(), 1);
    let store = rig.open();
    let appended = |chunk: ChunkId, at_once: usize| {
        let open = store.create(chunk, FIRST, SyncPace::Prompt).unwrap();
        for frames in frames(chunk, &vec![FRAME_MAX; (17 << 20) / FRAME_MAX as usize]).chunks(at_once) {
            store.append(&open, frames, 0).unwrap();
        }
        open
    };
    assert!(!appended(ChunkId(1), 1).is_due_early());
    let streamed = appended(ChunkId(2), 16);
    if is_cached(&File::open(rig.file(ChunkId(2))).unwrap(), data_offset((17 << 20) - FRAME_MAX)) {
        dfs_rpc::skipped_tests::skip_test("this disk takes no direct writes, or is slow at them");
        return;
    }
    assert!(streamed.is_due_early());
    store.sync_open(&streamed).unwrap();
    assert!(!streamed.is_due_early());
}

#[test]
fn what_was_appended_is_read_back_in_any_range() {
    let rig = Rig::with_volumes(1);
    let store = rig.open();
    let frames = frames(CHUNK, &[FRAME_MAX, 5, FRAME_MAX, 4096, 1, FRAME_MAX]);
    let open = store.create(CHUNK, FIRST, SyncPace::Prompt).unwrap();
    for pair in frames.chunks(2) {
        store.append(&open, pair, 0).unwrap();
    }
    assert_eq!(read_all(&store, CHUNK).unwrap(), frames);
    for (frame, bytes) in &frames {
        for (offset, len) in [(frame.offset, frame.len), (frame.end() - 1, 1), (frame.offset, 1)] {
            let batch = store.reader(CHUNK, FIRST, offset, len).unwrap().next_batch().unwrap().unwrap();
            assert_eq!(batch.iter().map(|(f, b)| (*f, b)).collect::<Vec<_>>(), [(*frame, bytes.clone())]);
        }
    }
}

#[test]
fn frames_that_are_wrong_or_do_not_follow_are_refused_and_leave_nothing() {
    let rig = Rig::with_volumes(1);
    let store = rig.open();
    let frames = frames(CHUNK, &[100, 200]);
    let open = store.create(CHUNK, FIRST, SyncPace::Prompt).unwrap();
    assert!(matches!(store.append(&open, &frames[1..], 0), Err(StoreError::NotContiguous { .. })));
    let wrong = [(frames[0].0, Bytes::from(vec![9; 100]))];
    assert!(matches!(store.append(&open, &wrong, 0), Err(StoreError::WrongDigest { offset: 0, .. })));
    store.append(&open, &frames, 0).unwrap();
    assert!(matches!(store.append(&open, &frames, 0), Err(StoreError::NotContiguous { .. })));
    assert_eq!(store.get(CHUNK).unwrap().len, 300);
}

#[test]
fn a_chunk_takes_no_more_frames_than_its_index_has_entries() {
    let rig = Rig::with_volumes(1);
    let store = rig.open();
    let frames = frames(CHUNK, &vec![1; CHUNK_FRAMES_MAX as usize + 1]);
    let open = store.create(CHUNK, FIRST, SyncPace::Prompt).unwrap();
    store.append(&open, &frames[..CHUNK_FRAMES_MAX as usize], 0).unwrap();
    assert!(matches!(store.append(&open, &frames[CHUNK_FRAMES_MAX as usize..], 0), Err(StoreError::Full(_))));
    assert_eq!(verify(&store, CHUNK).unwrap(), Verdict::Whole { epoch: FIRST, len: CHUNK_FRAMES_MAX });
}

#[test]
fn a_chunk_has_one_append_stream_in_its_life() {
    let rig = Rig::with_volumes(1);
    let store = rig.open();
    let open = store.create(CHUNK, FIRST, SyncPace::Prompt).unwrap();
    assert!(matches!(store.create(CHUNK, SECOND, SyncPace::Prompt), Err(StoreError::AlreadyHere(_))));
    open.end_of_stream();
    assert!(matches!(store.append(&open, &frames(CHUNK, &[10]), 0), Err(StoreError::NotOpen(_))));
    drop((open, store));
    assert!(matches!(rig.open().create(CHUNK, SECOND, SyncPace::Prompt), Err(StoreError::AlreadyHere(_))));
}

#[test]
fn nothing_is_created_before_the_volumes_are_read() {
    let rig = Rig::with_volumes(1);
    let store = Store::open(&rig.config).unwrap();
    assert!(matches!(store.create(CHUNK, FIRST, SyncPace::Prompt), Err(StoreError::NotScanned)));
    assert!(matches!(store.reader(CHUNK, FIRST, 0, 1), Err(StoreError::NotScanned)));
}

#[test]
fn a_seal_cuts_the_tail_takes_the_epoch_and_survives() {
    let rig = Rig::with_volumes(1);
    let store = rig.open();
    let frames = frames(CHUNK, &[FRAME_MAX, 500, 700]);
    let open = store.create(CHUNK, FIRST, SyncPace::Prompt).unwrap();
    store.append(&open, &frames, 0).unwrap();
    let len = end(&frames[..2]);
    assert_eq!(store.seal(CHUNK, SECOND, len).unwrap(), Sealed::Now);
    assert_eq!(store.seal(CHUNK, SECOND, len).unwrap(), Sealed::Before);
    assert!(matches!(store.append(&open, &frames[..1], 0), Err(StoreError::NotOpen(_))));
    drop((open, store));
    let store = rig.open();
    assert_eq!(fs::metadata(rig.file(CHUNK)).unwrap().len(), data_offset(len));
    assert_eq!(store.chunks.digests(None)[0x34], replica_digest(CHUNK, SECOND, len));
    assert_eq!(read_all(&store, CHUNK).unwrap(), frames[..2]);
    assert_eq!(verify(&store, CHUNK).unwrap(), Verdict::Whole { epoch: SECOND, len });
}

#[test]
fn a_seal_that_was_interrupted_before_the_cut_is_finished_at_the_next_start() {
    let rig = Rig::with_volumes(1);
    let frames = frames(CHUNK, &[500, 700]);
    sealed(&rig.open(), &frames);
    rig.overwrite(CHUNK, data_offset(end(&frames)), b"tail");
    let store = rig.open();
    assert_eq!(fs::metadata(rig.file(CHUNK)).unwrap().len(), data_offset(1200));
    assert_eq!(store.get(CHUNK).unwrap().state, State::Sealed);
}

#[test]
fn orders_of_an_older_epoch_change_nothing() {
    let rig = Rig::with_volumes(1);
    let store = rig.open();
    sealed(&store, &frames(CHUNK, &[500, 700]));
    let before = store.get(CHUNK).unwrap();
    assert_eq!(store.seal(CHUNK, FIRST, 500).unwrap(), Sealed::Outdated);
    assert_eq!(store.delete(CHUNK, FIRST).unwrap(), Deleted::Outdated);
    assert_eq!(store.get(CHUNK).unwrap(), before);
    assert!(matches!(store.reader(CHUNK, Epoch(3), 0, 1), Err(StoreError::StaleEpoch { .. })));
}

#[test]
fn an_outdated_seal_does_not_stop_a_writer() {
    let rig = Rig::with_volumes(1);
    let store = rig.open();
    let open = store.create(CHUNK, SECOND, SyncPace::Prompt).unwrap();
    assert_eq!(store.seal(CHUNK, FIRST, 0).unwrap(), Sealed::Outdated);
    store.append(&open, &frames(CHUNK, &[10]), 0).unwrap();
}

#[test]
fn an_open_replica_serves_committed_bytes_before_its_seal_order_arrives() {
    let rig = Rig::with_volumes(1);
    let store = rig.open();
    let open = store.create(CHUNK, FIRST, SyncPace::Prompt).unwrap();
    store.append(&open, &frames(CHUNK, &[100]), 0).unwrap();
    assert!(store.reader(CHUNK, SECOND, 0, 100).is_ok());
    let front = store.reader(CHUNK, SECOND, 0, 101).unwrap().next_batch().unwrap().unwrap();
    assert_eq!(front.frames.last().unwrap().end(), 100);
    assert!(matches!(store.reader(CHUNK, SECOND, 100, 1), Err(StoreError::Short { here: 100, asked: 101, .. })));
}

#[test]
fn a_seal_within_a_frame_is_refused() {
    let rig = Rig::with_volumes(1);
    let store = rig.open();
    let open = store.create(CHUNK, FIRST, SyncPace::Prompt).unwrap();
    store.append(&open, &frames(CHUNK, &[100, 100]), 0).unwrap();
    assert!(matches!(store.seal(CHUNK, SECOND, 150), Err(StoreError::Damaged { .. })));
}

#[test]
fn damage_in_a_sealed_chunk_is_found_marked_and_does_not_hide_the_good_frames() {
    let rig = Rig::with_volumes(1);
    let frames = frames(CHUNK, &[FRAME_MAX, FRAME_MAX, FRAME_MAX]);
    let store = rig.open();
    sealed(&store, &frames);
    rig.flip(CHUNK, data_offset(FRAME_MAX + 7));
    assert!(matches!(verify(&store, CHUNK).unwrap(), Verdict::Damaged { epoch: SECOND, .. }));
    drop(store);
    let store = rig.open();
    let replica = store.get(CHUNK).unwrap();
    assert_eq!((replica.state, replica.whole), (State::Damaged, FRAME_MAX));
    assert_eq!(store.chunks.digests(None)[0x34], 0);
    assert!(matches!(store.local_file(CHUNK), Err(StoreError::NotSealed(_))), "readers here ask for single frames");
    let read = read_all(&store, CHUNK).unwrap();
    let good: Vec<_> = read.iter().map(|(frame, bytes)| frame.matches(CHUNK, bytes)).collect();
    assert_eq!(good, [true, false, true]);
    drop(store);
    let report = verify_file(&rig.file(CHUNK)).unwrap();
    assert_eq!((report.whole, report.problems.len()), (FRAME_MAX, 2), "{report}");
}

#[test]
fn damage_in_an_open_chunk_does_not_hide_what_was_appended_while_it_was_looked_for() {
    let rig = Rig::with_volumes(1);
    let store = rig.open();
    let open = store.create(CHUNK, FIRST, SyncPace::Prompt).unwrap();
    let frames = frames(CHUNK, &[100, 100, 100, 100]);
    store.append(&open, &frames[..2], 0).unwrap();
    rig.flip(CHUNK, data_offset(100));
    let mut verification = store.begin_verification(CHUNK).unwrap();
    store.append(&open, &frames[2..], 0).unwrap();
    store.sync_open(&open).unwrap();
    while store.step_verification(&mut verification) {}
    assert!(matches!(store.end_verification(verification), Verdict::Damaged { epoch: FIRST, .. }));
    let good = |store: &Store| -> Vec<bool> {
        read_all(store, CHUNK).unwrap().iter().map(|(frame, bytes)| frame.matches(CHUNK, bytes)).collect()
    };
    assert_eq!(good(&store), [true, false, true, true]);
    drop((open, store));
    assert_eq!(good(&rig.open()), [true, false, true, true]);
}

#[test]
fn a_file_that_is_no_chunk_file_is_reported_as_bad_and_goes_by_order_only() {
    let rig = Rig::with_volumes(1);
    sealed(&rig.open(), &frames(CHUNK, &[100]));
    rig.overwrite(CHUNK, 0, &[9; 1024]);
    let store = rig.open();
    let report = store.chunks.unsealed(None, 10)[0];
    assert_eq!((report.chunk, report.len, report.epoch, report.sealed), (CHUNK, 0, Epoch(0), false));
    assert!(rig.file(CHUNK).exists());
    assert_eq!(store.delete(CHUNK, SECOND).unwrap(), Deleted::Gone);
    assert!(store.get(CHUNK).is_none());
}

#[test]
fn a_deleted_chunk_lies_in_the_trash_until_its_time_has_come() {
    let rig = Rig::with_volumes(1);
    let store = rig.open();
    sealed(&store, &frames(CHUNK, &[FRAME_MAX; 8]));
    assert_eq!(store.delete(CHUNK, SECOND).unwrap(), Deleted::Gone);
    assert_eq!(store.delete(CHUNK, SECOND).unwrap(), Deleted::Gone);
    let trash = || fs::read_dir(rig.config.volumes[0].join("trash")).unwrap().count();
    maintain(&store, clock::now_s() - 100);
    let trashed = fs::read_dir(rig.config.volumes[0].join("trash")).unwrap().next().unwrap().unwrap().path();
    let held = File::open(trashed).unwrap();
    assert_eq!(trash(), 1);
    maintain(&store, clock::now_s() + 100);
    assert_eq!(trash(), 0);
    let left = held.metadata().unwrap();
    assert_eq!((left.nlink(), left.blocks()), (0, 0), "a client that has it open does not keep its room");
}

#[test]
fn a_failed_sync_latches_the_volume_for_good() {
    let rig = Rig::with_volumes(1);
    let store = rig.open();
    let open = store.create(CHUNK, FIRST, SyncPace::Prompt).unwrap();
    let frames = frames(CHUNK, &[100, 100]);
    store.append(&open, &frames[..1], 0).unwrap();
    store.faults.plan(Access::Sync, Errno::IO);
    assert!(matches!(store.sync_open(&open), Err(StoreError::VolumeFailed { .. })));
    assert_eq!(open.synced(), 0);
    assert!(matches!(store.sync_open(&open), Err(StoreError::VolumeFailed { .. })));
    assert!(matches!(store.append(&open, &frames[1..], 0), Err(StoreError::VolumeFailed { .. })));
    assert!(store.chunks.unsealed(None, 10).is_empty());
    assert!(store.volume_status()[0].failed.as_ref().is_some_and(|reason| reason.contains("sync")));
    assert_eq!(read_all(&store, CHUNK).unwrap(), frames[..1]);
    assert!(matches!(verify(&store, CHUNK), Err(StoreError::VolumeFailed { .. })));
    drop((open, store));
    assert!(rig.open().volume_status()[0].failed.as_ref().is_some_and(|reason| reason.contains("sync")));
}

#[tokio::test(start_paused = true)]
async fn a_late_replica_is_synced_when_its_volume_is_quiet() {
    let rig = Rig::with_volumes(1);
    let store = rig.open();
    let open = store.create(CHUNK, FIRST, SyncPace::Lazy).unwrap();
    assert!(!store.rests(CHUNK), "there is nothing to sync");
    store.append(&open, &frames(CHUNK, &[100]), 0).unwrap();
    store.sync_due(0);
    assert!(store.rests(CHUNK) && open.synced() == 0);
    tokio::time::advance(Duration::from_secs(1)).await;
    assert!(!store.rests(CHUNK));
    store.sync_due(0);
    assert_eq!(open.synced(), 100);

    let prompt = store.create(ChunkId(2), FIRST, SyncPace::Prompt).unwrap();
    store.append(&prompt, &frames(ChunkId(2), &[100]), 0).unwrap();
    store.sync_due(0);
    assert_eq!(prompt.synced(), 100, "who is asked to sync never rests");
}

#[test]
fn a_failed_write_latches_the_volume_and_the_others_go_on() {
    let rig = Rig::with_volumes(2);
    let store = rig.open();
    let open = store.create(CHUNK, FIRST, SyncPace::Prompt).unwrap();
    store.faults.plan(Access::Write, Errno::IO);
    assert!(matches!(store.append(&open, &frames(CHUNK, &[100]), 0), Err(StoreError::VolumeFailed { .. })));
    assert_eq!(store.usable_volumes().len(), 1);
    let open = store.create(ChunkId(2), FIRST, SyncPace::Prompt).unwrap();
    store.append(&open, &frames(ChunkId(2), &[100]), 0).unwrap();
    assert_eq!(store.sync_open(&open).unwrap(), 100);
}

#[test]
fn a_full_disk_fails_the_append_and_not_the_volume() {
    let rig = Rig::with_volumes(1);
    let store = rig.open();
    let open = store.create(CHUNK, FIRST, SyncPace::Prompt).unwrap();
    let frames = frames(CHUNK, &[100, 100]);
    store.append(&open, &frames[..1], 0).unwrap();
    store.faults.plan(Access::Write, Errno::NOSPC);
    assert!(matches!(store.append(&open, &frames[1..], 0), Err(StoreError::NoSpace)));
    assert_eq!(store.usable_volumes(), [0]);
    assert_eq!(store.seal(CHUNK, SECOND, 100).unwrap(), Sealed::Now);
}

#[test]
fn every_disk_error_during_a_seal_leaves_a_replica_that_can_still_be_sealed() {
    // The seal writes twice (header, cut) and syncs twice (frames, header); each may fail.
    for (access, passed) in [(Access::Sync, 0), (Access::Write, 0), (Access::Sync, 1), (Access::Write, 1)] {
        let rig = Rig::with_volumes(1);
        let store = rig.open();
        let frames = frames(CHUNK, &[100, 200]);
        let open = store.create(CHUNK, FIRST, SyncPace::Prompt).unwrap();
        store.append(&open, &frames, 0).unwrap();
        store.faults.plan_after(access, passed, Errno::IO);
        assert!(matches!(store.seal(CHUNK, SECOND, 100), Err(StoreError::VolumeFailed { .. })), "{access:?} {passed}");
        drop((open, store));
        fs::remove_file(rig.config.data_dir.join("VOLUMES")).unwrap();
        let store = rig.open();
        assert!(matches!(store.seal(CHUNK, SECOND, 100).unwrap(), Sealed::Now | Sealed::Before));
        assert_eq!(read_all(&store, CHUNK).unwrap(), frames[..1]);
    }
}

/// A synced file can vanish in a power cut unless its directory is synced too.
#[test]
fn nothing_is_ready_before_its_folder_is_synced() {
    for folder in [false, true] {
        let rig = Rig::with_volumes(1);
        let store = rig.open();
        // The file is synced first, and then its directory.
        store.faults.plan_after(Access::Sync, usize::from(folder), Errno::IO);
        assert!(
            matches!(store.create(CHUNK, FIRST, SyncPace::Prompt), Err(StoreError::VolumeFailed { .. })),
            "{folder}"
        );
        assert!(store.chunks.unsealed(None, 10).is_empty());

        let rig = Rig::with_volumes(1);
        let store = rig.open();
        let mut incoming = store.begin_copy(CHUNK, SECOND, 100).unwrap();
        store.copy_frames(&mut incoming, &frames(CHUNK, &[100])).unwrap();
        store.faults.plan_after(Access::Sync, usize::from(folder), Errno::IO);
        assert!(matches!(store.publish(incoming), Err(StoreError::VolumeFailed { .. })), "{folder}");
        assert!(store.get(CHUNK).is_none());
    }
}

#[test]
fn a_volume_that_is_missing_or_empty_is_never_taken_for_one_without_chunks() {
    let rig = Rig::with_volumes(2);
    let store = rig.open();
    drop(store);
    fs::remove_dir_all(&rig.config.volumes[0]).unwrap();
    let store = rig.open();
    assert!(store.volume_status()[0].failed.is_some());
    assert_eq!(store.usable_volumes(), [1]);
    drop(store);
    fs::create_dir_all(&rig.config.volumes[0]).unwrap();
    fs::remove_dir_all(&rig.config.volumes[1]).unwrap();
    assert!(rig.open().volume_status().iter().all(|volume| volume.failed.is_some()));
}

#[test]
fn a_volume_that_left_the_configuration_is_still_reported() {
    let mut rig = Rig::with_volumes(2);
    drop(rig.open());
    rig.config.volumes.pop();
    let status = rig.open().volume_status();
    assert_eq!(status.len(), 2);
    assert!(status[1].failed.is_some());
}

#[test]
fn a_restore_onto_other_disks_gives_up_the_default_volume_only_if_it_is_empty() {
    for has_chunk in [false, true] {
        let mut rig = Rig::with_volumes(0);
        let store = rig.open();
        if has_chunk {
            sealed(&store, &frames(CHUNK, &[100]));
        }
        drop(store);
        // The directory is copied from the administrator's machine to another path.
        let moved = rig.config.data_dir.with_file_name("moved");
        fs::rename(&rig.config.data_dir, &moved).unwrap();
        rig.config.volumes = vec![moved.with_file_name("disk")];
        rig.config.data_dir = moved;
        forget_unused_default_volume(&rig.config).unwrap();
        let failed: Vec<_> = rig.open().volume_status().iter().map(|volume| volume.failed.is_some()).collect();
        assert_eq!(failed, if has_chunk { vec![false, true] } else { vec![false] });
    }
}

#[test]
fn folders_that_must_exist_are_not_made() {
    let mut rig = Rig::with_volumes(1);
    rig.config.must_exist = true;
    assert!(Store::open(&rig.config).is_err());
    crate::prepare(&rig.config).unwrap();
    drop(rig.open());
    fs::remove_dir_all(&rig.config.volumes[0]).unwrap();
    assert!(rig.open().usable_volumes().is_empty() && !rig.config.volumes[0].exists());
    fs::remove_dir_all(&rig.config.data_dir).unwrap();
    assert!(Store::open(&rig.config).is_err());
}

#[test]
fn a_second_process_and_a_foreign_folder_are_refused() {
    let rig = Rig::with_volumes(1);
    let store = rig.open();
    assert!(Store::open(&rig.config).is_err());
    drop(store);
    let mut other = rig.config.clone();
    other.node = NodeId(12);
    assert!(Store::open(&other).is_err());
}

#[test]
fn a_copy_is_a_replica_only_when_it_is_whole() {
    let rig = Rig::with_volumes(1);
    let store = rig.open();
    let frames = frames(CHUNK, &[FRAME_MAX, 500, 700]);
    let mut wrong = frames.clone();
    wrong[1].1 = Bytes::from(vec![0; 500]);
    let mut incoming = store.begin_copy(CHUNK, SECOND, end(&frames)).unwrap();
    assert!(
        matches!(store.copy_frames(&mut incoming, &wrong), Err(StoreError::WrongDigest { offset, .. }) if offset == FRAME_MAX)
    );
    assert_eq!(incoming.have(), FRAME_MAX);
    assert!(store.publish(incoming).is_err());
    assert!(store.get(CHUNK).is_none());
    assert_eq!(fs::read_dir(rig.config.volumes[0].join("incoming")).unwrap().count(), 0);

    let mut incoming = store.begin_copy(CHUNK, SECOND, end(&frames)).unwrap();
    store.copy_frames(&mut incoming, &frames[..1]).unwrap();
    store.copy_frames(&mut incoming, &frames[1..]).unwrap();
    store.publish(incoming).unwrap();
    drop(store);
    let store = rig.open();
    assert_eq!(read_all(&store, CHUNK).unwrap(), frames);
    assert_eq!(store.chunks.digests(None)[0x34], replica_digest(CHUNK, SECOND, end(&frames)));
}

#[test]
fn a_second_copy_of_a_chunk_is_refused_until_the_first_is_over() {
    let rig = Rig::with_volumes(1);
    let store = rig.open();
    let frames = frames(CHUNK, &[500, 700]);
    let mut first = store.begin_copy(CHUNK, FIRST, 1200).unwrap();
    store.copy_frames(&mut first, &frames[..1]).unwrap();
    assert!(matches!(store.begin_copy(CHUNK, SECOND, 1200), Err(StoreError::Copying(CHUNK))));
    // The refusal does not affect the copy in progress.
    assert!(matches!(store.begin_copy(CHUNK, SECOND, 1200), Err(StoreError::Copying(CHUNK))));
    store.copy_frames(&mut first, &frames[1..]).unwrap();
    store.publish(first).unwrap();
    let mut second = store.begin_copy(CHUNK, SECOND, 1200).unwrap();
    store.copy_frames(&mut second, &frames).unwrap();
    store.publish(second).unwrap();
    assert_eq!(read_all(&store, CHUNK).unwrap(), frames);
    drop(store.begin_copy(CHUNK, SECOND, 1200).unwrap());
    assert!(store.begin_copy(CHUNK, SECOND, 1200).is_ok());
}

#[test]
fn a_copy_replaces_an_older_replica_and_never_a_newer_one() {
    let rig = Rig::with_volumes(2);
    let store = rig.open();
    let frames = frames(CHUNK, &[500, 700]);
    let open = store.create(CHUNK, FIRST, SyncPace::Prompt).unwrap();
    store.append(&open, &frames[..1], 0).unwrap();
    let copy = |epoch| {
        let mut incoming = store.begin_copy(CHUNK, epoch, 1200).unwrap();
        store.copy_frames(&mut incoming, &frames).unwrap();
        store.publish(incoming)
    };
    copy(SECOND).unwrap();
    assert_eq!(read_all(&store, CHUNK).unwrap(), frames);
    assert!(matches!(store.append(&open, &frames[1..], 0), Err(StoreError::NotOpen(_))));
    assert!(matches!(copy(FIRST), Err(StoreError::StaleEpoch { .. })));
    assert_eq!(store.get(CHUNK).unwrap().epoch, SECOND);
}
