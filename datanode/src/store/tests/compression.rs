//! Compressed replicas: reads, damage, interrupted attempts and later changes.

use super::super::packed::{BLOCK_LEN, LAYOUT_START, Layout};
use super::*;

const FRAME_LEN: u32 = 10_000;

fn noise(len: u32) -> Vec<u8> {
    let mut bytes = vec![0; len as usize];
    blake3::Hasher::new().finalize_xof().fill(&mut bytes);
    bytes
}

fn framed(data: &[u8]) -> Vec<(FrameHeader, Bytes)> {
    let pieces = (0..).zip(data.chunks(FRAME_LEN as usize));
    pieces.map(|(at, bytes)| (FrameHeader::new(CHUNK, at * FRAME_LEN, bytes), Bytes::copy_from_slice(bytes))).collect()
}

/// Three blocks of text, and a short one that does not shrink. The fixture has these frames.
fn content() -> Vec<(FrameHeader, Bytes)> {
    let text = (0..).flat_map(|line: u32| format!("line {}\n", line / 100).into_bytes());
    framed(&Vec::from_iter(text.take(3 * BLOCK_LEN as usize).chain(noise(500))))
}

fn plain() -> (Rig, Store) {
    let rig = Rig::with_volumes(2);
    let store = rig.open();
    sealed(&store, &content());
    (rig, store)
}

fn compressed() -> (Rig, Store, Layout) {
    let (rig, store) = plain();
    assert!(store.compress(CHUNK).unwrap());
    let layout = ChunkFile::open(&rig.file(CHUNK), CHUNK).unwrap().layout().unwrap();
    (rig, store, layout)
}

fn assert_whole(store: &Store) {
    assert!(store.has_sealed(CHUNK, SECOND, end(&content())) && read_all(store, CHUNK).unwrap() == content());
}

#[test]
fn readers_get_the_same_frames_before_during_and_after_the_compression() {
    let ((rig, store), frames) = (plain(), content());
    let (digests, old) = (store.chunks.digests(None), store.get(CHUNK).unwrap());
    let mut running = store.short_reader(CHUNK, FIRST, 0, 1).unwrap();
    assert!(store.compress(CHUNK).unwrap() && !store.compress(CHUNK).unwrap());
    assert!(running.next_batch().unwrap().unwrap().data == frames[0].1);
    // This reader has looked the replica up before the rename, and opens it afterwards.
    assert!(store.open_to_read(CHUNK, &old).unwrap().data(0, FRAME_LEN).unwrap() == frames[0].1);
    for (frame, bytes) in &frames {
        assert!(
            store.short_reader(CHUNK, FIRST, frame.offset, 1).unwrap().next_batch().unwrap().unwrap().data == bytes
        );
    }
    assert!(matches!(store.local_file(CHUNK), Err(StoreError::Compressed(_))));
    let saving = store.chunks.saving();
    assert!(saving.plain_bytes == u64::from(old.len) && fs::metadata(rig.file(CHUNK)).unwrap().len() < 10_000);
    drop(store);
    let store = rig.open();
    assert_whole(&store);
    assert_eq!((store.chunks.digests(None), store.chunks.saving()), (digests, saving));
    store.delete(CHUNK, SECOND).unwrap();
    assert_eq!(store.chunks.saving().plain_bytes, 0);
}

#[test]
fn the_recorded_file_of_version_2_opens() {
    let (rig, store) = plain();
    drop(store);
    let fixture = concat!(env!("CARGO_MANIFEST_DIR"), "/../deploy/testbed/fixtures/compressed-2.chunk");
    fs::write(rig.file(CHUNK), fs::read(fixture).unwrap()).unwrap();
    assert_whole(&rig.open());
    let report = verify_file(&rig.file(CHUNK)).unwrap();
    assert!(report.is_healthy() && report.to_string().contains("version 2"), "{report}");
}

#[test]
fn incompressible_data_is_sampled_once_and_not_written() {
    let rig = Rig::with_volumes(1);
    let store = rig.open();
    sealed(&store, &framed(&noise(200_000)));
    store.faults.plan(Access::Write, Errno::IO);
    assert!(!store.compress(CHUNK).unwrap() && store.uncompressed().is_empty());
    let record = store.volumes()[0].index.load()[&CHUNK];
    assert_eq!((record.is_incompressible, record.frames), (true, 20));
}

#[test]
fn a_damaged_block_costs_only_its_own_frames() {
    let (rig, store, layout) = compressed();
    rig.flip(CHUNK, layout.table_offset(5));
    assert!(matches!(verify(&store, CHUNK).unwrap(), Verdict::Damaged { .. }));
    drop(store);
    let store = rig.open();
    assert_eq!(store.get(CHUNK).unwrap().state, State::Damaged);
    assert!(read_all(&store, CHUNK).unwrap()[7..] == content()[7..]);
}

