//! What two mounts see of each other when processes die.

mod races;

use std::fs::{self, File, OpenOptions};
use std::io::{BufRead, BufReader};
use std::os::fd::IntoRawFd;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::process::{Child, Command, Stdio};

use dfs_cluster::{Fault, fault};
use nix::fcntl::{FcntlArg, fcntl};
use rustix::fs::{FlockOperation, flock};
use rustix::io::Errno;

use crate::bed::{Bed, DEADLINE, SHORT_LEASE};
use crate::mounting::expect_errno;
use crate::promises::promised;

fn open(path: &Path) -> File {
    OpenOptions::new().read(true).write(true).create(true).truncate(false).open(path).unwrap()
}

/// Starts a program that holds the lock file of `dir` until it is killed. Its first output signals that it has the
/// lock.
fn holder(dir: &Path) -> Child {
    let script = "exec 9>>lock; flock 9; echo locked; exec sleep 1000";
    let mut child = Command::new("sh").args(["-c", script]).current_dir(dir).stdout(Stdio::piped()).spawn().unwrap();
    let mut line = String::new();
    BufReader::new(child.stdout.as_mut().unwrap()).read_line(&mut line).unwrap();
    assert_eq!(line, "locked\n");
    child
}

#[test]
fn a_waiting_lock_is_had_when_the_other_mount_is_killed_and_its_lease_has_ended() {
    let bed = Bed::start_with_default_mounts(3, 3, 2, &[SHORT_LEASE]);
    let (here, there) = (bed.cluster.mount(0).to_owned(), bed.cluster.mount(1).to_owned());
    let mut holds = holder(&there);
    // After the kill, these calls could wait for the dead mount's lease, and then find the lock free.
    let file = open(&here.join("lock"));
    assert_eq!(flock(&file, FlockOperation::NonBlockingLockExclusive), Err(rustix::io::Errno::WOULDBLOCK));
    let waits = std::thread::spawn(move || flock(&file, FlockOperation::LockExclusive).unwrap());
    bed.cluster.kill("m2").unwrap();
    waits.join().unwrap();
    holds.kill().unwrap();
    holds.wait().unwrap();
    bed.expect_healthy();
}

#[test]
fn what_a_killed_mount_has_synced_is_there_when_its_lease_has_ended_and_its_locks_are_free() {
    promised("What was synced is seen by every other mount that opens the file or asks for its attributes after that");
    promised("the call may wait until that mount's lease has expired and enough datanodes have reported");
    // Use default mounts, because no file gets a journal with `dirsync`.
    let bed = Bed::start_with_default_mounts(1, 3, 2, &[SHORT_LEASE]);
    let (file, there) = (open(&bed.mount().join("log")), bed.cluster.mount(1).join("log"));
    let mut expected = Vec::new();
    let mut append = |number: u8| {
        // Each record overlaps the end of the previous one.
        let (at, record) = (70 * usize::from(number), [number + 1; 100]);
        file.write_all_at(&record, at as u64).unwrap();
        file.sync_all().unwrap();
        expected.truncate(at);
        expected.extend_from_slice(&record);
    };
    (0..100).for_each(&mut append);
    assert_eq!(fs::metadata(&there).unwrap().len(), 70 * 99 + 100);
    (100..200).for_each(&mut append);
    // Repeat often enough for the mount to get the delegation for the locks.
    for _ in 0..20 {
        flock(&file, FlockOperation::LockExclusive).unwrap();
        flock(&file, FlockOperation::Unlock).unwrap();
    }
    flock(&file, FlockOperation::LockShared).unwrap();
    let other = open(&there);
    assert_eq!(flock(&other, FlockOperation::NonBlockingLockExclusive), Err(Errno::WOULDBLOCK));
    flock(&file, FlockOperation::LockExclusive).unwrap();
    bed.cluster.kill("m1").unwrap();
    flock(&other, FlockOperation::LockExclusive).unwrap();
    assert!(fs::read(&there).unwrap() == expected);
    bed.expect_healthy();
}

