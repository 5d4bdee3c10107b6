//! `flock` and `fcntl` locks, on one mount and across two.

use std::fs::{File, OpenOptions};
use std::io::{BufRead, BufReader};
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use nix::errno::Errno;
use nix::fcntl::{FcntlArg, fcntl};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use rustix::fs::{FlockOperation, flock, sendfile};

use crate::{on_mount, on_two_mounts};

const ACROSS: &str = "`flock` and `fcntl` locks, of processes and of open file descriptions, exclude each other across \
    all mounts.";
const KILLED: &str = "When a program has been killed, its locks are gone as soon as its descriptors are";
const ENDS: &str = "A process that closes any descriptor of a file loses its `fcntl` locks of that file; locks of an \
    open file end when its last descriptor is closed.";
const CAN_BE_KILLED: &str = "A process that waits can be killed at once, and a signal with a handler interrupts it";

/// Longer than any step takes on a machine that is busy with other tests.
const DEADLINE: Duration = Duration::from_secs(60);

fn open(dir: &Path) -> File {
    OpenOptions::new().read(true).write(true).create(true).truncate(false).open(dir.join("lock")).unwrap()
}

/// A lock of `len` bytes (0: to the end) from `start`.
fn range(kind: i32, start: i64, len: i64) -> libc::flock {
    libc::flock { l_type: kind as i16, l_whence: libc::SEEK_SET as i16, l_start: start, l_len: len, l_pid: 0 }
}

/// Takes an open file description lock, so that threads of one process exclude each other as processes do.
fn lock_open_file(file: &File, kind: i32, start: i64, len: i64) -> Result<(), Errno> {
    fcntl(file, FcntlArg::F_OFD_SETLK(&range(kind, start, len))).map(|_| ())
}

fn lock_process(file: &File, kind: i32, start: i64, len: i64) -> Result<(), Errno> {
    fcntl(file, FcntlArg::F_SETLK(&range(kind, start, len))).map(|_| ())
}

fn try_flock(file: &File) -> bool {
    match flock(file, FlockOperation::NonBlockingLockExclusive) {
        Ok(()) => true,
        Err(rustix::io::Errno::WOULDBLOCK) => false,
        Err(error) => panic!("{error}"),
    }
}

fn until(what: &str, mut attempt: impl FnMut() -> bool) {
    let end = Instant::now() + DEADLINE;
    while !attempt() {
        assert!(Instant::now() < end, "{what}: not within {DEADLINE:?}");
        std::thread::sleep(Duration::from_millis(10));
    }
}

/// A program that holds the lock file of `dir` until it is killed.
fn holder(dir: &Path) -> Child {
    let script = "exec 9>>lock; flock 9; echo locked; exec sleep 1000";
    let mut child = Command::new("sh").args(["-c", script]).current_dir(dir).stdout(Stdio::piped()).spawn().unwrap();
    let mut line = String::new();
    BufReader::new(child.stdout.as_mut().unwrap()).read_line(&mut line).unwrap();
    assert_eq!(line, "locked\n");
    child
}

/// Starts a program that waits for the lock file of `dir` and exits once it has the lock.
fn waiter(dir: &Path) -> Child {
    let child = Command::new("flock").args(["lock", "true"]).current_dir(dir).spawn().unwrap();
    let call = format!("/proc/{}/syscall", child.id());
    let in_flock = format!("{} ", libc::SYS_flock);
    until("the program waits", || std::fs::read_to_string(&call).is_ok_and(|call| call.starts_with(&in_flock)));
    child
}

#[test]
fn whole_file_locks_reach_the_other_mount() {
    let Some((dir, other)) = on_two_mounts(ACROSS) else { return };
    let (here, there) = (open(dir.path()), open(&other));
    flock(&here, FlockOperation::LockShared).unwrap();
    flock(&there, FlockOperation::NonBlockingLockShared).unwrap();
    assert!(!try_flock(&there));
    flock(&here, FlockOperation::Unlock).unwrap();
    assert!(try_flock(&there));
    assert!(!try_flock(&here));
    // A second open file on the same mount is also a separate lock owner.
    assert!(!try_flock(&open(&other)));
    flock(&there, FlockOperation::LockShared).unwrap();
    flock(&here, FlockOperation::NonBlockingLockShared).unwrap();
}

