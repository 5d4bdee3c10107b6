//! Large reads that bypass the page cache (`O_DIRECT`) the first time that a range is requested.
//!
//! Most streamed data is read only once, so allocating, clearing and filling cache pages for it wastes processor time.
//! A range that is requested again goes through the cache and stays there, as in 2Q (Johnson and Shasha, VLDB 1994).
//!
//! The page cache itself records which ranges were requested: probing one page of a range makes the kernel fetch that
//! page, and the next probe finds it. A range is therefore forgotten when the kernel needs the memory, and a range that
//! is already cached is read from the cache.
//!
//! On a rotating disk, the probe and the read each cost a seek. While a disk is slow for that reason, its reads go through
//! the cache without a probe, and the datanode prefetches whole runs.

mod seeking;

use std::fs::File;
use std::io::{self, IoSliceMut};
use std::ops::Range;

use bytes::Bytes;
use rustix::fs::{Advice, OFlags, fadvise, fcntl_setfl};
use rustix::io::{Errno, ReadWriteFlags, pread, preadv2};

use crate::buffers::{self, PAGE};
use seeking::Disk;

/// A smaller read is not part of a stream, and the bytes around it may be needed next.
pub const COLD_MIN: u32 = 512 << 10;

/// A remote client sends all reads that begin in one *run* of a chunk to the same replica. A run takes a rotating disk
/// longer than two seeks, and the usual prefetch window of 8 MiB still keeps three replicas busy.
pub const RUN: u32 = 4 << 20;

/// The bytes of a chunk that a stream will request from this replica, if this read is its first one in a run. The last
/// read can reach into the next run.
pub fn run_begun_by(offset: u32, len: u32) -> Option<Range<u32>> {
    let within = offset % RUN;
    (len >= COLD_MIN && within < len).then(|| offset..offset.saturating_add((RUN - within).next_multiple_of(len)))
}

/// Whether the file is on a rotating disk whose direct reads have recently been slow.
pub fn is_seeking(file: &File) -> bool {
    Disk::of(file).is_ok_and(|disk| disk.is_seeking())
}

/// Reads `len` bytes at `offset` directly, unless they are cached or the disk is seeking. The caller must be the only
/// user of the descriptor, whose read-ahead this may turn off. After `None`, the caller does an ordinary read, which also
/// reports any error.
pub fn read(file: &File, offset: u64, len: usize) -> io::Result<Option<Bytes>> {
    let disk = Disk::of(file)?;
    if disk.is_seeking() {
        return Ok(None);
    }
    // Read-ahead would make the next range look requested.
    fadvise(file, 0, None, Advice::Random)?;
    // Probe the middle, because the frames at the ends may have been read with the neighbouring ranges.
    let middle = offset + len as u64 / 2;
    let is_cold = preadv2(file, &mut [IoSliceMut::new(&mut [0])], middle, ReadWriteFlags::NOWAIT) == Err(Errno::AGAIN);
    if is_cold { disk.time(len, || read_direct(file, offset, len)) } else { Ok(None) }
}

fn read_direct(file: &File, offset: u64, len: usize) -> io::Result<Option<Bytes>> {
    if fcntl_setfl(file, OFlags::DIRECT).is_err() {
        return Ok(None);
    }
    let skip = offset as usize % PAGE;
    let pages = buffers::filled((skip + len).next_multiple_of(PAGE), |pages| {
        // The file may end within the last page.
        pread(file, pages, offset - skip as u64).ok().filter(|read| *read >= skip + len).map(drop).ok_or(())
    });
    fcntl_setfl(file, OFlags::empty())?;
    Ok(pages.ok().map(|pages| pages.slice(skip..skip + len)))
}

#[cfg(test)]
mod tests {
    use std::io::Write;
    use std::os::unix::fs::FileExt;
    use std::time::{Duration, Instant};

    use super::*;

    const RANGE: usize = COLD_MIN as usize;

    /// An uncached file on the disk that holds this program. The temporary directory may be in memory.
    fn on_disk(len: usize) -> (File, Vec<u8>) {
        let bytes: Vec<u8> = (0..len).map(|at| (at % 251) as u8).collect();
        let mut file = tempfile::tempfile_in(std::env::current_exe().unwrap().parent().unwrap()).unwrap();
        file.write_all(&bytes).unwrap();
        file.sync_all().unwrap();
        fadvise(&file, 0, None, Advice::DontNeed).unwrap();
        (file, bytes)
    }

    #[test]
    fn ranges_need_not_begin_or_end_with_a_page_and_none_reaches_beyond_the_file() {
        let (file, bytes) = on_disk(2 * RANGE + 100);
        for (offset, len) in [(0, RANGE), (4095, RANGE + 2), (RANGE + 1, RANGE + 99)] {
            assert!(read_direct(&file, offset as u64, len).unwrap().unwrap() == bytes[offset..][..len], "{offset}");
        }
        assert!(read_direct(&file, RANGE as u64, RANGE + 101).unwrap().is_none());
        file.read_exact_at(&mut [0; 3], 1).expect("it is an ordinary file again");
    }

    #[test]
    fn the_first_read_of_each_run_announces_exactly_the_reads_of_that_run() {
        const MIB: u32 = 1 << 20;
        for start in [0, 5000] {
            let runs = Vec::from_iter((0..8).filter_map(|number| run_begun_by(start + number * MIB, MIB)));
            assert_eq!(runs, [start..start + RUN, start + RUN..start + 2 * RUN]);
        }
        assert_eq!(run_begun_by(0, COLD_MIN - 1), None);
    }

    #[test]
    fn what_is_asked_for_again_is_left_to_the_cache() {
        let (file, bytes) = on_disk(RANGE);
        let end = Instant::now() + Duration::from_secs(60);
        // Repeat until the disk has delivered the probed page.
        while let Some(read) = read(&file, 0, RANGE).unwrap() {
            assert!(read == bytes && Instant::now() < end);
        }
    }
}