#[test]
fn locks_and_files_without_a_name_outlive_the_leader() {
    let bed = Bed::start_with_default_mounts(3, 3, 2, &[]);
    let (here, there) = (bed.cluster.mount(0), bed.cluster.mount(1));
    fs::write(here.join("file"), b"before").unwrap();
    let file = open(&here.join("file"));
    let (lock, other) = (open(&here.join("lock")), open(&there.join("lock")));
    flock(&lock, FlockOperation::LockExclusive).unwrap();

    let leader = bed.cluster.leader(DEADLINE).unwrap();
    bed.cluster.kill(&leader).unwrap();
    // The file is removed before the new leader has learned which files are open.
    fs::remove_file(there.join("file")).unwrap();
    assert_eq!(flock(&other, FlockOperation::NonBlockingLockExclusive), Err(rustix::io::Errno::WOULDBLOCK));
    bed.cluster.start(&leader).unwrap();

    // This takes long enough for all mounts to report their open files, and for unused files to be deleted.
    let next = bed.cluster.leader(DEADLINE).unwrap();
    bed.cluster.wait_caught_up(DEADLINE).unwrap();
    bed.cluster.kill(&next).unwrap();
    let mut bytes = [0; 6];
    file.read_exact_at(&mut bytes, 0).unwrap();
    assert_eq!(&bytes, b"before");
    file.write_all_at(b"after!", 0).unwrap();
    file.sync_all().unwrap();
    assert_eq!(flock(&other, FlockOperation::NonBlockingLockExclusive), Err(rustix::io::Errno::WOULDBLOCK));
    drop(lock);
    flock(&other, FlockOperation::LockExclusive).unwrap();
    bed.cluster.start(&next).unwrap();
    bed.cluster.wait_caught_up(DEADLINE).unwrap();
    bed.expect_healthy();
}

/// Takes an open file description lock on the whole file. With `wait`, it blocks until the lock is free.
fn lock_open_file(file: &File, kind: i32, wait: bool) -> nix::Result<()> {
    let all = libc::flock { l_type: kind as i16, l_whence: libc::SEEK_SET as i16, l_start: 0, l_len: 0, l_pid: 0 };
    let request = if wait { FcntlArg::F_OFD_SETLKW(&all) } else { FcntlArg::F_OFD_SETLK(&all) };
    fcntl(file, request).map(|_| ())
}

#[test]
fn a_mount_reports_the_locks_that_another_mount_has_taken_and_keeps_the_others() {
    promised(
        "Reads, `fsync` and `close` through a descriptor whose lock was lost fail with `EIO`, and locking and unlocking \
         with `ENOLCK`, until the lock is given up or the descriptor closed.",
    );
    promised("Every descriptor on the mount that is open for writing fails with `EIO` until it is closed");
    let bed = Bed::start_with_mounts(1, 3, 2, &[SHORT_LEASE]);
    let (here, there) = (bed.cluster.mount(0), bed.cluster.mount(1));
    let names = ["whole", "kept", "range", "unlocked"];
    names.into_iter().for_each(|name| fs::write(here.join(name), b"before").unwrap());
    let [whole, kept] = ["whole", "kept"].map(|name| File::open(here.join(name)).unwrap());
    let [range, unlocked] = ["range", "unlocked"].map(|name| open(&here.join(name)));
    [&whole, &kept].into_iter().for_each(|file| flock(file, FlockOperation::LockExclusive).unwrap());
    lock_open_file(&range, libc::F_WRLCK, false).unwrap();
    let [whole_there, kept_there, range_there, _] = names.map(|name| open(&there.join(name)));

    let still = fault::process::pause(&bed.cluster, "m1").unwrap();
    // This waits for the end of the lease.
    flock(&whole_there, FlockOperation::LockExclusive).unwrap();
    lock_open_file(&range_there, libc::F_WRLCK, true).unwrap();
    whole_there.write_all_at(b"theirs", 0).unwrap();
    still.undo().unwrap();

    let mut bytes = [0; 6];
    for file in [&whole, &range, &unlocked] {
        expect_errno(file.sync_all(), Errno::IO);
        expect_errno(file.read_exact_at(&mut bytes, 0), Errno::IO);
    }
    expect_errno(unlocked.write_all_at(b"ours", 0), Errno::IO);
    expect_errno(fs::write(here.join("new"), b"new"), Errno::IO);
    kept.read_exact_at(&mut bytes, 0).unwrap();
    assert_eq!(flock(&kept_there, FlockOperation::NonBlockingLockExclusive), Err(Errno::WOULDBLOCK));
    assert_eq!(flock(&whole, FlockOperation::NonBlockingLockExclusive), Err(Errno::NOLCK));
    assert_eq!(nix::unistd::close(range.into_raw_fd()), Err(nix::errno::Errno::EIO));
    assert_eq!(flock(&whole, FlockOperation::Unlock), Err(Errno::NOLCK));
    // The unlock has cleared the lost lock.
    assert_eq!(flock(&whole, FlockOperation::NonBlockingLockExclusive), Err(Errno::WOULDBLOCK));

    drop((whole_there, range_there, kept));
    flock(&kept_there, FlockOperation::LockExclusive).unwrap();
    flock(&whole, FlockOperation::LockExclusive).unwrap();
    lock_open_file(&open(&here.join("range")), libc::F_WRLCK, true).unwrap();
    whole.read_exact_at(&mut bytes, 0).unwrap();
    assert_eq!(&bytes, b"theirs");
    fs::write(here.join("new"), b"new").unwrap();
}

