//! Temporary directories and file systems for tests.

use std::path::{Path, PathBuf};
use std::process::Command;

use tempfile::{NamedTempFile, TempDir};

/// A temporary directory, in memory if possible. The tests sync very often, and none needs a real disk.
pub fn folder() -> TempDir {
    let memory = Path::new("/dev/shm");
    let made = if memory.is_dir() { tempfile::tempdir_in(memory) } else { tempfile::tempdir() };
    made.expect("a folder for the test")
}

/// A file system that a test has mounted for itself. Dropping it thaws and unmounts it.
pub struct Disk {
    path: PathBuf,
    _image: Option<NamedTempFile>,
}

impl Disk {
    /// Mounts a tmpfs on a new directory. If that fails, it records the test as skipped.
    pub fn in_memory(path: &Path, options: &str) -> Option<Disk> {
        std::fs::create_dir(path).unwrap();
        let is_mounted = prepare(Command::new("mount").args(["-t", "tmpfs", "-o", options, "disk"]).arg(path));
        is_mounted.then(|| Disk { path: path.to_owned(), _image: None })
    }

    /// As `in_memory`, for a sparse image with a file system of this kind.
    pub fn formatted(path: &Path, kind: &str, bytes: u64) -> Option<Disk> {
        std::fs::create_dir(path).unwrap();
        let image = NamedTempFile::new().unwrap();
        image.as_file().set_len(bytes).unwrap();
        let is_mounted = prepare(Command::new(format!("mkfs.{kind}")).arg("-q").arg(image.path()))
            && prepare(Command::new("mount").args(["-o", "loop"]).arg(image.path()).arg(path));
        is_mounted.then(|| Disk { path: path.to_owned(), _image: Some(image) })
    }

    /// Makes every change of the file system wait until `thaw`.
    pub fn freeze(&self) {
        assert!(Command::new("fsfreeze").arg("--freeze").arg(&self.path).status().unwrap().success());
    }

    /// Does nothing unless the file system is frozen.
    pub fn thaw(&self) {
        let _ = Command::new("fsfreeze").arg("--unfreeze").arg(&self.path).output();
    }
}

impl Drop for Disk {
    fn drop(&mut self) {
        self.thaw();
        let _ = rustix::mount::unmount(&self.path, rustix::mount::UnmountFlags::DETACH);
    }
}

/// Runs a command that the test needs. If it fails, this records the test as skipped and returns `false`.
fn prepare(command: &mut Command) -> bool {
    let has_worked = command.output().is_ok_and(|output| output.status.success());
    if !has_worked {
        dfs_rpc::skipped_tests::skip_test(&format!(
            "{command:?} has failed; it needs root and support for the file system"
        ));
    }
    has_worked
}
