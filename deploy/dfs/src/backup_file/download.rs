//! Serves a metadata backup to a joining namenode, which does not get the key.

use std::fs::File;
use std::io::{self, Read, Seek};
use std::path::{Path, PathBuf};

use dfs_cli::error::{Failure, Result};
use dfs_namenode::backup::Plain;
use parking_lot::Mutex;

use super::keyring::{Input, Keyring, open_file};

/// A backup that is decrypted while it is read, so that its secrets reach no disk of this machine.
pub struct Download {
    path: PathBuf,
    /// Stays open, because `dfs backup create --keep` may remove the path.
    file: File,
    keyring: Keyring,
    /// The unencrypted stream, and its offset.
    position: Mutex<(Plain<Input>, u64)>,
}

impl Download {
    /// Fails if the key is missing.
    pub fn open(path: &Path, keyring: &Keyring) -> Result<Download> {
        let file = open_file(path)?;
        let position = Mutex::new((from_start(&file, path, keyring)?, 0));
        Ok(Download { path: path.to_owned(), file, keyring: keyring.clone(), position })
    }

    /// Up to `len` bytes of the unencrypted form. An earlier offset than the last one decrypts from the start again.
    pub fn read_at(&self, offset: u64, len: usize) -> Result<Vec<u8>> {
        let failed = |error| Failure::io("cannot read the backup", &error);
        let (stream, at) = &mut *self.position.lock();
        // After an error, the next call starts again.
        let mut reached = std::mem::replace(at, u64::MAX);
        if offset < reached {
            (*stream, reached) = (from_start(&self.file, &self.path, &self.keyring)?, 0);
        }
        reached += io::copy(&mut stream.by_ref().take(offset - reached), &mut io::sink()).map_err(failed)?;
        let mut bytes = Vec::new();
        stream.by_ref().take(len as u64).read_to_end(&mut bytes).map_err(failed)?;
        *at = reached + bytes.len() as u64;
        Ok(bytes)
    }
}

fn from_start(mut file: &File, path: &Path, keyring: &Keyring) -> Result<Plain<Input>> {
    let copy = file.rewind().and_then(|()| file.try_clone()).map_err(|error| Failure::local(path, &error))?;
    keyring.decrypt(copy, path)
}
