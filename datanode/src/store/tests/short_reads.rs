//! Short reads of sealed replicas, whose index entries come from the cache.

use dfs_proto::msg::node::{CompactionSource, Piece};
use dfs_proto::{Capability, CapabilityKey, Timestamp};
use dfs_rpc::VirtualTime;
use dfs_rpc::virtual_time::Cost;

use super::*;
use crate::compaction::read_here;
use crate::compaction::runs::{Runs, in_order};

/// The read system calls of this thread. Asking costs one more.
fn read_calls() -> u32 {
    let mut text = [0; 1024];
    let len = File::open("/proc/thread-self/io").unwrap().read_at(&mut text, 0).unwrap();
    str::from_utf8(&text[..len])
        .unwrap()
        .lines()
        .find_map(|line| line.strip_prefix("syscr: "))
        .unwrap()
        .parse()
        .unwrap()
}

#[test]
fn a_random_read_of_a_page_takes_one_read_of_the_file() {
    let rig = Rig::with_volumes(1);
    let (store, all) = (rig.open(), frames(CHUNK, &[16 << 10; 100]));
    sealed(&store, &all);
    let read = |number: usize| {
        let (frame, bytes) = &all[number * 37 % all.len()];
        let mut reader = store.reader(CHUNK, FIRST, frame.offset + 4096, 4096).unwrap();
        assert_eq!(reader.next_batch().unwrap().unwrap().data, bytes);
    };
    read(0);
    let before = read_calls();
    (1..=50).for_each(read);
    assert_eq!(read_calls() - before - 1, 50);
}

#[test]
fn long_reads_cache_the_index_apart_from_short_ones() {
    let rig = Rig::with_volumes(1);
    let store = rig.open();
    sealed(&store, &frames(CHUNK, &[16 << 10; 100]));
    // The reads of the index that opening a range takes.
    let index_reads = |len: u32| {
        let before = read_calls();
        let _reader = store.reader(CHUNK, FIRST, 500_000, len).unwrap();
        read_calls() - before - 1
    };
    assert_eq!([1 << 20, 1 << 20, 4096, 4096].map(index_reads), [1, 0, 1, 0]);
}

/// Every third page of an image is in a second chunk, in another order and far from the other pages of its MiB.
#[test]
fn a_batch_of_a_fragmented_file_opens_each_source_once_and_reads_neighbours_together() {
    const PAGE: u32 = 4096;
    const OVERWRITTEN: u32 = 80;
    let rig = Rig::with_volumes(1);
    let (store, key) = (rig.open(), CapabilityKey { number: 1, secret: [0; 32] });
    let (mut sources, mut contents) = (Vec::new(), Vec::new());
    for (chunk, count) in [(ChunkId(1), 64), (ChunkId(2), 400)] {
        let all = frames(chunk, &vec![4 * PAGE; count]);
        let mut incoming = store.begin_copy(chunk, SECOND, end(&all)).unwrap();
        store.copy_frames(&mut incoming, &all).unwrap();
        store.publish(incoming).unwrap();
        let capability = Capability::sign(&key, chunk, dfs_proto::Access::Read, NodeId(1), Timestamp::default());
        sources.push(CompactionSource { chunk, epoch: SECOND, replicas: Vec::new(), capability });
        contents.push(all.iter().flat_map(|(_, bytes)| bytes.to_vec()).collect::<Vec<u8>>());
    }
    let old = |number: u32| Piece { source: 0, offset: 3 * number * PAGE, len: 2 * PAGE };
    let new = |number: u32| Piece { source: 1, offset: number * 37 % OVERWRITTEN * 20 * PAGE, len: PAGE };
    let pieces: Vec<Piece> = (0..OVERWRITTEN).flat_map(|number| [old(number), new(number)]).collect();

    let read = || read_here(&store, &sources, Runs::new(&pieces).next_batch());
    // The first batch also loads the indexes.
    let found = read();
    // Only a thread in virtual time counts its opens.
    let count = || {
        VirtualTime::start().install();
        let before = read_calls();
        let _found = read();
        (Cost::OpenedFiles.take(), read_calls() - before - 1)
    };
    // The first chunk takes one read for each 256 KiB, and the second one for each page.
    assert_eq!(std::thread::scope(|scope| scope.spawn(count).join().unwrap()), (2, 4 + OVERWRITTEN));

    let parts = in_order(found.into_iter().flat_map(|(_, parts)| parts.unwrap()).collect());
    let bytes_of =
        |piece: &Piece| contents[usize::from(piece.source)][piece.offset as usize..][..piece.len as usize].to_vec();
    assert!(parts.iter().flat_map(|part| part.bytes.to_vec()).eq(pieces.iter().flat_map(bytes_of)));
}

#[test]
fn a_replica_that_replaces_another_is_read_with_its_own_index() {
    let rig = Rig::with_volumes(1);
    let (store, old, new) = (rig.open(), frames(CHUNK, &[70, 230]), frames(CHUNK, &[200, 100]));
    sealed(&store, &old);
    assert_eq!(read_all(&store, CHUNK).unwrap(), old);
    let mut incoming = store.begin_copy(CHUNK, Epoch(9), 300).unwrap();
    store.copy_frames(&mut incoming, &new).unwrap();
    store.publish(incoming).unwrap();
    assert_eq!(read_all(&store, CHUNK).unwrap(), new);
}

fn descriptors_of(rig: &Rig) -> usize {
    let targets = fs::read_dir("/proc/self/fd").unwrap().filter_map(|entry| fs::read_link(entry.ok()?.path()).ok());
    let volume = &rig.config.volumes[0];
    targets.filter(|path| ["chunks", "trash"].iter().any(|dir| path.starts_with(volume.join(dir)))).count()
}

#[test]
fn an_open_file_is_not_read_after_it_was_replaced_or_removed() {
    let rig = Rig::with_volumes(1);
    let (store, old, new) = (rig.open(), frames(CHUNK, &[70, 230]), frames(CHUNK, &[200, 100]));
    let read = || store.short_reader(CHUNK, FIRST, 0, 1).map(|mut reader| reader.next_batch().unwrap().unwrap().data);
    sealed(&store, &old);
    assert_eq!(read().unwrap(), old[0].1);
    assert_eq!(descriptors_of(&rig), 1);
    let mut incoming = store.begin_copy(CHUNK, Epoch(9), 300).unwrap();
    store.copy_frames(&mut incoming, &new).unwrap();
    store.publish(incoming).unwrap();
    assert_eq!(read().unwrap(), new[0].1);
    fs::remove_file(rig.file(CHUNK)).unwrap();
    assert!(matches!(read(), Err(StoreError::Damaged { .. })));
    store.chunks.remove(CHUNK);
    maintain(&store, 0);
    assert_eq!(descriptors_of(&rig), 0);
}
