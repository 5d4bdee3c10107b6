//! Cases that depend on work which older kernels leave to the mount. They are cheap, because they also run under emulation.

use std::fs::{self, File};
use std::io::Write;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::thread;
use std::time::Duration;

use memmap2::MmapMut;
use rustix::fs::{Advice, OFlags, fadvise, fcntl_setfl};
use rustix::io::Errno;
use rustix::param::page_size;

use crate::{expect_errno, noise, on_mount, on_two_mounts};

const OWN_WRITES: &str = "Within one mount, a write is seen by every later read and `stat` through any descriptor";
const LATE_PAGES: &str = "A page that the kernel writes back late never undoes a later write or truncation.";

/// If every second page is dirty, each dirty page needs a separate request.
const MANY_PAGES: usize = 33;

fn open(path: &Path) -> File {
    File::options().read(true).write(true).open(path).unwrap()
}

fn appender(path: &Path) -> File {
    File::options().append(true).create(true).open(path).unwrap()
}

fn read(file: &File, offset: usize, len: usize) -> Vec<u8> {
    let mut bytes = vec![0; len];
    let len = file.read_at(&mut bytes, offset as u64).unwrap();
    bytes[..len].to_vec()
}

/// Dropping the mapping calls only `munmap`. Python's `mmap` also closes a descriptor, which waits for the pages.
#[expect(unsafe_code, reason = "there is no safe way to map a file")]
fn map(file: &File) -> MmapMut {
    // SAFETY: the tests only store through the mapping, and not while they change the file in another way.
    unsafe { MmapMut::map_mut(file) }.unwrap()
}

fn store_into_every_second_page(file: &File) -> MmapMut {
    let mut mapped = map(file);
    mapped.chunks_mut(2 * page_size()).for_each(|pages| pages[0] = b'a');
    mapped
}

#[test]
fn an_open_descriptor_reads_each_append() {
    let Some(dir) = on_mount(OWN_WRITES) else { return };
    let path = dir.path().join("log");
    let (mut writer, reader) = (appender(&path), File::open(&path).unwrap());
    let mut expected = Vec::new();
    for record in [&b"one"[..], b"two", &[b'x'; 5000], b"three"] {
        writer.write_all(record).unwrap();
        expected.extend_from_slice(record);
        assert_eq!(read(&reader, 0, 9000).escape_ascii().to_string(), expected.escape_ascii().to_string());
    }
}

#[test]
fn a_follower_copies_an_append_whose_open_kept_the_cache() {
    let Some(dir) = on_mount(OWN_WRITES) else { return };
    let (path, copy) = (dir.path().join("log"), dir.path().join("copy"));
    appender(&path).write_all(b"one").unwrap();
    File::open(&path).unwrap().sync_all().unwrap();
    // An open keeps the cache once the file has been read and closed at its current version.
    (0..3).for_each(|_| assert_eq!(fs::read(&path).unwrap(), b"one"));
    let follower = File::open(&path).unwrap();
    assert_eq!(read(&follower, 0, 9), b"one");
    appender(&path).write_all(b"two").unwrap();
    assert_eq!(rustix::fs::sendfile(File::create(&copy).unwrap(), &follower, None, 9), Ok(6));
    assert_eq!(fs::read(&copy).unwrap(), b"onetwo");
}

#[test]
fn a_write_through_a_former_append_descriptor_replaces_a_changed_page() {
    let Some(dir) = on_mount(OWN_WRITES) else { return };
    let path = dir.path().join("file");
    fs::write(&path, b"....").unwrap();
    let (file, writer) = (open(&path), appender(&path));
    fcntl_setfl(&writer, OFlags::empty()).unwrap();
    let mapped = store_into_every_second_page(&file);
    writer.write_all_at(b"b", 2).unwrap();
    mapped.flush().unwrap();
    assert_eq!([read(&file, 0, 9), fs::read(&path).unwrap()], [b"a.b."; 2]);
}

#[test]
fn pages_that_the_kernel_is_writing_back_do_not_undo_a_write_through_a_former_append_descriptor() {
    let Some(dir) = on_mount(LATE_PAGES) else { return };
    let bytes = vec![b'b'; MANY_PAGES * page_size()];
    for delay_ms in [1, 2, 4, 8, 16, 32] {
        let path = dir.path().join(delay_ms.to_string());
        File::create(&path).unwrap().set_len(bytes.len() as u64).unwrap();
        let (file, writer) = (open(&path), appender(&path));
        fcntl_setfl(&writer, OFlags::empty()).unwrap();
        let _mapped = store_into_every_second_page(&file);
        thread::scope(|scope| {
            scope.spawn(|| {
                // This starts a write-back, in some rounds while the mount drops the pages.
                thread::sleep(Duration::from_millis(delay_ms));
                fadvise(&file, 0, None, Advice::DontNeed).unwrap();
            });
            writer.write_all_at(&bytes, 0).unwrap();
        });
        // The mount may have refused a page that came too late.
        if let synced @ Err(_) = file.sync_all() {
            expect_errno(synced, Errno::IO);
        }
        assert!(read(&file, 0, bytes.len()) == bytes, "after {delay_ms} ms");
    }
}

