//! The ways to mount: with mount(8) and fstab, a subtree, and as another user.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};
use std::thread;
use std::time::{Duration, Instant};

use dfs_cluster::fault::process::suspend;
use dfs_cluster::{MountHelper, is_alive};
use rustix::fs::{FlockOperation, StatVfsMountFlags, fcntl_lock, flock, statvfs};
use rustix::io::Errno;
use rustix::process::{Pid, Signal, getpgid, kill_process, test_kill_process_group};

use crate::bed::{Bed, DEADLINE, program};
use crate::promises::promised;

/// A mount in a folder of the test bed. Dropping it unmounts it, even if the test fails.
pub struct Mount(pub PathBuf);

impl Mount {
    /// A folder to mount on.
    pub fn point(bed: &Bed, name: &str) -> Mount {
        let dir = bed.dir.path().join(name);
        fs::create_dir(&dir).unwrap();
        Mount(dir)
    }

    pub fn path(&self, name: &str) -> PathBuf {
        self.0.join(name)
    }

    /// The line of the mount table: source, folder, type and options.
    pub fn in_table(&self) -> Option<String> {
        let table = fs::read_to_string("/proc/self/mounts").unwrap();
        let dir = self.0.to_str()?.replace(' ', "\\040");
        table.lines().find(|line| line.split(' ').nth(1) == Some(&dir)).map(str::to_owned)
    }

    /// Mounts with `dfs mount` and these options.
    fn dfs(&self, bed: &Bed, options: &str) -> Output {
        bed.cluster.output(["mount", "-o", options, self.0.to_str().unwrap()]).unwrap()
    }
}

impl Drop for Mount {
    fn drop(&mut self) {
        while self.in_table().is_some() {
            if !Command::new("umount").args(["-i", "-l"]).arg(&self.0).status().is_ok_and(|status| status.success()) {
                return;
            }
        }
    }
}

pub fn must(output: Output) {
    assert!(output.status.success(), "{output:?}");
}

pub fn expect_errno<T: std::fmt::Debug>(result: io::Result<T>, errno: Errno) {
    match result {
        Err(error) if error.raw_os_error() == Some(errno.raw_os_error()) => {}
        other => panic!("{errno:?} was expected, not {other:?}"),
    }
}

pub fn wait_until(what: &str, mut done: impl FnMut() -> bool) {
    let end = Instant::now() + DEADLINE;
    while !done() {
        assert!(Instant::now() < end, "{what}: not within {DEADLINE:?}");
        thread::sleep(Duration::from_millis(10));
    }
}

pub fn is_root() -> bool {
    let root = rustix::process::geteuid().is_root();
    if !root {
        dfs_rpc::skipped_tests::skip_test("it needs root");
    }
    root
}

