//! Remembers the inputs with which each check has passed.

use std::collections::HashMap;
use std::fs;
use std::io::{ErrorKind, Write};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Mutex;

use anyhow::{Context, Result};
use blake3::{Hash, Hasher};

/// A file's inode, size and change time.
type Version = (u64, u64, i64, i64);

pub struct Records {
    /// Has a file for each check that passed when it last ran.
    dir: PathBuf,
    /// What else decides the results: the compiler, the kernel and the user.
    machine: String,
    /// Hundreds of checks share a few large executables.
    hashes: Mutex<HashMap<PathBuf, (Version, Hash)>>,
}

impl Records {
    pub fn open(dir: &Path, machine: String) -> Result<Records> {
        fs::create_dir_all(dir).with_context(|| dir.display().to_string())?;
        Ok(Records { dir: dir.to_owned(), machine, hashes: Mutex::default() })
    }

    /// Covers the command, and the name, mode and content of each input.
    pub fn key(&self, command: &Command, inputs: &[PathBuf]) -> Result<Hash> {
        let mut hasher = Hasher::new();
        writeln!(hasher, "{} {command:?}", self.machine)?;
        for input in inputs {
            // A file that cannot be read is for the check to report.
            writeln!(hasher, "{input:?} {:?}", self.content(input).ok())?;
        }
        Ok(hasher.finalize())
    }

    /// The mode and the hash of a file.
    fn content(&self, path: &Path) -> Result<(u32, Hash)> {
        let file = fs::File::open(path).with_context(|| path.display().to_string())?;
        let status = file.metadata()?;
        let version = (status.ino(), status.size(), status.ctime(), status.ctime_nsec());
        let mut hashes = self.hashes.lock().expect("hashing does not panic");
        let hash = match hashes.get(path) {
            Some((known, hash)) if *known == version => *hash,
            _ => Hasher::new().update_reader(file)?.finalize(),
        };
        hashes.insert(path.to_owned(), (version, hash));
        Ok((status.mode(), hash))
    }

    pub fn has_passed(&self, check: &str, key: Hash) -> bool {
        fs::read(self.dir.join(check)).is_ok_and(|recorded| recorded == key.as_bytes())
    }

    pub fn add(&self, check: &str, key: Hash) -> Result<()> {
        Ok(fs::write(self.dir.join(check), key.as_bytes())?)
    }

    pub fn remove(&self, check: &str) -> Result<()> {
        match fs::remove_file(self.dir.join(check)) {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
            result => Ok(result?),
        }
    }
}
