//! Snapshots of the whole tree, through two mounts.

use std::fs;
use std::io::{Read, Seek, SeekFrom, Write};
use std::os::unix::fs::FileExt;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use rustix::io::Errno;

use crate::bed::{Bed, DEADLINE};
use crate::promises::promised;

#[test]
fn a_snapshot_has_what_was_done_before_on_any_mount_and_nothing_after() {
    promised("`/.snapshots/NAME` is the whole tree as it was");
    let bed = Bed::start_with_mounts(1, 3, 2, &[]);
    let (here, there) = (bed.cluster.mount(0), bed.cluster.mount(1));
    // None of this is synced, and most of it would reach the namenodes only a second later.
    fs::create_dir_all(here.join("project/notes")).unwrap();
    for number in 0..300 {
        fs::write(here.join(format!("project/notes/{number}")), format!("note {number}")).unwrap();
    }
    let large: Vec<u8> = (0..5_000_000u32).flat_map(u32::to_le_bytes).collect();
    fs::write(there.join("large"), &large).unwrap();
    // A file with a journal, as databases have them.
    let database = fs::File::create(there.join("database")).unwrap();
    for number in 0..40u8 {
        database.write_all_at(&[number; 4096], u64::from(number) * 4096).unwrap();
        database.sync_data().unwrap();
    }
    let taken = bed.cluster.run(["snapshot", "create", "before"]).unwrap();
    assert_eq!(taken.trim(), "/.snapshots/before");

    database.write_all_at(&[99; 4096], 0).unwrap();
    database.sync_data().unwrap();
    fs::remove_dir_all(here.join("project")).unwrap();
    fs::write(here.join("project"), "a file by now").unwrap();
    let mut file = fs::OpenOptions::new().write(true).open(there.join("large")).unwrap();
    file.seek(SeekFrom::Start(1000)).unwrap();
    file.write_all(&[7; 100_000]).unwrap();
    file.sync_all().unwrap();
    fs::remove_file(there.join("large")).unwrap();

    for mount in [here, there] {
        let before = mount.join(".snapshots/before");
        assert_eq!(fs::read_dir(before.join("project/notes")).unwrap().count(), 300);
        for number in 0..300 {
            let text = fs::read_to_string(before.join(format!("project/notes/{number}"))).unwrap();
            assert_eq!(text, format!("note {number}"));
        }
        assert!(fs::read(before.join("large")).unwrap() == large, "the large file is another one");
        let mut synced = Vec::new();
        fs::File::open(before.join("database")).unwrap().read_to_end(&mut synced).unwrap();
        let wanted: Vec<u8> = (0..40u8).flat_map(|number| [number; 4096]).collect();
        assert!(synced == wanted, "a database would not find what it has synced");
        assert!(fs::read_dir(mount).unwrap().all(|entry| entry.unwrap().file_name() != ".snapshots"));
        for refused in [
            fs::write(before.join("new"), "x"),
            fs::write(before.join("large"), "x"),
            fs::remove_file(before.join("large")),
            fs::rename(before.join("large"), mount.join("large")),
            fs::create_dir(before.join("directory")),
        ] {
            let number = refused.unwrap_err().raw_os_error();
            assert!([Errno::ROFS, Errno::XDEV].map(|errno| Some(errno.raw_os_error())).contains(&number), "{number:?}");
        }
    }

    // Restore from the snapshot, both through the mount and with `dfs cp`.
    fs::copy(here.join(".snapshots/before/large"), here.join("large")).unwrap();
    assert!(fs::read(there.join("large")).unwrap() == large);
    bed.cluster.run(["cp", "-r", "/.snapshots/before/project", "/project-then"]).unwrap();
    assert_eq!(fs::read_to_string(there.join("project-then/notes/7")).unwrap(), "note 7");
    assert!(bed.cluster.run(["fsck"]).unwrap().contains("HEALTHY"));
    fs::remove_file(here.join("large")).unwrap();

    let open = fs::File::open(here.join(".snapshots/before/project/notes/1")).unwrap();
    bed.cluster.run(["snapshot", "remove", "before"]).unwrap();
    assert!(!there.join(".snapshots/before").exists());
    drop(open);
    // Nothing else refers to the data of `large` any more.
    let end = Instant::now() + DEADLINE;
    loop {
        let status: serde_json::Value =
            serde_json::from_str(&bed.cluster.run(["--json", "snapshot"]).unwrap()).unwrap();
        if status["kept_bytes"] == 0 {
            break;
        }
        assert!(Instant::now() < end, "snapshots that are gone keep bytes: {status}");
        std::thread::sleep(Duration::from_millis(200));
    }
    assert!(bed.cluster.run(["fsck"]).unwrap().contains("HEALTHY"));
}

