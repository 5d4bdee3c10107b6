//! The visibility of one mount's changes on another mount.

use std::fs::{self, File, OpenOptions};
use std::io::Write;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::time::Duration;

use rustix::io::Errno;

use crate::{expect_errno, names_in, noise, on_two_mounts, set_mode};

const NEXT_LOOKUP: &str = "A namespace operation that has returned is seen by every other mount at its next look-up.";
const CLOSE_TO_OPEN: &str = "A file opened after another mount has \
    closed it shows that mount's bytes.";
const LOCKED: &str =
    "A process that gets a lock reads everything that was written to the file before the previous holder released it.";

#[test]
fn namespace_changes_show_at_the_next_look_up() {
    let Some((dir, other)) = on_two_mounts(NEXT_LOOKUP) else { return };
    let (here, there) = (|name: &str| dir.path().join(name), |name: &str| other.join(name));
    assert!(!there("a").exists());
    fs::create_dir(here("a")).unwrap();
    assert!(there("a").is_dir());
    fs::write(there("a/f"), b"1").unwrap();
    assert_eq!(names_in(&here("a")), ["f"]);
    fs::rename(here("a/f"), here("g")).unwrap();
    assert!(!there("a/f").exists());
    assert!(there("g").exists());
    set_mode(&here("g"), 0o4321);
    assert_eq!(fs::metadata(there("g")).unwrap().mode() & 0o7777, 0o4321);
    fs::hard_link(there("g"), there("h")).unwrap();
    assert_eq!(fs::metadata(here("g")).unwrap().nlink(), 2);
    fs::remove_file(here("g")).unwrap();
    expect_errno(File::open(there("g")), Errno::NOENT);
    fs::remove_dir(there("a")).unwrap();
    expect_errno(fs::read_dir(here("a")), Errno::NOENT);
}

#[test]
fn attributes_through_open_descriptors_are_the_latest() {
    let quote = "So `fstat` through a descriptor that is open already shows the change as well.";
    let Some((dir, other)) = on_two_mounts(quote) else { return };
    let (here, there) = (|name: &str| dir.path().join(name), |name: &str| other.join(name));
    let mode = |file: &File| file.metadata().unwrap().mode() & 0o777;
    fs::write(here("file"), b"bytes").unwrap();
    fs::create_dir(here("folder")).unwrap();
    let (file, folder) = (File::open(there("file")).unwrap(), File::open(there("folder")).unwrap());
    for round in 1..=40 {
        // Read the attributes by name and by descriptor, so that the kernel has cached all of them.
        assert_eq!(fs::metadata(there("file")).unwrap().mode() & 0o777, mode(&file));
        let before = folder.metadata().unwrap().mtime_nsec();
        set_mode(&here("file"), 0o400 | round);
        assert_eq!(mode(&file), 0o400 | round);
        fs::write(here(&format!("folder/{round}")), b"").unwrap();
        assert_ne!(folder.metadata().unwrap().mtime_nsec(), before, "round {round}");
    }

    // Once the other mount has seen a change in progress, the mount that makes the change must see it too.
    let (ours, theirs) = (File::open(here("file")).unwrap(), file);
    set_mode(&here("file"), 0);
    std::thread::scope(|scope| {
        let changes = scope.spawn(|| (1..=0o777).for_each(|mode| set_mode(&here("file"), mode)));
        while !changes.is_finished() {
            let seen = mode(&theirs);
            let here = mode(&ours);
            assert!(here >= seen, "{seen:o} there, and then {here:o} here");
        }
    });
    assert_eq!((mode(&ours), mode(&theirs)), (0o777, 0o777));
}

