//! Inodes that are reached without a name: removed directories and file handles.

use std::fs::{self, File};
use std::os::unix::fs::MetadataExt;
use std::process::Command;

use rustix::fs::{AtFlags, Dir, Mode, OFlags, linkat, mkdirat, openat, renameat, statat, unlinkat};
use rustix::io::Errno;

use crate::{expect, on_mount, on_two_mounts};

const SEEN: &str = "A namespace operation that has returned is seen by every other mount at its next look-up.";

#[test]
fn a_directory_removed_by_another_mount_has_no_names_and_takes_none() {
    let Some((dir, other)) = on_two_mounts(SEEN) else { return };
    fs::create_dir(dir.path().join("gone")).unwrap();
    fs::write(dir.path().join("gone/file"), b"").unwrap();
    fs::write(dir.path().join("stays"), b"").unwrap();
    let (above, gone) = (File::open(&other).unwrap(), File::open(other.join("gone")).unwrap());
    fs::remove_dir_all(dir.path().join("gone")).unwrap();

    assert_eq!(statat(&gone, "file", AtFlags::empty()).err(), Some(Errno::NOENT));
    assert_eq!(unlinkat(&gone, "file", AtFlags::empty()), Err(Errno::NOENT));
    assert_eq!(openat(&gone, "new", OFlags::CREATE | OFlags::WRONLY, Mode::RUSR).err(), Some(Errno::NOENT));
    assert_eq!(mkdirat(&gone, "new", Mode::RWXU), Err(Errno::NOENT));
    assert_eq!(linkat(&above, "stays", &gone, "new", AtFlags::empty()), Err(Errno::NOENT));
    assert_eq!(renameat(&above, "stays", &gone, "new"), Err(Errno::NOENT));
    assert_eq!(gone.metadata().unwrap().nlink(), 0);
    assert_eq!(Dir::read_from(&gone).unwrap().count(), 0);
}

#[test]
fn an_open_directory_that_a_rename_replaced_has_no_links() {
    let Some(dir) = on_mount("A rename replaces its target in one step") else { return };
    let (old, new) = (dir.path().join("old"), dir.path().join("new"));
    [&old, &new].into_iter().for_each(|path| fs::create_dir(path).unwrap());
    let replaced = File::open(&old).unwrap();
    let inode = replaced.metadata().unwrap().ino();
    fs::rename(&new, &old).unwrap();
    let stat = replaced.metadata().unwrap();
    assert_eq!((stat.ino(), stat.nlink(), stat.is_dir()), (inode, 0, true));
}

/// In Python, because no crate of the workspace wraps these two calls safely.
const OPEN_BY_HANDLE: &str = r#"
import ctypes, errno, os, struct, sys
libc = ctypes.CDLL(None, use_errno=True)
here, there = sys.argv[1:]
def handle(name):
    found = ctypes.create_string_buffer(struct.pack("Ii", 128, 0), 136)
    assert libc.name_to_handle_at(-100, f"{here}/{name}".encode(), found, ctypes.byref(ctypes.c_int()), 0) == 0
    return found
file, directory, removed = map(handle, ["a/b/file", "a/b", "removed"])
os.unlink(f"{here}/removed")
mount = os.open(there, os.O_RDONLY)
assert os.read(libc.open_by_handle_at(mount, file, os.O_RDONLY), 99) == b"bytes"
opened = libc.open_by_handle_at(mount, directory, os.O_RDONLY)
assert os.listdir(opened) == ["file"]
assert os.readlink(f"/proc/self/fd/{opened}") == os.path.realpath(there) + "/" + os.path.basename(here) + "/a/b"
assert libc.open_by_handle_at(mount, removed, os.O_RDONLY) == -1 and ctypes.get_errno() == errno.ESTALE
"#;

/// The second mount's kernel has never seen these inodes, as after a cache drop.
#[test]
fn file_handles_open_inodes_that_the_kernel_has_not_cached() {
    let Some((dir, other)) = on_two_mounts(SEEN) else { return };
    if !rustix::process::geteuid().is_root() {
        return dfs_rpc::skipped_tests::skip_test("it needs root");
    }
    fs::create_dir_all(dir.path().join("a/b")).unwrap();
    fs::write(dir.path().join("a/b/file"), b"bytes").unwrap();
    fs::write(dir.path().join("removed"), b"").unwrap();
    File::open(dir.path()).unwrap().sync_all().unwrap();
    let mut python = Command::new("python3");
    python.args(["-c", OPEN_BY_HANDLE]).arg(dir.path()).arg(other.parent().unwrap());
    expect(&python.output().unwrap(), true);
}