#[test]
fn an_fstab_line_is_mounted_remounted_and_unmounted_by_the_usual_commands() {
    promised("`mount -t dfs` and lines of `/etc/fstab` work");
    promised("With `ro`, the mount refuses every change with `EROFS`.");
    if !is_root() {
        return;
    }
    let bed = Bed::start_with_default_mounts(1, 3, 1, &[]);
    fs::create_dir_all(bed.mount().join("projects/inner")).unwrap();
    fs::write(bed.mount().join("projects/file"), b"there").unwrap();
    let _helper = MountHelper::install(&program()).unwrap();
    let mounted = Mount::point(&bed, "by fstab");
    let (table, config) = (bed.dir.path().join("fstab"), bed.cluster.config());
    let folder = mounted.0.to_str().unwrap().replace(' ', "\\040");
    let line = |options: &str| format!("{} {folder} dfs {options} 0 0\n", config.display());
    let mount = |arguments: &[&str]| Command::new("mount").arg("-T").arg(&table).args(arguments).output().unwrap();

    fs::write(&table, line("ro,nofail,_netdev,x-systemd.automount,subdir=/projects,deadline=20s,soft")).unwrap();
    must(mount(&["-a"]));
    assert_eq!(fs::read(mounted.path("file")).unwrap(), b"there");
    let shown =
        Command::new("findmnt").args(["-n", "-o", "SOURCE,FSTYPE", "--mountpoint"]).arg(&mounted.0).output().unwrap();
    let shown = String::from_utf8(shown.stdout).unwrap();
    let shown: Vec<&str> = shown.split_whitespace().collect();
    assert_eq!(shown, [config.to_str().unwrap(), "fuse.dfs"]);
    for refused in [fs::write(mounted.path("new"), b""), fs::write(mounted.path("file"), b"")] {
        expect_errno(refused, Errno::ROFS);
    }
    expect_errno(fs::remove_dir(mounted.path("inner")), Errno::ROFS);
    expect_errno(fs::set_permissions(mounted.path("file"), fs::Permissions::from_mode(0o600)), Errno::ROFS);
    // mount(8) recognises the existing mount, and does not stack a second one on it.
    must(mount(&["-a"]));
    let table_now = fs::read_to_string("/proc/self/mounts").unwrap();
    assert_eq!(table_now.matches("by\\040fstab").count(), 1);

    must(mount(&["-o", "remount,rw", mounted.0.to_str().unwrap()]));
    fs::write(mounted.path("new"), b"written").unwrap();
    assert_eq!(fs::read(bed.mount().join("projects/new")).unwrap(), b"written");
    must(mount(&["-o", "remount,ro", mounted.0.to_str().unwrap()]));
    expect_errno(fs::remove_file(mounted.path("new")), Errno::ROFS);

    must(Command::new("umount").arg(&mounted.0).output().unwrap());
    assert_eq!(fs::read_dir(&mounted.0).unwrap().count(), 0);

    // Set-user-ID bits and device files need options of their own, and a remount does not turn them on.
    let (nosuid, nodev) = (StatVfsMountFlags::NOSUID, StatVfsMountFlags::NODEV);
    for (options, expected) in [("defaults", nosuid | nodev), ("allow_suid", nodev), ("allow_dev", nosuid)] {
        fs::write(&table, line(options)).unwrap();
        for step in ["rw", "remount,ro"] {
            must(mount(&["-o", step, mounted.0.to_str().unwrap()]));
            assert_eq!(statvfs(&mounted.0).unwrap().f_flag & (nosuid | nodev), expected, "{options}, {step}");
        }
        must(Command::new("umount").arg(&mounted.0).output().unwrap());
    }

    fs::write(&table, line("defaults,frobnicate")).unwrap();
    let refused = mount(&[mounted.0.to_str().unwrap()]);
    assert!(
        !refused.status.success() && String::from_utf8_lossy(&refused.stderr).contains("frobnicate"),
        "{refused:?}"
    );
    assert_eq!(fs::read_dir(&mounted.0).unwrap().count(), 0);
}

#[test]
fn a_subdir_is_all_that_its_mount_shows() {
    promised(
        "nothing outside that directory can be reached through the mount, and `..` at the top is the directory that holds the mount point.",
    );
    let bed = Bed::start_with_default_mounts(1, 3, 1, &[]);
    let whole = bed.mount();
    fs::create_dir_all(whole.join("a/b/inside")).unwrap();
    fs::write(whole.join("a/secret"), b"outside").unwrap();
    let part = Mount::point(&bed, "part");
    must(part.dfs(&bed, "subdir=/a/b"));

    assert_eq!(fs::read_dir(&part.0).unwrap().map(|entry| entry.unwrap().file_name()).collect::<Vec<_>>(), ["inside"]);
    // The parent of the mount's root is the local folder that holds the mount point, so the cluster's parent directory
    // is not visible.
    let above = fs::metadata(part.path("inside/../..")).unwrap();
    let local = fs::metadata(bed.dir.path()).unwrap();
    assert_eq!((above.dev(), above.ino()), (local.dev(), local.ino()));
    expect_errno(fs::read(part.path("inside/../../secret")), Errno::NOENT);
    expect_errno(fs::read(part.path("../a/secret")), Errno::NOENT);
    std::os::unix::fs::symlink("../secret", part.path("way-out")).unwrap();
    expect_errno(fs::read(part.path("way-out")), Errno::NOENT);

    // Both mounts show the same directory, with the same entries and inode number.
    fs::write(part.path("new"), b"1").unwrap();
    fs::rename(part.path("new"), part.path("inside/new")).unwrap();
    assert_eq!(fs::read(whole.join("a/b/inside/new")).unwrap(), b"1");
    set_mode(&part.0, 0o711);
    let (top, same) = (fs::metadata(&part.0).unwrap(), fs::metadata(whole.join("a/b")).unwrap());
    assert_eq!((top.ino(), top.mode(), top.nlink()), (same.ino(), same.mode(), same.nlink()));
    // The mount holds its root by inode number, so that stays the root when another mount moves it.
    fs::rename(whole.join("a/b"), whole.join("moved")).unwrap();
    assert_eq!(fs::read(part.path("inside/new")).unwrap(), b"1");

    let other = Mount::point(&bed, "other");
    for (wrong, why) in [("/nowhere", "no such file or directory"), ("/a/secret", "not a directory"), ("/a/../a", "..")]
    {
        let refused = other.dfs(&bed, &format!("subdir={wrong}"));
        assert!(!refused.status.success(), "{wrong}: {refused:?}");
        let said = String::from_utf8_lossy(&refused.stderr);
        assert!(said.contains(why), "{wrong}: {said}");
        assert_eq!(other.in_table(), None);
    }
}

