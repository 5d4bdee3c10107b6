//! The persistent cache of a mount, and `dfs warmup`.

use std::fs::{self, File};
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::Path;

use dfs_cluster::fault::{poll_until, process};
use rustix::fs::{Advice, fadvise, major, minor};
use rustix::process::{Signal, kill_process};
use tempfile::TempDir;

use crate::bed::{Bed, DEADLINE};

const SIZES: [usize; 5] = [0, 10, 30_000, 200_000, 2_500_000];

fn content(len: usize) -> Vec<u8> {
    let mut bytes = vec![0; len];
    blake3::Hasher::new().update(&len.to_le_bytes()).finalize_xof().fill(&mut bytes);
    bytes
}

/// Reads every file from the mount, and not from the page cache.
fn expect_contents(mount: &Path) {
    for len in SIZES {
        let path = mount.join(format!("set/sub/{len}"));
        fadvise(File::open(&path).unwrap(), 0, None, Advice::DontNeed).unwrap();
        assert!(fs::read(&path).unwrap() == content(len), "{}", path.display());
    }
}

#[test]
fn a_warmed_data_set_needs_no_datanode_on_another_mount_or_after_a_hand_over_a_crash_or_a_remount() {
    let cache = TempDir::new().unwrap();
    let bed = Bed::start_with_default_mounts(
        1,
        3,
        2,
        &["-o", &format!("cache_dir={},cache_size=16M", cache.path().display())],
    );
    let (cluster, mount) = (&bed.cluster, bed.mount());
    fs::create_dir_all(mount.join("set/sub")).unwrap();
    for len in SIZES {
        let file = File::create(mount.join(format!("set/sub/{len}"))).unwrap();
        file.write_all_at(&content(len), 0).and_then(|()| file.sync_all()).unwrap();
    }
    File::create(mount.join("set/hole")).unwrap().set_len(1 << 40).unwrap();
    std::os::unix::fs::symlink("/", mount.join("set/link")).unwrap();
    let warm_up = |path: &Path| cluster.output(["--json", "warmup", path.to_str().unwrap()]).unwrap();
    let report: serde_json::Value = serde_json::from_slice(&warm_up(&mount.join("set")).stdout).unwrap();
    assert!(report["files"] == SIZES.len() + 1 && report["copied_bytes"] == SIZES.iter().sum::<usize>(), "{report}");
    fs::create_dir(mount.join("links")).unwrap();
    for (name, target) in [("one", "../set/sub/10"), ("same", "one"), ("loop", "loop"), ("up", "..")] {
        std::os::unix::fs::symlink(target, mount.join("links").join(name)).unwrap();
    }
    let report: serde_json::Value = serde_json::from_slice(&warm_up(&mount.join("links")).stdout).unwrap();
    assert!(report["copied_bytes"] == 10 && report["skipped"] == 2, "{report}");
    assert_eq!(warm_up(cache.path()).status.code(), Some(2));

    fs::write(mount.join("too-large"), content(32 << 20)).unwrap();
    File::open(mount.join("too-large")).unwrap().sync_all().unwrap();
    assert_eq!(warm_up(&mount.join("too-large")).status.code(), Some(1));
    fs::remove_file(mount.join("too-large")).unwrap();

    // An unusable cache fails the command, but no read.
    let own = fs::read_dir(cache.path()).unwrap().next().unwrap().unwrap().path();
    fs::remove_dir_all(&own).and_then(|()| fs::write(&own, "damage")).unwrap();
    expect_contents(&mount);
    assert_eq!(warm_up(&mount).status.code(), Some(1));
    fs::remove_file(&own).unwrap();
    assert!(warm_up(&mount).status.success());

    // This also seals the mount's chunks, for which it needs the datanodes.
    cluster.run(["mount", "--hand-over", mount.to_str().unwrap()]).unwrap();
    let remount = process::kill(cluster, &["m2".to_owned()]).unwrap();
    remount.undo().unwrap();
    cluster.datanodes().iter().for_each(|node| cluster.kill(node).unwrap());
    cluster.mounts().iter().for_each(|mount| expect_contents(mount));
    let worker = cluster.worker_pid("m1").unwrap();
    kill_process(worker, Signal::KILL).unwrap();
    let is_replaced = || cluster.worker_pid("m1").is_ok_and(|new| new != worker) && mount.join("set").is_dir();
    poll_until(DEADLINE, "the worker is replaced", || Ok(is_replaced())).unwrap();
    expect_contents(&mount);

    // A page fault fetches the kernel's whole read-ahead window.
    let device = fs::metadata(&mount).unwrap().dev();
    let window = fs::read_to_string(format!("/sys/class/bdi/{}:{}/read_ahead_kb", major(device), minor(device)));
    assert_eq!(window.unwrap().trim(), "128");
}
