//! The start from the replica index.

use super::super::format::Header;
use super::super::scan::CHECKED_AT_START;
use super::*;

const REPLICAS: u64 = 200;

fn add(store: &Store, chunk: ChunkId) {
    let open = store.create(chunk, FIRST, SyncPace::Prompt).unwrap();
    store.append(&open, &frames(chunk, &[100, 50]), 0).unwrap();
    store.seal(chunk, SECOND, 150).unwrap();
}

/// A stopped datanode with the chunks 1 to `REPLICAS`, and its digests. The start lists the chunks by ID, so it does
/// not check the high ones.
fn filled() -> (Rig, Vec<u64>) {
    let rig = Rig::with_volumes(1);
    let store = rig.open();
    (1..=REPLICAS).for_each(|id| add(&store, ChunkId(id)));
    (rig, store.chunks.digests(None))
}

fn opened(store: &Store) -> usize {
    store.faults.examined.load(Ordering::Relaxed)
}

fn index_path(rig: &Rig) -> PathBuf {
    rig.config.volumes[0].join("incoming/REPLICAS")
}

/// What a version without the index does to the volume when it starts.
fn start_older_version(rig: &Rig) {
    for file in fs::read_dir(rig.config.volumes[0].join("incoming")).unwrap() {
        fs::remove_file(file.unwrap().path()).unwrap();
    }
}

#[test]
fn a_start_opens_only_the_open_replicas_and_a_fixed_number_of_sealed_ones() {
    let (rig, digests) = filled();
    drop(rig.open().create(ChunkId(999), FIRST, SyncPace::Prompt).unwrap());
    let store = rig.open();
    assert_eq!((opened(&store), store.chunks.digests(None)), (CHECKED_AT_START + 1, digests));
    let last = ChunkId(REPLICAS);
    for _ in 0..2 {
        assert_eq!(read_all(&store, last).unwrap(), frames(last, &[100, 50]));
    }
    assert_eq!(opened(&store), CHECKED_AT_START + 2);
}

#[test]
fn after_a_power_cut_the_start_opens_the_files_whose_records_were_lost() {
    let (rig, digests) = filled();
    let index = OpenOptions::new().write(true).open(index_path(&rig)).unwrap();
    index.set_len(48 * (REPLICAS - 3) + 20).unwrap();
    index.write_all_at(&[0; 60], 48 * 150).unwrap();
    for lost in [3 + 2, 0] {
        let store = rig.open();
        assert_eq!((opened(&store), store.chunks.digests(None)), (CHECKED_AT_START + lost, digests.clone()));
    }
}

#[test]
fn what_an_older_version_changed_is_found_and_the_index_is_rebuilt() {
    let (rig, _) = filled();
    start_older_version(&rig);
    let chunk = ChunkId(REPLICAS);
    let file = ChunkFile::open(&rig.file(chunk), chunk).unwrap();
    let sealed = file.read_header().unwrap().unwrap();
    file.write_header(&Header { state: State::Damaged, generation: sealed.generation + 1, ..sealed }).unwrap();
    for expected in [REPLICAS as usize, CHECKED_AT_START + 1] {
        let store = rig.open();
        assert_eq!((opened(&store), store.get(chunk).unwrap().state), (expected, State::Damaged));
    }
}

#[test]
fn files_that_vanished_or_were_replaced_are_not_taken_from_the_index() {
    let (rig, _) = filled();
    let (gone, replaced) = (ChunkId(190), ChunkId(191));
    let other = rig.config.volumes[0].join("other");
    fs::write(&other, "not a chunk").unwrap();
    fs::rename(other, rig.file(replaced)).unwrap();
    fs::remove_file(rig.file(gone)).unwrap();
    let store = rig.open();
    assert_eq!((store.get(gone), store.get(replaced).unwrap().state), (None, State::Damaged));
}

#[tokio::test]
async fn damage_behind_a_valid_record_is_found_at_the_first_use_or_in_the_background() {
    let (rig, _) = filled();
    let [truncated, overwritten, unused] = [190, 191, 192].map(ChunkId);
    OpenOptions::new().write(true).open(rig.file(truncated)).unwrap().set_len(data_offset(120)).unwrap();
    rig.overwrite(overwritten, 0, &[9; 1024]);
    rig.overwrite(unused, 0, &[9; 1024]);
    let store = Arc::new(rig.open());
    assert!(store.chunks.unsealed(None, 10).is_empty());
    assert!(matches!(store.local_file(truncated), Err(StoreError::NotSealed(_))));
    assert!(matches!(store.seal(overwritten, SECOND, 150), Err(StoreError::Damaged { .. })));
    assert_eq!(store.chunks.unsealed(None, 10).len(), 2);
    crate::upkeep::check_indexed(&store).await;
    assert_eq!((store.chunks.unsealed(None, 10).len(), opened(&store)), (3, REPLICAS as usize));
    drop(store);
    assert_eq!(rig.open().chunks.unsealed(None, 10).len(), 3);
}

