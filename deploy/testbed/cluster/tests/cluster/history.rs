//! Directory snapshots, restores and the change feed, through the command line and mounts.

use dfs_cluster::fault::process;

use crate::bed::Bed;
use crate::manual::{run_examples, shell};

#[test]
fn the_examples_of_snapshots_print_what_the_manual_shows() {
    run_examples(&std::fs::read_to_string(concat!(env!("CARGO_MANIFEST_DIR"), "/../../../docs/snapshots.md")).unwrap());
}

#[test]
fn snapshots_respect_users_keys_and_quotas_and_suit_backup_programs() {
    let bed = Bed::start_with_default_mounts(1, 3, 1, &[]);
    let (config, mount) = (bed.cluster.config(), bed.mount());
    let script = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/cluster/history.sh");
    shell(&bed, bed.dir.path(), &format!("export DFS_CLUSTER={config:?} mnt={mount:?}; source {script:?}"));
}

#[test]
fn a_clone_and_a_restore_report_a_mount_that_does_not_flush() {
    for command in [["--json", "clone", "--", "/tree", "/copy"], ["--json", "snapshot", "restore", "old", "/tree"]] {
        let bed = Bed::start_with_default_mounts(1, 3, 1, &[]);
        bed.cluster.run(["mkdir", "/tree", "/other"]).unwrap();
        bed.cluster.run(["snapshot", "create", "old", "--dir", "/tree"]).unwrap();
        // The leader counts a silent mount only if it has created entries in a delegated directory; see docs/limits.md.
        std::fs::create_dir_all(bed.mount().join("other/delegated/new")).unwrap();
        let paused = process::pause(&bed.cluster, "m1").unwrap();
        let report = bed.cluster.run(command);
        paused.undo().unwrap();
        let report: serde_json::Value = serde_json::from_str(&report.unwrap()).unwrap();
        assert!(report["late"].as_u64() > Some(0), "{report}");
    }
}
