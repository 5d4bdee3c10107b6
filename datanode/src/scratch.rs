//! Temporary directories for tests.

use std::path::Path;

use tempfile::TempDir;

/// A temporary directory, in memory if possible. The tests sync very often, and none needs a real disk.
pub fn folder() -> TempDir {
    let memory = Path::new("/dev/shm");
    let made = if memory.is_dir() { tempfile::tempdir_in(memory) } else { tempfile::tempdir() };
    made.expect("a folder for the test")
}
