//! Writes while other threads open the file and read it into the kernel's page cache.

use std::fs::{File, OpenOptions};
use std::io::Write;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::mpsc::{RecvTimeoutError, channel};
use std::time::Duration;

use crate::on_mount;

const OWN_WRITES: &str = "Within one mount, a write is seen by every later read and `stat` through any descriptor";
const READERS: usize = 3;
const PAUSE: Duration = Duration::from_micros(200);

/// Opens the file, reads past its end a few times, and counts the reads that have a zero byte.
fn reads_with_zeros(path: &Path) -> usize {
    let (file, mut buffer) = (File::open(path).unwrap(), vec![0; 64 << 10]);
    let has_zeros = |_: &u8| {
        let len = file.read_at(&mut buffer, 0).unwrap();
        buffer[..len].contains(&0)
    };
    (0..3).filter(has_zeros).count()
}

/// Calls `write` with each record, which has only digits, and reads the record back at the returned offset. Counts the
/// records that differ, and the reads by other threads that found zeros.
fn wrong_reads(path: &Path, records: u64, mut write: impl FnMut(u64, &[u8]) -> u64) -> (usize, usize) {
    let file = &File::open(path).unwrap();
    std::thread::scope(|scope| {
        let readers = [(); READERS].map(|()| {
            let (running, stopped) = channel::<()>();
            let reader = scope.spawn(move || {
                let mut wrong = 0;
                while stopped.recv_timeout(PAUSE) == Err(RecvTimeoutError::Timeout) {
                    wrong += reads_with_zeros(path);
                    // New descriptors bypass the cache during appends. This one fills it.
                    let last = file.metadata().unwrap().len().saturating_sub(1);
                    assert!(file.read_at(&mut [0], last).unwrap() <= 1);
                }
                wrong
            });
            (running, reader)
        });
        let is_missed = |number: &u64| {
            std::thread::sleep(PAUSE);
            let (record, mut read) = (format!("{number:08}").into_bytes(), [0; 8]);
            file.read_exact_at(&mut read, write(*number, &record)).unwrap();
            record != read
        };
        let missed = (0..records).filter(is_missed).count();
        let stopped = readers.map(|(_running, reader)| reader);
        (missed, stopped.into_iter().map(|reader| reader.join().unwrap()).sum())
    })
}

#[test]
fn concurrent_readers_hide_no_overwrite_and_no_extension() {
    let Some(dir) = on_mount(OWN_WRITES) else { return };
    let missed = [0, 8].map(|step| {
        let path = dir.path().join(step.to_string());
        let file = File::create(&path).unwrap();
        // The guarantee excludes a preempted reader that opened the file before it began to grow.
        file.write_all_at(b"11111111", 0).unwrap();
        if step > 0 {
            file.write_all_at(b"11111111", 8).unwrap();
        }
        wrong_reads(&path, 3000, |number, record| {
            file.write_all_at(record, number * step).unwrap();
            number * step
        })
    });
    assert_eq!(missed, [(0, 0); 2]);
}

#[test]
fn concurrent_readers_hide_no_append() {
    let Some(dir) = on_mount(OWN_WRITES) else { return };
    let path = dir.path().join("log");
    let mut file = OpenOptions::new().append(true).create(true).open(&path).unwrap();
    file.write_all(b"11111111").unwrap();
    let missed = wrong_reads(&path, 1000, |number, record| {
        file.write_all(record).unwrap();
        (number + 1) * 8
    });
    assert_eq!(missed, (0, 0));
}
