//! How often a small read between machines makes a thread sleep.

use std::collections::HashMap;
use std::fs::{self, File};
use std::io::Write;
use std::ops::Range;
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

const IMPORTS: &str = "import argparse, asyncio, decimal, email.message, json, logging, unittest";

/// Copies the imported modules into the working directory, compiles them, and prints their number.
const COPY_MODULES: &str = "
import os, sys
paths = {getattr(module, '__file__', None) for module in sys.modules.values() if getattr(module.__spec__, 'cached', None)}
import py_compile, shutil
for path in paths:
    copy = os.path.abspath(os.path.relpath(path, os.path.dirname(os.__file__)))
    os.makedirs(os.path.dirname(copy), exist_ok=True)
    py_compile.compile(shutil.copy(path, copy))
print(len(paths))
";

/// The directories in `/proc` of the threads of the second mount and of these nodes.
fn threads(bed: &Bed, nodes: Vec<String>) -> Vec<PathBuf> {
    let nodes = nodes.iter().map(|name| bed.cluster.pid(name));
    let processes = nodes.chain([bed.cluster.worker_pid("m2")]).map(|pid| pid.unwrap().as_raw_nonzero());
    processes
        .flat_map(|pid| fs::read_dir(format!("/proc/{pid}/task")).unwrap().flatten())
        .map(|entry| entry.path())
        .collect()
}

/// The voluntary context switches of each thread of the second mount and the datanodes.
fn switches(bed: &Bed) -> HashMap<PathBuf, usize> {
    let count = |thread: PathBuf| {
        let status = fs::read_to_string(thread.join("status")).ok()?;
        let count = status.lines().find_map(|line| line.strip_prefix("voluntary_ctxt_switches:"))?;
        Some((thread, count.trim().parse().unwrap()))
    };
    threads(bed, bed.cluster.datanodes()).into_iter().filter_map(count).collect()
}

/// Keeps other tests from delaying a thread and those that it starts. Timers expire during a delayed read, and add switches.
fn prioritize(thread: &Path) -> bool {
    Command::new("chrt").args(["--rr", "--pid", "1"]).args(thread.file_name()).status().unwrap().success()
}

/// Requires one round within the limits per read. A round can include background work, or wait for a disk that other tests
/// share. The bytes show that the reads went to datanodes. `prepare` returns a round, which returns its number of reads.
fn require_round<F: FnOnce() -> usize>(
    bed: &Bed,
    name: &str,
    switches_max: usize,
    bytes: Range<usize>,
    prepare: impl Fn(usize) -> F,
) {
    let network = Network::of(&bed.cluster).unwrap();
    let received = || network.received_bytes("m2").unwrap() as usize;
    let has_passed = (0..ROUNDS_MAX).map(prepare).any(|round| {
        let (received_before, before) = (received(), switches(bed));
        let reads = round();
        let count: usize = switches(bed).iter().map(|(thread, count)| count - before.get(thread).unwrap_or(&0)).sum();
        let bytes_per_read = (received() - received_before) / reads;
        println!("{name}: {count} switches in {reads} reads, {bytes_per_read} bytes per read");
        bytes.contains(&bytes_per_read) && count <= switches_max * reads
    });
    assert!(has_passed, "{name}: no round stayed within the limits");
}

fn random_reads(bed: &Bed, bytes: &[u8]) {
    let path = bed.cluster.mount(1).join("f");
    let file = File::options().read(true).custom_flags(OFlags::DIRECT.bits() as i32).open(path).unwrap();
    let read = |number: usize| {
        let (offset, mut page) = ((number + 1) * STRIDE % PAGES * PAGE, [0; PAGE]);
        file.read_exact_at(&mut page, offset as u64).unwrap();
        assert!(page == bytes[offset..][..PAGE], "the page at {offset} differs");
    };
    for readers in [1, 8] {
        let round = || {
            std::thread::scope(|scope| {
                for reader in 0..readers {
                    scope.spawn(move || (reader..READS).step_by(readers).for_each(read));
                }
            });
            READS
        };
        require_round(bed, &format!("{readers} readers"), 8, PAGE..2 * PAGE, |_| round);
    }
}

/// Stores a local directory under a new name, and returns its path on the second mount.
fn upload(bed: &Bed, local: &Path, name: &str) -> PathBuf {
    bed.cluster.run(["put", "-p", local.to_str().unwrap(), &format!("/{name}")]).unwrap();
    bed.cluster.mount(1).join(name)
}

fn first_pass_over_small_files(bed: &Bed, bytes: &[u8]) {
    const LEN: usize = 2 * PAGE;
    let (local, content) = (tempfile::tempdir().unwrap(), |number: usize| &bytes[number * LEN..][..LEN]);
    (0..READS).for_each(|number| fs::write(local.path().join(number.to_string()), content(number)).unwrap());
    require_round(bed, "small files", 10, LEN..usize::MAX, |round| {
        let dir = upload(bed, local.path(), &format!("files-{round}"));
        move || {
            for number in (0..READS).map(|number| number * STRIDE % READS) {
                let mut found = [0; LEN];
                File::open(dir.join(number.to_string())).unwrap().read_exact_at(&mut found, 0).unwrap();
                assert!(found == content(number), "file {number} differs");
            }
            READS
        }
    });
}

/// Python calls `read` twice for each module. The count includes its look-ups, opens and closes.
fn cold_start_of_python(bed: &Bed, library: &Path, modules: usize) {
    require_round(bed, "Python", 10, PAGE..usize::MAX, |round| {
        let dir = upload(bed, library, &format!("library-{round}"));
        move || {
            output(python(IMPORTS).env("PYTHONPATH", dir));
            2 * modules
        }
    });
}

fn python(script: &str) -> Command {
    let mut command = Command::new("python3");
    // In the checkout, pyenv would select another version than the one whose modules are copied.
    command.args(["-SB", "-c", script]).env_remove("PYTHONPYCACHEPREFIX").current_dir("/");
    command
}

fn output(command: &mut Command) -> String {
    let output = command.output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).unwrap()
}

#[test]
fn a_small_read_makes_at_most_ten_context_switches() {
    let bed = Bed::start_with_default_mounts(1, 3, 2, &["--netns"]);
    let mut bytes = vec![0; PAGES * PAGE];
    blake3::Hasher::new().finalize_xof().fill(&mut bytes);
    File::create(bed.mount().join("f")).and_then(|mut file| file.write_all(&bytes).and(file.sync_all())).unwrap();
    let library = tempfile::tempdir().unwrap();
    let modules = output(python(&[IMPORTS, COPY_MODULES].concat()).current_dir(&library)).trim().parse().unwrap();
    if !prioritize(&fs::canonicalize("/proc/thread-self").unwrap()) {
        return dfs_rpc::skipped_tests::skip_test("this machine allows no real-time priority");
    }
    for thread in threads(&bed, bed.cluster.nodes()) {
        assert!(prioritize(&thread) || !thread.exists(), "{}", thread.display());
    }
    random_reads(&bed, &bytes);
    first_pass_over_small_files(&bed, &bytes);
    cold_start_of_python(&bed, library.path(), modules);
}
