//! The files of the audit log: `audit.log`, and older lines in `audit.log.1` to `audit.log.7`.

use std::fs;
use std::io::{self, Write};
use std::os::unix::fs::{DirBuilderExt, FileExt, OpenOptionsExt};
use std::path::PathBuf;

const FILES: u64 = 8;

/// All files together take a hundredth of the disk, within these bounds.
const TOTAL_BYTES_MIN: u64 = 8 << 20;
const TOTAL_BYTES_MAX: u64 = 2 << 30;

pub struct LogFiles {
    directory: PathBuf,
    /// The size at which a file is rotated; known after the first write.
    file_bytes_max: Option<u64>,
}

impl LogFiles {
    pub fn new(directory: PathBuf) -> LogFiles {
        LogFiles { directory, file_bytes_max: None }
    }

    /// Appends whole lines. The file is opened each time, so an administrator can move it away.
    pub fn append(&mut self, mut lines: &[u8], disk_bytes: impl FnOnce() -> u64) -> io::Result<()> {
        let share = || (disk_bytes() / 100).clamp(TOTAL_BYTES_MIN, TOTAL_BYTES_MAX) / FILES;
        let max = *self.file_bytes_max.get_or_insert_with(share);
        fs::DirBuilder::new().recursive(true).mode(0o700).create(&self.directory)?;
        while !lines.is_empty() {
            let mut file =
                fs::OpenOptions::new().read(true).append(true).create(true).mode(0o600).open(self.path(0))?;
            let len = file.metadata()?.len();
            if len >= max {
                self.rotate()?;
                continue;
            }
            // A crash or a full disk may have cut the last line short.
            let mut last = *b"\n";
            if len > 0 && file.read_exact_at(&mut last, len - 1).is_ok() && last[0] != b'\n' {
                file.write_all(b"\n")?;
            }
            let fitting = lines.len().min((max - len) as usize);
            let end =
                lines[fitting - 1..].iter().position(|byte| *byte == b'\n').map_or(lines.len(), |at| fitting + at);
            file.write_all(&lines[..end])?;
            lines = &lines[end..];
        }
        Ok(())
    }

    fn rotate(&self) -> io::Result<()> {
        for age in (1..FILES).rev() {
            match fs::rename(self.path(age - 1), self.path(age)) {
                Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
                _ => {}
            }
        }
        Ok(())
    }

    fn path(&self, age: u64) -> PathBuf {
        self.directory.join(if age == 0 { "audit.log".to_owned() } else { format!("audit.log.{age}") })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_newest_whole_lines_are_kept_in_a_bounded_number_of_files() {
        let dir = tempfile::tempdir().unwrap();
        let mut files = LogFiles { directory: dir.path().join("audit"), file_bytes_max: Some(10) };
        let lines: String = (100..200).map(|number| format!("{number}\n")).collect();
        files.append(lines.as_bytes(), || 0).unwrap();
        assert_eq!(fs::read_dir(&files.directory).unwrap().count() as u64, FILES);
        assert_eq!(fs::read_to_string(files.path(1)).unwrap(), "196\n197\n198\n");
        fs::write(files.path(0), "19").unwrap();
        files.append(b"200\n", || 0).unwrap();
        assert_eq!(fs::read_to_string(files.path(0)).unwrap(), "19\n200\n");
    }
}