#[test]
fn the_target_of_a_copy_can_be_copied_at_once() {
    let Some(dir) = on_mount("Afterwards both files have the same data") else { return };
    let bytes = noise(1, 3 * page_size());
    let [source, middle, last] =
        ["source", "middle", "last"].map(|name| File::create_new(dir.path().join(name)).unwrap());
    source.write_all_at(&bytes, 0).unwrap();
    for (from, to) in [(&source, &middle), (&middle, &last)] {
        assert_eq!(rustix::fs::copy_file_range(from, Some(&mut 0), to, Some(&mut 0), bytes.len()), Ok(bytes.len()));
    }
    assert!(read(&last, 0, bytes.len()) == bytes);
}

#[test]
fn unmapped_pages_do_not_undo_a_later_write_of_another_mount() {
    let Some((first, second)) = on_two_mounts(LATE_PAGES) else { return };
    let is_stored = |&(round, pages): &(usize, usize)| {
        let (name, len) = (round.to_string(), pages * page_size());
        File::create(first.path().join(&name)).unwrap().set_len(len as u64).unwrap();
        let [mapper, writer] = [first.path(), &second].map(|dir| open(&dir.join(&name)));
        drop(store_into_every_second_page(&mapper));
        writer.write_all_at(b"b", len as u64 - 1).unwrap();
        let synced = mapper.sync_all();
        writer.sync_all().unwrap();
        assert_eq!([&mapper, &writer].map(|file| read(file, len - 1, 1)), [b"b"; 2], "{pages} pages");
        if synced.is_err() {
            expect_errno(synced, Errno::IO);
            return false;
        }
        assert!(read(&writer, 0, len).chunks(2 * page_size()).all(|pages| pages[0] == b'a'), "{pages} pages");
        true
    };
    // The mount may refuse a page if one of its threads stays preempted, which does not happen in most rounds.
    let rounds = [1, 17, MANY_PAGES, 1, 17, MANY_PAGES];
    let stored = rounds.into_iter().enumerate().filter(is_stored).count();
    assert!(stored > rounds.len() / 2, "the mount stored the mapping in only {stored} rounds");
}

#[test]
fn mapped_pages_do_not_undo_a_later_open_with_truncation() {
    let Some(dir) = on_mount(LATE_PAGES) else { return };
    for is_unmapped in [true, false] {
        let path = dir.path().join(is_unmapped.to_string());
        File::create(&path).unwrap().set_len((MANY_PAGES * page_size()) as u64).unwrap();
        let file = open(&path);
        let mapped = store_into_every_second_page(&file);
        let mapped = (!is_unmapped).then_some(mapped);
        let truncated = File::create(&path).unwrap();
        drop(mapped);
        if let synced @ Err(_) = file.sync_all() {
            expect_errno(synced, Errno::IO);
        }
        assert_eq!(truncated.metadata().unwrap().len(), 0, "unmapped: {is_unmapped}");
    }
}

#[test]
fn another_mount_reads_stores_after_msync() {
    let Some((first, second)) = on_two_mounts("Call `msync` before `munmap` if another client is to read") else {
        return;
    };
    fs::write(first.path().join("file"), [0]).unwrap();
    let [mapper, reader] = [first.path(), &second].map(|dir| open(&dir.join("file")));
    for value in 1..4 {
        let mut mapped = map(&mapper);
        mapped[0] = value;
        mapped.flush().unwrap();
        drop(mapped);
        assert_eq!(read(&reader, 0, 1), [value]);
    }
}

#[test]
fn a_read_after_a_truncation_on_another_mount_returns_no_zeros() {
    let Some((first, second)) = on_two_mounts("fails with `ESTALE` until an `fstat` or an `open` of the file") else {
        return;
    };
    let (page, other) = (page_size(), second.join("other"));
    for end in [0, page + 10] {
        let name = end.to_string();
        fs::write(first.path().join(&name), vec![b'x'; 4 * page]).unwrap();
        let reader = File::open(second.join(&name)).unwrap();
        open(&first.path().join(&name)).set_len(end as u64).unwrap();
        // Some kernels take the size from a short read only if no other inode has changed in the meantime.
        fs::write(&other, b"busy").unwrap();
        let (mut bytes, expected) = ([0; 100], vec![b'x'; end.saturating_sub(page)]);
        match reader.read_at(&mut bytes, page as u64) {
            Ok(len) => assert_eq!(bytes[..len], expected),
            Err(error) if error.kind() == std::io::ErrorKind::Interrupted => {}
            failed => expect_errno(failed, Errno::STALE),
        }
        assert_eq!(reader.metadata().unwrap().len(), end as u64);
        assert_eq!(read(&reader, page, 100), expected);
    }
}