/// A mount lets its kernel cache the names of such directories, but stops for five seconds after one of them has
/// changed.
#[test]
fn directories_that_are_looked_up_all_the_time_are_the_latest() {
    let rest = || std::thread::sleep(Duration::from_millis(5200));
    let Some((dir, other)) = on_two_mounts(NEXT_LOOKUP) else { return };
    let (here, there) = (|name: &str| dir.path().join(name), |name: &str| other.join(name));
    for round in 0..6 {
        let (old, new) = (format!("{round}/way"), format!("{round}/new"));
        fs::create_dir_all(here(&old).join("down")).unwrap();
        fs::write(here(&old).join("down/file"), b"").unwrap();
        let is_at = |way: PathBuf| way.join("down/file").exists();
        // The first rounds do not wait, so they also cover the time in which that caching is suspended.
        if round > 1 {
            rest();
        }
        assert!((0..50).all(|_| is_at(there(&old))));
        match round % 3 {
            0 => fs::rename(here(&old), here(&new)).unwrap(),
            1 => fs::rename(there(&old), there(&new)).unwrap(),
            _ => fs::rename(here(&old).join("down"), here(&new)).unwrap(),
        }
        assert!(!there(&old).join("down").exists());
        match round % 3 {
            2 => assert!(there(&new).join("file").exists() && there(&old).exists()),
            _ => assert!(!there(&old).exists() && is_at(there(&new)) && !is_at(here(&old)) && is_at(here(&new))),
        }
    }

    // Once the other mount has seen a change in progress, the mount that makes the change must see it too.
    for round in 0..20 {
        let (old, new) = (format!("{round}/a"), format!("{round}/b"));
        fs::create_dir_all(here(&old)).unwrap();
        if round % 10 == 0 {
            rest();
        }
        assert!(!there(&new).exists() && (0..50).all(|_| here(&old).exists()));
        std::thread::scope(|scope| {
            let rename = scope.spawn(|| fs::rename(here(&old), here(&new)).unwrap());
            while !rename.is_finished() {
                let seen = there(&new).exists();
                assert!(!(seen && here(&old).exists()), "renamed there, and then not here");
            }
        });
        assert!(here(&new).exists() && !here(&old).exists());
    }
}

/// A mount lets its kernel cache listed names while a program examines every entry that it lists, but stops for five
/// seconds after one of them has moved. The test renames files, because the mount always notifies the kernel when a
/// file loses its last name.
#[test]
fn names_that_were_just_listed_are_the_latest() {
    let rest = || std::thread::sleep(Duration::from_millis(5200));
    let Some((dir, other)) = on_two_mounts(NEXT_LOOKUP) else { return };
    let (here, there) =
        (|name: u32| dir.path().join(format!("list/{name}")), |name: u32| other.join(format!("list/{name}")));
    let (away, away_there) = (|name: u32| dir.path().join(name.to_string()), |name: u32| other.join(name.to_string()));
    fs::create_dir(dir.path().join("list")).unwrap();
    (0..40).for_each(|name| fs::write(here(name), b"").unwrap());
    let look = |directory: &Path, names: u32| {
        for _ in 0..3 {
            let sizes =
                fs::read_dir(directory.join("list")).unwrap().map(|entry| entry.unwrap().metadata().unwrap().len());
            assert_eq!(sizes.collect::<Vec<_>>(), vec![0; names as usize]);
        }
    };
    for name in 0..4 {
        rest();
        look(&other, 40 - name);
        match name % 2 {
            0 => fs::rename(here(name), away(name)).unwrap(),
            _ => fs::rename(there(name), away_there(name)).unwrap(),
        }
        assert!(!there(name).exists() && !here(name).exists());
        look(&other, 39 - name);
    }

    // Once the other mount has seen a change in progress, the mount that makes the change must see it too.
    for name in 4..24 {
        if name % 10 == 4 {
            rest();
        }
        look(dir.path(), 40 - name);
        std::thread::scope(|scope| {
            let moved = scope.spawn(|| fs::rename(here(name), away(name)).unwrap());
            while !moved.is_finished() {
                let gone = !there(name).exists();
                assert!(!(gone && here(name).exists()), "moved there, and then not here");
            }
        });
        assert!(!here(name).exists() && away(name).exists());
    }
}

#[test]
fn closed_bytes_show_at_the_next_open() {
    let Some((dir, other)) = on_two_mounts(CLOSE_TO_OPEN) else { return };
    let (here, there) = (dir.path().join("file"), other.join("file"));
    for round in 0..10u64 {
        let (writer, reader) = if round % 2 == 0 { (&here, &there) } else { (&there, &here) };
        let bytes = noise(round, 300_000 + 1000 * round as usize);
        fs::write(writer, &bytes).unwrap();
        assert_eq!(fs::metadata(reader).unwrap().len(), bytes.len() as u64);
        assert!(fs::read(reader).unwrap() == bytes, "round {round}");
    }
}