/// The kernel gives the next mount the same ID and device number, unless a concurrent test takes them first.
#[test]
fn a_mount_that_was_unmounted_leaves_the_next_mount_alone() {
    if !is_root() {
        return;
    }
    let bed = Bed::start_with_default_mounts(1, 3, 1, &[]);
    let (worker, next) = (bed.cluster.worker_pid("m1").unwrap(), Mount::point(&bed, "next"));
    suspend(worker).unwrap();
    let unmounted = Command::new("umount").args(["-i", "-c", "-l"]).arg(bed.mount()).output();
    let mounted = next.dfs(&bed, "rw");
    kill_process(worker, Signal::CONT).unwrap();
    [unmounted.unwrap(), mounted].into_iter().for_each(must);
    wait_until("the first mount ends", || !is_alive(worker));
    assert!(next.in_table().is_some(), "the first mount has unmounted the second");
}

#[test]
fn squashed_users_are_somebody_else_to_the_cluster() {
    promised("`root_squash` maps root and root's group, and `all_squash` maps all users");
    if !is_root() {
        return;
    }
    let bed = Bed::start_with_default_mounts(1, 3, 1, &[]);
    set_mode(bed.dir.path(), 0o755);
    set_mode(&bed.mount(), 0o1777);
    fs::write(bed.mount().join("of-root"), b"secret").unwrap();
    set_mode(&bed.mount().join("of-root"), 0o600);

    let squashed = Mount::point(&bed, "root-squash");
    must(squashed.dfs(&bed, "root_squash"));
    expect_errno(fs::read(squashed.path("of-root")), Errno::ACCESS);
    expect_errno(std::os::unix::fs::chown(squashed.path("of-root"), Some(5), None), Errno::PERM);
    fs::write(squashed.path("mine"), b"").unwrap();
    let owner = |path: &Path| fs::metadata(path).map(|stat| (stat.uid(), stat.gid())).unwrap();
    assert_eq!(owner(&squashed.path("mine")), (65534, 65534));
    must(as_user(1000, &squashed.0, "echo x >of-1000"));
    assert_eq!(owner(&squashed.path("of-1000")), (1000, 1000));

    // The mount still sees the callers' system calls: which kind of lock they request, and whether they are killed
    // while they wait.
    let open = || File::options().read(true).write(true).open(squashed.path("mine")).unwrap();
    let (by_flock, by_fcntl) = (open(), open());
    flock(&by_flock, FlockOperation::NonBlockingLockExclusive).unwrap();
    fcntl_lock(&by_fcntl, FlockOperation::NonBlockingLockExclusive).unwrap();
    let waits = ["--foreground", "--signal=KILL", "1", "flock", "mine", "true"];
    let mut waits = Command::new("timeout").args(waits).current_dir(&squashed.0).spawn().unwrap();
    let end = Instant::now() + Duration::from_secs(60);
    while waits.try_wait().unwrap().is_none() {
        assert!(Instant::now() < end, "a program that waits for a lock outlives its end");
        thread::sleep(Duration::from_millis(10));
    }
    drop((by_flock, by_fcntl));

    let all = Mount::point(&bed, "all-squash");
    must(all.dfs(&bed, "all_squash,anonuid=1234,anongid=1235"));
    must(as_user(1000, &all.0, "echo by-1000 >shared && chmod 600 shared"));
    assert_eq!(owner(&all.path("shared")), (1234, 1235));
    // The local user makes no difference, because the mount maps all of them to one user.
    must(as_user(1001, &all.0, "echo by-1001 >>shared && mv shared renamed && chmod 640 renamed"));
    fs::write(all.path("of-local-root"), b"").unwrap();
    assert_eq!(owner(&all.path("of-local-root")), (1234, 1235));
    must(as_user(1000, &all.0, "ln renamed own-link && mkdir -m 0 closed"));
    expect_errno(File::open(all.path("closed")), Errno::ACCESS);
    let is_protected = fs::read("/proc/sys/fs/protected_hardlinks").unwrap() != b"0\n";
    assert_eq!(fs::hard_link(all.path("of-root"), all.path("link")).is_err(), is_protected);
    assert!(!as_user(1000, &all.0, "cat of-root").status.success());
    assert!(!as_user(1000, &all.0, "rm -f of-1000").status.success(), "another's file in a sticky directory");
    assert_eq!(fs::read_to_string(bed.mount().join("renamed")).unwrap(), "by-1000\nby-1001\n");
}

