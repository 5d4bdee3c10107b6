//! Writes the bulk of a large local file without the page cache (`O_DIRECT`).
//!
//! Allocating, clearing and filling the cache's pages takes processor time from the transfer, and evicts other files. On a
//! disk that is slower than the transfer, however, the cache absorbs the difference. A file therefore gets direct writes
//! only while the disk keeps up.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::time::{Duration, Instant};

use bytes::Bytes;
use dfs_rpc::buffers::{Buffer, PAGE};
use nix::sys::statfs::{EXT4_SUPER_MAGIC, OVERLAYFS_SUPER_MAGIC, XFS_SUPER_MAGIC, fstatfs};
use rustix::fs::{OFlags, fcntl_getfl, fcntl_setfl};

/// This much of each file goes through the cache, so small files are unaffected.
const CACHED_BYTES: u64 = 16 << 20;

/// For a smaller write, the disk's latency exceeds the time of the copy.
const WRITE_MIN: usize = 256 << 10;

/// The disk is judged after each series of this many bytes, which is several times the usual prefetch window.
const SERIES_BYTES: usize = 32 << 20;

/// The disk limits the copy if the writes take this share of a series' time.
const BUSY_MAX: f64 = 0.9;

/// The state of one file's direct writes.
#[derive(Default)]
pub enum Direct {
    #[default]
    Untried,
    On(Series),
    Off,
}

pub struct Series {
    began: Instant,
    bytes: usize,
    writing: Duration,
}

impl Direct {
    /// Returns whether it has written the bytes. If not, the caller must write all of them.
    pub fn write(&mut self, file: &File, offset: u64, bytes: &Bytes) -> io::Result<bool> {
        let is_aligned = offset.is_multiple_of(PAGE as u64) && bytes.len().is_multiple_of(PAGE);
        if offset < CACHED_BYTES || bytes.len() < WRITE_MIN || !is_aligned {
            return Ok(false);
        }
        let began = Instant::now();
        if matches!(self, Direct::Untried) {
            *self = if is_suitable(file) { Direct::On(Series::new(began)) } else { Direct::Off };
        }
        let Direct::On(series) = self else { return Ok(false) };
        let is_written = write_direct(file, offset, bytes)?;
        if !is_written || !series.keeps_up(bytes.len(), began, Instant::now()) {
            *self = Direct::Off;
        }
        Ok(is_written)
    }
}

impl Series {
    fn new(began: Instant) -> Series {
        Series { began, bytes: 0, writing: Duration::ZERO }
    }

    /// Records a write. Returns false at the end of a series in which the copy has hardly waited for its source.
    fn keeps_up(&mut self, bytes: usize, began: Instant, ended: Instant) -> bool {
        self.bytes += bytes;
        self.writing += ended - began;
        if self.bytes < SERIES_BYTES {
            return true;
        }
        let series = std::mem::replace(self, Series::new(ended));
        series.writing < (ended - series.began).mul_f64(BUSY_MAX)
    }
}

/// Other file systems do not compress direct writes, as Btrfs, or make each one durable, as NFS.
fn is_suitable(file: &File) -> bool {
    let suitable = [EXT4_SUPER_MAGIC, XFS_SUPER_MAGIC, OVERLAYFS_SUPER_MAGIC];
    fstatfs(file).is_ok_and(|found| suitable.contains(&found.filesystem_type()))
}

/// Returns false if the file system refuses the flag or the write.
fn write_direct(file: &File, offset: u64, bytes: &Bytes) -> io::Result<bool> {
    let flags = fcntl_getfl(file)?;
    if fcntl_setfl(file, flags | OFlags::DIRECT).is_err() {
        return Ok(false);
    }
    let written = file.write_all_at(&aligned(bytes), offset);
    fcntl_setfl(file, flags)?;
    match written {
        Err(error) if error.kind() == io::ErrorKind::InvalidInput => Ok(false),
        written => written.map(|()| true),
    }
}

/// The same bytes at the start of a page. Those from a datanode usually are there already.
fn aligned(bytes: &Bytes) -> Bytes {
    if bytes.as_ptr().align_offset(PAGE) == 0 {
        return bytes.clone();
    }
    let mut buffer = Buffer::with_capacity(bytes.len());
    buffer.grow(bytes.len()).copy_from_slice(bytes);
    buffer.freeze()
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::MetadataExt;

    use super::*;

    #[test]
    fn only_large_aligned_writes_far_into_a_file_are_direct_and_holes_stay() {
        // The temporary directory may be in memory.
        let file = tempfile::tempfile_in(std::env::current_exe().unwrap().parent().unwrap()).unwrap();
        let memory = aligned(&(0..=WRITE_MIN).map(|at| (at % 251) as u8).collect());
        let (far, mut direct) = (|step: u64| CACHED_BYTES + (step << 20), Direct::default());
        let writes = [
            (0, memory.slice(..WRITE_MIN), false),
            (far(0), memory.slice(..WRITE_MIN), true),
            (far(1), memory.slice(1..), true),
            (far(2) + 1, memory.slice(..WRITE_MIN), false),
            (far(3), memory.slice(..PAGE), false),
            (far(4), memory.clone(), false),
        ];
        for (offset, bytes, is_direct) in &writes {
            let is_written = direct.write(&file, *offset, bytes).unwrap();
            assert_eq!(is_written, *is_direct && is_suitable(&file), "{offset}");
            if !is_written {
                file.write_all_at(bytes, *offset).unwrap();
            }
        }
        for (offset, bytes, _) in &writes {
            let mut found = vec![0; bytes.len()];
            file.read_exact_at(&mut found, *offset).unwrap();
            assert!(found == *bytes, "{offset}");
        }
        assert!(file.metadata().unwrap().blocks() * 512 < CACHED_BYTES);
    }

    #[test]
    fn a_file_that_refuses_the_flag_is_left_to_the_caller() {
        let file = File::options().write(true).open("/dev/null").unwrap();
        let mut direct = Direct::On(Series::new(Instant::now()));
        assert!(!direct.write(&file, CACHED_BYTES, &vec![1; WRITE_MIN].into()).unwrap());
        assert!(matches!(direct, Direct::Off));
    }

    #[test]
    fn direct_writes_end_after_a_series_in_which_the_disk_was_the_limit() {
        // A mebibyte arrives every 100 ms. Returns how many are written before the disk counts as too slow.
        let written = |write_ms: fn(u64) -> u64| {
            let start = Instant::now();
            let (mut series, at) = (Series::new(start), |ms| start + Duration::from_millis(ms));
            (0..100).position(|n| !series.keeps_up(1 << 20, at(100 * n), at(100 * n + write_ms(n)))).map(|n| n + 1)
        };
        assert_eq!(written(|_| 80), None);
        assert_eq!(written(|_| 95), Some(32));
        assert_eq!(written(|n| if n < 32 { 10 } else { 95 }), Some(64));
    }
}