/// The size stays the same, so only the version shows that the cached pages are stale.
#[test]
fn files_that_are_opened_one_after_the_other_are_the_latest() {
    let Some((dir, other)) = on_two_mounts(CLOSE_TO_OPEN) else { return };
    let (here, there) = (|name: u32| dir.path().join(name.to_string()), |name: u32| other.join(name.to_string()));
    // Do not read beyond the end. The kernel would first fetch the current attributes, which would hide a stale result
    // of the open.
    let read = |name: u32, len: usize| {
        let mut bytes = vec![0; len];
        File::open(there(name)).and_then(|file| file.read_exact_at(&mut bytes, 0)).map(|()| bytes)
    };
    (0..60).for_each(|name| fs::write(here(name), [name as u8]).unwrap());
    (0..60).for_each(|name| assert_eq!(fs::metadata(there(name)).unwrap().len(), 1));
    // The mount opens the next files ahead, and the test changes them just before it reads them.
    for name in 0..30 {
        if name % 2 == 1 {
            fs::write(here(name), b"new").unwrap();
            assert_eq!(read(name, 3).unwrap(), b"new");
        } else {
            assert_eq!(read(name, 1).unwrap(), [name as u8]);
        }
    }
    for name in 30..60 {
        fs::remove_file(here(name)).unwrap();
        expect_errno(read(name, 1), Errno::NOENT);
    }
}

#[test]
fn an_overwrite_elsewhere_drops_cached_pages() {
    let Some((dir, other)) = on_two_mounts(
        "Pages that the kernel has cached are used again at the next `open` only if the file's version is the one they \
         were read at",
    ) else {
        return;
    };
    let (here, there) = (dir.path().join("file"), other.join("file"));
    fs::write(&here, noise(0, 100_000)).unwrap();
    for round in 1..5 {
        let before = fs::read(&there).unwrap();
        assert!(fs::read(&there).unwrap() == before);
        let file = OpenOptions::new().write(true).open(&here).unwrap();
        file.write_all_at(&noise(round, 50_000), 20_000).unwrap();
        drop(file);
        assert!(fs::read(&there).unwrap()[20_000..70_000] == noise(round, 50_000), "round {round}");
    }
}

#[test]
fn a_handle_that_stays_open_does_not_bring_old_pages_back() {
    let Some((dir, other)) = on_two_mounts(CLOSE_TO_OPEN) else { return };
    let (here, there) = (dir.path().join("file"), other.join("file"));
    fs::write(&here, noise(1, 500_000)).unwrap();
    let old = File::open(&there).unwrap();
    let mut bytes = vec![0; 100_000];
    old.read_exact_at(&mut bytes, 0).unwrap();

    fs::write(&here, noise(2, 500_000)).unwrap();
    assert!(fs::read(&there).unwrap() == noise(2, 500_000));
    // Stale data that the old handle reads must not become visible through a new handle.
    let _ = old.read_at(&mut bytes, 200_000).unwrap();
    fs::write(&here, noise(3, 500_000)).unwrap();
    let _ = old.read_at(&mut bytes, 300_000).unwrap();
    assert!(fs::read(&there).unwrap() == noise(3, 500_000));
}

#[test]
fn synced_bytes_show_elsewhere_before_close() {
    let Some((dir, other)) = on_two_mounts("When `fsync` or `fdatasync` has returned") else { return };
    let mut file = File::create(dir.path().join("file")).unwrap();
    file.write_all(b"synced").unwrap();
    file.sync_all().unwrap();
    assert_eq!(fs::read(other.join("file")).unwrap(), b"synced");
}

#[test]
fn appends_from_two_mounts_do_not_overwrite_one_another() {
    let Some((dir, other)) = on_two_mounts("two mounts that append never overwrite one another") else { return };
    const RECORDS: usize = 200;
    let append = |dir: &Path, tag: char| {
        let mut log = OpenOptions::new().append(true).create(true).open(dir.join("log")).unwrap();
        for number in 0..RECORDS {
            let record = format!("{tag}{number:062}\n");
            assert_eq!(log.write(record.as_bytes()).unwrap(), 64);
        }
    };
    std::thread::scope(|scope| {
        scope.spawn(|| append(dir.path(), 'a'));
        scope.spawn(|| append(&other, 'b'));
    });

    let log = fs::read_to_string(dir.path().join("log")).unwrap();
    assert_eq!(log.len(), 2 * RECORDS * 64);
    for tag in ['a', 'b'] {
        let numbers: Vec<usize> =
            log.lines().filter_map(|line| line.strip_prefix(tag)).map(|line| line.parse().unwrap()).collect();
        assert!(numbers.iter().copied().eq(0..RECORDS), "records of {tag} are whole and in order");
    }
    assert_eq!(fs::read_to_string(other.join("log")).unwrap(), log);
}

#[test]
fn exclusive_creation_has_one_winner() {
    let Some((dir, other)) = on_two_mounts("`O_CREAT | O_EXCL` succeeds for exactly one of all callers on all mounts.")
    else {
        return;
    };
    for round in 0..20 {
        let name = format!("lock{round}");
        let attempt = |dir: &Path| match File::create_new(dir.join(&name)) {
            Ok(_) => 1,
            Err(error) => {
                assert_eq!(error.kind(), std::io::ErrorKind::AlreadyExists);
                0
            }
        };
        let winners: usize = std::thread::scope(|scope| {
            let tries: Vec<_> =
                [dir.path(), &other, dir.path(), &other].map(|dir| scope.spawn(move || attempt(dir))).into();
            tries.into_iter().map(|attempt| attempt.join().unwrap()).sum()
        });
        assert_eq!(winners, 1);
    }
}