#[test]
fn ranges_reach_the_other_mount_and_are_cut_and_joined() {
    let Some((dir, other)) = on_two_mounts(ACROSS) else { return };
    let (here, there) = (open(dir.path()), open(&other));
    lock_open_file(&here, libc::F_WRLCK, 0, 100).unwrap();
    lock_open_file(&here, libc::F_UNLCK, 40, 20).unwrap();
    lock_open_file(&there, libc::F_WRLCK, 40, 20).unwrap();
    for start in [0, 39, 60, 99] {
        assert_eq!(lock_open_file(&there, libc::F_RDLCK, start, 1), Err(Errno::EAGAIN));
    }
    lock_open_file(&there, libc::F_WRLCK, 100, 0).unwrap();
    assert_eq!(lock_open_file(&here, libc::F_WRLCK, 1 << 40, 1), Err(Errno::EAGAIN));

    let mut found = range(libc::F_WRLCK, 0, 0);
    fcntl(&there, FcntlArg::F_OFD_GETLK(&mut found)).unwrap();
    assert_eq!((i32::from(found.l_type), found.l_start, found.l_len), (libc::F_WRLCK, 0, 40));
    let mut free = range(libc::F_WRLCK, 40, 20);
    fcntl(&there, FcntlArg::F_OFD_GETLK(&mut free)).unwrap();
    assert_eq!(i32::from(free.l_type), libc::F_UNLCK);
}

#[test]
fn the_two_kinds_of_locks_do_not_see_each_other() {
    let Some((dir, other)) = on_two_mounts("As on a local file system, `flock` and `fcntl` do not see each other.")
    else {
        return;
    };
    let (here, there) = (open(dir.path()), open(&other));
    assert!(try_flock(&here));
    lock_open_file(&there, libc::F_WRLCK, 0, 0).unwrap();
    assert!(!try_flock(&there));
    assert_eq!(lock_open_file(&here, libc::F_WRLCK, 0, 0), Err(Errno::EAGAIN));
    flock(&here, FlockOperation::Unlock).unwrap();
    assert_eq!(lock_open_file(&here, libc::F_WRLCK, 0, 0), Err(Errno::EAGAIN));
}

#[test]
fn a_processes_locks_go_with_any_descriptor_and_an_open_files_with_the_last() {
    let Some((dir, other)) = on_two_mounts(ENDS) else { return };
    let (here, there) = (open(dir.path()), open(&other));
    lock_process(&here, libc::F_WRLCK, 0, 10).unwrap();
    assert_eq!(lock_open_file(&there, libc::F_WRLCK, 5, 1), Err(Errno::EAGAIN));
    drop(open(dir.path()));
    lock_open_file(&there, libc::F_WRLCK, 5, 1).unwrap();

    assert!(try_flock(&there));
    let second = there.try_clone().unwrap();
    drop(open(&other));
    drop(there);
    assert!(!try_flock(&here));
    assert_eq!(lock_open_file(&here, libc::F_WRLCK, 5, 1), Err(Errno::EAGAIN));
    drop(second);
    until("the last descriptor takes the locks along", || try_flock(&here));
    until("of both kinds", || lock_open_file(&here, libc::F_WRLCK, 5, 1).is_ok());
}

#[test]
fn a_lock_can_be_taken_on_one_mount_as_soon_as_its_holder_has_closed_it() {
    let Some(dir) = on_mount("and a request for a lock on the same mount waits for that.") else { return };
    // Use a separate process, because the children of other tests would inherit the descriptor and its lock.
    let rounds = "import fcntl\nfor _ in range(50):\n with open('lock', 'a') as f: fcntl.flock(f, fcntl.LOCK_EX | fcntl.LOCK_NB)";
    crate::expect(&Command::new("python3").args(["-c", rounds]).current_dir(dir.path()).output().unwrap(), true);
}

