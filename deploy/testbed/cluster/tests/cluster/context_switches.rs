//! How often a small read between machines makes a thread sleep.

use std::collections::HashMap;
use std::fs::{self, File};
use std::io::Write;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::PathBuf;

use rustix::fs::OFlags;

use crate::bed::Bed;

const PAGE: usize = 4096;
const PAGES: usize = 8192;
const READS: usize = 320;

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

#[test]
fn a_small_random_read_makes_at_most_ten_context_switches() {
    let bed = Bed::start_with_default_mounts(1, 3, 2, &["--netns"]);
    let mut bytes = vec![0; PAGES * PAGE];
    blake3::Hasher::new().finalize_xof().fill(&mut bytes);
    File::create(bed.mount().join("f")).and_then(|mut file| file.write_all(&bytes).and(file.sync_all())).unwrap();
    let path = bed.cluster.mount(1).join("f");
    let file = File::options().read(true).custom_flags(OFlags::DIRECT.bits() as i32).open(path).unwrap();
    let read = |number: usize| {
        let (offset, mut page) = ((number + 1) * 2731 % PAGES * PAGE, [0; PAGE]);
        file.read_exact_at(&mut page, offset as u64).unwrap();
        assert!(page == bytes[offset..][..PAGE], "the page at {offset} differs");
    };
    for (readers, rounds) in [(1, [0, 1, 2, 3, 4]), (8, [5, 6, 7, 8, 9])] {
        let mut counts = rounds.map(|round| {
            let before = switches(&bed);
            std::thread::scope(|scope| {
                for reader in 0..readers {
                    scope.spawn(move || (round * READS + reader..(round + 1) * READS).step_by(readers).for_each(read));
                }
            });
            switches(&bed).iter().map(|(thread, count)| count - before.get(thread).unwrap_or(&0)).sum::<usize>()
        });
        // The median leaves out the rounds that include connecting or background work.
        counts.sort_unstable();
        println!("{readers} readers: {counts:?} switches in {READS} reads");
        assert!((1..=10 * READS).contains(&counts[2]), "{readers} readers: {counts:?} in {READS} reads");
    }
}
