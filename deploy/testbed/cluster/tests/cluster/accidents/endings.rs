//! The rows in which the mount is detached, aborted or killed.

use std::process::Command;

use rustix::process::Signal;

use super::programs::Programs;
use super::{sessions, stop_mount};
use crate::bed::{Bed, Case, cases};
use crate::mounting::{Mount, must, wait_until};
use crate::promises::promised;

pub const ROWS: &[Case] =
    cases![the_mount_is_detached_and_then_gets_sigint, the_mount_is_unmounted_by_force, the_mount_gets_sigkill];

pub const LONG_ROWS: &[Case] =
    cases![the_mount_gets_sigint, the_mount_is_detached_with_umount, the_mount_is_detached_with_fusermount];

fn await_end(bed: &Bed) {
    wait_until("the mount ends", || !bed.cluster.is_running("m1"));
}

/// `command` gets the mount point as its last argument. The programs must carry on until `end` stops them or the mount.
fn detach(bed: &Bed, name: &str, command: &mut Command, end: impl FnOnce(&mut Programs<'_>)) {
    promised(
        "After `umount -l` programs go on with what they have open, and the process behind the mount ends when they are done.",
    );
    let mut programs = Programs::start(bed, name);
    must(command.arg(bed.mount()).output().unwrap());
    assert_eq!(Mount(bed.mount()).in_table(), None);
    // SQLite opens its rollback journal by an absolute path, which no longer leads into the mount.
    programs.expect_to_continue_except(&["sqlite"]);
    end(&mut programs);
    await_end(bed);
    programs.stop();
    bed.cluster.start("m1").unwrap();
    programs.expect_no_loss();
}

fn the_mount_is_detached_and_then_gets_sigint(bed: &Bed) {
    let interrupt = || bed.cluster.signal("m1", Signal::INT).unwrap();
    detach(bed, "lazy", &mut bed.cluster.dfs(["umount", "--lazy"]), |_| interrupt());
}

fn the_mount_gets_sigint(bed: &Bed) {
    stop_mount(bed, "sigint", || bed.cluster.signal("m1", Signal::INT).unwrap());
}

/// With `-i`, `umount` runs no helper of dfs.
fn the_mount_is_detached_with_umount(bed: &Bed) {
    detach(bed, "umount", Command::new("umount").args(["-i", "-l"]), |programs| programs.stop());
}

fn the_mount_is_detached_with_fusermount(bed: &Bed) {
    detach(bed, "fusermount", Command::new("fusermount3").arg("-uz"), |programs| programs.stop());
}

/// `end` may lose changes that were not synced, but `dfs status` must then warn about the mount.
fn end_abruptly(bed: &Bed, name: &str, end: impl FnOnce()) {
    promised("`dfs status` warns about a mount whose session ends while it may have pending changes");
    let mut programs = Programs::start(bed, name);
    let old_sessions = sessions(bed);
    programs.sync();
    programs.expect_to_continue();
    end();
    await_end(bed);
    programs.stop();
    bed.cluster.start("m1").unwrap();
    wait_until("the old session ends", || sessions(bed).iter().all(|session| !old_sessions.contains(session)));
    programs.expect_synced_steps();
    let missing = programs.missing();
    if !missing.is_empty() {
        let warns = || bed.cluster.status().unwrap()["lost_changes"].to_string().contains("/mnt1");
        wait_until(&format!("the status reports that {missing}"), warns);
    }
    bed.cluster.run(["clients", "--clear-losses"]).unwrap();
}

fn the_mount_is_unmounted_by_force(bed: &Bed) {
    end_abruptly(bed, "force", || must(bed.cluster.dfs(["umount", "--force"]).arg(bed.mount()).output().unwrap()));
}

fn the_mount_gets_sigkill(bed: &Bed) {
    end_abruptly(bed, "sigkill", || bed.cluster.kill("m1").unwrap());
}
