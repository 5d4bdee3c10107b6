//! Disks that neither complete an operation nor fail it. The tests count the rounds of the watch themselves.

use dfs_proto::msg::node::VolumeProblem;

use super::*;

/// Counts rounds until the volume has waited this long, and returns how many volumes must then fail.
fn wait(store: &Store, volume: &Volume, waited_s: u64) -> usize {
    loop {
        let hung = store.watch_round();
        match volume.watch.waited_s() {
            now_s if now_s >= waited_s => return hung.len(),
            // The operation has not begun yet.
            0 => std::thread::sleep(Duration::from_millis(1)),
            _ => {}
        }
    }
}

#[test]
fn a_stalled_volume_gets_no_new_chunks_is_named_and_keeps_its_replicas() {
    let rig = Rig::with_volumes(2);
    let (store, written) = (rig.open(), frames(CHUNK, &[1000]));
    sealed(&store, &written);
    let (volume, digests) = (store.volume_of(&store.get(CHUNK).unwrap()), store.chunks.digests(None));
    let pending = volume.watch.begin();
    wait(&store, &volume, 4);
    store.label_volume(volume.path(), Some("ssd".parse().unwrap())).unwrap();
    assert!(matches!(&store.labels()[..], [label] if label.writable));
    store.label_volume(volume.path(), None).unwrap();
    assert!(store.would_stall(CHUNK) && store.volume_problems().is_empty());
    for chunk in (1..5).map(ChunkId) {
        store.create(chunk, FIRST, SyncPace::Prompt).unwrap();
        assert_ne!(store.get(chunk).unwrap().volume, volume.number);
    }
    assert_eq!(wait(&store, &volume, HUNG_S - 1), 0);
    let problem = VolumeProblem::Unresponsive { waited_s: HUNG_S - 1 };
    assert_eq!(store.volume_problems(), [(volume.path().display().to_string(), problem)]);
    assert_eq!(read_all(&store, CHUNK).unwrap(), written, "a write that hangs does not prevent reads");
    drop(pending);
    assert!(volume.is_writable() && store.volume_problems().is_empty() && store.watch_round().is_empty());
    assert_eq!(store.chunks.digests(None), digests);
}

#[test]
fn a_datanode_starts_without_a_disk_that_already_hangs() {
    let rig = Rig::with_volumes(2);
    drop(rig.open());
    let dir = &rig.config.volumes[0];
    let (identity, saved) = (dir.join("IDENTITY"), dir.join("saved"));
    fs::rename(&identity, &saved).unwrap();
    // Opening a FIFO blocks until it has a writer.
    rustix::fs::mkfifoat(rustix::fs::CWD, &identity, rustix::fs::Mode::RUSR | rustix::fs::Mode::WUSR).unwrap();
    let error = start_check::find_hanging(std::slice::from_ref(dir), 0).err().unwrap();
    assert!(error.to_string().contains("no volume's disk has responded"), "{error}");

    let store = Store::open_waiting(&rig.config, 3).unwrap();
    store.scan();
    assert_eq!(store.usable_volumes(), [1]);
    assert!(store.volume_status()[0].failed.as_ref().unwrap().contains("did not respond"));
    sealed(&store, &frames(CHUNK, &[1000]));
    wait(&store, &store.volumes()[0], 4);
    assert!(matches!(store.add_volume(&rig.config, dir), Err(VolumeError::Unresponsive(_))));

    drop((store, OpenOptions::new().write(true).open(&identity).unwrap()));
    fs::rename(&saved, &identity).unwrap();
    assert_eq!(rig.open().usable_volumes(), [0, 1]);
}

#[test]
fn a_datanode_whose_only_volume_stalls_is_unavailable_and_not_full() {
    let rig = Rig::with_volumes(1);
    let store = rig.open();
    sealed(&store, &frames(CHUNK, &[1000]));
    let volume = store.volumes()[0].clone();
    let _pending = volume.watch.begin_read().unwrap();
    wait(&store, &volume, 10);
    assert!(matches!(store.create(ChunkId(1), FIRST, SyncPace::Prompt), Err(StoreError::Stalled)));
    assert!(matches!(read_all(&store, CHUNK), Err(StoreError::Stalled)));
    assert!(store.volume_status()[0].free_bytes > 0);
}

#[test]
fn a_hung_volume_fails_alone_and_a_late_write_does_not_change_the_repaired_replica() {
    let rig = Rig::with_volumes(2);
    let (store, written) = (rig.open(), frames(CHUNK, &[100, 200]));
    let open = store.create(CHUNK, FIRST, SyncPace::Lazy).unwrap();
    let volume = store.volume_of(&store.get(CHUNK).unwrap());
    std::thread::scope(|threads| {
        let _hanging = volume.watch.hanging.lock();
        threads.spawn(|| store.append(&open, &written, 0));
        assert_eq!(wait(&store, &volume, HUNG_S), 1);
        // This call would never return if it waited for the write.
        store.rests(CHUNK);
        store.fail_hung(&volume);
        assert_eq!(store.usable_volumes(), [1 - volume.number]);
        assert!(matches!(store.add_volume(&rig.config, volume.path()), Err(VolumeError::Unresponsive(_))));
        let mut incoming = store.begin_copy(CHUNK, SECOND, 100).unwrap();
        store.copy_frames(&mut incoming, &written[..1]).unwrap();
        store.publish(incoming).unwrap();
    });
    assert!(store.has_sealed(CHUNK, SECOND, 100));
    assert!(store.add_volume(&rig.config, volume.path()).unwrap().is_some());
}

#[test]
fn a_thread_that_holds_a_gate_blocks_no_other_chunk() {
    let rig = Rig::with_volumes(1);
    let store = rig.open();
    let _gate = store.gate(CHUNK);
    (1..=256).for_each(|step| drop(store.gate(ChunkId(CHUNK.0 + step))));
}

#[tokio::test(start_paused = true)]
async fn a_datanode_exits_only_if_all_its_volumes_hang_and_then_does_not_fail_them() {
    let rig = Rig::with_volumes(2);
    let store = Arc::new(rig.open());
    let volumes = store.volumes();
    let watch = || tokio::time::timeout(Duration::from_secs(2 * HUNG_S), crate::upkeep::watch_disks(&store));
    let _first = volumes[0].watch.begin();
    assert!(watch().await.is_err());
    assert_eq!(store.usable_volumes(), [1]);
    let _second = volumes[1].watch.begin();
    let error = watch().await.unwrap().to_string();
    assert!(error.contains("volume1 has not responded for 120 s"), "{error}");
    assert_eq!(store.usable_volumes(), [1]);
}
