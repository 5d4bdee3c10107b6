//! The choice of a volume, and moves between storage classes.

use dfs_proto::class::Class;

use super::*;

fn class(name: &str) -> Class {
    name.parse().unwrap()
}

/// Volume 0 is `hdd` and volume 1 is `ssd`.
fn labelled() -> (Rig, Store) {
    let rig = Rig::with_volumes(2);
    let store = rig.open();
    for (dir, name) in rig.config.volumes.iter().zip(["hdd", "ssd"]) {
        store.label_volume(dir, Some(class(name))).unwrap();
    }
    (rig, store)
}

fn copy_to(store: &Store, name: &str, chunk: ChunkId) -> usize {
    let mut incoming =
        store.begin(chunk, SECOND, 100, Purpose::Data, Target { class: Some(&class(name)), ..Target::ANY }).unwrap();
    store.copy_frames(&mut incoming, &frames(chunk, &[100])).unwrap();
    store.publish(incoming).unwrap();
    store.get(chunk).unwrap().volume
}

#[test]
fn new_chunks_go_to_all_volumes() {
    let rig = Rig::with_volumes(3);
    let store = rig.open();
    (1..=30).for_each(|id| drop(store.create(ChunkId(id), FIRST, SyncPace::Prompt).unwrap()));
    assert!(store.volume_status().iter().all(|volume| volume.chunks >= 5), "{:?}", store.volume_status());
}

#[test]
fn volumes_on_one_file_system_are_not_balanced() {
    let rig = Rig::with_volumes(2);
    let store = rig.open();
    sealed(&store, &frames(CHUNK, &[100]));
    // Until the next refresh, the replica's volume counts as full.
    let volume = store.volume_of(&store.get(CHUNK).unwrap());
    volume.take_space(volume.free_bytes(), Purpose::Data).unwrap();
    assert!(store.overfull_volumes().is_empty());
    assert_eq!(store.move_to_emptier(CHUNK).unwrap(), Moved::Needless);
}

#[test]
fn a_copy_prefers_its_class_and_a_move_requires_it() {
    let (_rig, store) = labelled();
    assert_eq!([1, 2, 3].map(|id| copy_to(&store, "ssd", ChunkId(id))), [1; 3]);
    copy_to(&store, "tape", CHUNK);
    assert_eq!(store.move_to_class(CHUNK, &class("tape")).unwrap(), Moved::NoSpace);
    assert_eq!(store.move_to_class(ChunkId(1), &class("ssd")).unwrap(), Moved::Needless);
    assert_eq!(store.move_to_class(ChunkId(1), &class("hdd")).unwrap(), Moved::Yes);
    assert_eq!(store.get(ChunkId(1)).unwrap().volume, 0);
    assert_eq!(read_all(&store, ChunkId(1)).unwrap(), frames(ChunkId(1), &[100]));
}

#[test]
fn a_move_that_stops_at_any_write_or_sync_leaves_exactly_one_good_replica() {
    for (access, passed) in (0..5).map(|n| (Access::Write, n)).chain((0..3).map(|n| (Access::Sync, n))) {
        let (rig, store) = labelled();
        copy_to(&store, "hdd", CHUNK);
        let digests = store.chunks.digests(None);
        store.faults.plan_after(access, passed, Errno::IO);
        let _ = store.move_to_class(CHUNK, &class("ssd"));
        assert_eq!(store.usable_volumes().len(), 1, "{access:?} {passed} was not reached");
        drop(store);
        fs::remove_file(rig.config.data_dir.join("VOLUMES")).unwrap();
        let store = rig.open();
        assert_eq!((store.chunks.digests(None), read_all(&store, CHUNK).unwrap()), (digests, frames(CHUNK, &[100])));
        let files = store.volumes().iter().filter(|volume| volume.chunk_path(CHUNK).exists()).count();
        assert_eq!(files, 1, "{access:?} {passed}");
        assert!(matches!(store.move_to_class(CHUNK, &class("ssd")).unwrap(), Moved::Yes | Moved::Needless));
    }
}

#[test]
fn labels_outlast_a_restart_and_the_configuration_takes_precedence() {
    let (rig, store) = labelled();
    drop(store);
    let store = rig.open();
    let classes = || store.labels().into_iter().map(|label| label.class.to_string()).collect::<Vec<_>>();
    assert_eq!(classes(), ["hdd", "ssd"]);
    let configured = |dir: &Path| [(dir.to_owned(), class("nvme"))].into();
    assert!(store.configure_classes(&configured(Path::new("/no/volume"))).is_err());
    store.configure_classes(&configured(&rig.config.volumes[1])).unwrap();
    assert!(matches!(store.label_volume(&rig.config.volumes[1], None), Err(VolumeError::ClassConfigured(..))));
    store.label_volume(&rig.config.volumes[0], None).unwrap();
    assert_eq!(classes(), ["nvme"]);
}