#[test]
fn a_waiting_program_gets_the_lock_of_one_that_was_killed_on_the_other_mount() {
    let Some((dir, other)) = on_two_mounts(KILLED) else { return };
    let mut holds = holder(&other);
    let mut waits = waiter(dir.path());
    assert!(waits.try_wait().unwrap().is_none());
    holds.kill().unwrap();
    holds.wait().unwrap();
    assert!(waits.wait().unwrap().success());
}

#[test]
fn a_program_that_waits_for_a_lock_can_be_killed_and_interrupted() {
    let Some(dir) = on_mount(CAN_BE_KILLED) else { return };
    let held = open(dir.path());
    assert!(try_flock(&held));
    let mut waits = waiter(dir.path());
    waits.kill().unwrap();
    until("the killed program is gone", || waits.try_wait().unwrap().is_some());

    let mut waits =
        Command::new("timeout").args(["1", "flock", "lock", "true"]).current_dir(dir.path()).spawn().unwrap();
    assert_eq!(waits.wait().unwrap().code(), Some(124));
    flock(&held, FlockOperation::Unlock).unwrap();
    assert!(try_flock(&open(dir.path())));
}

/// Creates a file that has never been locked, and opens it on both mounts.
fn fresh(dir: &Path, other: &Path, name: &str) -> (File, File) {
    std::fs::create_dir(other.join(name)).unwrap();
    (open(&dir.join(name)), open(&other.join(name)))
}

fn read(file: &File) -> [u8; 5] {
    let mut bytes = [0; 5];
    file.read_exact_at(&mut bytes, 0).unwrap();
    bytes
}

#[test]
fn what_was_written_under_an_exclusive_lock_is_there_when_that_has_become_a_shared_one() {
    let quote = "If the holder of an exclusive lock downgrades it, other processes that then get a shared lock read \
        everything that was written under the exclusive lock.";
    let Some((dir, other)) = on_two_mounts(quote) else { return };
    let (here, there) = fresh(dir.path(), &other, "whole");
    flock(&here, FlockOperation::LockExclusive).unwrap();
    here.write_all_at(b"bytes", 0).unwrap();
    flock(&here, FlockOperation::LockShared).unwrap();
    flock(&there, FlockOperation::NonBlockingLockShared).unwrap();
    assert_eq!(&read(&there), b"bytes");

    let (here, there) = fresh(dir.path(), &other, "range");
    lock_open_file(&here, libc::F_WRLCK, 0, 0).unwrap();
    here.write_all_at(b"bytes", 0).unwrap();
    lock_open_file(&here, libc::F_RDLCK, 0, 0).unwrap();
    lock_open_file(&there, libc::F_RDLCK, 0, 0).unwrap();
    assert_eq!(&read(&there), b"bytes");
}

#[test]
fn what_was_written_beside_the_descriptor_that_has_the_lock_is_there_for_the_next_holder() {
    let quote = "It does not matter through which descriptor of a mount it was written.";
    let Some((dir, other)) = on_two_mounts(quote) else { return };
    for how in ["unlocked", "closed"] {
        let (here, there) = fresh(dir.path(), &other, how);
        let locked = File::open(dir.path().join(how).join("lock")).unwrap();
        flock(&locked, FlockOperation::LockExclusive).unwrap();
        here.write_all_at(b"bytes", 0).unwrap();
        match how {
            "unlocked" => flock(&locked, FlockOperation::Unlock).unwrap(),
            _ => drop(locked),
        }
        until("the other mount gets the lock", || try_flock(&there));
        assert_eq!(&read(&there), b"bytes");
    }

    let (here, there) = fresh(dir.path(), &other, "of a process");
    let locked = File::open(dir.path().join("of a process/lock")).unwrap();
    lock_process(&locked, libc::F_RDLCK, 0, 0).unwrap();
    here.write_all_at(b"bytes", 0).unwrap();
    drop(locked);
    lock_open_file(&there, libc::F_WRLCK, 0, 0).unwrap();
    assert_eq!(&read(&there), b"bytes");
}

