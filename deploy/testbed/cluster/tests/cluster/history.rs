//! Directory snapshots, restores and the change feed, through the command line and mounts.

use std::io::Write;

use dfs_cluster::fault::process;

use crate::bed::{Bed, page};
use crate::manual::{run_examples, shell};

/// The examples from this heading on need a new cluster.
const RECOVERY: &str = "\n## Survive a stolen key or a runaway job\n";

#[test]
fn the_examples_of_snapshots_print_what_the_manual_shows() {
    run_examples(page("docs/snapshots.md").split_once(RECOVERY).unwrap().0);
}

#[test]
fn snapshots_respect_users_keys_and_quotas_and_suit_backup_programs() {
    run_script("history.sh");
}

#[test]
fn the_recovery_from_a_stolen_key_works_as_the_manual_shows() {
    run_examples(page("docs/snapshots.md").split_once(RECOVERY).unwrap().1);
}

#[test]
fn locks_refuse_bad_input_and_a_selective_undo_reports_its_conflicts() {
    run_script("recovery.sh");
}

#[test]
fn a_selective_undo_keeps_closed_entries_private_and_names_missing_links() {
    run_script("undo_conflicts.sh");
}

#[test]
fn the_change_feed_and_a_selective_undo_cross_junctions() {
    run_script_with("junction_history.sh", &["--groups", "2"]);
}

#[test]
fn users_without_a_key_recover_their_own_files_and_see_no_others() {
    run_script("keyless.sh");
}

#[test]
fn programs_and_commands_create_a_real_directory_named_snapshots() {
    run_script("snapshot_name.sh");
}

fn run_script(name: &str) {
    run_script_with(name, &[]);
}

fn run_script_with(name: &str, options: &[&str]) {
    let bed = Bed::start_with_default_mounts(1, 3, 1, options);
    let (config, mount) = (bed.cluster.config(), bed.mount());
    let script = format!("{}/tests/cluster/{name}", env!("CARGO_MANIFEST_DIR"));
    shell(&bed, bed.dir.path(), &format!("export DFS_CLUSTER={config:?} mnt={mount:?}; source {script:?}"));
}

/// Runs a command while the first mount is frozen, and returns whether it warns of that.
fn warns_while_frozen<const N: usize>(bed: &Bed, command: [&str; N]) -> bool {
    let paused = process::pause(&bed.cluster, "m1").unwrap();
    let output = bed.cluster.output(command);
    paused.undo().unwrap();
    let output = output.unwrap();
    assert!(output.status.success(), "{output:?}");
    let warnings = ["did not flush in time", "may lack the last changes of 1 killed or disconnected mount"];
    warnings.iter().any(|warning| String::from_utf8_lossy(&output.stderr).contains(warning))
}

#[test]
fn a_snapshot_flushes_a_mount_without_a_cache_and_reports_it_when_it_is_frozen() {
    let bed = Bed::start_with_default_mounts(1, 3, 1, &["-o", "root_squash"]);
    bed.cluster.run(["chmod", "777", "/"]).unwrap();
    let mut file = std::fs::File::create(bed.mount().join("file")).unwrap();
    file.write_all(b"unsynced").unwrap();
    assert!(bed.cluster.run(["--json", "snapshot", "create", "flushed"]).unwrap().contains(r#""late":0"#));
    assert_eq!(bed.cluster.run(["cat", "/.snapshots/flushed/file"]).unwrap(), "unsynced");
    // A child process would close its copy of the descriptor, and wait for the frozen mount.
    drop(file);
    assert!(warns_while_frozen(&bed, ["snapshot", "create", "frozen", "--allow-late"]));
}

#[test]
fn commands_report_a_frozen_mount_unless_it_is_read_only() {
    type Warns = fn(&Bed) -> bool;
    let cases: [(&str, Warns); 6] = [
        ("rw", |bed| warns_while_frozen(bed, ["clone", "/tree", "/copy"])),
        ("rw", |bed| warns_while_frozen(bed, ["snapshot", "restore", "old", "/tree"])),
        ("rw", |bed| warns_while_frozen(bed, ["snapshot", "restore", "old", "/tree", "--dry-run"])),
        ("dirsync", |bed| warns_while_frozen(bed, ["snapshot", "diff", "old", ".", "/tree"])),
        // The lookup in a delegated directory waits until the mount's session has expired.
        ("rw", |bed| {
            std::fs::create_dir_all(bed.mount().join("delegated/new")).unwrap();
            warns_while_frozen(bed, ["snapshot", "create", "late", "--dir", "/delegated", "--allow-late"])
        }),
        ("ro", |bed| warns_while_frozen(bed, ["snapshot", "create", "new"])),
    ];
    for (number, (option, warns)) in cases.into_iter().enumerate() {
        let bed = Bed::start_with_default_mounts(1, 3, 1, &["-o", option]);
        bed.cluster.run(["mkdir", "/tree"]).unwrap();
        bed.cluster.run(["snapshot", "create", "old", "--dir", "/tree"]).unwrap();
        assert!(bed.mount().join("tree").is_dir());
        assert_eq!(warns(&bed), option != "ro", "case {number}");
    }
}