#[test]
fn a_new_epoch_and_damage_outlast_the_loss_of_all_unsynced_records() {
    let (rig, _) = filled();
    let (shortened, damaged) = (ChunkId(190), ChunkId(191));
    let store = rig.open();
    rig.flip(damaged, data_offset(7));
    assert!(matches!(verify(&store, damaged).unwrap(), Verdict::Damaged { .. }));
    store.seal(shortened, Epoch(3), 100).unwrap();
    let digests = store.chunks.digests(None);
    drop(store);
    // The two withdrawals were synced, and the new record after them was not.
    OpenOptions::new().write(true).open(index_path(&rig)).unwrap().set_len(48 * (REPLICAS + 2)).unwrap();
    let store = rig.open();
    assert_eq!((opened(&store), store.chunks.digests(None)), (CHECKED_AT_START + 2, digests));
}

#[test]
fn the_index_is_rewritten_when_most_records_are_superseded() {
    let (rig, digests) = filled();
    let store = rig.open();
    let replica = store.get(ChunkId(1)).unwrap();
    (0..5000).for_each(|_| store.index(ChunkId(1), &replica));
    maintain(&store, 0);
    assert_eq!(fs::metadata(index_path(&rig)).unwrap().len(), 48 * REPLICAS);
    drop(store);
    let store = rig.open();
    assert_eq!((opened(&store), store.chunks.digests(None)), (CHECKED_AT_START, digests));
}

#[test]
fn the_trash_is_listed_once_at_the_start_and_again_on_request() {
    let rig = Rig::with_volumes(1);
    let trash = rig.config.volumes[0].join("trash");
    drop(rig.open());
    fs::write(trash.join("5-before.chunk"), "x").unwrap();
    let store = rig.open();
    assert!(store.trash_bytes() > 0);
    maintain(&store, 10);
    fs::write(trash.join("5-after.chunk"), "x").unwrap();
    maintain(&store, 10);
    assert!(!trash.join("5-before.chunk").exists() && trash.join("5-after.chunk").exists());
    store.empty_trash().unwrap();
    assert_eq!((fs::read_dir(&trash).unwrap().count(), store.trash_bytes()), (0, 0));
}

/// Prints the time of a start without and with the index. The files have a sealed header and the right length, which
/// is all that a start reads. `DFS_REPLICAS` sets their number, and `DFS_DROP_CACHES` adds a start with a cold cache,
/// which needs root. Run `cargo test --release -p dfs-datanode start_time -- --ignored --nocapture`.
#[test]
#[ignore = "a slow measurement; `cargo xtask test --long` runs it"]
fn start_time() {
    let replicas: u64 = std::env::var("DFS_REPLICAS").map_or(100_000, |count| count.parse().unwrap());
    let rig = Rig::in_folder(tempfile::tempdir().unwrap(), 4);
    let volumes = rig.open().volumes();
    std::thread::scope(|threads| {
        for volume in &volumes {
            let cluster = rig.config.cluster;
            threads.spawn(move || {
                for chunk in (1..=replicas).filter(|id| id / 256 % 4 == volume.number as u64).map(ChunkId) {
                    let header =
                        Header { state: State::Sealed, frames: 1, len: 100, ..Header::open(cluster, chunk, SECOND) };
                    ChunkFile::create(&volume.chunk_path(chunk), &header, None).unwrap().cut(100).unwrap();
                }
            });
        }
    });
    drop(volumes);
    let start = |what: &str| {
        let begun = std::time::Instant::now();
        let store = rig.open();
        println!(
            "{replicas} replicas, {what}: {:.2} s, {} files opened",
            begun.elapsed().as_secs_f64(),
            opened(&store)
        );
        assert_eq!(store.scrub_status(60, 0).chunks, replicas);
    };
    start("no index, warm cache");
    start("index, warm cache");
    if std::env::var_os("DFS_DROP_CACHES").is_some() {
        rustix::fs::sync();
        fs::write("/proc/sys/vm/drop_caches", "3").unwrap();
        start("index, cold cache");
    }
}