#[test]
fn a_squashed_user_cannot_remove_set_id_bits_or_capabilities_of_others() {
    if !is_root() {
        return;
    }
    let bed = Bed::start_with_default_mounts(1, 3, 1, &[]);
    let (project, program) = (bed.mount().join("project"), bed.mount().join("program"));
    fs::create_dir(&project).unwrap();
    fs::write(&program, b"").unwrap();
    set_mode(&project, 0o2777);
    set_mode(&program, 0o4755);
    // Version 2, with CAP_CHOWN permitted.
    let capability: Vec<u8> = [0x0200_0000u32, 1, 0, 0, 0].into_iter().flat_map(u32::to_le_bytes).collect();
    rustix::fs::setxattr(&program, "security.capability", &capability, rustix::fs::XattrFlags::empty()).unwrap();
    for option in ["root_squash", "all_squash"] {
        let squashed = Mount::point(&bed, option);
        must(squashed.dfs(&bed, option));
        for (name, mode) in [("project", 0o777), ("program", 0o755)] {
            expect_errno(fs::set_permissions(squashed.path(name), fs::Permissions::from_mode(mode)), Errno::PERM);
        }
        assert_eq!(rustix::fs::removexattr(squashed.path("program"), "security.capability"), Err(Errno::PERM));
    }
    // A write still removes both.
    set_mode(&program, 0o4777);
    let squashed = Mount::point(&bed, "writes");
    must(squashed.dfs(&bed, "all_squash"));
    fs::write(squashed.path("program"), b"changed").unwrap();
    assert_eq!(fs::metadata(&program).unwrap().mode() & 0o7777, 0o777);
    assert_eq!(rustix::fs::getxattr(&program, "security.capability", &mut [0u8; 32]), Err(Errno::NODATA));
}

