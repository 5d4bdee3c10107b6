//! Aborts the connection to the kernel when the supervisor has ended.
//!
//! The kernel does that itself when the last descriptor is closed. A killed worker keeps its descriptors, however, while one
//! of its threads invalidates a page whose request is unanswered, and that wait is uninterruptible.

use std::fs::File;
use std::io::{self, PipeWriter};
use std::os::fd::OwnedFd;
use std::process::Stdio;

use rustix::fs::{Mode, OFlags, openat};
use rustix::mount::{FsMountFlags, FsOpenFlags, MountAttrFlags, fsconfig_create, fsmount, fsopen};
use tokio::process::Command;

/// A shell, because `killall dfs` must not end it. It is not the supervisor's child, which operators expect to be the worker.
const SCRIPT: &str = "trap '' HUP INT TERM; exec 3<&0; (read -r _ <&3; echo 1) &";

/// The connection of the file system `major:minor` ends when the result is closed.
pub async fn start(device: &str) -> io::Result<PipeWriter> {
    let minor = device.strip_prefix("0:").ok_or(io::ErrorKind::InvalidInput)?;
    // The open file belongs to this connection, also if a later one gets its number.
    let open = |top: OwnedFd| openat(top, format!("{minor}/abort"), OFlags::WRONLY | OFlags::CLOEXEC, Mode::empty());
    let abort = File::open("/sys/fs/fuse/connections")
        .and_then(|top| Ok(open(top.into())?))
        .or_else(|_| open(own_fusectl()?))?;
    let (reader, writer) = io::pipe()?;
    let mut shell = Command::new("/bin/sh");
    shell.args(["-c", SCRIPT]).env_clear().current_dir("/").process_group(0);
    shell.stdin(reader).stdout(abort).stderr(Stdio::null()).status().await?;
    Ok(writer)
}

/// For root on a machine that has not mounted the control file system. No mount table shows it.
fn own_fusectl() -> rustix::io::Result<OwnedFd> {
    let context = fsopen("fusectl", FsOpenFlags::FSOPEN_CLOEXEC)?;
    fsconfig_create(&context)?;
    fsmount(&context, FsMountFlags::FSMOUNT_CLOEXEC, MountAttrFlags::empty())
}
