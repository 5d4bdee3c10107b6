//! Reads while another thread or mount truncates the file.

use std::fs::File;
use std::io::{ErrorKind, Read, Write};
use std::path::Path;
use std::time::Duration;

use crate::on_two_mounts;

const PROMISE: &str = "A read that overlaps a truncation returns bytes of the file or reaches its end";
const ROUNDS: usize = 15;

/// Counts the zeros that readers get from files which never had any.
fn zeros_read(written: &Path, read: &Path, is_synced: bool) -> usize {
    let zeros_in_round = |round: usize| {
        let name = format!("{is_synced}-{round}");
        let mut writer = File::create(written.join(&name)).unwrap();
        writer.write_all(&vec![b'x'; 2 << 20]).unwrap();
        if is_synced {
            writer.sync_all().unwrap();
        }
        let (mut reader, mut buffer) = (File::open(read.join(&name)).unwrap(), vec![0; 64 << 10]);
        reader.read_exact(&mut buffer).unwrap();
        std::thread::scope(|scope| {
            scope.spawn(|| writer.set_len(0).unwrap());
            let mut zeros = 0;
            loop {
                match reader.read(&mut buffer) {
                    Ok(0) => return zeros,
                    Ok(len) => zeros += buffer[..len].iter().filter(|byte| **byte == 0).count(),
                    Err(error) => assert_eq!(error.kind(), ErrorKind::Interrupted),
                }
                std::thread::sleep(Duration::from_micros(500));
            }
        })
    };
    (0..ROUNDS).map(zeros_in_round).sum()
}

#[test]
fn a_truncation_on_another_mount_does_not_fill_readahead_with_zeros() {
    let Some((first, second)) = on_two_mounts(PROMISE) else { return };
    let zeros = zeros_read(first.path(), &second, true);
    // SEMANTICS.md allows a single page in a rare race with a notification.
    assert!(zeros <= 2 * rustix::param::page_size(), "{zeros} zeros in {ROUNDS} files");
}

#[test]
fn a_truncation_on_the_same_mount_shows_a_reader_no_zeros() {
    let Some((dir, _)) = on_two_mounts(PROMISE) else { return };
    assert_eq!([false, true].map(|is_synced| zeros_read(dir.path(), dir.path(), is_synced)), [0, 0]);
}
