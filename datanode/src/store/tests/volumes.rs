//! Disks that are added, are drained, vanish and return.

use dfs_proto::msg::groups::GroupId;

use super::*;
use crate::scratch::Disk;

fn replica_of(store: &Store, chunk: ChunkId) -> Replica {
    store.get(chunk).unwrap()
}

#[test]
fn a_replica_moves_to_another_volume_and_the_emptied_one_stays_out_over_a_restart() {
    let rig = Rig::with_volumes(2);
    let frames = frames(CHUNK, &[FRAME_MAX, 100, 4096]);
    let store = rig.open();
    sealed(&store, &frames);
    let from = replica_of(&store, CHUNK).volume;
    let digests = store.chunks.digests(None);
    let dir = rig.config.volumes[from].clone();
    store.drain_volume(&dir).unwrap();
    assert!(matches!(store.drain_volume(&rig.config.volumes[1 - from]), Err(VolumeError::Only(_))));
    assert_eq!(store.draining(), [(from, vec![CHUNK])]);
    assert!(!store.retire_volume(from).unwrap());
    assert_eq!(store.move_replica(CHUNK).unwrap(), Moved::Yes);
    assert_eq!(replica_of(&store, CHUNK).volume, 1 - from);
    assert_eq!((read_all(&store, CHUNK).unwrap(), store.chunks.digests(None)), (frames.clone(), digests.clone()));
    assert!(store.retire_volume(from).unwrap());
    assert_eq!(store.volume_status().len(), 1);
    drop(store);
    let store = rig.open();
    assert_eq!(store.volume_status().len(), 1);
    assert_eq!((read_all(&store, CHUNK).unwrap(), store.chunks.digests(None)), (frames, digests));
    // The directory can be added again as an ordinary volume.
    let number = store.add_volume(&rig.config, &dir).unwrap().unwrap();
    store.scan_added(number);
    assert_eq!(store.volume_status().len(), 2);
    assert_eq!(replica_of(&store, CHUNK).volume, 0);
}

#[test]
fn of_two_files_that_a_crash_left_of_a_move_the_one_on_the_volume_that_stays_is_believed() {
    let rig = Rig::with_volumes(2);
    let frames = frames(CHUNK, &[100, 100]);
    let store = rig.open();
    sealed(&store, &frames);
    let from = replica_of(&store, CHUNK).volume;
    let old = rig.file(CHUNK);
    store.drain_volume(&rig.config.volumes[from]).unwrap();
    let kept = fs::read(&old).unwrap();
    store.move_replica(CHUNK).unwrap();
    // As if the move into the trash had not reached the disk.
    fs::write(&old, kept).unwrap();
    drop(store);
    let store = rig.open();
    assert_eq!(replica_of(&store, CHUNK).volume, 1 - from);
    assert_eq!(read_all(&store, CHUNK).unwrap(), frames);
    assert!(store.retire_volume(from).unwrap());
}

#[test]
fn damage_that_a_move_meets_is_found_and_not_carried_along() {
    let rig = Rig::with_volumes(2);
    let frames = frames(CHUNK, &[1000, 1000]);
    let store = rig.open();
    sealed(&store, &frames);
    let from = replica_of(&store, CHUNK).volume;
    rig.flip(CHUNK, data_offset(1500));
    store.drain_volume(&rig.config.volumes[from]).unwrap();
    assert!(matches!(store.move_replica(CHUNK).unwrap(), Moved::Damaged(_)));
    let replica = replica_of(&store, CHUNK);
    assert_eq!((replica.state, replica.whole, replica.volume), (State::Damaged, 1000, from));
}

#[test]
fn a_volume_whose_folder_vanishes_fails_and_a_new_disk_takes_its_place() {
    let rig = Rig::with_volumes(2);
    let store = rig.open();
    sealed(&store, &frames(CHUNK, &[1000]));
    // The store chose the volume with more free space, which depends on other writes to the file system.
    let from = replica_of(&store, CHUNK).volume;
    let dir = rig.config.volumes[from].clone();
    assert!(matches!(store.replace_volume(&rig.config, &dir), Err(VolumeError::Working(_))));
    let aside = dir.with_extension("pulled");
    fs::rename(&dir, &aside).unwrap();
    maintain(&store, 0);
    let status = &store.volume_status()[from];
    assert!(status.failed.as_ref().is_some_and(|reason| reason.contains("is missing")), "{status:?}");
    assert!(replica_of(&store, CHUNK).lost && store.chunks.digests(None).iter().all(|digest| *digest == 0));

    // A directory with other content is refused, and a new, empty disk is accepted.
    fs::create_dir(&dir).unwrap();
    fs::write(dir.join("thesis.tex"), "x").unwrap();
    assert!(matches!(store.replace_volume(&rig.config, &dir), Err(VolumeError::DataDir(DataDirError::NotOurs(_)))));
    fs::remove_file(dir.join("thesis.tex")).unwrap();
    let number = store.replace_volume(&rig.config, &dir).unwrap().unwrap();
    store.scan_added(number);
    assert_eq!(store.get(CHUNK), None);
    assert_eq!(store.volume_status().iter().filter(|volume| volume.failed.is_none()).count(), 2);
    // From now on, the old disk counts as an unknown one.
    drop(store);
    fs::remove_dir_all(&dir).unwrap();
    fs::rename(&aside, &dir).unwrap();
    assert!(Store::open(&rig.config).is_err(), "holds another volume than before");
}

