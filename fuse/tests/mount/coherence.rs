//! Files that are open on two mounts at once. No test here syncs or locks.

use std::fs::{self, File};
use std::io::Write;
use std::os::unix::fs::FileExt;
use std::path::PathBuf;
use std::process::Command;

use rustix::fs::{OFlags, fcntl_setfl};
use tempfile::TempDir;

use crate::{expect, noise, on_two_mounts};

const COHERENT: &str =
    "Once a `write` has returned, every later read on any mount sees it, and a later write replaces it.";

/// A file with this content, and its path on each mount.
fn shared(content: &[u8]) -> (TempDir, [PathBuf; 2]) {
    let (first, second) = on_two_mounts(COHERENT).unwrap();
    let paths = [first.path().join("file"), second.join("file")];
    fs::write(&paths[0], content).unwrap();
    (first, paths)
}

fn open(path: &PathBuf) -> File {
    File::options().read(true).write(true).open(path).unwrap()
}

fn content(file: &File) -> Vec<u8> {
    let mut bytes = vec![0; 1 << 20];
    let len = file.read_at(&mut bytes, 0).unwrap();
    bytes[..len].to_vec()
}

fn python(paths: &[PathBuf; 2], script: &str) {
    let script = format!("import mmap, os, sys\nfirst, second = sys.argv[1:]\n{script}");
    expect(&Command::new("python3").args(["-c", &script]).args(paths).output().unwrap(), true);
}

#[test]
fn a_later_write_replaces_an_earlier_one_that_is_closed_last() {
    let (_dir, paths) = shared(b"");
    let [first, second] = paths.each_ref().map(open);
    first.write_all_at(b"old", 0).unwrap();
    second.write_all_at(b"new", 0).unwrap();
    drop((second, first));
    assert_eq!(fs::read(&paths[0]).unwrap(), b"new");
}

#[test]
fn writing_behind_another_mounts_bytes_leaves_no_zeros() {
    let (_dir, paths) = shared(b"aaa");
    let first = open(&paths[0]);
    assert_eq!(content(&first), b"aaa");
    open(&paths[1]).write_all_at(b"bbb", 3).unwrap();
    first.write_all_at(b"ccc", 6).unwrap();
    assert_eq!(content(&first), b"aaabbbccc");
}

#[test]
fn random_calls_on_either_mount_agree_with_one_file() {
    let ((_dir, paths), mut model) = (shared(b""), Vec::new());
    let mut files = paths.each_ref().map(open);
    for step in 0..600 {
        let [side, call, offset, len] = *noise(step, 4).first_chunk().unwrap();
        let (side, offset, len) = (usize::from(side % 2), usize::from(offset) * 101, usize::from(len) * 31 + 1);
        match call % 10 {
            0..4 => {
                files[side].write_all_at(&noise(step, len), offset as u64).unwrap();
                model.resize(model.len().max(offset + len), 0);
                model[offset..][..len].copy_from_slice(&noise(step, len));
            }
            4 => {
                nix::unistd::truncate(&paths[side], offset as i64).unwrap();
                model.resize(offset, 0);
            }
            5 => files[side] = open(&paths[side]),
            6 => assert_eq!(files[side].metadata().unwrap().len(), model.len() as u64, "step {step}"),
            _ => assert!(content(&files[side]) == model, "step {step}"),
        }
    }
}

#[test]
fn concurrent_writers_of_one_page_see_each_others_finished_writes() {
    use std::sync::atomic::{AtomicU8, Ordering};
    let ((_dir, paths), finished) = (shared(&[0; 4]), [0; 4].map(AtomicU8::new));
    std::thread::scope(|scope| {
        for index in 0..4 {
            let (file, finished) = (open(&paths[index % 2]), &finished);
            scope.spawn(move || {
                for value in 1..=250 {
                    file.write_all_at(&[value], index as u64).unwrap();
                    finished[index].store(value, Ordering::SeqCst);
                    let (least, found) =
                        (finished.each_ref().map(|value| value.load(Ordering::SeqCst)), content(&file));
                    assert!((0..4).all(|other| found[other] >= least[other]), "{found:?} after {least:?}");
                }
            });
        }
    });
}

#[test]
fn a_mount_that_keeps_writing_reads_what_another_one_adds() {
    let (_dir, paths) = shared(&[1; 9000]);
    let [first, second] = paths.each_ref().map(open);
    std::thread::scope(|scope| {
        let reader = scope.spawn(|| {
            for offset in 9000..9040 {
                second.write_all_at(&[2], offset).unwrap();
                let mut byte = [0];
                assert_eq!((first.read_at(&mut byte, offset).unwrap(), byte), (1, [2]), "at {offset}");
            }
        });
        while !reader.is_finished() {
            first.write_all_at(&[3], 0).unwrap();
        }
    });
}

#[test]
fn o_append_from_fcntl_appends_at_the_real_end() {
    let (_dir, paths) = shared(b"");
    let mut files = paths.each_ref().map(open);
    files.iter().for_each(|file| fcntl_setfl(file, OFlags::APPEND).unwrap());
    let records = [1, 2, 3, 4].map(|seed| noise(seed, 5000));
    (0..4).for_each(|index| files[index % 2].write_all(&records[index]).unwrap());
    assert!(files.iter().all(|file| content(file) == records.concat()));
}

#[test]
fn a_mapping_and_another_mounts_writes_keep_each_others_bytes() {
    let (_dir, paths) = shared(b"......");
    let script = "
mapped, other = mmap.mmap(os.open(first, os.O_RDWR), 6), os.open(second, os.O_RDWR)
mapped[0:1] = b'a'
os.pwrite(other, b'bbb', 3)
mapped[1:3] = b'aa'
mapped.flush()
assert mapped[:] == os.pread(other, 9, 0) == b'aaabbb'";
    python(&paths, script);
}

#[test]
fn stores_are_visible_after_munmap_and_close() {
    let (_dir, paths) = shared(b"....");
    // Python closes the mapping's own descriptor, which waits for the pages on every kernel.
    let script = "
for value in range(100):
    with open(first, 'r+b') as file:
        mapped = mmap.mmap(file.fileno(), 4)
    mapped[:] = b'%4d' % value
    mapped.close()
    assert int(open(second).read()) == value";
    python(&paths, script);
}

#[test]
fn a_temporary_file_appears_whole_when_it_is_linked() {
    let (_dir, paths) = shared(b"");
    let script = "
top = os.open(os.path.dirname(first), os.O_RDONLY)
file = os.open('.', os.O_TMPFILE | os.O_RDWR, 0o640, dir_fd=top)
os.write(file, b'whole')
assert os.fstat(file).st_nlink == 0 and os.listdir(top) == ['file']
os.unlink(first)
os.link(f'/proc/self/fd/{file}', 'file', dst_dir_fd=top)
os.write(file, b'!')
os.close(file)
assert open(second).read() == 'whole!' and os.stat(first).st_mode & 0o777 == 0o640";
    python(&paths, script);
}
