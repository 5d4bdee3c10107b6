//! Locks, writes and permissions where the mount cannot see its callers, and for callers with capabilities.

use std::fs::{self, File};
use std::io::ErrorKind;
use std::os::unix::fs::{FileExt, MetadataExt, chown};
use std::path::Path;
use std::process::{Child, Command, Output, Stdio};
use std::thread;
use std::time::Duration;

use dfs_cluster::fault::{poll_until, process};
use nix::fcntl::{FcntlArg, fcntl};
use rustix::fs::{FlockOperation, fcntl_lock, flock};
use rustix::io::{Errno, pwrite};

use crate::bed::{Bed, program};
use crate::mounting::{Mount, is_root, must, set_mode, wait_until};
use crate::promises::promised;

/// A mount whose process has a pid namespace of its own, so that the kernel reports every caller as pid 0.
struct Contained {
    mount: Mount,
    process: Child,
}

impl Contained {
    fn start(bed: &Bed) -> Contained {
        Contained::start_at(bed, "contained")
    }

    fn start_at(bed: &Bed, name: &str) -> Contained {
        let mount = Mount::point(bed, name);
        let mut command = Command::new("unshare");
        command.args(["--pid", "--kill-child"]).arg(program()).arg("--cluster").arg(bed.cluster.config());
        let process = command.args(["mount", "-f"]).arg(&mount.0).stderr(Stdio::null()).spawn().unwrap();
        let contained = Contained { mount, process };
        wait_until("the mount appears", || contained.mount.in_table().is_some());
        contained
    }
}

