//! Delegations of directories that another client has made: how many commits they need, and what other mounts see.

use std::fs::{self, File, Permissions};
use std::io::{Read, Seek, SeekFrom};
use std::os::unix::fs::{FileExt, MetadataExt, OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Instant;

use dfs_cluster::fault::process;
use dfs_cluster::fixture::expect_fsck_clean;

use crate::bed::{Bed, DEADLINE};
use crate::manual::shell;
use crate::promises::promised;

const FILES: usize = 1500;

/// More changes than a mount makes before it asks for a directory.
const STREAK: usize = 20;

fn log_index(bed: &Bed) -> u64 {
    let status = bed.cluster.status().unwrap();
    status["namenodes"].as_array().unwrap().iter().filter_map(|node| node["applied_index"].as_u64()).max().unwrap()
}

fn sync(path: &Path) {
    File::open(path).unwrap().sync_all().unwrap();
}

/// The Raft log entries that `work` on the first mount causes, until all of it is stored.
fn commits(bed: &Bed, work: impl FnOnce()) -> u64 {
    let before = log_index(bed);
    work();
    sync(&bed.mount());
    log_index(bed) - before
}

/// A directory that the second mount has made and filled, as each mount sees it.
fn existing(bed: &Bed, name: &str, fill: impl FnOnce(&Path)) -> (PathBuf, PathBuf) {
    let (here, there) = (bed.mount().join(name), bed.cluster.mount(1).join(name));
    fs::create_dir(&there).unwrap();
    fill(&there);
    // This recalls it.
    assert!(here.is_dir());
    (here, there)
}

fn write_files(dir: &Path, count: usize) {
    (0..count).for_each(|number| fs::write(dir.join(number.to_string()), number.to_string()).unwrap());
}

fn chmod(path: &Path, mode: u32) {
    fs::set_permissions(path, Permissions::from_mode(mode)).unwrap();
}

/// Fails if a system call forces a commit. The exact count, one per 50 operations, is asserted in virtual time by
/// `simulation/commits.rs`: here the mount also sends its changes every 50 ms.
fn expect_batched(bed: &Bed, what: &str, operations: usize, work: impl FnOnce()) {
    let began = Instant::now();
    let commits = commits(bed, work);
    println!("{what}: {commits} commits for {operations} operations");
    let by_timer = began.elapsed().as_millis() as u64 / 50;
    assert!(commits <= operations as u64 / 10 + by_timer, "{what}: {commits} commits for {operations} operations");
}

#[test]
fn changes_in_an_existing_directory_are_committed_in_batches() {
    let bed = Bed::start_with_default_mounts(1, 3, 2, &[]);
    type Change = fn(&Path, &str);
    let changes: [(&str, Change, usize); 6] = [
        ("create", |dir, name| fs::write(dir.join(format!("new{name}")), name).unwrap(), 2 * FILES),
        ("chmod", |dir, name| chmod(&dir.join(name), 0o600), FILES),
        ("rename", |dir, name| fs::rename(dir.join(name), dir.join(format!("new{name}"))).unwrap(), FILES),
        (
            "save",
            |dir, name| {
                fs::write(dir.join("tmp"), "saved").unwrap();
                fs::rename(dir.join("tmp"), dir.join(name)).unwrap();
            },
            FILES,
        ),
        ("unlink", |dir, name| fs::remove_file(dir.join(name)).unwrap(), 0),
        // An exclusive creation waits until it is durable. It uses the session's journal, which only closes and syncs start.
        (
            "mkdir",
            |dir, name| {
                fs::create_dir(dir.join(format!("new{name}"))).unwrap();
                fs::write(dir.join(format!("new{name}/file")), name).unwrap();
            },
            2 * FILES,
        ),
    ];
    for (what, change, entries) in changes {
        let (here, there) = existing(&bed, what, |dir| write_files(dir, FILES));
        expect_batched(&bed, what, FILES, || (0..FILES).for_each(|number| change(&here, &number.to_string())));
        assert_eq!(fs::read_dir(&there).unwrap().count(), entries, "{what}");
    }
    let seen = |path: &str| bed.cluster.mount(1).join(path);
    assert_eq!(fs::read(seen("create/new1499")).unwrap(), b"1499");
    assert_eq!(fs::metadata(seen("chmod/1499")).unwrap().mode() & 0o777, 0o600);
    assert_eq!(fs::read(seen("rename/new1499")).unwrap(), b"1499");
    assert_eq!(fs::read(seen("save/1499")).unwrap(), b"saved");
    expect_fsck_clean(&bed.cluster).unwrap();
}

#[test]
fn removing_a_tree_of_another_mount_is_committed_in_batches() {
    let bed = Bed::start_with_default_mounts(1, 3, 2, &[]);
    for (what, fanout, files, trash) in [("large", 2, 400, "0"), ("small", 20, 4, "0"), ("trash", 20, 4, "1h")] {
        bed.cluster.run(["trash", "keep", trash, "--min-age", "0"]).unwrap();
        let (here, there) = existing(&bed, what, |top| {
            for number in 0..fanout * fanout {
                let dir = top.join(format!("{}/{}", number / fanout, number % fanout));
                fs::create_dir_all(&dir).unwrap();
                write_files(&dir, files);
            }
        });
        let remove = || assert!(Command::new("rm").arg("-r").arg(&here).status().unwrap().success());
        expect_batched(&bed, what, fanout * fanout * (files + 1), remove);
        assert!(!there.exists());
    }
    bed.cluster.run(["trash", "restore", "/trash"]).unwrap();
    assert_eq!(fs::read(bed.cluster.mount(1).join("trash/19/19/3")).unwrap(), b"3");
    expect_fsck_clean(&bed.cluster).unwrap();
}

/// No directory has enough files to pay for a streak of its own. Without delegations, each takes about 30 commits.
#[test]
fn updating_a_tree_of_another_mount_is_committed_in_batches() {
    let (directories, files) = (40, 5);
    let bed = Bed::start_with_default_mounts(1, 3, 2, &[]);
    let fill = |top: &Path| {
        for number in 0..directories {
            fs::create_dir_all(top.join(number.to_string())).unwrap();
            write_files(&top.join(number.to_string()), files);
        }
    };
    fill(&bed.dir.path().join("new"));
    shell(&bed, bed.dir.path(), "echo new >new/39/4; tar cf new.tar -C new .");
    for (what, command) in [("tar", "tar xf new.tar -C "), ("rsync", "rsync -aI new/ ")] {
        let (here, there) = existing(&bed, what, fill);
        // This recalls the subdirectories.
        (0..directories).for_each(|number| assert!(here.join(format!("{number}/0")).exists()));
        let began = Instant::now();
        let needed = commits(&bed, || drop(shell(&bed, bed.dir.path(), &format!("{command}{}", here.display()))));
        println!("{what}: {needed} commits for {directories} directories in {:?}", began.elapsed());
        let by_timer = began.elapsed().as_millis() as u64 / 50;
        assert!(needed <= 8 * directories + by_timer, "{what}: {needed} commits for {directories} directories");
        assert_eq!(fs::read(there.join("39/4")).unwrap(), b"new\n");
    }
    expect_fsck_clean(&bed.cluster).unwrap();
}

/// PostgreSQL asks for the size of a file that it has open for writing about ten times per transaction.
fn expect_sizes_from_the_kernel(bed: &Bed) {
    // The mount process reads each FUSE request with one system call.
    let requests = || {
        let io =
            fs::read_to_string(format!("/proc/{}/io", bed.cluster.worker_pid("m1").unwrap().as_raw_nonzero())).unwrap();
        io.lines().find_map(|line| line.strip_prefix("syscr: ")).unwrap().parse::<usize>().unwrap()
    };
    let path = bed.mount().join("database/table");
    fs::create_dir(bed.mount().join("database")).unwrap();
    let mut table = File::create(&path).unwrap();
    let before = requests();
    (0..FILES).for_each(|_| assert_eq!(table.seek(SeekFrom::End(0)).unwrap(), 0));
    let needed = requests() - before;
    assert!(needed < FILES / 2, "{needed} requests for {FILES} calls");
    table.write_all_at(b"row", 0).unwrap();
    assert_eq!(table.seek(SeekFrom::End(0)).unwrap(), 3);
    File::options().write(true).open(bed.cluster.mount(1).join("database/table")).unwrap().set_len(9).unwrap();
    assert_eq!(table.seek(SeekFrom::End(0)).unwrap(), 9);
}

#[test]
fn other_mounts_see_every_change_in_a_delegated_directory_and_keep_their_open_files() {
    promised("A namespace operation that has returned is seen by every other mount at its next look-up.");
    let bed = Bed::start_with_default_mounts(3, 3, 2, &[]);
    let (here, there) = existing(&bed, "dir", |dir| write_files(dir, 4 * STREAK));
    let mut open = File::open(there.join("70")).unwrap();
    // The leader does not know of this descriptor, which reaches the file by its number.
    let by_number = File::options().read(true).custom_flags(nix::libc::O_PATH).open(there.join("71")).unwrap();
    fs::hard_link(there.join("72"), bed.cluster.mount(1).join("link")).unwrap();
    assert!(there.join("73").exists() && !there.join("new").exists());

    let change_all = |mode| (0..3 * STREAK).for_each(|number| chmod(&here.join(number.to_string()), mode));
    let needed = commits(&bed, || change_all(0o640));
    assert!(needed < STREAK as u64, "{needed} commits: the directory was not delegated");
    chmod(&here.join("71"), 0o604);
    assert_eq!(by_number.metadata().unwrap().mode() & 0o777, 0o604);
    chmod(&here.join("72"), 0o606);
    assert_eq!(fs::metadata(bed.cluster.mount(1).join("link")).unwrap().mode() & 0o777, 0o606);
    fs::rename(here.join("73"), here.join("new")).unwrap();
    fs::remove_file(here.join("70")).unwrap();
    assert!(!there.join("73").exists() && !there.join("70").exists());
    assert_eq!(fs::read(there.join("new")).unwrap(), b"73");
    let mut text = String::new();
    open.read_to_string(&mut text).unwrap();
    assert_eq!(text, "70");

    // Both mounts create files in one directory. The exact count is asserted in `simulation/commits.rs`.
    let both = <[PathBuf; 2]>::from(existing(&bed, "both", |_| {}));
    let (files, path) = (10 * STREAK, |mount: usize, number: usize| both[mount % 2].join(number.to_string()));
    let needed = commits(&bed, || (0..files).for_each(|n| fs::write(path(n, n), n.to_string()).unwrap()));
    println!("two mounts: {needed} commits for {files} files");
    assert!(needed < (2 * files + STREAK) as u64, "{needed} commits for {files} files");
    (0..files).rev().for_each(|n| assert_eq!(fs::read_to_string(path(n + 1, n)).unwrap(), n.to_string()));

    expect_sizes_from_the_kernel(&bed);

    // Turning the setting off recalls the delegations, and every change is a commit again.
    let (here, _) = existing(&bed, "other", |_| {});
    assert_eq!(bed.cluster.run(["config", "get", "directory-delegations"]).unwrap().trim(), "on");
    write_files(&here, STREAK);
    bed.cluster.run(["config", "set", "directory-delegations", "off"]).unwrap();
    let remove_all = || (0..STREAK).for_each(|number| fs::remove_file(here.join(number.to_string())).unwrap());
    assert!(commits(&bed, remove_all) >= STREAK as u64);
    expect_fsck_clean(&bed.cluster).unwrap();
}

#[test]
fn a_killed_mount_leaves_a_prefix_of_its_saves_in_an_existing_directory() {
    let bed = Bed::start_with_default_mounts(1, 3, 2, &[]);
    let (here, there) = existing(&bed, "dir", |dir| write_files(dir, STREAK));
    let save = |number: usize| {
        fs::write(here.join("tmp"), number.to_string()).unwrap();
        fs::rename(here.join("tmp"), here.join((number % STREAK).to_string())).unwrap();
    };
    (STREAK..3 * STREAK).for_each(save);
    sync(&here);
    let (end, before, mut next) = (Instant::now() + DEADLINE, log_index(&bed), 3 * STREAK);
    while log_index(&bed) < before + 3 {
        assert!(Instant::now() < end, "no changes reach the namenode");
        (next..next + STREAK).for_each(save);
        next += STREAK;
    }
    // A restart closes the dead mount's session at once.
    process::kill(&bed.cluster, &["m1".to_owned()]).unwrap().undo().unwrap();

    let read = |name: usize| fs::read_to_string(there.join(name.to_string())).unwrap().parse::<usize>().unwrap();
    let mut saves: Vec<_> = (0..STREAK).map(read).collect();
    saves.sort_unstable();
    assert!(saves[0] >= 2 * STREAK, "a synced save was lost: {saves:?}");
    assert_eq!(saves[STREAK - 1] - saves[0], STREAK - 1, "not a prefix: {saves:?}");
    expect_fsck_clean(&bed.cluster).unwrap();
}
