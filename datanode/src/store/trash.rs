//! The deleted replicas that the volumes keep for `trash_delay_s`.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::{Mutex, MutexGuard};

use super::volume::Volume;
use super::watch::Watchdog;
use super::{Store, StoreError};

/// The `trash/` directory of one volume. It is listed during the scan or before the first purge, and then tracked in memory.
pub struct Trash {
    dir: PathBuf,
    /// The bytes of each file, by time of deletion and name.
    files: Mutex<BTreeMap<(u64, String), u64>>,
    bytes: AtomicU64,
    /// Whether the directory has been listed. Held during a listing and during a purge.
    listed: Mutex<bool>,
}

impl Trash {
    pub fn in_directory(dir: PathBuf) -> Trash {
        Trash { dir, files: Mutex::default(), bytes: AtomicU64::new(0), listed: Mutex::new(false) }
    }

    pub fn bytes(&self) -> u64 {
        self.bytes.load(Ordering::Relaxed)
    }

    pub fn files(&self) -> u64 {
        self.files.lock().len() as u64
    }

    pub fn put(&self, from: &Path, name: String, now_s: u64) -> io::Result<()> {
        let bytes = fs::metadata(from)?.blocks() * 512;
        fs::rename(from, self.dir.join(&name))?;
        self.note(now_s, name, bytes);
        Ok(())
    }

    /// Removes the oldest file if it was deleted at `before_s` or earlier, and returns the bytes freed.
    pub fn purge_oldest(&self, before_s: u64, watch: &Watchdog) -> io::Result<Option<u64>> {
        let _listed = self.list_once()?;
        let oldest = self.files.lock().keys().next().filter(|(at_s, _)| *at_s <= before_s).cloned();
        let Some(oldest) = oldest else { return Ok(None) };
        let _pending = watch.begin();
        let path = self.dir.join(&oldest.1);
        let file = File::options().write(true).open(&path);
        let removed = match fs::remove_file(&path) {
            // An administrator has restored or removed it.
            Err(error) if error.kind() == io::ErrorKind::NotFound => false,
            other => other.map(|()| true)?,
        };
        // Local clients may still have the file open, which would keep its space. It is truncated after the removal, so
        // that they see a removed file and not a damaged one.
        let _ = file.and_then(|file| file.set_len(0));
        let mut files = self.files.lock();
        let bytes = files.remove(&oldest).unwrap_or(0);
        self.bytes.fetch_sub(bytes, Ordering::Relaxed);
        Ok(Some(if removed { bytes } else { 0 }))
    }

    /// Until this has run, `bytes` leaves out the files from before the start.
    pub fn list_once(&self) -> io::Result<MutexGuard<'_, bool>> {
        let mut listed = self.listed.lock();
        if !*listed {
            self.list()?;
            *listed = true;
        }
        Ok(listed)
    }

    fn list(&self) -> io::Result<()> {
        for entry in fs::read_dir(&self.dir)? {
            let entry = entry?;
            let Ok(name) = entry.file_name().into_string() else { continue };
            if let Some(at_s) = name.split_once('-').and_then(|(time, _)| time.parse().ok()) {
                self.note(at_s, name, entry.metadata()?.blocks() * 512);
            }
        }
        Ok(())
    }

    fn note(&self, at_s: u64, name: String, bytes: u64) {
        let mut files = self.files.lock();
        self.bytes.fetch_add(bytes, Ordering::Relaxed);
        self.bytes.fetch_sub(files.insert((at_s, name), bytes).unwrap_or(0), Ordering::Relaxed);
    }
}

impl Store {
    pub fn trash_bytes(&self) -> u64 {
        self.working_volumes().map(|volume| volume.trash.bytes()).sum()
    }

    /// Purges the trash of every responsive volume, even if one fails. Returns the bytes freed.
    pub fn empty_trash(&self) -> Result<u64, StoreError> {
        let purge = |volume: Arc<Volume>| {
            *volume.trash.listed.lock() = false;
            volume.empty_trash(u64::MAX)
        };
        let purged: Vec<_> = self.responsive_volumes().map(purge).collect();
        purged
            .into_iter()
            .sum::<Result<u64, _>>()
            .map_err(|source| StoreError::Io { what: "emptying the trash", source })
    }

    /// The path of each working volume, paired with a directory on it from which the next start removes temporary
    /// files.
    pub fn scratch_directories(&self) -> Vec<(PathBuf, PathBuf)> {
        self.working_volumes().map(|volume| (volume.path().to_owned(), volume.incoming_dir())).collect()
    }
}