#[test]
fn a_mount_waits_for_its_cluster_as_long_as_retry_and_bg_say() {
    let bed = Bed::start(1, 3, &[]);
    fs::write(bed.mount().join("file"), b"there").unwrap();
    bed.cluster.stop("nn1").unwrap();
    let [waits, background, stopped, gives_up] =
        ["waits", "background", "stopped", "gives-up"].map(|name| Mount::point(&bed, name));
    let pid_file = bed.dir.path().join("stopped.pid");
    // Each attempt ends long before the cluster is back.
    let start = |on: &Mount, options: &str| {
        let mut command = bed.cluster.dfs(["mount", "-o", "deadline=1s", "-o", options, on.0.to_str().unwrap()]);
        if on.0 == stopped.0 {
            command.arg("--pid-file").arg(&pid_file);
        }
        command.spawn().unwrap()
    };
    let mut waiting = start(&waits, "retry=3");
    let returning = [start(&background, "bg"), start(&stopped, "bg,hard")];

    let refused = gives_up.dfs(&bed, "hard,retry=1s");
    assert_eq!(refused.status.code(), Some(5), "{refused:?}");
    assert!(String::from_utf8_lossy(&refused.stderr).contains("the cluster is not responding"), "{refused:?}");
    for mut command in returning {
        assert!(command.wait().unwrap().success());
    }
    assert_eq!((background.in_table(), waiting.try_wait().unwrap()), (None, None));
    let pid = Pid::from_raw(fs::read_to_string(&pid_file).unwrap().trim().parse().unwrap()).unwrap();
    kill_process(pid, Signal::TERM).unwrap();
    wait_until("SIGTERM ends the wait", || !is_alive(pid));

    bed.cluster.start("nn1").unwrap();
    assert!(waiting.wait().unwrap().success());
    wait_until("the background mount appears", || background.in_table().is_some());
    for mounted in [&waits, &background] {
        assert_eq!(fs::read(mounted.path("file")).unwrap(), b"there");
    }
    assert_eq!((stopped.in_table(), gives_up.in_table()), (None, None));
}

/// An automounter lets only its own process group access the mount point. `cargo xtask kernels` tests real automounters.
#[test]
fn the_worker_stays_in_the_callers_process_group_until_it_has_mounted() {
    let bed = Bed::start(1, 3, &[]);
    bed.cluster.stop("nn1").unwrap();
    let children = |parent: Pid| -> Vec<Pid> {
        let found = Command::new("pgrep").arg("-P").arg(parent.as_raw_nonzero().to_string()).output().unwrap();
        let found = String::from_utf8(found.stdout).unwrap();
        found.lines().map(|pid| Pid::from_raw(pid.parse().unwrap()).unwrap()).collect()
    };
    let start = |name: &str, option: &str| {
        let point = Mount::point(&bed, name);
        let pid_file = bed.dir.path().join(format!("{name}.pid"));
        let mut command = bed.cluster.dfs(["mount", "-o", option, point.0.to_str().unwrap()]);
        command.arg("--pid-file").arg(&pid_file);
        (point, command.process_group(0).spawn().unwrap(), pid_file)
    };
    let (waits, mut command, _) = start("waits", "retry=10");
    let (_background, mut returning, pid_file) = start("background", "bg");
    let (group, mut workers) = (Pid::from_child(&command), Vec::new());
    wait_until("the worker starts", || {
        workers = children(group).into_iter().flat_map(children).collect();
        !workers.is_empty()
    });

    // With `bg`, the command returns first, and so no process may stay in its group.
    assert!(returning.wait().unwrap().success());
    let is_empty = |group| test_kill_process_group(group) == Err(Errno::SRCH);
    wait_until("the waiting worker leaves the group", || is_empty(Pid::from_child(&returning)));
    let supervisor = Pid::from_raw(fs::read_to_string(pid_file).unwrap().trim().parse().unwrap()).unwrap();
    kill_process(supervisor, Signal::TERM).unwrap();

    assert_eq!(getpgid(Some(workers[0])), Ok(group));
    kill_process(workers[0], Signal::HUP).unwrap();
    bed.cluster.start("nn1").unwrap();
    assert!(command.wait().unwrap().success());
    assert!(is_empty(group));
    fs::write(waits.path("file"), b"written").unwrap();
}

fn as_user(id: u32, dir: &Path, script: &str) -> Output {
    let mut command = Command::new("setpriv");
    command.args([&format!("--reuid={id}"), &format!("--regid={id}"), "--clear-groups", "sh", "-c", script]);
    command.current_dir(dir).output().expect("setpriv of util-linux")
}

pub fn set_mode(path: &Path, mode: u32) {
    fs::set_permissions(path, fs::Permissions::from_mode(mode)).unwrap();
}
