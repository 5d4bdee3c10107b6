//! Volumes that move to another datanode.

use dfs_proto::Timestamp;
use dfs_proto::msg::node::Forming;

use super::*;

fn joined(rig: &Rig, formed_s: i64) -> Store {
    let (store, at) = (rig.open(), Timestamp { secs: formed_s, nanos: 0 });
    store.join(Forming { at, is_upgraded: false, is_finalized: true }).unwrap();
    store
}

/// A stopped datanode with one replica, and another datanode.
fn pair() -> (Rig, Rig, Vec<(FrameHeader, Bytes)>) {
    let (old, mut new, frames) = (Rig::with_volumes(1), Rig::with_volumes(1), frames(CHUNK, &[1000, 1000]));
    new.config.node = NodeId(12);
    sealed(&joined(&old, 1), &frames);
    (old, new, frames)
}

#[test]
fn an_interrupted_adoption_can_be_repeated_and_its_verification_survives_a_restart() {
    let (old, new, frames) = pair();
    let (store, dir) = (joined(&new, 1), &old.config.volumes[0]);
    store.adopt(new.config.identity(), &store.register.lock(), dir).unwrap();
    drop(store);
    joined(&new, 1).add_volume(&new.config, dir).unwrap();
    let store = new.open();
    assert_eq!((read_all(&store, CHUNK).unwrap(), store.chunks.sealed_on(1)), (frames, vec![(0, CHUNK)]));
    drop(store);

    let former = joined(&old, 1);
    assert_eq!(former.volume_status()[0].failed.as_deref(), Some("datanode 12 has adopted it"));
    former.scan_added(former.add_volume(&old.config, dir).unwrap().unwrap());
    assert!(former.has_sealed(CHUNK, SECOND, 2000));
}

#[test]
fn a_refused_directory_stays_with_its_owner() {
    let (old, new, frames) = pair();
    let add = |store: Store, dir| store.add_volume(&new.config, dir).unwrap_err();
    assert!(matches!(add(new.open(), &old.config.volumes[0]), VolumeError::NotJoined));
    assert!(matches!(add(joined(&new, 2), &old.config.volumes[0]), VolumeError::OtherForming(_)));
    assert!(matches!(add(joined(&new, 1), &old.config.data_dir), VolumeError::NoChunks(_)));
    assert_eq!(read_all(&old.open(), CHUNK).unwrap(), frames);
}

#[test]
fn of_two_replicas_on_one_datanode_the_intact_one_is_kept() {
    for damaged in 0..2 {
        let (old, new, frames) = pair();
        let store = joined(&new, 1);
        sealed(&store, &frames);
        let rigs = [&old, &new];
        let files = rigs.map(|rig| rig.file(CHUNK));
        rigs[damaged].flip(CHUNK, data_offset(1500));
        store.scan_added(store.add_volume(&new.config, &old.config.volumes[0]).unwrap().unwrap());
        assert_eq!(read_all(&store, CHUNK).unwrap(), frames);
        assert!(files[1 - damaged].exists() && !files[damaged].exists());
    }
}
