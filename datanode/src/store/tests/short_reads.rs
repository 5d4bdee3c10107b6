//! Short reads of sealed replicas, whose index entries come from the cache.

use super::*;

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
    store.maintain(0);
    assert_eq!(descriptors_of(&rig), 0);
}
