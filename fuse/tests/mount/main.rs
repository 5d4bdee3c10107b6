//! Tests the guarantees of `SEMANTICS.md` on a mount.
//!
//! `DFS_TEST_MOUNT` names the mount to test, and `DFS_TEST_MOUNT2` a second mount of the same cluster. A test fails if
//! a mount that it needs is missing. Tests of permissions must run as root, on mounts made by root. Each test works in
//! its own directory and removes it afterwards.

mod acls;
mod birth_time;
mod by_number;
mod coherence;
mod content;
mod delegated;
mod directories;
mod limits;
mod locks;
mod names;
mod old_kernels;
mod page_cache;
mod permissions;
mod ranges;
mod truncation;
mod two_mounts;
mod xattrs;

use std::ffi::OsStr;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};

use tempfile::TempDir;

const SEMANTICS: &str = include_str!("../../SEMANTICS.md");

/// The IDs of `nobody` and `nogroup`. Any user who owns no files would work.
const NOBODY: u32 = 65534;

/// The directory in an environment variable. Fails unless it is on a FUSE mount: a bare mount point would pass most tests.
fn mount_named_by(variable: &str) -> PathBuf {
    let Some(path) = std::env::var_os(variable).map(PathBuf::from) else {
        panic!("{variable} is not set: run `cargo xtask test`, or set it to a dfs mount");
    };
    let found =
        nix::sys::statfs::statfs(&path).unwrap_or_else(|error| panic!("{variable}={}: {error}", path.display()));
    let is_fuse = found.filesystem_type() == nix::sys::statfs::FUSE_SUPER_MAGIC;
    assert!(is_fuse, "{variable}={}: no dfs is mounted there", path.display());
    path
}

/// A fresh directory on the mount for a test that proves `quote`.
fn on_mount(quote: &str) -> Option<TempDir> {
    assert!(squeezed(SEMANTICS).contains(&squeezed(quote)), "SEMANTICS.md does not promise: {quote}");
    let mount = mount_named_by("DFS_TEST_MOUNT");
    Some(tempfile::Builder::new().prefix("semantics-").tempdir_in(mount).expect("a directory on DFS_TEST_MOUNT"))
}

/// Like `on_mount`, but also returns the directory's path on the second mount.
fn on_two_mounts(quote: &str) -> Option<(TempDir, PathBuf)> {
    let first = on_mount(quote)?;
    let mount = mount_named_by("DFS_TEST_MOUNT2");
    let device = |path: &Path| std::fs::metadata(path).unwrap().dev();
    assert_ne!(device(first.path()), device(&mount), "DFS_TEST_MOUNT and DFS_TEST_MOUNT2 name the same mount");
    let second = mount.join(first.path().file_name().expect("a name"));
    Some((first, second))
}

/// Like `on_mount`, for tests that act as other users.
fn on_mount_as_root(quote: &str) -> Option<TempDir> {
    let dir = on_mount(quote)?;
    if !rustix::process::geteuid().is_root() {
        dfs_rpc::skipped_tests::skip_test("it needs root");
        return None;
    }
    set_mode(dir.path(), 0o755);
    Some(dir)
}

/// Runs a shell script in `dir` as the user `nobody`, with the given supplementary groups.
fn as_nobody(dir: &Path, groups: &[u32], script: &str) -> Output {
    let groups: Vec<String> = groups.iter().map(u32::to_string).collect();
    let groups = if groups.is_empty() { "--clear-groups".to_owned() } else { format!("--groups={}", groups.join(",")) };
    Command::new("setpriv")
        .arg(format!("--reuid={NOBODY}"))
        .arg(format!("--regid={NOBODY}"))
        .arg(groups)
        .args(["sh", "-c", script])
        .current_dir(dir)
        .output()
        .expect("setpriv of util-linux")
}

/// Fails with the script's output if its exit status is not the expected one.
fn expect(output: &Output, success: bool) {
    assert_eq!(output.status.success(), success, "{output:?}");
}

fn set_mode(path: &Path, mode: u32) {
    use std::os::unix::fs::PermissionsExt;
    std::fs::set_permissions(path, std::fs::Permissions::from_mode(mode)).unwrap();
}

/// Fails unless `result` is the error `errno`.
fn expect_errno<T: std::fmt::Debug>(result: io::Result<T>, errno: rustix::io::Errno) {
    match result {
        Err(error) if error.raw_os_error() == Some(errno.raw_os_error()) => {}
        other => panic!("{errno:?} was expected, not {other:?}"),
    }
}

fn names_in(dir: &Path) -> Vec<std::ffi::OsString> {
    let mut names: Vec<_> = std::fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().file_name()).collect();
    names.sort();
    names
}

fn has_name(dir: &Path, name: impl AsRef<OsStr>) -> bool {
    names_in(dir).iter().any(|found| found == name.as_ref())
}

/// Bytes that look random and are the same for the same seed.
fn noise(seed: u64, len: usize) -> Vec<u8> {
    let mut bytes = vec![0; len];
    blake3::Hasher::new().update(&seed.to_le_bytes()).finalize_xof().fill(&mut bytes);
    bytes
}

fn squeezed(text: &str) -> String {
    text.split_whitespace().collect::<Vec<_>>().join(" ")
}
