//! How often a small read between machines makes a thread sleep.

use std::collections::HashMap;
use std::fs::{self, File};
use std::io::Write;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::process::Command;

use dfs_cluster::fault::network::Network;
use rustix::fs::OFlags;

use crate::bed::Bed;

const PAGE: usize = 4096;
const PAGES: usize = 8192;
const READS: usize = 160;
const ROUNDS_MAX: usize = 20;

/// The golden section of `PAGES`. Reads that are close in time are then far apart, so the mount prefetches nothing.
const STRIDE: usize = 5063;

/// The voluntary context switches of each thread of the second mount and the datanodes.
fn switches(bed: &Bed) -> HashMap<PathBuf, usize> {
    let datanodes = bed.cluster.datanodes().into_iter().map(|name| bed.cluster.pid(&name));
    let processes = datanodes.chain([bed.cluster.worker_pid("m2")]).map(|pid| pid.unwrap().as_raw_nonzero());
    let threads = processes.flat_map(|pid| fs::read_dir(format!("/proc/{pid}/task")).unwrap().flatten());
    let count = |thread: fs::DirEntry| {
        let status = fs::read_to_string(thread.path().join("status")).ok()?;
        let count = status.lines().find_map(|line| line.strip_prefix("voluntary_ctxt_switches:"))?;
        Some((thread.path(), count.trim().parse().unwrap()))
    };
    threads.filter_map(count).collect()
}

/// Keeps other tests from delaying a thread and those that it starts. Timers expire during a delayed read, and add switches.
fn prioritize(thread: &Path) -> bool {
    Command::new("chrt").args(["--rr", "--pid", "1"]).args(thread.file_name()).status().unwrap().success()
}

#[test]
fn a_small_random_read_makes_at_most_eight_context_switches() {
    let bed = Bed::start_with_default_mounts(1, 3, 2, &["--netns"]);
    let mut bytes = vec![0; PAGES * PAGE];
    blake3::Hasher::new().finalize_xof().fill(&mut bytes);
    File::create(bed.mount().join("f")).and_then(|mut file| file.write_all(&bytes).and(file.sync_all())).unwrap();
    let path = bed.cluster.mount(1).join("f");
    let file = File::options().read(true).custom_flags(OFlags::DIRECT.bits() as i32).open(path).unwrap();
    let read = |number: usize| {
        let (offset, mut page) = ((number + 1) * STRIDE % PAGES * PAGE, [0; PAGE]);
        file.read_exact_at(&mut page, offset as u64).unwrap();
        assert!(page == bytes[offset..][..PAGE], "the page at {offset} differs");
    };
    let network = Network::of(&bed.cluster).unwrap();
    let received = || network.received_bytes("m2").unwrap() as usize;
    if !prioritize(&fs::canonicalize("/proc/thread-self").unwrap()) {
        return dfs_rpc::internal::skip_test("this machine allows no real-time priority");
    }
    for thread in switches(&bed).keys() {
        assert!(prioritize(thread) || !thread.exists(), "{}", thread.display());
    }
    for readers in [1, 8] {
        // A round can include background work. The first also connects, and waits for a disk that other tests share.
        let has_passed = (0..ROUNDS_MAX).any(|_| {
            let (received_before, before) = (received(), switches(&bed));
            std::thread::scope(|scope| {
                for reader in 0..readers {
                    scope.spawn(move || (reader..READS).step_by(readers).for_each(read));
                }
            });
            let count: usize =
                switches(&bed).iter().map(|(thread, count)| count - before.get(thread).unwrap_or(&0)).sum();
            let bytes_per_read = (received() - received_before) / READS;
            println!("{readers} readers: {count} switches in {READS} reads, {bytes_per_read} bytes per read");
            // The bytes show that each read went to a datanode.
            (PAGE..2 * PAGE).contains(&bytes_per_read) && count <= 8 * READS
        });
        assert!(has_passed, "no round with {readers} readers stayed within the limits");
    }
}
