//! What programs find on default mounts after a power cut, and after the death of a mount.

use std::fs::{self, File, OpenOptions};
use std::io::Write;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use dfs_cluster::fault::{power, process};
use dfs_cluster::fixture::expect_fsck_clean;
use rustix::fs::{FallocateFlags, fallocate};

use crate::bed::{Bed, DEADLINE};

const OLD: u8 = 1;
const NEW: u8 = 2;
const OLD_LEN: usize = 400_000;
const NEW_LEN: usize = 50_000;

fn open(path: &Path) -> File {
    OpenOptions::new().write(true).open(path).unwrap()
}

/// Changes a file of `OLD_LEN` synced bytes without `fsync`, in the way that its name says.
fn change(path: &Path) {
    let new = [NEW; NEW_LEN];
    let name = path.file_name().unwrap().to_str().unwrap();
    match name {
        "overwrite" => open(path).write_all_at(&new, 100_000).unwrap(),
        "extend" => open(path).write_all_at(&new, OLD_LEN as u64).unwrap(),
        "append" => OpenOptions::new().append(true).open(path).unwrap().write_all(&new).unwrap(),
        "truncate" => fs::write(path, new).unwrap(),
        "punch" => {
            let file = open(path);
            fallocate(&file, FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE, 0, 2 * NEW_LEN as u64).unwrap();
            file.write_all_at(&new, 0).unwrap();
        }
        "clone" => {
            std::io::copy(&mut File::open(path.with_file_name("overwrite")).unwrap(), &mut open(path)).unwrap();
        }
        _ => panic!("no change is called {name}"),
    }
}

#[test]
fn after_a_power_cut_of_all_machines_files_hold_their_old_or_new_bytes() {
    const CHANGES: [&str; 6] = ["overwrite", "extend", "append", "truncate", "punch", "clone"];
    let bed = Bed::start_with_default_mounts(3, 3, 1, &["--fs", "xfs:1G"]);
    let local = bed.dir.path().join("local");
    fs::create_dir(&local).unwrap();
    // The same on a local disk shows the new contents.
    for dir in [&local, &bed.mount()] {
        for name in CHANGES {
            fs::write(dir.join(name), vec![OLD; OLD_LEN]).unwrap();
            open(&dir.join(name)).sync_all().unwrap();
        }
        CHANGES.iter().for_each(|name| change(&dir.join(name)));
    }

    let killed = process::kill(&bed.cluster, &["m1".to_owned()]).unwrap();
    power::cut(&bed.cluster, &bed.cluster.nodes()).unwrap().undo().unwrap();
    killed.undo().unwrap();
    // In a shared directory `close` commits, so the files must have the new bytes.
    for name in CHANGES {
        let found = fs::read(bed.mount().join(name)).unwrap_or_else(|error| panic!("{name}: {error}"));
        assert!(found == fs::read(local.join(name)).unwrap(), "{name} has other bytes");
    }
    bed.cluster.wait_healthy(DEADLINE).unwrap();
    expect_fsck_clean(&bed.cluster).unwrap();
}

#[test]
fn a_killed_mount_leaves_no_renamed_file_without_its_bytes() {
    let bed = Bed::start_with_default_mounts(1, 3, 2, &[]);
    let job = bed.mount().join("job");
    let bytes = vec![NEW; 100_000];
    ["tmp", "out"].iter().for_each(|dir| fs::create_dir_all(job.join(dir)).unwrap());
    // Looking through the other mount would recall the directory; the leader's count of files does not.
    let files = || bed.cluster.status().unwrap()["counts"]["files"].as_u64().unwrap();
    let (end, mut made) = (Instant::now() + DEADLINE, 0);
    while files() < 20 {
        assert!(Instant::now() < end, "no names reach the namenode");
        let name = made.to_string();
        fs::write(job.join("tmp").join(&name), &bytes).unwrap();
        fs::rename(job.join("tmp").join(&name), job.join("out").join(&name)).unwrap();
        made += 1;
    }
    // A restart closes the dead mount's session at once.
    process::kill(&bed.cluster, &["m1".to_owned()]).unwrap().undo().unwrap();

    let out = bed.cluster.mount(1).join("job/out");
    let survivors = fs::read_dir(&out).unwrap().count();
    assert!((19..=made).contains(&survivors), "{survivors} of {made} files");
    for number in 0..survivors {
        assert!(fs::read(out.join(number.to_string())).unwrap() == bytes, "file {number} of {survivors}");
    }
}

#[test]
fn a_killed_mount_keeps_the_last_commit_of_sqlite() {
    const WRITE: &str = "
import os, sqlite3
os.mkdir('new')
database = sqlite3.connect('new/db', isolation_level=None)
database.execute('CREATE TABLE numbers (number)')
for number in range(10):
    database.execute('INSERT INTO numbers VALUES (?)', (number,))";
    const COUNT: &str =
        "import sqlite3; print(len(sqlite3.connect('new/db').execute('SELECT * FROM numbers').fetchall()))";
    let bed = Bed::start_with_default_mounts(1, 3, 2, &[]);
    let python = |mount: usize, script: &str| {
        let output =
            Command::new("python3").args(["-c", script]).current_dir(bed.cluster.mount(mount)).output().unwrap();
        assert!(output.status.success(), "{output:?}");
        String::from_utf8(output.stdout).unwrap()
    };
    python(0, WRITE);
    process::kill(&bed.cluster, &["m1".to_owned()]).unwrap().undo().unwrap();
    assert_eq!(python(1, COUNT), "10\n");
}

#[test]
fn ctime_does_not_move_after_a_write_has_returned() {
    let bed = Bed::start_with_default_mounts(1, 3, 2, &[]);
    let ctime = |path: &Path| {
        let meta = fs::metadata(path).unwrap();
        Duration::new(meta.ctime() as u64, meta.ctime_nsec() as u32)
    };
    fs::create_dir(bed.mount().join("private")).unwrap();
    for name in ["private/file", "file"] {
        let mut file = File::create(bed.mount().join(name)).unwrap();
        file.write_all(b"x").unwrap();
        let written = ctime(&bed.mount().join(name));
        file.sync_all().unwrap();
        for mount in bed.cluster.mounts() {
            assert_eq!(ctime(&mount.join(name)), written, "{name}");
        }
    }
}
