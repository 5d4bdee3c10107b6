use std::fs::{self, File, Permissions};
use std::os::unix::fs::{FileExt, MetadataExt, PermissionsExt};
use std::path::PathBuf;
use std::time::SystemTime;

use dfs_proto::ChunkId;
use tempfile::TempDir;

use super::*;

const MIB: u32 = 1 << 20;
const CLUSTER: ClusterId = ClusterId([7; 16]);

fn cache_in(dir: &TempDir) -> DiskCache {
    DiskCache::new(dir.path(), 16 << 20, CLUSTER, None)
}

/// A file that consists of this range of a chunk.
fn file(chunk: u64, range: Range<u32>) -> ([Extent; 1], Bytes) {
    let (mut bytes, mut content) =
        (vec![0; range.len()], blake3::Hasher::new().update(&chunk.to_le_bytes()).finalize_xof());
    content.set_position(range.start.into());
    content.fill(&mut bytes);
    (
        [Extent { file_offset: 0, chunk: ChunkId(chunk), chunk_offset: range.start, len: range.len() as u32 }],
        bytes.into(),
    )
}

impl DiskCache {
    async fn put(&self, chunk: u64, range: Range<u32>) {
        let (extents, bytes) = file(chunk, range);
        self.store(&extents, 0, bytes).await;
    }

    /// Also asserts that a hit has the right bytes.
    async fn has(&self, chunk: u64, range: Range<u32>) -> bool {
        let (extents, bytes) = file(chunk, range);
        self.read(&extents, 0..bytes.len() as u64).await.inspect(|found| assert!(*found == bytes)).is_some()
    }

    fn segments(&self) -> Vec<PathBuf> {
        let groups =
            fs::read_dir(&self.directory.path).unwrap().filter_map(|group| fs::read_dir(group.ok()?.path()).ok());
        groups.flatten().map(|entry| entry.unwrap().path()).collect()
    }
}

#[tokio::test]
async fn a_range_is_a_hit_when_stored_ranges_of_the_same_cluster_and_key_cover_it() {
    let dir = TempDir::new().unwrap();
    for range in [100..50_000, 40_000..MIB + 7, MIB + 8..MIB + 20] {
        cache_in(&dir).put(1, range).await;
    }
    let cache = cache_in(&dir);
    for (range, is_hit) in [(100..MIB + 7, true), (49_999..50_001, true), (99..200, false), (MIB..MIB + 9, false)] {
        assert_eq!(cache.has(1, range.clone()).await, is_hit, "{range:?}");
    }
    assert!(!cache.has(2, 100..200).await);
    for (cluster, key) in [(ClusterId([8; 16]), None), (CLUSTER, Some(NodeId(5)))] {
        assert!(!DiskCache::new(dir.path(), 16 << 20, cluster, key).has(1, 100..200).await);
    }
    let ([extent], bytes) = file(1, 100..103);
    let between_holes = cache.read(&[Extent { file_offset: 11, ..extent }], 10..15).await.unwrap();
    assert_eq!(between_holes, [&[0], &bytes[..], &[0]].concat());
}

#[tokio::test]
async fn damage_is_a_miss_and_the_next_store_repairs_it() {
    const RECORDS: u64 = MIB as u64;
    let damages: [fn(&File) -> io::Result<()>; 6] = [
        |file| file.write_all_at(b"damage", 20_000),
        |file| file.write_all_at(&[0xff; 8], RECORDS),
        |file| file.write_all_at(b"damage", RECORDS + 10),
        |file| file.set_len(RECORDS + 30),
        |file| file.set_len(10),
        |file| file.set_len(0).and_then(|()| file.set_len(1 << 32)),
    ];
    for (number, damage) in damages.into_iter().enumerate() {
        let dir = TempDir::new().unwrap();
        let cache = cache_in(&dir);
        cache.put(1, 0..50_000).await;
        damage(&File::options().write(true).open(&cache.segments()[0]).unwrap()).unwrap();
        fs::write(cache.directory.path.join("usage"), [number as u8; 16]).unwrap();
        assert!(!cache.has(1, 0..50_000).await, "damage {number}");
        cache.put(1, 0..50_000).await;
        assert!(cache.has(1, 0..50_000).await, "damage {number}");
    }
}

#[tokio::test]
async fn the_file_of_another_segment_is_a_miss() {
    let dir = TempDir::new().unwrap();
    let cache = cache_in(&dir);
    tokio::join!(cache.put(1, 0..100), cache.put(2, 0..100));
    let segments = cache.segments();
    fs::rename(&segments[0], &segments[1]).unwrap();
    assert!(!cache.has(1, 0..100).await && !cache.has(2, 0..100).await);
}

#[tokio::test]
async fn two_clients_keep_to_one_size_and_evict_what_was_not_used() {
    let dir = TempDir::new().unwrap();
    let (first, second) = (cache_in(&dir), cache_in(&dir));
    tokio::join!(first.put(1, 0..2 * MIB), second.put(2, 0..12 * MIB));
    for path in first.segments() {
        File::open(path).unwrap().set_modified(SystemTime::UNIX_EPOCH).unwrap();
    }
    assert!(second.has(1, 0..2 * MIB).await);
    tokio::join!(first.put(3, 0..4 * MIB), second.put(4, 0..4 * MIB));
    let used: u64 = first.segments().iter().map(|path| fs::metadata(path).unwrap().blocks() * 512).sum();
    assert!(used <= 16 << 20, "{used} bytes");
    assert!(first.has(1, 0..2 * MIB).await && second.has(3, 0..4 * MIB).await && first.has(4, 0..4 * MIB).await);
}

#[tokio::test]
async fn a_directory_that_other_users_can_access_is_not_used_until_it_is_deleted() {
    let dir = TempDir::new().unwrap();
    let cache = cache_in(&dir);
    cache.put(1, 0..100).await;
    for path in [&cache.segments()[0], &cache.directory.path] {
        fs::set_permissions(path, Permissions::from_mode(0o777)).unwrap();
    }
    cache.put(2, 0..100).await;
    assert!(!cache.has(1, 0..100).await && !cache.has(2, 0..100).await);
    assert_eq!(cache.unstored_bytes(), 100);
    fs::remove_dir_all(dir.path()).unwrap();
    cache.put(2, 0..100).await;
    assert!(cache.has(2, 0..100).await);
}
