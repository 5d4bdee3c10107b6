//! Recovery of a journal whose writer is gone.

use dfs_proto::{JournalRecord, Timestamp};

use super::*;

fn record(version: u64, offset: u64, len: u32) -> JournalRecord {
    JournalRecord { version, mtime: Timestamp { secs: 1, nanos: 2 }, ranges: vec![(offset, len)] }
}

/// Appends each record with its data, in frames of 30 bytes. Returns the offset of each record's data.
fn append(store: &Store, open: &OpenChunk, records: &[JournalRecord]) -> Vec<u32> {
    let mut at = store.get(CHUNK).unwrap().len;
    let mut places = Vec::new();
    for record in records {
        let mut bytes = record.encode().unwrap();
        places.push(at + bytes.len() as u32);
        bytes.resize(bytes.len() + record.bytes() as usize, 7);
        for piece in bytes.chunks(30) {
            let frame = (FrameHeader::new(CHUNK, at, piece), Bytes::copy_from_slice(piece));
            at = store.append(open, &[frame], 0).unwrap();
        }
    }
    places
}

#[test]
fn records_are_told_and_nothing_is_appended_behind_them() {
    let rig = Rig::with_volumes(1);
    let mut store = rig.open();
    let open = store.create(CHUNK, FIRST, SyncPace::Prompt).unwrap();
    let records = [record(3, 0, 100), record(4, 50, 10), record(4, 900, 1)];
    let places = append(&store, &open, &records);
    let mut open = Some(open);
    let expected: Vec<_> =
        records.iter().cloned().zip(places).map(|(record, at)| dfs_proto::FoundRecord { record, at }).collect();
    for _ in 0..2 {
        let left = |version| store.end_journal(CHUNK, FIRST, version).unwrap();
        assert_eq!(left(0), RecoveredRecords { records: expected.clone(), fault: None });
        assert_eq!(left(4).records, expected[1..]);
        assert!(matches!(store.end_journal(CHUNK, SECOND, 0), Err(StoreError::StaleEpoch { .. })));
        assert!(matches!(store.create(CHUNK, FIRST, SyncPace::Prompt), Err(StoreError::AlreadyHere(_))));
        if let Some(open) = open.take() {
            let len = store.get(CHUNK).unwrap().len;
            let frame = (FrameHeader::new(CHUNK, len, b"late"), Bytes::from_static(b"late"));
            assert!(matches!(store.append(&open, &[frame], 0), Err(StoreError::NotOpen(_))));
        }
        drop(store);
        store = rig.open();
    }
    assert!(matches!(store.end_journal(ChunkId(5), FIRST, 0), Err(StoreError::NotHere(_))));
}

#[test]
fn records_in_front_of_damage_are_told_with_its_reason() {
    let rig = Rig::with_volumes(1);
    let store = rig.open();
    let open = store.create(CHUNK, FIRST, SyncPace::Prompt).unwrap();
    let places = append(&store, &open, &[record(1, 0, 100), record(1, 100, 100)]);
    store.sync_open(&open).unwrap();
    rig.flip(CHUNK, data_offset(places[1] + 50));
    let left = store.end_journal(CHUNK, FIRST, 0).unwrap();
    assert_eq!((left.records.len(), left.fault.is_some()), (1, true));
}

/// Damage that the start finds shortens an open replica, which then looks intact.
#[test]
fn a_replica_that_lost_synced_records_at_a_restart_says_so() {
    let rig = Rig::with_volumes(1);
    let store = rig.open();
    let open = store.create(CHUNK, FIRST, SyncPace::Prompt).unwrap();
    let places = append(&store, &open, &[record(1, 0, 100), record(1, 100, 100)]);
    store.sync_open(&open).unwrap();
    drop((open, store));
    rig.flip(CHUNK, data_offset(places[1] + 50));
    let left = rig.open().end_journal(CHUNK, FIRST, 0).unwrap();
    assert_eq!((left.records.len(), left.fault.is_some()), (1, true));
}

#[test]
fn no_more_records_are_told_than_a_message_has_room_for() {
    let rig = Rig::with_volumes(1);
    let store = rig.open();
    let open = store.create(CHUNK, FIRST, SyncPace::Prompt).unwrap();
    let ranges: Vec<_> = (0..64).map(|i| (i * 10, 1)).collect();
    let records = vec![JournalRecord { ranges, ..record(1, 0, 0) }; 20];
    append(&store, &open, &records);
    assert_eq!(store.end_journal(CHUNK, FIRST, 0).unwrap().records.len(), 17);
}
