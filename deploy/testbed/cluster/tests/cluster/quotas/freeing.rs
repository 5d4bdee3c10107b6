//! What a removal frees can be used at once, and `df` shows what is used.

use std::fs::{self, File};
use std::io::Write;
use std::path::PathBuf;

use super::{json, sync, used};
use crate::bed::{Bed, cases};

static FULL: [u8; 1 << 20] = [7; 1 << 20];

#[test]
fn removals_free_quota_at_once() {
    let bed = Bed::start_with_default_mounts(1, 3, 2, &[]);
    bed.run_all(cases![
        df_under_a_quota_above_the_free_space,
        a_file_that_was_just_closed,
        a_removal_in_a_delegated_directory,
        a_copy_that_replaces_many_files,
        a_file_that_grew_in_the_trash,
    ]);
    bed.cluster.run(["fsck"]).unwrap();
}

/// The directory on both mounts.
fn limited(bed: &Bed, name: &str, flag: &str, limit: &str) -> [PathBuf; 2] {
    bed.cluster.run(["mkdir", &format!("/{name}")]).unwrap();
    bed.cluster.run(["quota", "set", &format!("/{name}"), flag, limit]).unwrap();
    [0, 1].map(|index| bed.cluster.mount(index).join(name))
}

fn df_under_a_quota_above_the_free_space(bed: &Bed) {
    let [here, _] = limited(bed, "large", "--bytes", "2000T");
    fs::write(here.join("file"), FULL).unwrap();
    let space = rustix::fs::statvfs(&here).unwrap();
    assert_eq!((space.f_blocks - space.f_bfree) * space.f_frsize, FULL.len() as u64);
    assert_eq!(json(bed.cluster.run(["--json", "df", "/large"]).unwrap())["used_bytes"], FULL.len());
}

fn a_file_that_was_just_closed(bed: &Bed) {
    for (name, flag, limit) in [("bytes", "--bytes", "1M"), ("files", "--files", "2")] {
        let mounts = limited(bed, name, flag, limit);
        for writer in [0, 0, 0, 1, 1, 0] {
            fs::write(mounts[writer].join("file"), FULL).unwrap();
            // As in `rm`, which starts after the kernel has released the file.
            assert!(std::process::Command::new("rm").arg(mounts[writer].join("file")).status().unwrap().success());
        }
    }
}

fn a_removal_in_a_delegated_directory(bed: &Bed) {
    for (name, flag, limit) in [("delegated-bytes", "--bytes", "1M"), ("delegated-files", "--files", "3")] {
        let [here, there] = limited(bed, name, flag, limit);
        fs::create_dir(here.join("own")).unwrap();
        fs::write(here.join("own/file"), FULL).unwrap();
        sync(&bed.mount());
        assert_eq!(fs::write(there.join("other"), FULL).unwrap_err().kind(), std::io::ErrorKind::QuotaExceeded);
        fs::remove_file(here.join("own/file")).unwrap();
        fs::write(there.join("other"), FULL).unwrap();
    }
}

fn a_file_that_grew_in_the_trash(bed: &Bed) {
    bed.cluster.run(["trash", "keep", "1h", "--min-age", "0"]).unwrap();
    let [here, _] = limited(bed, "trashed", "--bytes", "1M");
    for _ in 0..3 {
        let mut file = File::create(here.join("file")).unwrap();
        file.write_all(&FULL[1000..]).unwrap();
        fs::remove_file(here.join("file")).unwrap();
        file.write_all(&FULL[..1000]).unwrap();
        file.sync_all().unwrap();
        assert_eq!(used(bed, "/trashed").0, FULL.len() as u64, "an open file counts");
    }
    let is_free = || Ok(used(bed, "/trashed") == (0, 1));
    dfs_cluster::fault::poll_until(crate::bed::DEADLINE, "the closed file stops counting", is_free).unwrap();
}

/// Each quota has space for one more file.
fn a_copy_that_replaces_many_files(bed: &Bed) {
    let local = bed.dir.path().join("tree");
    fs::create_dir(&local).unwrap();
    (0..4).for_each(|number| std::os::unix::fs::symlink("0", local.join(format!("link{number}"))).unwrap());
    for (name, flag, limit) in [("many-files", "--files", "15"), ("many-bytes", "--bytes", "72K")] {
        limited(bed, name, flag, limit);
        let (source, target) = (local.to_str().unwrap(), &format!("/{name}"));
        for (round, verb) in (0..).zip(["put", "put", "cp", "sync"]) {
            (0..8).for_each(|number| fs::write(local.join(number.to_string()), [round; 8192]).unwrap());
            let cluster = &bed.cluster;
            match verb {
                "put" => cluster.run(["put", "-rf", source, target]),
                "cp" => {
                    cluster.run(["put", "-rf", source, "/"]).and_then(|_| cluster.run(["cp", "-rf", "/tree", target]))
                }
                _ => cluster.run(["sync", "--checksum", &format!("{source}/"), &format!("dfs://{target}/tree")]),
            }
            .unwrap();
            let copied = cluster.run(["cat", &format!("{target}/tree/[0-9]*")]).unwrap();
            assert!(copied.into_bytes() == vec![round; 8 * 8192], "{verb} into {target}");
        }
    }
}
