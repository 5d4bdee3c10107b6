//! Hand-overs of a mount, and crashes of its worker.
//!
//! The cases are in `restarts.py`. They need a process of their own, because every program that another test starts would
//! close a copy of their descriptors, and so flush their files.

use std::process::Command;

use dfs_cluster::{ReservedPort, output_within};

use crate::bed::{Bed, DEADLINE, program};
use crate::mounting::{Mount, is_root};
use crate::promises::promised;

/// Gives each case a new mount, and the bed's mount as a second one.
fn run(namenodes: usize, cases: &[&str]) {
    if !is_root() {
        return;
    }
    let (bed, port) = (Bed::start(namenodes, 3, &[]), ReservedPort::reserve().unwrap());
    for case in cases {
        let mount = Mount::point(&bed, case);
        let mut python = Command::new("python3");
        python.args(["-c", include_str!("restarts.py"), case, &port.addr.port().to_string()]);
        python.arg(program()).arg(bed.cluster.dir()).arg(&mount.0).arg(bed.mount());
        let output = output_within(&mut python, DEADLINE);
        let log = std::fs::read_to_string(mount.0.with_extension("log")).unwrap_or_default();
        let output = output.unwrap_or_else(|error| panic!("{case}: {error:#}\n{log}"));
        assert!(output.status.success(), "{case}: {}\n{log}", String::from_utf8_lossy(&output.stderr));
    }
    bed.expect_healthy();
}

#[test]
fn a_hand_over_keeps_files_and_locks_and_a_failed_one_changes_nothing() {
    promised(
        "Open files, unlinked files, mappings, locks, waits for locks, unsynced data and unreported write errors survive it.",
    );
    promised("If a hand-over cannot finish, the command fails and the old worker continues.");
    run(1, &["files_survive", "locks_survive", "successor_fails"]);
}

#[test]
fn a_killed_worker_is_replaced_and_its_losses_are_reported() {
    promised("the next `fsync` of any file or directory fails with `EIO`.");
    promised("Other calls in progress fail with `EIO`, and may have taken effect.");
    run(
        1,
        &[
            "crash_without_loss",
            "crash_with_loss",
            "lost_file_replaces_nothing",
            "each_affected_inode_reports_a_loss",
            "crash_while_stopping",
            "crash_without_resend",
        ],
    );
}

#[test]
fn locks_and_journaled_files_outlive_a_killed_worker() {
    run(1, &["locks_outlive_a_crash", "journaled_files_outlive_a_crash"]);
}

#[test]
fn unlinked_files_outlive_a_killed_worker() {
    run(1, &["unlinked_files_outlive_a_crash"]);
}

#[test]
fn a_mount_does_not_read_a_write_that_it_has_refused() {
    run(1, &["refused_write_is_not_read"]);
}

#[test]
fn no_call_hangs_when_a_mount_is_killed_during_an_invalidation() {
    run(1, &["killed_during_an_invalidation"]);
}

#[test]
fn no_call_hangs_when_a_worker_is_replaced_during_an_outage() {
    promised("The old worker gives up after 8 seconds.");
    run(3, &["old_worker_cannot_store", "leader_dies", "crash_without_cluster"]);
}

#[test]
fn a_supervisor_retries_before_it_gives_up_and_unmounts_a_renamed_directory() {
    run(1, &["cluster_file_returns", "supervisor_stops_and_gives_up", "parent_is_renamed"]);
}

#[test]
fn umount_warns_of_losses_and_of_a_process_that_has_died_or_keeps_running() {
    promised("`--lazy` and `--force` only warn of losses");
    run(1, &["umount_warns", "failed_mount_keeps_the_log"]);
}