/// Each mount increments a number through a descriptor that stays open.
#[test]
fn a_number_that_two_mounts_count_up_under_a_lock_loses_nothing() {
    let Some((dir, other)) = on_two_mounts(
        "A process that gets a lock reads everything that was written to the file before the previous holder released it.",
    ) else {
        return;
    };
    const ROUNDS: u64 = 40;
    open(dir.path()).write_all_at(&0u64.to_le_bytes(), 0).unwrap();
    let count = |dir: &Path, by_range: bool| {
        let file = open(dir);
        for _ in 0..ROUNDS {
            match by_range {
                true => fcntl(&file, FcntlArg::F_OFD_SETLKW(&range(libc::F_WRLCK, 0, 0))).map(|_| ()).unwrap(),
                false => flock(&file, FlockOperation::LockExclusive).unwrap(),
            }
            let mut number = [0; 8];
            file.read_exact_at(&mut number, 0).unwrap();
            let number = u64::from_le_bytes(number) + 1;
            file.write_all_at(&number.to_le_bytes(), 0).unwrap();
            match by_range {
                true => lock_open_file(&file, libc::F_UNLCK, 0, 0).unwrap(),
                false => flock(&file, FlockOperation::Unlock).unwrap(),
            }
        }
    };
    for by_range in [false, true] {
        std::thread::scope(|scope| {
            for dir in [dir.path(), &other, dir.path(), &other] {
                scope.spawn(move || count(dir, by_range));
            }
        });
    }
    let mut number = [0; 8];
    open(&other).read_exact_at(&mut number, 0).unwrap();
    assert_eq!(u64::from_le_bytes(number), 2 * 4 * ROUNDS);
}

/// `sendfile` ends at the kernel's size without asking the mount, where a mapping would cause `SIGBUS`.
#[test]
fn a_lock_shows_how_far_another_mount_has_extended_a_different_file() {
    let Some((dir, other)) = on_two_mounts(
        "A lock updates it for every open file, with all that other mounts wrote before they released a lock on the locked file.",
    ) else {
        return;
    };
    const STEP: u64 = 5000;
    let dirs = [dir.path(), other.as_path()];
    let locks = dirs.map(open);
    std::fs::write(dir.path().join("data"), b"x").unwrap();
    let files = dirs.map(|dir| File::options().read(true).write(true).open(dir.join("data")).unwrap());
    let sink = tempfile::tempfile().unwrap();
    // The runs on one mount are long enough for it to get the lock's delegation.
    let sides = [0, 1].repeat(3).into_iter().chain([0, 1, 0, 1].into_iter().flat_map(|side| [side; 10]));
    let mut last = 0;
    for side in sides {
        flock(&locks[side], FlockOperation::LockExclusive).unwrap();
        let mut offset = last;
        assert_eq!(sendfile(&sink, &files[side], Some(&mut offset), 1), Ok(1), "mount {side} lacks byte {last}");
        last += STEP;
        files[side].write_all_at(b"x", last).unwrap();
        flock(&locks[side], FlockOperation::Unlock).unwrap();
    }
}