impl Drop for Contained {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

fn open(dir: &Path, name: &str) -> File {
    File::options().read(true).write(true).create(true).truncate(false).open(dir.join(name)).unwrap()
}

/// Locks or unlocks `len` bytes from `start` for the open file.
fn lock_range(file: &File, kind: i32, start: i64, len: i64) -> nix::Result<i32> {
    let lock = libc::flock { l_type: kind as i16, l_whence: 0, l_start: start, l_len: len, l_pid: 0 };
    fcntl(file, FcntlArg::F_OFD_SETLK(&lock))
}

#[test]
fn a_signal_ends_a_wait_for_the_cluster_on_a_mount_that_cannot_see_its_callers() {
    promised("Gets any signal, and is not in the mount's `/proc`");
    if !is_root() {
        return;
    }
    let bed = Bed::start_with_default_mounts(1, 3, 0, &[]);
    let contained = Contained::start(&bed);
    bed.cluster.run(["mkdir", "/unseen"]).unwrap();
    let outage = process::pause(&bed.cluster, "nn1").unwrap();
    let mut listing = Command::new("ls").arg(contained.mount.path("unseen")).spawn().unwrap();
    let waits_in = format!("/proc/{}/wchan", listing.id());
    wait_until("the program waits", || fs::read_to_string(&waits_in).unwrap().contains("request_wait_answer"));
    listing.kill().unwrap();
    poll_until(Duration::from_secs(90), "the program exits", || Ok(listing.try_wait()?.is_some())).unwrap();
    outage.undo().unwrap();
}

#[test]
fn locks_exclude_each_other_when_one_mount_cannot_see_its_callers() {
    use FlockOperation::{LockExclusive, NonBlockingLockExclusive, NonBlockingLockShared, Unlock};
    if !is_root() {
        return;
    }
    let bed = Bed::start_with_default_mounts(1, 3, 1, &[]);
    let contained = Contained::start(&bed);
    let pair = |name| (open(&bed.mount(), name), open(&contained.mount.0, name));

    // Often enough for either mount to get the delegation.
    let (seen, unseen) = pair("flock");
    for (holder, other) in [(&seen, &unseen), (&unseen, &seen)] {
        for _ in 0..6 {
            flock(holder, NonBlockingLockExclusive).unwrap();
            assert_eq!(flock(other, NonBlockingLockShared), Err(Errno::WOULDBLOCK));
            flock(holder, NonBlockingLockShared).unwrap();
            flock(other, NonBlockingLockShared).unwrap();
            assert_eq!(flock(other, NonBlockingLockExclusive), Err(Errno::WOULDBLOCK));
            [holder, other].into_iter().for_each(|file| flock(file, Unlock).unwrap());
        }
    }

    // Unlocking a range is no `flock` call, and closing the file releases the lock.
    flock(&unseen, NonBlockingLockExclusive).unwrap();
    lock_range(&unseen, libc::F_UNLCK, 0, 10).unwrap();
    assert_eq!(flock(&seen, NonBlockingLockShared), Err(Errno::WOULDBLOCK));
    drop(unseen);
    flock(&seen, LockExclusive).unwrap();
    lock_range(&seen, libc::F_WRLCK, 0, 0).unwrap();

    // A request that an `fcntl` lock refuses leaves no `flock` lock behind.
    let (seen, unseen) = pair("fcntl");
    lock_range(&seen, libc::F_WRLCK, 5, 1).unwrap();
    assert_eq!(fcntl_lock(&unseen, NonBlockingLockExclusive), Err(Errno::WOULDBLOCK));
    flock(&seen, NonBlockingLockExclusive).unwrap();
    lock_range(&unseen, libc::F_WRLCK, 6, 1).unwrap();

    // An `fcntl` waiter ignores the `flock` lock, and the process loses its lock when it closes any descriptor.
    thread::scope(|scope| {
        let waiter = scope.spawn(|| {
            lock_range(&unseen, libc::F_UNLCK, 6, 1).unwrap();
            fcntl_lock(&unseen, LockExclusive)
        });
        lock_range(&seen, libc::F_UNLCK, 5, 1).unwrap();
        waiter.join().unwrap().unwrap();
    });
    let mut interrupted = Command::new("timeout");
    interrupted.args(["0.5", "flock"]).arg(contained.mount.path("flock")).arg("true");
    assert_eq!(interrupted.status().unwrap().code(), Some(124));
    assert_eq!(lock_range(&seen, libc::F_RDLCK, 99, 1), Err(nix::errno::Errno::EAGAIN));
    drop(open(&contained.mount.0, "fcntl"));
    flock(&seen, NonBlockingLockExclusive).unwrap();
    lock_range(&seen, libc::F_WRLCK, 0, 0).unwrap();
}

#[test]
fn a_mount_that_cannot_see_its_callers_interrupts_only_doubtful_writes_after_a_truncation() {
    if !is_root() {
        return;
    }
    let bed = Bed::start_with_default_mounts(1, 3, 1, &[]);
    let contained = Contained::start(&bed);
    let file = open(&contained.mount.0, "file");
    file.write_all_at(&[1; 100], 0).unwrap();
    open(&bed.mount(), "file").set_len(10).unwrap();
    assert_eq!(file.metadata().unwrap().len(), 10);

    // The doubt must outlast any timer, because the thread that learned the size could still be preempted.
    thread::sleep(Duration::from_secs(3));
    assert_eq!(pwrite(&file, b"ab", 10), Ok(2));
    assert_eq!(pwrite(&file, &[0; 2], 12), Err(Errno::INTR));
    file.write_all_at(&[0; 2], 12).unwrap();
    assert_eq!(pwrite(&file, &[0; 10], 0), Ok(10));
    assert_eq!(fs::read(bed.mount().join("file")).unwrap(), b"\0\0\0\0\0\0\0\0\0\0ab\0\0");
}

#[test]
fn workers_claim_each_file_once_and_without_errors_on_mounts_that_cannot_see_them() {
    const FILES: usize = 500;
    promised("That fails no call, unless the call meets two moves of the last two seconds");
    if !is_root() {
        return;
    }
    let bed = Bed::start_with_default_mounts(1, 3, 1, &[]);
    let mounts = ["first", "second"].map(|name| Contained::start_at(&bed, name));
    ["todo", "done"].into_iter().for_each(|name| fs::create_dir(bed.mount().join(name)).unwrap());
    (1..=FILES).for_each(|number| drop(open(&bed.mount().join("todo"), &number.to_string())));
    let claim_all = |top: &Path| {
        let (mut claimed, mut errors) = (0, Vec::new());
        for number in 1..=FILES {
            let [earlier, todo, done] = [("done", number - 1), ("todo", number), ("done", number)]
                .map(|(directory, number)| top.join(format!("{directory}/{number}")));
            errors.extend([&earlier, &todo, &done].into_iter().filter_map(|path| fs::metadata(path).err()));
            match fs::rename(todo, done) {
                Ok(()) => claimed += 1,
                Err(error) => errors.push(error),
            }
        }
        errors.retain(|error| error.kind() != ErrorKind::NotFound);
        assert!(errors.is_empty(), "{errors:?}");
        claimed
    };
    let claimed: usize = thread::scope(|scope| {
        let workers = [0, 0, 1, 1].map(|index| &mounts[index].mount.0).map(|top| scope.spawn(move || claim_all(top)));
        workers.into_iter().map(|worker| worker.join().unwrap()).sum()
    });
    assert_eq!(claimed, FILES);
}

/// Runs a script in `dir` as user and group 1000, with further options of `setpriv`.
fn as_user(dir: &Path, options: &str, script: &str) -> Output {
    let mut command = Command::new("setpriv");
    command.args(["--reuid=1000", "--regid=1000"]).args(options.split_whitespace());
    command.args(["sh", "-ec", script]).current_dir(dir).output().unwrap()
}

fn with_capability(dir: &Path, capability: &str, script: &str) -> Output {
    as_user(dir, &format!("--clear-groups --inh-caps=+{capability} --ambient-caps=+{capability}"), script)
}

fn refused(output: Output) {
    let said = String::from_utf8_lossy(&output.stderr);
    assert!(said.contains("Permission denied") || said.contains("not permitted"), "{output:?}");
}

fn owner_and_mode(path: &Path) -> (u32, u32, u32) {
    let stat = fs::symlink_metadata(path).unwrap();
    (stat.uid(), stat.gid(), stat.mode() & 0o7777)
}

fn make(dir: &Path, name: &str, (uid, gid, mode): (u32, u32, u32)) {
    let path = dir.join(name);
    if name.ends_with('/') { fs::create_dir(&path) } else { fs::write(&path, b"bytes") }.unwrap();
    chown(&path, Some(uid), Some(gid)).unwrap();
    set_mode(&path, mode);
}

fn check_groups(dir: &Path) {
    make(dir, "team/", (0, 1234, 0o770));
    make(dir, "team/file", (0, 1234, 0o660));
    let script = "cd team; umask 022; test $(ls) = file; cat file; echo x >>file; touch file; ln file link
        echo x >new; mkdir sub; ln -s new symlink; mv link sub/link; rm sub/link; chgrp 1234 new; chmod 2755 new";
    must(as_user(dir, "--groups=1234", script));
    assert_eq!(owner_and_mode(&dir.join("team/new")), (1000, 1234, 0o2755));
    assert_eq!(owner_and_mode(&dir.join("team/sub")), (1000, 1000, 0o755));
    for script in ["ls team", "cat team/file", "mkdir team/other"] {
        refused(as_user(dir, "--groups=1235", script));
    }
    for script in ["chmod 666 team/file", "chgrp 1235 team/new", "chown 0 team/new"] {
        refused(as_user(dir, "--groups=1234", script));
    }
    make(dir, "outsider", (1000, 1234, 0o755));
    must(as_user(dir, "--clear-groups", "chmod 2755 outsider"));
    assert_eq!(owner_and_mode(&dir.join("outsider")), (1000, 1234, 0o755));
}

fn check_capabilities(dir: &Path) {
    make(dir, "closed/", (5, 5, 0o700));
    make(dir, "closed/secret", (5, 5, 0o600));
    must(with_capability(dir, "dac_read_search", "test $(ls closed) = secret; test $(cat closed/secret) = bytes"));
    refused(with_capability(dir, "dac_read_search", "echo x >>closed/secret"));
    refused(with_capability(dir, "dac_read_search", "mkdir closed/new"));

    make(dir, "given", (5, 5, 0o644));
    must(with_capability(dir, "chown", "chown 6:7 given"));
    refused(with_capability(dir, "chown", "chmod 666 given"));
    must(with_capability(dir, "fowner", "chmod 600 given; touch -d @5 given"));
    assert_eq!(owner_and_mode(&dir.join("given")), (6, 7, 0o600));

    make(dir, "closed/program", (5, 5, 0o6755));
    let script = "umask 022; echo x >closed/new; mkdir closed/sub; ln -s new closed/link; truncate -s 1 closed/program";
    must(with_capability(dir, "dac_override", script));
    for (name, expected) in [
        ("new", (1000, 1000, 0o644)),
        ("sub", (1000, 1000, 0o755)),
        ("link", (1000, 1000, 0o777)),
        ("program", (5, 5, 0o755)),
    ] {
        assert_eq!(owner_and_mode(&dir.join("closed").join(name)), expected, "{name}");
    }
    assert_eq!(fs::read(dir.join("closed/new")).unwrap(), b"x\n");

    make(dir, "sticky/", (0, 0, 0o1777));
    make(dir, "sticky/file", (5, 5, 0o666));
    refused(with_capability(dir, "dac_override", "rm -f sticky/file"));
    must(with_capability(dir, "fowner", "rm sticky/file"));
}

/// Root of a user namespace has its rights over the files of users that the namespace maps, and over no others.
fn check_user_namespace(dir: &Path) {
    let mut holder = Command::new("unshare").args(["--user", "cat"]).stdin(Stdio::piped()).spawn().unwrap();
    let process = Path::new("/proc").join(holder.id().to_string());
    let own = fs::read_link("/proc/self/ns/user").unwrap();
    wait_until("the namespace exists", || fs::read_link(process.join("ns/user")).unwrap() != own);
    for map in ["uid_map", "gid_map"] {
        fs::write(process.join(map), "0 100000 1000").unwrap();
    }
    let inside = |script| {
        let mut command = Command::new("nsenter");
        command.args(["--user", "--target", &holder.id().to_string(), "sh", "-ec", script]);
        command.current_dir(dir).output().unwrap()
    };
    make(dir, "volume/", (100_000, 100_000, 0o755));
    make(dir, "unmapped", (5, 5, 0o600));
    must(inside(
        "cd volume; mkdir db; chown 70:70 db; chmod 700 db; echo x >db/f; chown 70 db/f; chmod 0 db/f; cat db/f",
    ));
    assert_eq!(owner_and_mode(&dir.join("volume/db/f")), (100_070, 100_000, 0));
    must(inside("rm -r volume/db"));
    refused(inside("cat unmapped"));
    refused(inside("chown 0 unmapped"));
    drop(holder.stdin.take());
    holder.wait().unwrap();
}

/// The kernel allows this `chmod` by the owner in its cache, which another mount has replaced.
fn check_former_owner(dir: &Path, elsewhere: &Path) {
    make(dir, "taken", (1000, 1000, 0o755));
    let file = File::open(dir.join("taken")).unwrap();
    chown(elsewhere.join("taken"), Some(0), Some(0)).unwrap();
    thread::scope(|scope| {
        scope.spawn(|| {
            rustix::thread::set_thread_uid(rustix::process::Uid::from_raw(1000)).unwrap();
            assert_eq!(rustix::fs::fchmod(&file, rustix::fs::Mode::from_raw_mode(0o4755)), Err(Errno::PERM));
        });
    });
    assert_eq!(owner_and_mode(&elsewhere.join("taken")), (0, 0, 0o755));
}

#[test]
fn groups_capabilities_and_user_namespaces_work_as_on_a_local_file_system() {
    if !is_root() {
        return;
    }
    let bed = Bed::start_with_default_mounts(1, 3, 1, &[]);
    set_mode(bed.dir.path(), 0o755);
    let contained = Contained::start(&bed);
    let (plain, contained) = (&bed.mount(), &contained.mount.0);
    // The local disk shows that the expectations are those of Linux.
    for (name, top) in [("local/", bed.dir.path()), ("plain/", plain.as_path()), ("contained/", contained.as_path())] {
        println!("{name}");
        make(top, name, (0, 0, 0o755));
        let dir = top.join(name);
        check_groups(&dir);
        check_capabilities(&dir);
        check_user_namespace(&dir);
    }
    check_former_owner(&contained.join("contained"), &plain.join("contained"));
}
