//! Disks that are really full.

use std::fs::{self, File};
use std::io::{self, ErrorKind, Read, Write};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use dfs_cluster::fault::{disk, poll_until};
use dfs_cluster::{Verdict, check_at_rest, digest_file};
use dfs_proto::limits::RESERVE_SHARE;
use serde_json::Value;

use crate::bed::{Bed, DEADLINE};

const FILE_BYTES: usize = 16 << 20;
/// What `cut` leaves of a file.
const KEPT: u64 = FILE_BYTES as u64 / 64;
/// More files than three disks of 400 MiB can hold with three replicas.
const FILES_MAX: u64 = 64;

fn bytes_of(number: u64) -> Vec<u8> {
    let mut bytes = vec![0; FILE_BYTES];
    blake3::Hasher::new().update(&number.to_le_bytes()).finalize_xof().fill(&mut bytes);
    bytes
}

fn store(path: &Path, number: u64) -> std::io::Result<()> {
    let mut file = File::create(path)?;
    file.write_all(&bytes_of(number))?;
    file.sync_all()
}

/// Retries `store` until the space of deleted or truncated data has been freed.
fn store_when_there_is_space(path: &Path, number: u64) {
    let end = Instant::now() + DEADLINE;
    while let Err(error) = store(path, number) {
        assert_eq!(error.kind(), ErrorKind::StorageFull, "{error}");
        assert!(Instant::now() < end, "no room for file {number}, although enough is deleted");
        std::thread::park_timeout(Duration::from_millis(200));
    }
}

fn cut(path: &Path) {
    let file = File::options().write(true).open(path).unwrap();
    file.set_len(KEPT).unwrap();
    file.sync_all().unwrap();
}

fn expect_stored(path: &Path, number: u64) {
    let (digest, len) = digest_file(path).unwrap();
    assert_eq!((digest, len), (blake3::hash(&bytes_of(number)), FILE_BYTES as u64), "{}", path.display());
}

#[test]
fn a_full_cluster_says_so_keeps_what_it_has_and_takes_writes_again_once_something_is_deleted() {
    let bed = Bed::start(1, 3, &["--fs", "xfs:400M"]);
    let path = |number: u64| bed.mount().join(format!("file{number}"));
    let mut stored = 0;
    let refused = loop {
        match store(&path(stored), stored) {
            Ok(()) => stored += 1,
            Err(error) => break error,
        }
        assert!(stored < FILES_MAX, "the disks take more than they have room for");
    };
    assert_eq!(refused.kind(), ErrorKind::StorageFull, "{refused}");
    assert!(stored > 4, "only {stored} files of 16 MiB on disks of 400 MiB");
    (0..stored).for_each(|number| expect_stored(&path(number), number));

    // Namespace changes need no space on a datanode's disk, and deleting frees some.
    fs::create_dir(bed.mount().join("dir")).unwrap();
    fs::remove_file(path(stored)).unwrap();
    (0..stored / 2).for_each(|number| fs::remove_file(path(number)).unwrap());
    store_when_there_is_space(&bed.mount().join("again"), 1000);
    expect_stored(&bed.mount().join("again"), 1000);
    (stored / 2..stored).for_each(|number| expect_stored(&path(number), number));
    // The last file went to the first datanodes that had space again. Repair adds the third replica.
    bed.expect_healthy();
}

#[test]
fn the_status_says_when_only_one_datanode_has_free_space() {
    let bed = Bed::start(1, 3, &["--fs", "xfs:400M"]);
    let _full = ["dn1", "dn2"].map(|node| disk::fill(&bed.cluster, node).unwrap());
    let says_so = || Ok(bed.cluster.run(["status"])?.contains("the cluster is full"));
    poll_until(DEADLINE, "the status says that the cluster is full", says_so).unwrap();
}

#[test]
fn a_namenode_whose_disk_is_full_says_so_and_makes_nothing_new_until_it_has_space() {
    let bed = Bed::start(1, 3, &["--fs", "xfs:400M"]);
    wait_for_health(&bed, "HEALTH_OK");
    let disk = bed.cluster.status().unwrap()["namenode_disks"][0].clone();
    assert_eq!(disk["full"], false, "{disk}");
    // Leave a little space, because a namenode without any cannot write its log, and exits.
    let fill = Path::new(disk["path"].as_str().unwrap()).join("fill");
    let bytes = disk["free_bytes"].as_u64().unwrap() - (4 << 20);
    io::copy(&mut io::repeat(7).take(bytes), &mut File::create(&fill).unwrap()).unwrap();

    wait_for_health(&bed, "HEALTH_ERR");
    assert!(bed.cluster.run(["status"]).unwrap().contains("disk of nn1, the leader, is full"));
    assert_eq!(fs::create_dir(bed.mount().join("dir")).unwrap_err().kind(), ErrorKind::StorageFull);
    fs::remove_file(&fill).unwrap();
    wait_for_health(&bed, "HEALTH_OK");
    fs::create_dir(bed.mount().join("dir")).unwrap();
}