#[test]
fn damage_in_any_part_is_found_and_a_copy_repairs_it() {
    for part in 0..5 {
        let (rig, store, layout) = compressed();
        let last = u64::from(layout.file_len) - 1;
        match [LAYOUT_START, entry_offset(3), layout.table_offset(2) + 3, last].get(part) {
            Some(at) => rig.flip(CHUNK, *at),
            None => File::options().write(true).open(rig.file(CHUNK)).unwrap().set_len(last).unwrap(),
        }
        assert!(matches!(verify(&store, CHUNK).unwrap(), Verdict::Damaged { .. }), "part {part}");
        let mut incoming = store.begin_copy(CHUNK, SECOND, layout.len).unwrap();
        store.copy_frames(&mut incoming, &content()).unwrap();
        store.publish(incoming).unwrap();
        assert_whole(&store);
    }
}

#[test]
fn a_damaged_replica_is_not_replaced() {
    let (rig, store) = plain();
    rig.flip(CHUNK, data_offset(70_000));
    assert!(matches!(store.compress(CHUNK), Err(StoreError::Damaged { .. })));
    assert_eq!(store.get(CHUNK).unwrap().form, Form::Plain);
}

#[test]
fn a_full_disk_at_any_write_keeps_the_original() {
    let (_rig, store) = plain();
    let copy = store.volume_of(&store.get(CHUNK).unwrap()).incoming_path(CHUNK);
    let fails = |passed: &usize| {
        store.faults.plan_after(Access::Write, *passed, Errno::NOSPC);
        let outcome = store.compress(CHUNK);
        assert!(matches!(outcome, Ok(true) | Err(StoreError::NoSpace)) && !copy.exists(), "{outcome:?}");
        assert_whole(&store);
        outcome.is_err()
    };
    assert_eq!((0..99).take_while(fails).count(), 13);
}

#[test]
fn the_copy_is_synced_before_the_rename_and_the_directory_after_it() {
    for (passed, version) in [(0, 1), (1, 2)] {
        let (rig, store) = plain();
        store.faults.plan_after(Access::Sync, passed, Errno::IO);
        assert!(matches!(store.compress(CHUNK), Err(StoreError::VolumeFailed { .. })));
        assert_eq!(ChunkFile::open(&rig.file(CHUNK), CHUNK).unwrap().version(), version);
        assert!(verify_file(&rig.file(CHUNK)).unwrap().is_healthy());
    }
}

/// The copy is torn; it is complete; the index has withdrawn the replica; the rename has reached the disk.
#[test]
fn each_state_that_a_power_cut_can_leave_has_one_whole_file() {
    for step in 0..4 {
        let (rig, store) = plain();
        let incoming = store.write_compressed(CHUNK, &store.get(CHUNK).unwrap()).unwrap().unwrap();
        let (copy, bytes) = (incoming.path.clone(), fs::read(&incoming.path).unwrap());
        if step >= 2 {
            store.unindex(CHUNK).unwrap();
        }
        drop((incoming, store));
        fs::write(&copy, &bytes[..if step == 0 { 5000 } else { bytes.len() }]).unwrap();
        if step == 3 {
            fs::rename(&copy, rig.file(CHUNK)).unwrap();
        }
        let store = rig.open();
        assert_whole(&store);
        assert_eq!((copy.exists(), store.compress(CHUNK).unwrap()), (false, step < 3));
    }
}

#[test]
fn a_replica_that_is_shortened_or_deleted_meanwhile_does_not_return() {
    for len in [Some(FRAME_LEN), None] {
        let (_rig, store) = plain();
        let old = store.get(CHUNK).unwrap();
        let incoming = store.write_compressed(CHUNK, &old).unwrap().unwrap();
        match len {
            Some(len) => _ = store.seal(CHUNK, SECOND, len).unwrap(),
            None => _ = store.delete(CHUNK, SECOND).unwrap(),
        }
        assert_eq!(store.replace(incoming, &old).unwrap(), Moved::NotNow);
        assert_eq!(store.get(CHUNK).map(|replica| replica.len), len);
    }
}

#[test]
fn a_compressed_replica_can_be_sealed_again_and_moved() {
    for len in [end(&content()), 7 * FRAME_LEN, 7 * FRAME_LEN + 1] {
        let ((rig, store, _), epoch) = (compressed(), SECOND.next());
        if len == 7 * FRAME_LEN {
            assert!(matches!(store.seal(CHUNK, epoch, 1 << 20), Err(StoreError::Short { .. })));
        }
        assert_eq!(store.seal(CHUNK, epoch, len).unwrap(), Sealed::Now);
        drop(store);
        let store = rig.open();
        assert_eq!(store.move_replica(CHUNK).unwrap(), Moved::Yes);
        assert_eq!(verify(&store, CHUNK).unwrap(), Verdict::Whole { epoch, len });
    }
}
