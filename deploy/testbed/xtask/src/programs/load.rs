//! Stress tests: fio, stress-ng and dbench.

use std::process::Command;
use std::time::Duration;

use anyhow::{Result, ensure};

use super::Place;
use super::run::run;

const DEADLINE: Duration = Duration::from_secs(150);

/// Runs two jobs at a time. Every block carries its own checksum.
pub fn fio(place: &Place) -> Result<String> {
    let jobs = [
        ("random", ["--rw=randwrite", "--bs=64k", "--ioengine=psync", "--fsync=16"]),
        ("sequential", ["--rw=write", "--bs=256k", "--ioengine=psync", "--end_fsync=1"]),
        ("mapped", ["--rw=randwrite", "--bs=16k", "--ioengine=mmap", "--fsync=64"]),
        ("odd", ["--rw=randrw", "--bsrange=512-40k", "--ioengine=psync", "--bs_unaligned=1"]),
    ];
    for (name, arguments) in jobs {
        let mut fio = Command::new("fio");
        fio.arg(format!("--name={name}")).arg("--directory").arg(&place.dir).args(arguments);
        fio.args(["--size=12m", "--numjobs=2", "--verify=xxhash", "--verify_fatal=1", "--do_verify=1"]);
        // fio writes its verification state to its working directory.
        fio.current_dir(&place.local);
        run(&format!("fio-{name}"), &place.logs, &mut fio, DEADLINE)?;
    }
    Ok(format!("{} patterns", jobs.len()))
}

/// The stressors of the file system class, which all run at once. These are left out:
///
/// * bind-mount, binderfs, dup, eventfd, funccall, io, ioprio and procfs do not test the file system that they run in.
/// * chdir, link and symlink each create 8192 names and remove them one by one, which takes too long.
/// * fiemap and verity skip themselves, because FUSE has no such calls.
/// * file-ioctl, inode-flags and chattr would test nothing, because FUSE does not pass ioctls on.
/// * open needs 20,000 descriptors at once, which tests the machine.
/// * xattr skips itself on a file system without extended attributes.
const STRESSORS: [&str; 34] = [
    "access",
    "chmod",
    "chown",
    "copy-file",
    "dentry",
    "dir",
    "dirdeep",
    "dirmany",
    "dnotify",
    "fallocate",
    "fanotify",
    "fcntl",
    "filename",
    "flock",
    "fpunch",
    "fsize",
    "fstat",
    "getdent",
    "handle",
    "hdd",
    "inotify",
    "iomix",
    "lease",
    "locka",
    "lockf",
    "lockofd",
    "mknod",
    "rename",
    "seek",
    "sync-file",
    "touch",
    "utime",
    "mmap",
    "readahead",
];

pub fn stress_ng(place: &Place) -> Result<String> {
    let mut stress = Command::new("stress-ng");
    for stressor in STRESSORS {
        stress.arg(format!("--{stressor}")).arg("1");
    }
    // Use small sizes, because the number of calls matters most, and leftover files are removed one by one.
    stress.args(["--dentries", "64", "--hdd-bytes", "8m", "--iomix-bytes", "8m", "--fallocate-bytes", "16m"]);
    stress.args(["--dirdeep-bytes", "1m", "--sync-file-bytes", "4m", "--seek-size", "8m", "--readahead-bytes", "8m"]);
    stress.args(["--mmap-bytes", "4m", "--mmap-file", "--verify", "--no-rand-seed", "--timeout", "12s"]);
    stress.arg("--temp-path").arg(&place.dir).current_dir(&place.local);
    let said = run("stress-ng", &place.logs, &mut stress, DEADLINE)?;
    ensure!(said.contains("successful run completed"), "no stressor may fail:\n{said}");
    let skipped: Vec<&str> = said.lines().filter(|line| line.contains("skip")).collect();
    ensure!(skipped.is_empty(), "all that are listed must run:\n{}", skipped.join("\n"));
    Ok(format!("{} stressors", STRESSORS.len()))
}

/// Simulates the load of a file server.
pub fn dbench(place: &Place) -> Result<String> {
    let mut dbench = Command::new("dbench");
    dbench.args(["-t", "8", "-c", "/usr/share/dbench/client.txt", "-D"]).arg(&place.dir).arg("2");
    let said = run("dbench", &place.logs, &mut dbench, DEADLINE)?;
    let rate = said.lines().rfind(|line| line.starts_with("Throughput"));
    // dbench uses the semaphore to start its processes together. It continues without one, so that error says nothing
    // about the file system.
    let failed = |line: &str| line.contains("failed") && !line.contains("barrier semaphore");
    ensure!(rate.is_some() && !said.lines().any(failed), "dbench says:\n{said}");
    Ok(rate.unwrap_or_default().to_owned())
}