const OPEN_ANYWHERE: &str = "A file that is unlinked or replaced while it is open stays readable and writable through \
    its descriptors until the last one is closed. That holds for descriptors on any mount, whichever removed the name";

#[test]
fn a_deleted_file_is_gone_for_new_opens_only() {
    let Some((dir, other)) = on_two_mounts(OPEN_ANYWHERE) else { return };
    for (opens, removes) in [(dir.path(), &*other), (&*other, dir.path()), (dir.path(), dir.path())] {
        fs::write(opens.join("file"), noise(1, 300_000)).unwrap();
        let open = OpenOptions::new().read(true).write(true).open(opens.join("file")).unwrap();
        fs::remove_file(removes.join("file")).unwrap();
        expect_errno(File::open(dir.path().join("file")), Errno::NOENT);
        expect_errno(File::open(other.join("file")), Errno::NOENT);
        still_works(&open);
    }
}

#[test]
fn a_replaced_file_stays_for_those_who_have_it_open() {
    let Some((dir, other)) = on_two_mounts(OPEN_ANYWHERE) else { return };
    fs::write(other.join("file"), noise(1, 300_000)).unwrap();
    let options = || OpenOptions::new().read(true).write(true).to_owned();
    let (here, there) = (options().open(dir.path().join("file")).unwrap(), options().open(other.join("file")).unwrap());
    fs::write(dir.path().join("new"), b"new").unwrap();
    fs::rename(dir.path().join("new"), dir.path().join("file")).unwrap();
    assert_eq!(fs::read(other.join("file")).unwrap(), b"new");
    still_works(&there);
    drop(there);
    // The other handle still holds the file open.
    let mut bytes = vec![0; 300_000];
    here.read_exact_at(&mut bytes, 0).unwrap();
    here.write_all_at(b"written", 0).unwrap();
    here.sync_all().unwrap();
}

/// One mount repeatedly opens and closes a file while the other removes and recreates it.
#[test]
fn an_open_that_meets_a_removal_has_the_file_or_none() {
    let Some((dir, other)) = on_two_mounts(OPEN_ANYWHERE) else { return };
    let end = std::sync::atomic::AtomicBool::new(false);
    let ordering = std::sync::atomic::Ordering::Relaxed;
    std::thread::scope(|scope| {
        let opener = scope.spawn(|| {
            let mut met = 0;
            while !end.load(ordering) {
                let Ok(file) = File::open(other.join("file")) else { continue };
                let mut byte = [0];
                // The file may still be empty, but the handle must never be stale.
                file.read_at(&mut byte, 0).unwrap();
                met += 1;
            }
            met
        });
        for _ in 0..100 {
            fs::write(dir.path().join("file"), b"x").unwrap();
            fs::remove_file(dir.path().join("file")).unwrap();
        }
        end.store(true, ordering);
        println!("{} opens", opener.join().unwrap());
    });
}

#[test]
fn a_symlink_that_is_replaced_again_and_again_elsewhere_always_leads_somewhere() {
    let Some((dir, other)) = on_two_mounts(
        "A symlink that another mount replaces leads to the old or to the new target at every moment, however often it is \
         replaced.",
    ) else {
        return;
    };
    const ROUNDS: u64 = 100;
    let replace = |round: u64| {
        std::os::unix::fs::symlink(format!("target{round}"), dir.path().join("new")).unwrap();
        fs::rename(dir.path().join("new"), dir.path().join("link")).unwrap();
    };
    replace(0);
    let end = std::sync::atomic::AtomicBool::new(false);
    let ordering = std::sync::atomic::Ordering::Relaxed;
    std::thread::scope(|scope| {
        let readers = [(); 3].map(|()| {
            scope.spawn(|| {
                let (mut last, mut reads) = (0, 0u64);
                while !end.load(ordering) {
                    let target = fs::read_link(other.join("link")).unwrap();
                    let target: u64 = target.to_str().unwrap().strip_prefix("target").unwrap().parse().unwrap();
                    assert!(target >= last, "{target} after {last}");
                    last = target;
                    reads += 1;
                }
                reads
            })
        });
        (1..ROUNDS).for_each(replace);
        end.store(true, ordering);
        let reads: u64 = readers.into_iter().map(|reader| reader.join().unwrap()).sum();
        println!("{reads} reads of {ROUNDS} targets");
    });
}