/// One mount locks many times in a row, so that it gets the delegation for the locks, and then the other does the same.
#[test]
fn locks_of_many_files_on_two_mounts_are_those_of_a_table_of_bytes() {
    const BYTES: usize = 8;
    const SPELLS: usize = 40;
    let Some((dir, other)) = on_two_mounts(ACROSS) else { return };
    let seed = rand::random();
    println!("seed {seed}");
    let mut random = StdRng::seed_from_u64(seed);
    let files: Vec<File> = (0..6).map(|number| open(if number % 2 == 0 { dir.path() } else { &other })).collect();
    let mut locked = vec![[libc::F_UNLCK; BYTES]; files.len()];
    for _ in 0..SPELLS {
        let mount = random.random_range(0..2);
        for _ in 0..random.random_range(1..30) {
            let owner = 2 * random.random_range(0..files.len() / 2) + mount;
            let first = random.random_range(0..BYTES);
            let bytes = first..random.random_range(first..BYTES) + 1;
            let wanted = [libc::F_RDLCK, libc::F_WRLCK, libc::F_UNLCK, libc::F_UNLCK][random.random_range(0..4)];
            let is_free = locked.iter().enumerate().all(|(holder, held)| {
                let excludes = |held: i32| held != libc::F_UNLCK && (held == libc::F_WRLCK || wanted == libc::F_WRLCK);
                holder == owner || wanted == libc::F_UNLCK || !held[bytes.clone()].iter().any(|held| excludes(*held))
            });
            let (start, len) = (bytes.start as i64, bytes.len() as i64);
            if wanted != libc::F_UNLCK {
                let mut found = range(wanted, start, len);
                fcntl(&files[owner], FcntlArg::F_OFD_GETLK(&mut found)).unwrap();
                assert_eq!(i32::from(found.l_type) == libc::F_UNLCK, is_free, "{owner} asks for {bytes:?}: {locked:?}");
            }
            let expected = if is_free { Ok(()) } else { Err(Errno::EAGAIN) };
            assert_eq!(lock_open_file(&files[owner], wanted, start, len), expected, "{owner}, {bytes:?}: {locked:?}");
            if is_free {
                locked[owner][bytes].fill(wanted);
            }
        }
    }
}

#[test]
fn processes_that_wait_for_each_other_are_told() {
    let Some((dir, other)) = on_two_mounts(
        "When processes wait for each other's `fcntl` locks in a circle, on whatever mounts, one of them gets `EDEADLK`",
    ) else {
        return;
    };
    // A deadlock needs two processes. This one holds the first byte, and a script holds the second.
    let script = "import fcntl, sys\n\
        f = open('lock', 'r+')\n\
        fcntl.lockf(f, fcntl.LOCK_EX, 1, 1)\n\
        print('locked', flush=True)\n\
        try:\n    fcntl.lockf(f, fcntl.LOCK_EX, 1, 0)\n\
        except OSError as error:\n    sys.exit(error.errno)\n";
    let here = open(dir.path());
    lock_process(&here, libc::F_WRLCK, 0, 1).unwrap();
    let python = Command::new("python3").args(["-c", script]).current_dir(&other).stdout(Stdio::piped()).spawn();
    let mut child = python.expect("python3 is installed");
    let mut line = String::new();
    BufReader::new(child.stdout.as_mut().unwrap()).read_line(&mut line).unwrap();
    assert_eq!(line, "locked\n");
    match fcntl(&here, FcntlArg::F_SETLKW(&range(libc::F_WRLCK, 1, 1))) {
        Err(Errno::EDEADLK) => {
            lock_process(&here, libc::F_UNLCK, 0, 0).unwrap();
            assert_eq!(child.wait().unwrap().code(), Some(0));
        }
        // The other process got `EDEADLK` and exited.
        Ok(_) => assert_eq!(child.wait().unwrap().code(), Some(libc::EDEADLK)),
        Err(other) => panic!("{other}"),
    }
}

#[test]
fn a_blocked_waiter_does_not_block_the_holder_or_its_children() {
    let Some((first, second)) = on_two_mounts("A waiter never causes a deadlock") else { return };
    let script = "
import fcntl, os, signal, sys, time
from fcntl import LOCK_EX as EX, LOCK_SH as SH
def child(path, mode):
    pid = os.fork()
    if pid == 0:
        signal.alarm(30)
        fcntl.lockf(os.open(path, os.O_RDWR), mode)
        os._exit(0)
    return pid
signal.alarm(30)
for number, (before, after) in enumerate([(EX, EX), (SH, EX), (EX, SH)]):
    here, there = (f'{top}/{number}' for top in sys.argv[1:])
    with open(here, 'w+') as file:
        fcntl.lockf(file, before)
        waiter = child(there, EX)
        # No call shows when the request has reached the leader.
        time.sleep(0.3)
        fcntl.lockf(file, after)
        assert after == EX or os.waitpid(child(here, SH), 0)[1] == 0
    assert os.waitpid(waiter, 0)[1] == 0
";
    assert!(Command::new("python3").args(["-c", script]).arg(first.path()).arg(second).status().unwrap().success());
}
