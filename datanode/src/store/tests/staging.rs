//! Frames whose bytes are written before those of earlier frames.

use super::*;

const MIB: u32 = 1 << 20;

#[test]
fn staged_frames_count_only_in_order_and_a_crash_leaves_the_appended_ones() {
    // A file system in memory may not support direct writes.
    let rig = Rig::in_folder(tempfile::tempdir_in(std::env::current_exe().unwrap().parent().unwrap()).unwrap(), 1);
    let (store, all) = (rig.open(), frames(CHUNK, &[FRAME_MAX; 128]));
    let open = store.create(CHUNK, FIRST, SyncPace::Prompt).unwrap();
    let stage = |from: usize, to: usize| store.stage(&open, from as u32 * MIB, &all[from * 16..to * 16], 0);
    let (second, first) = (stage(5, 6).unwrap(), stage(0, 5).unwrap());
    assert!(matches!(store.append_staged(&open, &second), Err(StoreError::NotContiguous { .. })));
    assert_eq!(store.sync_open(&open).unwrap(), 0);
    assert_eq!([first, second].map(|staged| store.append_staged(&open, &staged).unwrap()), [5 * MIB, 6 * MIB]);
    assert!(matches!(stage(5, 6), Err(StoreError::NotContiguous { .. })), "appended bytes were written again");
    let wrong = [(all[96].0, all[0].1.clone())];
    assert!(matches!(store.stage(&open, 6 * MIB, &wrong, 0), Err(StoreError::WrongDigest { .. })));
    stage(7, 8).unwrap();
    open.stop();
    assert!(matches!(stage(6, 7), Err(StoreError::NotOpen(_))));
    drop((open, store));

    let store = rig.open();
    assert!(matches!(store.seal(CHUNK, SECOND, 8 * MIB), Err(StoreError::Short { .. })));
    store.seal(CHUNK, SECOND, 6 * MIB).unwrap();
    assert!(read_all(&store, CHUNK).unwrap() == all[..96]);
    assert_eq!(fs::metadata(rig.file(CHUNK)).unwrap().len(), data_offset(6 * MIB));
}
