//! A mount loses a change while the disk of its recovery directory is full.

use std::fs::{self, File};
use std::path::Path;
use std::process::Command;

use dfs_cluster::fault::process;
use rustix::io::Errno;
use rustix::process::Signal;

use super::nodes;
use crate::bed::{Bed, SHORT_LEASE};
use crate::mounting::{Mount, expect_errno, is_root, must, wait_until};
use crate::promises::promised;

#[test]
fn a_hard_mount_reports_what_its_full_disk_could_not_keep() {
    lose_a_change_on_a_full_disk("hard");
}

#[test]
fn a_soft_mount_reports_what_its_full_disk_could_not_keep() {
    lose_a_change_on_a_full_disk("soft");
}

fn sync(path: &Path) -> std::io::Result<()> {
    File::open(path)?.sync_all()
}

fn mount_full_disk(directory: &Path) -> Mount {
    must(Command::new("mount").args(["-t", "tmpfs", "-o", "size=64k", "tmpfs"]).arg(directory).output().unwrap());
    let disk = Mount(directory.to_owned());
    expect_errno(fs::write(disk.path("ballast"), vec![1; 128 << 10]), Errno::NOSPC);
    disk
}

/// The second mount writes a file while the first one is frozen with pending data for it.
fn cause_conflict(bed: &Bed) {
    let (cluster, here, there) = (&bed.cluster, bed.mount().join("d"), bed.cluster.mount(1).join("d"));
    fs::create_dir(&here).unwrap();
    // This reserves space, so that the next `close` returns without the datanodes.
    fs::write(here.join("stored"), "stored").unwrap();
    sync(&bed.mount()).unwrap();
    let datanodes = nodes::stop(cluster, cluster.datanodes(), Signal::STOP);
    fs::write(here.join("both"), "ours").unwrap();
    let frozen = process::pause(cluster, "m1").unwrap();
    datanodes.undo().unwrap();
    // This waits for the end of the lease.
    fs::write(there.join("both"), "theirs").unwrap();
    sync(&there.join("both")).unwrap();
    frozen.undo().unwrap();
}

fn lose_a_change_on_a_full_disk(mode: &str) {
    promised("`dfs umount`, the exit message and the log say how many changes it could not keep.");
    if !is_root() {
        return;
    }
    let recovery = tempfile::tempdir().unwrap();
    let disk = mount_full_disk(recovery.path());
    let option = format!("deferred_close,recovery={}", disk.0.display());
    let bed = Bed::start_with_default_mounts(1, 3, 2, &[SHORT_LEASE, "-o", mode, "-o", &option]);
    cause_conflict(&bed);
    wait_until("the status counts the loss", || {
        let status = bed.cluster.status().unwrap();
        status["lost_changes"].as_array().unwrap().iter().any(|mount| mount["count"].as_u64() > Some(0))
    });
    assert!(sync(&bed.mount()).is_err(), "the sync does not report the loss");
    fs::write(bed.mount().join("later"), "later").unwrap();

    let unmounted = bed.cluster.dfs(["umount"]).arg(bed.mount()).output().unwrap();
    let said = String::from_utf8_lossy(&unmounted.stderr);
    assert!(!unmounted.status.success() && said.contains("is unmounted, but has lost changes"), "{said}");
    let lost = said.split_once(" acknowledged change").and_then(|(before, _)| before.split_whitespace().next_back());
    let lost = lost.unwrap_or_else(|| panic!("{said}"));
    wait_until("the mount ends", || !bed.cluster.is_running("m1"));
    // The log ends with the exit message.
    let log = bed.cluster.log_since("m1", 0);
    for report in [&*said, log.as_str()] {
        assert!(report.contains(&format!("; {lost} could not be kept on the local disk either")), "{report}");
        for claim in ["the recovery folder is", "kept the unsaved data", "in index.txt"] {
            assert!(!report.contains(claim), "{report}");
        }
    }
    assert!(log.contains("of the lost changes could not be kept in the recovery folder"), "{log}");
    assert_eq!(fs::read_to_string(bed.cluster.mount(1).join("later")).unwrap(), "later");
}
