//! A mount with write-behind refuses what the cluster has no space for, and reports whatever it loses.

use std::fs::{self, File};
use std::io::{ErrorKind, Write};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use dfs_cluster::fault::{self, poll_until};
use dfs_cluster::{Cluster, Fault};

use crate::bed::{Bed, DEADLINE, SHORT_LEASE};
use crate::promises::promised;

fn content(number: usize, len: usize) -> Vec<u8> {
    let mut bytes = vec![0; len];
    blake3::Hasher::new().update(&number.to_le_bytes()).finalize_xof().fill(&mut bytes);
    bytes
}

/// A local directory that is moved to a mount.
struct Photos {
    source: PathBuf,
    target: PathBuf,
    count: usize,
    len: usize,
}

impl Photos {
    fn new(bed: &Bed, mount: usize, count: usize, len: usize) -> Photos {
        let name = format!("photos{mount}");
        let source = bed.dir.path().join(&name);
        fs::create_dir(&source).unwrap();
        (0..count).for_each(|number| fs::write(source.join(number.to_string()), content(number, len)).unwrap());
        Photos { source, target: bed.cluster.mount(mount).join(name), count, len }
    }

    /// Runs `mv`, and returns whether it succeeded. In either case one side must have every file.
    fn moved(&self) -> bool {
        let mut command = Command::new("mv");
        let output =
            command.args([&self.source, &self.target]).env("LC_ALL", "C").stdin(Stdio::null()).output().unwrap();
        let (is_moved, said) = (output.status.success(), String::from_utf8_lossy(&output.stderr));
        assert!(is_moved || said.contains("No space left on device"), "{said}");
        if is_moved {
            sync(self.target.parent().unwrap()).unwrap();
        }
        for number in 0..self.count {
            let path = if is_moved { &self.target } else { &self.source }.join(number.to_string());
            assert!(fs::read(&path).unwrap() == content(number, self.len), "{} is damaged", path.display());
        }
        is_moved
    }
}

fn sync(path: &Path) -> std::io::Result<()> {
    File::open(path)?.sync_all()
}

fn free_bytes(mount: &Path) -> u64 {
    let stat = rustix::fs::statvfs(mount).unwrap();
    stat.f_bavail * stat.f_frsize
}

/// Takes space on the disk of every datanode until about `left` bytes are free. That can take several rounds, because a
/// datanode can free space after the report from which a round starts.
fn fill_disks(cluster: &Cluster, left: u64) {
    let volumes = || -> Vec<(String, u64)> {
        let status = cluster.status().unwrap();
        let volumes = status["datanodes"].as_array().unwrap().iter().map(|node| &node["volumes"][0]);
        volumes.map(|it| (it["path"].as_str().unwrap().to_owned(), it["free_bytes"].as_u64().unwrap())).collect()
    };
    for round in 0..5 {
        let mut roomy = volumes();
        roomy.retain(|(_, free)| *free > left + (1 << 20));
        if roomy.is_empty() {
            return;
        }
        for (path, free) in &roomy {
            let ballast = File::create(Path::new(path).join(format!("ballast{round}"))).unwrap();
            rustix::fs::fallocate(&ballast, rustix::fs::FallocateFlags::empty(), 0, free - left).unwrap();
        }
        let is_seen = |(path, free): &(String, u64)| {
            roomy.iter().all(|(filled, before)| filled != path || *free <= left.midpoint(*before))
        };
        poll_until(DEADLINE, "the leader sees the ballast", || Ok(volumes().iter().all(is_seen))).unwrap();
    }
    panic!("the disks still have more than {left} bytes free: {:?}", volumes());
}

#[test]
fn mv_into_a_full_cluster_fails_and_keeps_the_originals() {
    promised("A full cluster gives `ENOSPC` from `write` or `close`, however long the mount has been idle.");
    let bed = Bed::start_with_default_mounts(1, 3, 2, &["--fs", "xfs:400M"]);
    let log = bed.cluster.mount(1).join("log");
    let mut appender = File::options().append(true).create(true).open(&log).unwrap();
    fill_disks(&bed.cluster, 40 << 20);
    // Neither mount has been refused anything yet.
    let photos = Photos::new(&bed, 0, 20, 100 << 10);
    std::thread::scope(|scope| {
        scope.spawn(|| assert_eq!(appender.write(b"line\n").unwrap_err().kind(), ErrorKind::StorageFull));
        assert!(!photos.moved());
    });
    assert_eq!(free_bytes(&bed.mount()), 0);
    // The mount refused the writes, so it has lost nothing.
    sync(&bed.mount()).unwrap();
    assert_eq!(bed.cluster.status().unwrap()["lost_changes"], serde_json::json!([]));
}

#[test]
fn two_mounts_that_fill_the_cluster_with_mv_lose_no_file() {
    let bed = Bed::start_with_default_mounts(1, 3, 2, &["--fs", "xfs:400M"]);
    fill_disks(&bed.cluster, 72 << 20);
    let photos = [0, 1].map(|mount| Photos::new(&bed, mount, 400, 200 << 10));
    let moved = std::thread::scope(|scope| {
        photos.each_ref().map(|photos| scope.spawn(|| photos.moved())).map(|mv| mv.join().unwrap())
    });
    assert!(moved.contains(&false), "the disks took more than they have space for");
}

