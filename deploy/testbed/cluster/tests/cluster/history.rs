//! Directory snapshots, restores and the change feed, through the command line and mounts.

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
