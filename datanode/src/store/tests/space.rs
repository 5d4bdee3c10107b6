//! File systems whose free bytes do not say whether a chunk fits.

use dfs_proto::msg::node::VolumeProblem;

use super::*;
use crate::scratch::Disk;

const MIB: u64 = 1 << 20;

fn store_small(store: &Store, chunk: ChunkId) -> Result<(), StoreError> {
    let open = store.create(chunk, FIRST, SyncPace::Prompt)?;
    store.append(&open, &frames(chunk, &[100]), 0)?;
    store.seal(chunk, SECOND, 100).map(drop)
}

fn problems(store: &Store) -> Vec<VolumeProblem> {
    store.volume_problems().into_iter().map(|(_, problem)| problem).collect()
}

#[test]
#[ignore = "needs root; `cargo xtask test` runs it"]
fn a_volume_without_inodes_purges_its_trash_and_then_counts_as_full() {
    let rig = Rig::with_volumes(1);
    let Some(_disk) = Disk::in_memory(&rig.config.volumes[0], "size=512M,nr_inodes=330") else { return };
    let store = rig.open();
    for chunk in (1..200).map(ChunkId) {
        store_small(&store, chunk).unwrap();
        store.delete(chunk, SECOND).unwrap();
        assert!(problems(&store).is_empty(), "the trash's inodes count as free");
    }
    assert!(store.volumes()[0].trash.files() > 20, "the volume purges only what it needs");

    let refused = (200..400).find_map(|number| store_small(&store, ChunkId(number)).err());
    assert!(matches!(refused, Some(StoreError::NoSpace)), "{refused:?}");
    maintain(&store, 0);
    assert_eq!((problems(&store), store.volume_status()[0].free_bytes), (vec![VolumeProblem::NoInodes], 0));

    (200..203).for_each(|number| assert_eq!(store.delete(ChunkId(number), SECOND).unwrap(), Deleted::Gone));
    assert!(problems(&store).is_empty() && store.volume_status()[0].free_bytes > 0);
    store_small(&store, CHUNK).unwrap();
}

#[test]
fn a_volume_that_refuses_a_write_counts_as_full_until_a_test_write_succeeds() {
    let rig = Rig::with_volumes(2);
    let store = rig.open();
    store.faults.plan(Access::Write, Errno::DQUOT);
    assert!(matches!(store_small(&store, CHUNK), Err(StoreError::NoSpace)));
    assert!(matches!(&problems(&store)[..], [VolumeProblem::RefusesWrites { error }] if error.contains("uota")));
    let full = store.volume_status().iter().position(|volume| volume.free_bytes == 0).unwrap();
    for chunk in (1..5).map(ChunkId) {
        store_small(&store, chunk).unwrap();
        assert_ne!(store.get(chunk).unwrap().volume, full);
    }
    maintain(&store, 0);
    assert!(problems(&store).is_empty() && store.volume_status()[full].free_bytes > 0);
    assert!(!store.volumes()[full].incoming_dir().join("space-test").exists());
}

#[test]
#[ignore = "needs root and Btrfs; `cargo xtask test` runs it"]
fn on_btrfs_a_chunk_takes_only_its_size_and_a_purge_frees_only_what_is_needed() {
    let rig = Rig::with_volumes(1);
    let dir = &rig.config.volumes[0];
    // A smaller volume would not preallocate on any file system.
    let Some(_disk) = Disk::formatted(dir, "btrfs", 8 << 30) else { return };
    let store = rig.open();
    let free = || {
        rustix::fs::syncfs(File::open(dir).unwrap()).unwrap();
        rustix::fs::statvfs(dir).map(|stat| stat.f_bavail * stat.f_frsize).unwrap()
    };
    let before = free();
    for chunk in (1..=8).map(ChunkId) {
        let open = store.create(chunk, FIRST, SyncPace::Prompt).unwrap();
        for part in frames(chunk, &[FRAME_MAX; 80]).chunks(16) {
            store.append_staged(&open, &store.stage(&open, part[0].0.offset, part, u32::MAX).unwrap()).unwrap();
        }
        store.seal(chunk, SECOND, 5 << 20).unwrap();
        store.delete(chunk, SECOND).unwrap();
    }
    let after = free();
    assert!(before - after < 48 * MIB, "40 MiB take {} bytes", before - after);

    maintain(&store, 0);
    let volume = store.volumes()[0].clone();
    volume.take_space(after + 10 * MIB, Purpose::Compaction).unwrap();
    assert_eq!(volume.trash.files(), 4);
}