#[test]
fn a_datanode_writes_nothing_into_the_mount_point_of_a_disk_that_has_just_gone() {
    let rig = Rig::with_volumes(1);
    let (store, dir) = (rig.open(), &rig.config.volumes[0]);
    store.record_backup_number(GroupId::FIRST, 1);
    assert_eq!(store.backup_number(GroupId::FIRST), 1);
    fs::rename(dir, dir.with_extension("pulled")).unwrap();
    fs::create_dir(dir).unwrap();
    store.record_backup_number(GroupId::FIRST, 2);
    assert_eq!(fs::read_dir(dir).unwrap().count(), 0);
}

#[test]
fn a_datanode_whose_only_volume_has_failed_starts_and_accepts_a_new_disk() {
    let rig = Rig::with_volumes(1);
    let (store, dir) = (rig.open(), &rig.config.volumes[0]);
    fs::remove_dir_all(dir).unwrap();
    maintain(&store, 0);
    drop(store);
    fs::create_dir(dir).unwrap();
    let store = rig.open();
    assert!(store.usable_volumes().is_empty() && store.create(CHUNK, FIRST, SyncPace::Prompt).is_err());
    store.scan_added(store.replace_volume(&rig.config, dir).unwrap().unwrap());
    let frames = frames(CHUNK, &[1000]);
    sealed(&store, &frames);
    assert_eq!(read_all(&store, CHUNK).unwrap(), frames);
}

#[test]
fn a_failed_volume_that_is_in_order_again_comes_back_with_its_replicas() {
    let rig = Rig::with_volumes(2);
    let frames = frames(CHUNK, &[1000]);
    let store = rig.open();
    sealed(&store, &frames);
    let from = replica_of(&store, CHUNK).volume;
    let dir = rig.config.volumes[from].clone();
    let digests = store.chunks.digests(None);
    fs::rename(&dir, dir.with_extension("pulled")).unwrap();
    maintain(&store, 0);
    assert!(matches!(store.add_volume(&rig.config, &dir), Err(VolumeError::DataDir(DataDirError::Empty(_)))));
    fs::rename(dir.with_extension("pulled"), &dir).unwrap();
    assert!(matches!(store.replace_volume(&rig.config, &dir), Err(VolumeError::SameDisk(_))));
    let number = store.add_volume(&rig.config, &dir).unwrap().unwrap();
    store.scan_added(number);
    assert_eq!((read_all(&store, CHUNK).unwrap(), store.chunks.digests(None)), (frames, digests));
    assert_eq!(replica_of(&store, CHUNK).verified_s, 0);
    assert!(store.volume_status().iter().all(|volume| volume.failed.is_none()));
}

#[test]
fn an_added_volume_is_used_at_once_and_after_a_restart() {
    let rig = Rig::with_volumes(1);
    let store = rig.open();
    let dir = rig.config.volumes[0].with_file_name("more");
    assert!(matches!(store.add_volume(&rig.config, Path::new("more")), Err(VolumeError::Relative(_))));
    assert!(matches!(store.add_volume(&rig.config, &dir), Err(VolumeError::Missing(_))) && !dir.exists());
    fs::create_dir(&dir).unwrap();
    store.add_volume(&rig.config, &dir).unwrap();
    assert_eq!(store.on_same_file_system(&dir), [rig.config.volumes[0].to_str().unwrap()]);
    assert!(store.on_same_file_system(Path::new("/proc")).is_empty());
    assert!(matches!(store.add_volume(&rig.config, &dir), Err(VolumeError::InUse(_))));
    drop(store);
    let store = rig.open();
    assert_eq!(store.volume_status().len(), 2);
    // A drain can be cancelled.
    store.drain_volume(&dir).unwrap();
    assert!(store.volume_status()[1].draining);
    assert_eq!(store.add_volume(&rig.config, &dir).unwrap(), None);
    assert!(!store.volume_status()[1].draining);
}

#[test]
fn a_disk_that_is_mounted_after_the_start_is_taken_into_use_and_no_other() {
    let rig = Rig::with_volumes(2);
    let frames = frames(CHUNK, &[1000]);
    let store = rig.open();
    sealed(&store, &frames);
    let dir = rig.config.volumes[replica_of(&store, CHUNK).volume].clone();
    drop(store);
    let disk = dir.with_extension("disk");
    fs::rename(&dir, &disk).unwrap();
    fs::create_dir(&dir).unwrap();

    let store = rig.open();
    assert!(store.get(CHUNK).is_none() && store.take_late(&rig.config).is_empty());
    // An empty mount point must not be mistaken for a new disk.
    assert!(is_on_system_disk("/no/such".as_ref()) && !is_on_system_disk("/proc/no-such".as_ref()));
    store.register.lock().change(&dir, |known| known.mounted = true).unwrap();
    if is_on_system_disk(&dir) {
        assert!(matches!(store.replace_volume(&rig.config, &dir), Err(VolumeError::NotMounted(_))));
    }
    fs::remove_dir(&dir).unwrap();
    fs::rename(&disk, &dir).unwrap();
    let late = store.take_late(&rig.config);
    late.iter().for_each(|late| store.scan_late(*late));
    assert_eq!((late.len(), read_all(&store, CHUNK).unwrap()), (1, frames));
    assert!(store.take_late(&rig.config).is_empty() && store.volume_status().iter().all(|v| v.failed.is_none()));
}

