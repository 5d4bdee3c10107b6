//! Limits the size of a background mount's log.
//!
//! The file is shortened in place, because the supervisor and its workers share one descriptor of it.

use std::fs::File;
use std::io::{self, Write};
use std::os::fd::AsFd;
use std::os::unix::fs::FileExt;

const BYTES_MAX: u64 = 64 << 20;

/// The process holds this much in memory while it shortens the file.
const BYTES_KEPT: u64 = 16 << 20;

/// Removes the older lines of a log that has reached its limit. The file must be open for reading and appending.
pub fn enforce(log: impl AsFd) -> io::Result<()> {
    let size = rustix::fs::fstat(&log)?.st_size as u64;
    if size < BYTES_MAX {
        return Ok(());
    }
    let mut file = File::from(log.as_fd().try_clone_to_owned()?);
    let mut newest = vec![0; BYTES_KEPT as usize];
    file.read_exact_at(&mut newest, size - BYTES_KEPT)?;
    let first_line = newest.iter().position(|byte| *byte == b'\n').map_or(0, |end| end + 1);
    file.set_len(0)?;
    file.write_all(&newest[first_line..])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_full_log_keeps_its_newest_whole_lines() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("log");
        let mut log = File::options().read(true).append(true).create_new(true).open(&path).unwrap();
        log.set_len(BYTES_MAX - 10).unwrap();
        log.write_all(b"\nold\n").unwrap();
        enforce(&log).unwrap();
        assert_eq!(log.metadata().unwrap().len(), BYTES_MAX - 5);

        log.write_all(b"newer\n").unwrap();
        enforce(&log).unwrap();
        log.write_all(b"newest\n").unwrap();
        assert_eq!(std::fs::read_to_string(&path).unwrap(), "old\nnewer\nnewest\n");
    }
}