/// Sets the flag when it is dropped.
struct Ends<'a>(&'a AtomicBool);

impl Drop for Ends<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

/// As in a database, the data that is synced second depends on the data that was synced first.
#[test]
fn of_what_is_synced_a_snapshot_has_all_up_to_some_moment_also_while_the_leader_dies() {
    let bed = Bed::start_with_default_mounts(3, 3, 2, &[]);
    let file = |mount, name| fs::File::create(bed.cluster.mount(mount).join(name)).unwrap();
    let (log, table) = (file(0, "log"), file(1, "table"));
    let (done, mut whole) = (AtomicBool::new(false), Vec::new());
    std::thread::scope(|scope| {
        scope.spawn(|| {
            for round in 1u64.. {
                for file in [&log, &table] {
                    file.write_all_at(&round.to_le_bytes(), 0).unwrap();
                    file.sync_data().unwrap();
                }
                if done.load(Ordering::Relaxed) {
                    return;
                }
            }
        });
        // Set the flag even if this thread panics.
        let _ends = Ends(&done);
        for number in 0..6 {
            let leader = bed.cluster.leader(DEADLINE).unwrap();
            let create = scope.spawn({
                let cluster = &bed.cluster;
                move || cluster.run(["--json", "snapshot", "create", &number.to_string(), "--allow-late"]).unwrap()
            });
            if number == 3 {
                bed.cluster.kill(&leader).unwrap();
            }
            // If a mount was late, as on a machine that stalls for long, the snapshot guarantees only its committed
            // data.
            let taken: serde_json::Value = serde_json::from_str(&create.join().unwrap()).unwrap();
            if taken["late"] == 0 {
                whole.push(number);
            }
        }
    });
    assert!(whole.contains(&0), "nothing was in the way of the first");
    let mut last = 0;
    for number in whole {
        let then = bed.mount().join(".snapshots").join(number.to_string());
        let round = |name| {
            let mut bytes = [0; 8];
            fs::File::open(then.join(name)).unwrap().read_exact_at(&mut bytes, 0).map(|()| u64::from_le_bytes(bytes))
        };
        // The first snapshot may be from before the first round.
        let (log, table) = (round("log").unwrap_or(0), round("table").unwrap_or(0));
        assert!(log == table || log == table + 1, "snapshot {number}: round {log} in the log, {table} in the table");
        assert!(table >= last);
        last = table;
    }
}

#[test]
fn a_timer_keeps_as_many_as_it_wants() {
    let bed = Bed::start_with_default_mounts(1, 3, 1, &[]);
    for name in ["mine", "often-2026-01-01T00.00.00Z", "often-2026-01-01T01.00.00Z"] {
        bed.cluster.run(["snapshot", "create", name]).unwrap();
    }
    bed.cluster.run(["snapshot", "create", "often", "--keep", "2"]).unwrap();
    let list = bed.cluster.run(["snapshot"]).unwrap();
    assert_eq!((list.matches("often-").count(), list.matches("mine").count()), (2, 1), "{list}");
    assert!(!list.contains("T00.00.00Z"), "the oldest goes: {list}");
}