#[test]
fn a_mount_does_not_read_a_write_that_a_full_disk_has_lost() {
    use std::os::unix::fs::FileExt;
    promised("Reads then return the stored data, and not the bytes that were refused or lost.");
    let bed = Bed::start_with_default_mounts(1, 3, 1, &["--fs", "xfs:400M"]);
    let file = File::options().read(true).write(true).create_new(true).open(bed.mount().join("file")).unwrap();
    file.write_all_at(&[1; 4096], 0).and_then(|()| file.sync_all()).unwrap();
    fill_disks(&bed.cluster, 40 << 20);
    // The write itself fails if the mount has renewed its reservation since. It is too large for the open chunk.
    let error = file.write_all_at(&vec![2; 900_000], 0).and_then(|()| file.sync_all()).unwrap_err();
    let mut byte = [0];
    file.read_exact_at(&mut byte, 0).unwrap();
    assert_eq!((error.kind(), byte), (ErrorKind::StorageFull, [1]));
}

fn pause_datanodes(cluster: &Cluster) -> Vec<Fault<'_>> {
    cluster.datanodes().iter().map(|node| fault::process::pause(cluster, node).unwrap()).collect()
}

#[test]
fn a_paused_mount_stores_what_no_other_client_changed_and_reports_the_rest() {
    promised("The replay stops at its first conflict.");
    let bed = Bed::start_with_default_mounts(1, 3, 2, &[SHORT_LEASE, "-o", "deferred_close"]);
    let (cluster, here, there) = (&bed.cluster, bed.mount().join("d"), bed.cluster.mount(1).join("d"));
    fs::create_dir(&here).unwrap();
    fs::write(here.join("saved"), "old").unwrap();
    sync(&bed.mount()).unwrap();
    fs::write(here.join("tmp"), "saved").unwrap();
    fs::rename(here.join("tmp"), here.join("saved")).unwrap();
    // Without datanodes the following files stay pending. Their closes return, because space is reserved.
    let datanodes = pause_datanodes(cluster);
    fs::write(here.join("new"), "new").unwrap();
    fs::write(here.join("both"), "ours").unwrap();
    let paused = fault::process::pause(cluster, "m1").unwrap();
    datanodes.into_iter().for_each(|fault| fault.undo().unwrap());
    // This waits for the end of the lease.
    fs::write(there.join("both"), "theirs").unwrap();
    sync(&there.join("both")).unwrap();
    paused.undo().unwrap();

    assert!(sync(&here.join("saved")).is_err(), "the first `fsync` of any file fails");
    let synced = [sync(&here), sync(&here), sync(&bed.mount()), sync(&bed.mount())].map(|synced| synced.is_ok());
    for directory in [&here, &there] {
        let read = ["saved", "new", "both"].map(|name| fs::read_to_string(directory.join(name)).ok());
        assert_eq!(read, ["saved", "new", "theirs"].map(|text| Some(text.to_owned())));
    }
    assert_eq!(synced, [false, true, false, true], "the changed directory and the mount each fail once");

    let log = cluster.log_since("m1", 0);
    let prefix = format!("kept the unsaved data of {} in ", here.join("both").display());
    let kept = log.lines().find_map(|line| line.split_once(&prefix)).unwrap_or_else(|| panic!("{log}")).1;
    let (kept, folder) = (Path::new(kept), Path::new(kept).parent().unwrap());
    let (data, mode) = (fs::read_to_string(kept).unwrap(), fs::metadata(folder).unwrap().permissions().mode());
    fs::remove_dir_all(folder).unwrap();
    assert_eq!((data.as_str(), mode & 0o777), ("ours", 0o700));

    let unmounted = cluster.output(["umount", bed.mount().to_str().unwrap()]).unwrap();
    let said = String::from_utf8_lossy(&unmounted.stderr);
    assert!(!unmounted.status.success() && said.contains("is unmounted, but has lost changes"), "{said}");
    let status = cluster.status().unwrap();
    assert!(status["health"] == "HEALTH_WARN" && status["lost_changes"][0]["count"].as_u64() > Some(0), "{status}");
    assert_eq!(status["lost_changes"].as_array().unwrap().len(), 1, "the mount has settled its expired session");
    cluster.kill("nn1").unwrap();
    cluster.start("nn1").unwrap();
    cluster.wait_healthy(DEADLINE).unwrap();
    assert_eq!(cluster.status().unwrap()["lost_changes"], status["lost_changes"]);
    cluster.run(["clients", "--clear-losses"]).unwrap();
    assert_eq!(cluster.status().unwrap()["lost_changes"], serde_json::json!([]));
}

#[test]
fn down_fails_if_a_mount_has_lost_changes() {
    let recovery = tempfile::tempdir().unwrap();
    let options = format!("deferred_close,recovery={}", recovery.path().display());
    let bed = Bed::start_with_default_mounts(1, 3, 1, &["-o", &options]);
    let directory = bed.mount().join("d");
    fs::create_dir(&directory).unwrap();
    fs::write(directory.join("stored"), "stored").unwrap();
    sync(&bed.mount()).unwrap();
    let datanodes = pause_datanodes(&bed.cluster);
    fs::write(directory.join("pending"), "pending").unwrap();
    bed.cluster.run(["cluster", "revoke", "m1"]).unwrap();
    datanodes.into_iter().for_each(|fault| fault.undo().unwrap());
    let is_reported = || Ok(bed.cluster.status()?["lost_changes"][0]["count"].as_u64() > Some(0));
    poll_until(DEADLINE, "the status has the loss of the revoked mount", is_reported).unwrap();

    let down = bed.cluster.output(["down"]).unwrap();
    let said = String::from_utf8_lossy(&down.stderr);
    assert!(down.status.code() == Some(1) && said.contains("mount m1 has lost changes"), "{}: {said}", down.status);
    assert!(said.contains(recovery.path().to_str().unwrap()), "{said}");
}
