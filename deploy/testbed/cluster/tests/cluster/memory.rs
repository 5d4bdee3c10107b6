//! The resources that a mount's process uses.

use std::fs::{self, File};
use std::io::{Read, Write};
use std::time::{Duration, Instant};

use dfs_cluster::fault::process;
use rustix::fs::{Mode, OFlags, open, statvfs};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

use crate::bed::Bed;
use crate::promises::promised;

/// The memory that a mount may use for one program, in MiB: the client's write-back buffer (256) and read-ahead (128),
/// writes that wait for space in the buffer (256), the kernel's background requests (64 of 1 MiB) with their replies,
/// and the process's base usage, including the allocator and the program text (128).
const LIMIT_MIB: u64 = 256 + 128 + 256 + 2 * 64 + 128;

/// Far above the limit, so that the test detects any memory that grows with the amount of data.
const FILE_MIB: u64 = 2048;

#[test]
fn a_large_copy_does_not_grow_the_mount_past_its_limits() {
    promised("The mount's process has a limit to its memory, however much passes through it");
    let bed = Bed::start_with_default_mounts(1, 3, 1, &[]);
    let path = bed.mount().join("large");
    let mut piece = vec![0; 1 << 20];
    let mut written = blake3::Hasher::new();
    let mut file = File::create(&path).unwrap();
    for number in 0..FILE_MIB {
        blake3::Hasher::new().update(&number.to_le_bytes()).finalize_xof().fill(&mut piece);
        written.update(&piece);
        file.write_all(&piece).unwrap();
    }
    drop(file);
    let after_write = peak_mib(&bed);

    // Make the reads go to the datanodes instead of the kernel's page cache.
    let _ = fs::write("/proc/sys/vm/drop_caches", "1");
    let mut read = blake3::Hasher::new();
    let mut file = File::open(&path).unwrap();
    loop {
        match file.read(&mut piece).unwrap() {
            0 => break,
            len => read.update(&piece[..len]),
        };
    }
    let after_read = peak_mib(&bed);
    assert_eq!(written.finalize(), read.finalize());
    eprintln!("at most {after_write} MiB while writing, {after_read} MiB in all; the limit is {LIMIT_MIB} MiB");
    assert!(after_read < LIMIT_MIB);
}

/// The load of xfstests generic/531. A pause of the namenode stands for the delay of many more files.
#[test]
fn thousands_of_temporary_files_are_closed_without_a_connection_for_each() {
    let limit = getrlimit(Resource::Nofile);
    setrlimit(Resource::Nofile, Rlimit { current: limit.maximum, ..limit }).unwrap();
    let bed = Bed::start_with_default_mounts(1, 3, 1, &[]);
    let inodes = || statvfs(bed.mount()).map(|fs| fs.f_files - fs.f_ffree).unwrap();
    let (inodes_before, flags) = (inodes(), OFlags::TMPFILE | OFlags::RDWR | OFlags::CLOEXEC);
    let files: Vec<_> = (0..3000).map(|_| open(bed.mount(), flags, Mode::RWXU).unwrap()).collect();
    let mib_before = peak_mib(&bed);

    let paused = process::pause(&bed.cluster, "nn1").unwrap();
    drop(files);
    // Longer than one attempt at a request.
    std::thread::sleep(Duration::from_secs(4));
    paused.undo().unwrap();

    let resumed = Instant::now();
    while inodes() > inodes_before {
        assert!(resumed.elapsed() < Duration::from_secs(60), "{} inodes remain", inodes());
        std::thread::sleep(Duration::from_millis(100));
    }
    let growth = peak_mib(&bed) - mib_before;
    assert!(growth < 32, "the mount has grown by {growth} MiB");
}

/// The peak resident memory of the mount's process.
fn peak_mib(bed: &Bed) -> u64 {
    let pid = bed.cluster.worker_pid("m1").unwrap().as_raw_nonzero();
    let status = fs::read_to_string(format!("/proc/{pid}/status")).unwrap();
    let peak = status.lines().find_map(|line| line.strip_prefix("VmHWM:")).unwrap();
    peak.trim().trim_end_matches(" kB").parse::<u64>().unwrap() / 1024
}