#[test]
fn removing_files_ends_a_namenodes_shortage_of_space() {
    const FILES: u64 = 2500;
    let bed = Bed::start(1, 3, &["--fs", "xfs:1200M"]);
    let disk = || Ok::<_, anyhow::Error>(bed.cluster.status()?["namenode_disks"][0].clone());
    let path = |number: u64| bed.mount().join(format!("file{number}"));
    // The attributes take 156 MiB in the state, and as much in the Raft log.
    let mut noise = blake3::Hasher::new().finalize_xof();
    let mut value = vec![0; 64 << 10];
    for number in 0..FILES {
        noise.fill(&mut value);
        File::create(path(number)).unwrap();
        rustix::fs::setxattr(path(number), "user.noise", &value, rustix::fs::XattrFlags::empty()).unwrap();
    }
    File::open(bed.mount()).unwrap().sync_all().unwrap();
    let before = disk().unwrap();
    let fill = File::create(Path::new(before["path"].as_str().unwrap()).join("fill")).unwrap();
    let bytes = before["free_bytes"].as_u64().unwrap() - (170 << 20);
    rustix::fs::fallocate(&fill, rustix::fs::FallocateFlags::empty(), 0, bytes).unwrap();

    (0..FILES).for_each(|number| fs::remove_file(path(number)).unwrap());
    let has_space = || Ok(disk()?["full"] == false);
    poll_until(DEADLINE, "the namenode has space", has_space).unwrap();
    wait_for_health(&bed, "HEALTH_OK");
    bed.cluster.run(["mkdir", "/dir"]).unwrap();
    assert!(disk().unwrap()["free_bytes"].as_u64().unwrap() > 192 << 20);
}

#[test]
fn the_metadata_grows_while_a_majority_of_the_namenodes_has_space() {
    let bed = Bed::start(3, 3, &["--fs", "xfs:400M"]);
    bed.cluster.run(["mkdir", "/old"]).unwrap();
    let leader = bed.cluster.leader(DEADLINE).unwrap();
    let followers: Vec<String> = bed.cluster.namenodes().into_iter().filter(|name| *name != leader).collect();
    let [follower, other] = [&followers[0], &followers[1]];
    let mut paths = (0..).map(|number| format!("/new{number}"));
    let mut wait_until_refused = |wanted: bool| {
        let is_as_wanted = || match bed.cluster.run(["mkdir", &paths.next().unwrap()]) {
            Ok(_) => Ok(!wanted),
            Err(error) => Ok(wanted && format!("{error:#}").contains("nearly full")),
        };
        poll_until(DEADLINE, &format!("mkdir is refused: {wanted}"), is_as_wanted).unwrap();
    };
    let full = disk::fill(&bed.cluster, follower).unwrap();
    let falls_behind = || {
        bed.cluster.run(["touch", "/old"])?;
        let status = bed.cluster.status()?;
        let matched = |name: &str| {
            let node = status["namenodes"].as_array().unwrap().iter().find(|node| node["name"] == name);
            node.and_then(|node| node["matched_index"].as_u64())
        };
        Ok(matched(follower).zip(matched(other)).is_some_and(|(paused, other)| paused + 10 < other))
    };
    poll_until(DEADLINE, "the full follower gets no entries", falls_behind).unwrap();
    wait_for_health(&bed, "HEALTH_WARN");
    bed.cluster.run(["mkdir", "/while-full"]).unwrap();

    // Now every commit needs the full follower.
    bed.cluster.kill(other).unwrap();
    wait_until_refused(true);
    wait_for_health(&bed, "HEALTH_ERR");
    bed.cluster.run(["rm", "-r", "/old"]).unwrap();
    bed.cluster.start(other).unwrap();
    wait_until_refused(false);
    full.undo().unwrap();
    bed.cluster.wait_caught_up(DEADLINE).unwrap();
    wait_for_health(&bed, "HEALTH_OK");

    let leader = bed.cluster.leader(DEADLINE).unwrap();
    let _full = disk::fill(&bed.cluster, &leader).unwrap();
    poll_until(DEADLINE, "another namenode leads", || Ok(bed.cluster.leader(DEADLINE)? != leader)).unwrap();
    wait_until_refused(false);
    assert!(bed.cluster.namenodes().iter().all(|name| bed.cluster.is_running(name)));
}

fn wait_for_health(bed: &Bed, wanted: &str) {
    let end = Instant::now() + DEADLINE;
    while !bed.cluster.status().is_ok_and(|status| status["health"] == wanted) {
        assert!(Instant::now() < end, "not {wanted}: {:?}", bed.cluster.run(["status"]));
        std::thread::park_timeout(Duration::from_millis(200));
    }
}

#[test]
fn a_namenode_whose_disk_fills_while_it_is_stopped_starts_with_the_space_that_it_has_kept() {
    let bed = Bed::start(1, 3, &["--fs", "xfs:400M"]);
    fs::create_dir(bed.mount().join("dir")).unwrap();
    let namenode = &bed.cluster.namenodes()[0];
    bed.cluster.stop(namenode).unwrap();
    let full = disk::fill(&bed.cluster, namenode).unwrap();
    bed.cluster.start(namenode).unwrap();
    wait_for_health(&bed, "HEALTH_ERR");
    // Operations that free space still succeed.
    fs::remove_dir(bed.mount().join("dir")).unwrap();
    full.undo().unwrap();
    wait_for_health(&bed, "HEALTH_OK");
}

