//! Programs on two mounts that use one name at the same time.

use std::fs::{self, File, OpenOptions};
use std::io::{ErrorKind, Seek, SeekFrom, Write};
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Barrier;
use std::thread;

use crate::bed::{Bed, cases};
use crate::promises::promised;

#[test]
fn races_between_mounts_end_as_on_a_local_file_system() {
    let bed = Bed::start_with_default_mounts(1, 3, 2, &[]);
    bed.run_all(cases![
        one_mount_wins_a_rename,
        a_file_that_another_mount_has_just_moved_can_be_renamed,
        a_name_that_is_replaced_constantly_can_be_read,
        the_handle_of_a_new_file_opens_on_the_other_mount,
        sqlite_in_wal_mode_keeps_every_confirmed_row,
        the_offset_after_an_append_is_right_after_a_seek_to_the_end,
    ]);
}

fn shared(bed: &Bed, name: &str) -> [PathBuf; 2] {
    bed.cluster.run(["mkdir", "-p", &format!("/{name}")]).unwrap();
    [0, 1].map(|index| bed.cluster.mount(index).join(name))
}

fn one_mount_wins_a_rename(bed: &Bed) {
    promised("If two mounts make the same rename at the same time, one of them gets `ENOENT`");
    let mounts = shared(bed, "queue");
    ["new", "cur"].into_iter().for_each(|name| drop(shared(bed, &format!("queue/{name}"))));
    let mut wrong = Vec::new();
    for round in 0..150 {
        // The target is new in some rounds, and is in the kernels' caches in the others.
        let name = if round % 2 == 0 { round.to_string() } else { "again".to_owned() };
        File::create(mounts[0].join("new").join(&name)).unwrap();
        mounts.iter().for_each(|mount| drop(fs::metadata(mount.join("cur").join(&name))));
        let start = Barrier::new(2);
        let rename = |mount: &Path, delay_us: u64| {
            start.wait();
            thread::sleep(std::time::Duration::from_micros(delay_us));
            fs::rename(mount.join("new").join(&name), mount.join("cur").join(&name)).map_err(|error| error.kind())
        };
        let mut results = thread::scope(|scope| {
            let first = scope.spawn(|| rename(&mounts[0], 0));
            [rename(&mounts[1], round / 2 % 25 * 100), first.join().unwrap()]
        });
        results.sort();
        if results != [Ok(()), Err(ErrorKind::NotFound)] {
            wrong.push((round, results));
        }
    }
    assert_eq!(wrong, []);
}

fn a_file_that_another_mount_has_just_moved_can_be_renamed(bed: &Bed) {
    // In the root, where no look-up of a directory comes between those of the file.
    let (here, there) = (bed.cluster.mount(0), bed.cluster.mount(1));
    fs::write(here.join("a"), "moves").unwrap();
    for _ in 0..10 {
        fs::metadata(there.join("a")).unwrap();
        fs::rename(here.join("a"), here.join("b")).unwrap();
        fs::rename(there.join("b"), there.join("c")).unwrap();
        fs::rename(here.join("c"), here.join("a")).unwrap();
    }
}

fn a_name_that_is_replaced_constantly_can_be_read(bed: &Bed) {
    let [here, there] = shared(bed, "replaced");
    let replace = |prefix: &str| {
        let (file, link) = (here.join(format!("{prefix}.file")), here.join(format!("{prefix}.link")));
        fs::write(&file, "whole").unwrap();
        symlink("file", &link).unwrap();
        fs::rename(file, here.join("file")).unwrap();
        fs::rename(link, here.join("link")).unwrap();
    };
    replace("first");
    let errors = thread::scope(|scope| {
        let writers = ["a", "b", "c", "d"].map(|prefix| scope.spawn(move || (0..40).for_each(|_| replace(prefix))));
        let mut errors = Vec::new();
        while !writers.iter().all(|writer| writer.is_finished()) {
            for name in ["file", "link"] {
                errors.extend(fs::read(there.join(name)).map(|bytes| assert_eq!(bytes, b"whole")).err());
            }
            errors.extend(fs::read_link(there.join("link")).err());
        }
        errors
    });
    assert!(errors.is_empty(), "{errors:?}");
}

fn python(script: &str, mounts: &[PathBuf; 2]) {
    let output = Command::new("python3").args(["-c", script]).args(mounts).output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
}

/// In Python, because no crate of the workspace wraps these two calls safely.
const OPEN_BY_HANDLE: &str = r#"
import ctypes, os, struct, sys
libc = ctypes.CDLL(None, use_errno=True)
here, there = sys.argv[1:]
mount = os.open(there, os.O_RDONLY)
for number in range(3):
    os.mkdir(f"{here}/{number}")
    with open(f"{here}/{number}/new", "w") as file:
        file.write("bytes")
    handle = ctypes.create_string_buffer(struct.pack("Ii", 128, 0), 136)
    assert libc.name_to_handle_at(-100, file.name.encode(), handle, ctypes.byref(ctypes.c_int()), 0) == 0
    opened = libc.open_by_handle_at(mount, handle, os.O_RDONLY)
    assert opened >= 0, os.strerror(ctypes.get_errno())
    assert os.read(opened, 99) == b"bytes"
"#;

fn the_handle_of_a_new_file_opens_on_the_other_mount(bed: &Bed) {
    python(OPEN_BY_HANDLE, &shared(bed, "handles"));
}

/// The refused connection stays open, and has read the database before the other mount changes it.
const WAL: &str = r#"
import sqlite3, sys
here, there = (f"{mount}/db" for mount in sys.argv[1:])
connect = lambda path: sqlite3.connect(path, timeout=0.1, isolation_level=None)
confirmed = 0
def insert(connection):
    global confirmed
    connection.execute("insert into t values (zeroblob(3000))")
    confirmed += 1
first = connect(here)
first.execute("pragma journal_mode=wal")
first.execute("create table t (x)")
insert(first)
beside, second = connect(here), connect(there)
try:
    insert(second)
    sys.exit("the second mount was not refused")
except sqlite3.OperationalError as error:
    assert "lock" in str(error), error
for _ in range(10):
    insert(first)
    insert(beside)
    first.execute("pragma wal_checkpoint")
insert(first)
first.close()
beside.close()
insert(second)
second.close()
last = connect(here)
assert last.execute("select count(*) from t").fetchone() == (confirmed,)
assert last.execute("pragma integrity_check").fetchone() == ("ok",)
"#;

fn sqlite_in_wal_mode_keeps_every_confirmed_row(bed: &Bed) {
    promised("Only one mount at a time can use an SQLite database in WAL mode.");
    python(WAL, &shared(bed, "wal"));
}

/// The workaround that `SEMANTICS.md` gives.
fn the_offset_after_an_append_is_right_after_a_seek_to_the_end(bed: &Bed) {
    let open = |mount: PathBuf| OpenOptions::new().create(true).append(true).open(mount.join("log")).unwrap();
    let mut logs = shared(bed, "appended").map(open);
    for round in 0..6 {
        let log = &mut logs[round % 2];
        log.seek(SeekFrom::End(0)).unwrap();
        log.write_all(b"0123456789").unwrap();
        assert_eq!(log.stream_position().unwrap(), 10 * (round as u64 + 1));
    }
}