/// Checks both the existing bytes and newly written ones.
fn still_works(file: &File) {
    let mut bytes = vec![0; 300_000];
    file.read_exact_at(&mut bytes, 0).unwrap();
    assert!(bytes == noise(1, 300_000));
    file.write_all_at(&noise(2, 100_000), 250_000).unwrap();
    file.sync_all().unwrap();
    file.read_exact_at(&mut bytes[..100_000], 250_000).unwrap();
    assert!(bytes[..100_000] == noise(2, 100_000));
    assert_eq!(file.metadata().unwrap().nlink(), 0);
}

#[test]
fn under_a_lock_nothing_old_is_read_however_the_change_was_heard_of() {
    let Some((dir, other)) = on_two_mounts(LOCKED) else {
        return;
    };
    let locked = |file: &File, work: &dyn Fn(&File)| {
        rustix::fs::flock(file, rustix::fs::FlockOperation::LockExclusive).unwrap();
        work(file);
        rustix::fs::flock(file, rustix::fs::FlockOperation::Unlock).unwrap();
    };
    let first_page = |file: &File| {
        let mut page = [0; 4096];
        file.read_exact_at(&mut page, 0).unwrap();
        page[0]
    };
    // The file has more extents than the reply to an open carries, so the mount must request some of its ranges
    // separately.
    let path = dir.path().join("table");
    let file = File::create_new(&path).unwrap();
    file.set_len(1 << 30).unwrap();
    (0..20).for_each(|page| file.write_all_at(&[1; 4096], page << 23).unwrap());
    file.sync_all().unwrap();
    drop(file);

    let open = |path: &Path| OpenOptions::new().read(true).write(true).open(path).unwrap();
    let (ours, theirs) = (open(&path), open(&other.join("table")));
    locked(&ours, &|file| assert_eq!(first_page(file), 1));
    locked(&theirs, &|file| file.write_all_at(&[2; 4096], 0).unwrap());
    // Read another range without a lock. The reply reveals that the file has changed.
    ours.read_exact_at(&mut [0; 4096], 600 << 20).unwrap();
    locked(&ours, &|file| assert_eq!(first_page(file), 2));
}

#[test]
fn a_listing_goes_on_behind_names_that_were_removed_meanwhile() {
    const COUNT: usize = 1500;
    let quote = "A directory listing returns every entry that was there for the whole of it exactly once";
    let Some((dir, other)) = on_two_mounts(quote) else { return };
    for number in 0..COUNT {
        File::create_new(dir.path().join(format!("{number}"))).unwrap();
    }
    // Use the order of the listing, on a mount that has not cached the files.
    let order: Vec<_> = fs::read_dir(&other).unwrap().map(|entry| entry.unwrap().file_name()).collect();
    assert_eq!(order.len(), COUNT);
    let mut seen = Vec::new();
    for entry in fs::read_dir(&other).unwrap() {
        let entry = entry.unwrap();
        // A program that examines the entries it lists gets their attributes with the names.
        let _ = entry.metadata();
        seen.push(entry.file_name());
        if seen.len() == 100 {
            for name in &order[100..1200] {
                fs::remove_file(dir.path().join(name)).unwrap();
            }
        }
    }
    assert!(order[1200..].iter().all(|name| seen.contains(name)), "{} of {COUNT} were listed", seen.len());
}

#[test]
fn a_listing_has_names_that_were_given_to_other_files_meanwhile() {
    const COUNT: usize = 1500;
    let quote = "A directory listing returns every entry that was there for the whole of it exactly once";
    let Some((dir, other)) = on_two_mounts(quote) else { return };
    for number in 0..COUNT {
        File::create_new(dir.path().join(format!("{number}"))).unwrap();
    }
    let order: Vec<_> = fs::read_dir(&other).unwrap().map(|entry| entry.unwrap().file_name()).collect();
    let new = dir.path().join("new");
    File::create_new(&new).unwrap();
    let mut seen = Vec::new();
    for entry in fs::read_dir(&other).unwrap() {
        let entry = entry.unwrap();
        // A program that examines the entries it lists gets their attributes with the names.
        let _ = entry.metadata();
        seen.push(entry.file_name());
        if seen.len() == 100 {
            fs::rename(&new, dir.path().join(&order[500])).unwrap();
        }
    }
    let missing: Vec<_> = order.iter().filter(|name| !seen.contains(name)).collect();
    assert!(missing.is_empty(), "{missing:?}");
}