#[test]
fn what_a_volume_holds_is_for_its_owner_alone() {
    let rig = Rig::with_volumes(1);
    let _store = rig.open();
    let mode = |name: &str| fs::metadata(rig.config.volumes[0].join(name)).unwrap().mode() & 0o777;
    assert_eq!(["chunks", "incoming", "trash", "LOCK"].map(mode), [0o700, 0o700, 0o700, 0o600]);
}

#[test]
fn a_volume_that_fails_while_it_is_read_counts_for_nothing() {
    let rig = Rig::with_volumes(1);
    let store = rig.open();
    // One is found before the failure, and one after it.
    for chunk in [ChunkId(1), ChunkId(2), ChunkId(3)] {
        drop(store.create(chunk, FIRST, SyncPace::Prompt).unwrap());
    }
    drop(store);
    let store = Store::open(&rig.config).unwrap();
    store.faults.plan_after(Access::Sync, 1, Errno::IO);
    store.scan();
    assert!([1, 2, 3].iter().all(|chunk| store.get(ChunkId(*chunk)).is_none_or(|replica| replica.lost)));
}

#[test]
#[ignore = "needs root; `cargo xtask test` runs it"]
fn a_volume_is_not_replaced_on_the_partition_below_its_mount_point() {
    let mut rig = Rig::with_volumes(1);
    let partition = rig.config.volumes[0].clone();
    let (point, dir) = (partition.join("disk 1"), partition.join("disk 1/dfs"));
    let Some(_partition) = Disk::in_memory(&partition, "size=64M") else { return };
    let disk = Disk::in_memory(&point, "size=64M").unwrap();
    rig.config.volumes = vec![dir.clone()];
    drop(rig.open());
    drop(disk);
    fs::create_dir(&dir).unwrap();
    let store = rig.open();
    assert!(matches!(store.replace_volume(&rig.config, &dir), Err(VolumeError::NotMounted(_))));

    fs::remove_dir_all(&point).unwrap();
    let _new_disk = Disk::in_memory(&point, "size=64M").unwrap();
    fs::create_dir(&dir).unwrap();
    assert!(store.replace_volume(&rig.config, &dir).unwrap().is_some());
}

#[test]
fn a_draining_volume_is_not_retired_before_it_has_been_scanned() {
    let rig = Rig::with_volumes(2);
    let store = rig.open();
    sealed(&store, &frames(CHUNK, &[1000]));
    let dir = rig.config.volumes[replica_of(&store, CHUNK).volume].clone();
    fs::rename(&dir, dir.with_extension("away")).unwrap();
    maintain(&store, 0);
    fs::rename(dir.with_extension("away"), &dir).unwrap();
    let number = store.add_volume(&rig.config, &dir).unwrap().unwrap();
    store.drain_volume(&dir).unwrap();
    assert!(!store.retire_volume(number).unwrap());
    store.scan_added(number);
    assert_eq!(store.move_replica(CHUNK).unwrap(), Moved::Yes);
    assert!(store.retire_volume(number).unwrap());
}

#[test]
fn a_file_that_is_put_back_counts_only_when_it_is_complete_and_intact() {
    let (rig, frames) = (Rig::with_volumes(1), frames(CHUNK, &[1000, 1000]));
    let store = rig.open();
    sealed(&store, &frames);
    let (path, digests) = (rig.file(CHUNK), store.chunks.digests(None));
    let copy = fs::read(&path).unwrap();
    rig.flip(CHUNK, data_offset(1500));
    let flipped = fs::read(&path).unwrap();
    assert!(matches!(verify(&store, CHUNK).unwrap(), Verdict::Damaged { .. }));
    let put_back = |bytes: &[u8]| {
        // The new file gets another inode, because the change time may be too coarse to tell the files apart.
        fs::hard_link(&path, tempfile::Builder::new().tempdir_in(&rig.config.data_dir).unwrap().keep().join("old"))
            .unwrap();
        fs::remove_file(&path).unwrap();
        fs::write(&path, bytes).unwrap();
        store.find_put_back(CHUNK, SECOND, 2000);
        assert!(fs::read(&path).unwrap() == bytes, "the file was changed");
        replica_of(&store, CHUNK).state
    };
    assert_eq!(put_back(&flipped), State::Damaged);
    assert_eq!(put_back(&copy[..copy.len() - 1]), State::Damaged);
    assert_eq!(put_back(&copy), State::Sealed);
    assert_eq!((read_all(&store, CHUNK).unwrap(), store.chunks.digests(None)), (frames, digests));
}