#[test]
fn space_of_dead_bytes_comes_back_although_something_in_each_chunk_lives() {
    let bed = Bed::start(1, 3, &["--fs", "xfs:400M"]);
    let path = |number: u64| bed.mount().join(format!("file{number}"));
    // Write twice as much as the disks hold, and keep a 64th of each file.
    let files = 48;
    for number in 0..files {
        store_when_there_is_space(&path(number), number);
        cut(&path(number));
    }
    for number in 0..files {
        let bytes = fs::read(path(number)).unwrap();
        assert!(bytes == bytes_of(number)[..KEPT as usize], "file {number}, {} bytes", bytes.len());
    }
    bed.expect_healthy();
}

/// Fills a datanode's disk up to the datanode's reserve. Returns the number of bytes written.
fn fill(folder: &Path) -> u64 {
    let disk = rustix::fs::statvfs(folder).unwrap();
    let bytes = (disk.f_bavail * disk.f_frsize).saturating_sub(disk.f_blocks * disk.f_frsize / RESERVE_SHARE);
    let mut file = File::options().append(true).create(true).open(folder.join("fill")).unwrap();
    io::copy(&mut io::repeat(7).take(bytes), &mut file).unwrap()
}

#[test]
fn dead_bytes_give_their_space_back_on_disks_that_are_full_to_the_last_byte() {
    let bed = Bed::start(1, 3, &["--fs", "xfs:400M"]);
    let path = |number: u64| bed.mount().join(format!("file{number}"));
    // Write whole chunks, and then fill the rest of their disks.
    let files = 12;
    (0..files).for_each(|number| store(&path(number), number).unwrap());
    let status = bed.cluster.status().unwrap();
    let folder = |node: &Value| PathBuf::from(node["volumes"][0]["path"].as_str().unwrap());
    let folders: Vec<PathBuf> = status["datanodes"].as_array().unwrap().iter().map(folder).collect();
    // The file system preallocates space for growing files, and frees it when they are complete.
    let mut filled = Instant::now();
    while filled.elapsed() < Duration::from_secs(5) {
        if folders.iter().map(|folder| fill(folder)).sum::<u64>() > 0 {
            filled = Instant::now();
        }
        std::thread::park_timeout(Duration::from_millis(200));
    }
    (0..files).for_each(|number| cut(&path(number)));
    store_when_there_is_space(&path(files), files);
    expect_stored(&path(files), files);
    folders.iter().for_each(|folder| fs::remove_file(folder.join("fill")).unwrap());
    bed.expect_healthy();
}

#[test]
fn a_datanode_that_joins_gets_its_share() {
    let bed = Bed::start(1, 3, &["--fs", "xfs:400M", "--groups", "2"]);
    // Group 0 has no chunks, so `dfs balance` must wait for the moves of group 1, and count them.
    bed.cluster.run(["junction", "add", "/b", "--group=1"]).unwrap();
    let path = |number: u64| bed.mount().join(format!("b/file{number}"));
    let files = 10;
    (0..files).for_each(|number| store(&path(number), number).unwrap());
    assert!(bed.cluster.run(["datanode", "add"]).unwrap().contains("dn4 is live"));
    bed.cluster.run(["balance", "on", "--threshold", "10", "--wait"]).unwrap();
    let report: Value = serde_json::from_str(&bed.cluster.run(["balance", "--json"]).unwrap()).unwrap();
    let full = |node: &Value| node["full_percent"].as_f64().unwrap();
    let shares: Vec<f64> = report["datanodes"].as_array().unwrap().iter().map(full).collect();
    let (least, most) =
        shares.iter().fold((100.0_f64, 0.0_f64), |(least, most), share| (least.min(*share), most.max(*share)));
    assert!(shares.len() == 4 && most - least <= 10.0, "{report}");
    assert!(report["balance"]["moved_chunks"].as_u64().unwrap() > 3, "{report}");
    (0..files).for_each(|number| expect_stored(&path(number), number));
    bed.cluster.wait_healthy(DEADLINE).unwrap();
    let mut verdict = Verdict::default();
    check_at_rest(&bed.cluster, DEADLINE, &mut verdict).unwrap();
    assert!(verdict.is_clean(), "{verdict:?}");
}

/// A mount that has written keeps a preallocated chunk for its next write.
#[test]
fn a_datanode_leaves_although_a_mount_is_idle() {
    let bed = Bed::start(1, 4, &[]);
    let path = |number: u64| bed.mount().join(format!("file{number}"));
    let files = 6;
    (0..files).for_each(|number| store(&path(number), number).unwrap());
    for node in ["dn1", "dn2", "dn3", "dn4"] {
        bed.cluster.run(["datanode", "decommission", node, "--wait"]).unwrap();
        bed.cluster.run(["datanode", "recommission", node]).unwrap();
    }
    (0..files).for_each(|number| expect_stored(&path(number), number));
}
