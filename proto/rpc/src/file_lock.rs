//! An exclusive lock on a local file.
//!
//! Dropping the lock releases it at once, even if copies of the descriptor are still open.

use std::fs::{File, TryLockError};

/// Ends when it is dropped. Closing the file is not enough: a child process that another thread is starting shares the
/// descriptor, and with it the lock, until it executes its program.
#[derive(Debug)]
pub struct FileLock(File);

impl FileLock {
    pub fn try_new(file: File) -> Result<FileLock, TryLockError> {
        file.try_lock().map(|()| FileLock(file))
    }
}

impl Drop for FileLock {
    fn drop(&mut self) {
        // If this fails, closing the last descriptor ends the lock.
        let _ = self.0.unlock();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_lock_ends_although_a_copy_of_the_descriptor_is_open() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let lock = FileLock::try_new(file.as_file().try_clone().unwrap()).unwrap();
        assert!(FileLock::try_new(file.reopen().unwrap()).is_err());
        drop(lock);
        assert!(FileLock::try_new(file.reopen().unwrap()).is_ok());
    }
}