/// The mount is suspended, so it learns nothing until it resumes, and then learns of all losses at once.
#[test]
fn a_mount_that_stood_still_beyond_its_lease_says_what_it_has_lost() {
    promised(
        "Through each descriptor of a file that has lost bytes the next `write`, `fsync` or `close` fails with `EIO`;",
    );
    promised(
        "A write that fails after the system call has returned is reported to every descriptor that had the \
         file open at that time.",
    );
    promised(
        "`fsync` fails once, even if another call has already reported the error. Until then every `close` \
         fails, including `close` of a duplicated descriptor.",
    );
    promised("All other descriptors go on, and so does whatever is opened from then on.");
    promised(
        "A mount that was cut off for longer than its lease loses such files: its descriptors then fail with `ESTALE`.",
    );
    let bed = Bed::start_with_mounts(3, 3, 2, &[SHORT_LEASE]);
    let (here, there) = (bed.cluster.mount(0), bed.cluster.mount(1));
    let before = |name: &str| {
        fs::write(here.join(name), b"before").unwrap();
        open(&here.join(name))
    };
    let clean = before("clean");
    let [written, synced, closed] = ["written", "synced", "closed"].map(before);
    let [not_written, late] = ["synced", "closed"].map(|name| open(&here.join(name)));
    let nameless = before("nameless");
    fs::remove_file(there.join("nameless")).unwrap();

    // Without datanodes, the data stays in the mount's memory.
    let datanodes: Vec<Fault> =
        bed.cluster.datanodes().iter().map(|node| fault::process::pause(&bed.cluster, node).unwrap()).collect();
    for file in [&written, &synced, &closed] {
        file.write_all_at(b"behind", 6).unwrap();
    }
    let still = fault::process::pause(&bed.cluster, "m1").unwrap();
    datanodes.into_iter().for_each(|fault| fault.undo().unwrap());
    // This waits for the end of the lease.
    for name in ["written", "synced", "closed"] {
        fs::write(there.join(name), b"before").unwrap();
    }
    still.undo().unwrap();

    let mut bytes = [0; 6];
    // A write may arrive before the mount knows of the loss, and is then lost too.
    if let Err(error) = written.write_all_at(b"again", 20) {
        expect_errno(Err::<(), _>(error), Errno::IO);
    }
    let copy = written.try_clone().unwrap();
    expect_errno(written.sync_all(), Errno::IO);
    assert_eq!(nix::unistd::close(copy.into_raw_fd()), Ok(()));
    let copy = synced.try_clone().unwrap();
    assert_eq!(nix::unistd::close(copy.into_raw_fd()), Err(nix::errno::Errno::EIO));
    expect_errno(synced.sync_all(), Errno::IO);
    assert_eq!(nix::unistd::close(closed.into_raw_fd()), Err(nix::errno::Errno::EIO));
    // A descriptor that did not write gets the error too.
    expect_errno(not_written.sync_all(), Errno::IO);
    not_written.sync_all().unwrap();
    assert_eq!(nix::unistd::close(late.into_raw_fd()), Err(nix::errno::Errno::EIO));
    open(&here.join("closed")).sync_all().unwrap();
    expect_errno(nameless.read_exact_at(&mut bytes, 0), rustix::io::Errno::STALE);
    for file in [written, synced] {
        file.sync_all().unwrap();
        file.write_all_at(b"after!", 6).unwrap();
        assert_eq!(nix::unistd::close(file.into_raw_fd()), Ok(()));
    }
    clean.read_exact_at(&mut bytes, 0).unwrap();
    assert_eq!(&bytes, b"before");
    clean.write_all_at(b"after!", 6).unwrap();
    clean.sync_all().unwrap();
    for (name, content) in
        [("written", "beforeafter!"), ("synced", "beforeafter!"), ("closed", "before"), ("clean", "beforeafter!")]
    {
        assert_eq!(fs::read_to_string(there.join(name)).unwrap(), content, "{name}");
    }

    fs::write(here.join("new"), b"new").unwrap();
    assert_eq!(fs::read(there.join("new")).unwrap(), b"new");
    bed.expect_healthy();
}
