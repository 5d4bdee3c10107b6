//! Keeps the bytes of writes until the client takes them.
//!
//! The kernel sends one write for each thread that is in the call, and the mount must keep reading requests, because a
//! waiting write can depend on a later one. Beyond a limit, the bytes therefore wait on the local disk.

use std::fs::{DirBuilder, File};
use std::io;
use std::os::unix::fs::{DirBuilderExt, FileExt};
use std::path::PathBuf;
use std::sync::Arc;

use bytes::Bytes;
use dfs_metrics::Sample;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use super::errno::Errno;

const WAITING_BYTES_MAX: u64 = 384 << 20;

/// Waiting writes use at most one part in this many of the process's memory.
const MEMORY_SHARE: u64 = 8;

/// The writes that are back from the disk at one time. Each has at most 1 MiB.
const LOADED_MAX: usize = 16;

pub struct Payloads {
    max_bytes: usize,
    /// One permit for each byte.
    waiting: Arc<Semaphore>,
    loaded: Arc<Semaphore>,
    directory: Option<PathBuf>,
}

/// The bytes of one write.
pub enum Payload {
    InMemory(Bytes, OwnedSemaphorePermit),
    /// In a file without a name, with their number.
    OnDisk(File, usize),
}

impl Payloads {
    pub fn new(memory_bytes: u64, directory: Option<PathBuf>) -> Payloads {
        let max_bytes = WAITING_BYTES_MAX.min(memory_bytes / MEMORY_SHARE) as usize;
        let [waiting, loaded] = [max_bytes, LOADED_MAX].map(Semaphore::new).map(Arc::new);
        Payloads { max_bytes, waiting, loaded, directory }
    }

    /// Copies the bytes of a write. Fails with ENOMEM if they fit neither in memory nor on the disk.
    pub fn take(&self, data: &[u8]) -> Result<Payload, Errno> {
        if let Ok(room) = self.waiting.clone().try_acquire_many_owned(data.len() as u32) {
            return Ok(Payload::InMemory(Bytes::copy_from_slice(data), room));
        }
        self.put_aside(data).map(|file| Payload::OnDisk(file, data.len())).map_err(|error| {
            tracing::warn!(%error, "refused a write, because too many are waiting and the recovery directory does not take it");
            Errno::NO_MEMORY
        })
    }

    fn put_aside(&self, data: &[u8]) -> io::Result<File> {
        let directory = self.directory.as_ref().ok_or(io::ErrorKind::NotFound)?;
        DirBuilder::new().recursive(true).mode(0o700).create(directory)?;
        let file = tempfile::tempfile_in(directory)?;
        file.write_all_at(data, 0).map(|()| file)
    }

    /// Returns the bytes, and a permit to keep until the client has them. The caller must have its token already: a write
    /// that waits for a token with such a permit could hold up the release of another.
    pub async fn load(&self, payload: Payload) -> Result<(Bytes, OwnedSemaphorePermit), Errno> {
        match payload {
            Payload::InMemory(bytes, room) => Ok((bytes, room)),
            on_disk => {
                let room = self.loaded.clone().acquire_owned().await.expect("the semaphore is never closed");
                Ok((on_disk.peek()?, room))
            }
        }
    }

    pub fn sample(&self, sample: &Sample) {
        let waiting = (self.max_bytes - self.waiting.available_permits()) as u64;
        sample.level("dfs_mount_blocked_write_bytes", "Written bytes that wait in memory for buffer space.", waiting);
    }
}

impl Payload {
    pub fn size(&self) -> usize {
        match self {
            Payload::InMemory(bytes, _) => bytes.len(),
            Payload::OnDisk(_, len) => *len,
        }
    }

    /// The result counts against no limit, so the caller must drop it before it waits.
    pub fn peek(&self) -> Result<Bytes, Errno> {
        match self {
            Payload::InMemory(bytes, _) => Ok(bytes.clone()),
            Payload::OnDisk(file, len) => {
                let mut bytes = vec![0; *len];
                file.read_exact_at(&mut bytes, 0).map(|()| bytes.into()).map_err(|error| {
                    tracing::warn!(%error, "cannot read a waiting write back from the recovery directory");
                    Errno::IO
                })
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    #[tokio::test]
    async fn writes_beyond_the_limit_wait_on_the_disk_and_return_a_few_at_a_time() {
        let directory = tempfile::tempdir().unwrap();
        let payloads = Payloads::new(10 * MEMORY_SHARE, Some(directory.path().join("new")));
        let first = payloads.take(b"0123456789").unwrap();
        assert!(matches!(first, Payload::InMemory(..)));
        let mut loaded = Vec::new();
        for number in 0..LOADED_MAX as u8 {
            loaded.push(payloads.load(payloads.take(&[number; 3]).unwrap()).await.unwrap());
            assert_eq!(loaded[usize::from(number)].0, [number; 3][..]);
        }
        assert!(payloads.load(payloads.take(b"x").unwrap()).now_or_never().is_none());
        assert_eq!(std::fs::read_dir(directory.path().join("new")).unwrap().count(), 0);
        drop(first);
        assert!(matches!(payloads.take(b"x"), Ok(Payload::InMemory(..))));
    }

    #[test]
    fn a_write_that_fits_nowhere_is_refused() {
        assert_eq!(Payloads::new(0, Some("/dev/null/recovery".into())).take(b"x").err(), Some(Errno::NO_MEMORY));
    }
}
