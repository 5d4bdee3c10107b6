//! The numbered procedures of the manual and the files in `deploy/docker`, run on real processes.
//!
//! Each test runs one shell script of `procedures/` in its own mount, network and process namespaces. `site.sh` there
//! explains how to write one.

mod protections;
mod safe_defaults;

use std::fs::{self, File};
use std::path::Path;
use std::process::{Command, Stdio};

use crate::bed::program;
use crate::mounting::is_root;
use crate::promises::promised;

const DIR: &str = env!("CARGO_MANIFEST_DIR");

fn run(script: &str) {
    run_with(script, &[]);
}

fn run_with(script: &str, arguments: &[&Path]) {
    if !is_root() {
        return;
    }
    // The variable names the checkout even if the test was compiled elsewhere.
    let package = std::env::var("CARGO_MANIFEST_DIR").unwrap_or_else(|_| DIR.to_owned());
    let dir = tempfile::Builder::new().prefix("dfs-procedure-").tempdir().unwrap();
    let log = dir.path().join("output");
    let output = File::create(&log).unwrap();
    let mut shell = Command::new("timeout");
    shell.args([
        "--signal=KILL",
        "900",
        "unshare",
        "--mount",
        "--net",
        "--pid",
        "--mount-proc",
        "--kill-child",
        "bash",
    ]);
    shell
        .arg(Path::new(&package).join("tests/cluster/procedures").join(script))
        .args(arguments)
        .current_dir(dir.path());
    shell.env("DFS_TEST_PROGRAM", program().canonicalize().unwrap()).env_remove("DFS_CLUSTER").env_remove("DFS_LOG");
    let status = shell.stdin(Stdio::null()).stdout(output.try_clone().unwrap()).stderr(output).status().unwrap();
    if !status.success() {
        let printed = String::from_utf8_lossy(&fs::read(&log).unwrap()).into_owned();
        panic!("{printed}\n{script} ended with {status}; its files are in {}", dir.keep().display());
    }
}

#[test]
fn a_restore_returns_every_file_of_the_backup() {
    run("restore.sh");
}

#[test]
fn a_machine_that_was_left_out_of_a_restore_disturbs_no_other() {
    run("left_out.sh");
}

#[test]
fn the_volumes_show_that_a_metadata_backup_predates_a_full_restore() {
    let dir = tempfile::tempdir().unwrap();
    run_with("outdated_backup.sh", &[Path::new(&dfs_cluster::fault::clock::preload(dir.path()).unwrap())]);
}

#[test]
fn a_datanode_behind_a_firewall_gets_no_data_and_commands_name_its_port() {
    run("firewall.sh");
}

#[test]
fn a_client_in_another_network_uses_the_other_addresses_of_the_nodes() {
    run("two_networks.sh");
}

#[test]
fn a_full_backup_in_a_folder_restores_a_deleted_cluster() {
    run("full_backup.sh");
}

#[test]
fn a_full_backup_restores_all_groups_and_no_revoked_key() {
    run("full_backup_groups.sh");
}

#[test]
fn a_repository_reports_unusable_keys_and_frees_space_on_a_full_disk() {
    run("backup_guards.sh");
}

#[test]
fn wrong_clocks_change_no_order_and_no_age() {
    let dir = tempfile::tempdir().unwrap();
    run_with("wrong_clocks.sh", &[Path::new(&dfs_cluster::fault::clock::preload(dir.path()).unwrap())]);
}

#[test]
fn a_full_folder_keeps_its_last_backup_and_an_extraction_keeps_links_and_long_paths() {
    run("backup_limits.sh");
}

#[test]
fn pending_changes_outlast_the_safe_mode_after_a_lost_quorum() {
    run("pending_in_safe_mode.sh");
}

#[test]
fn commands_report_what_the_restore_of_one_group_has_broken() {
    run("restored_group.sh");
}

#[test]
fn an_empty_and_a_lost_group_can_be_removed() {
    run("remove_group.sh");
}

#[test]
fn a_restore_from_before_a_move_loses_no_file_and_misplaces_no_key() {
    run("move_history.sh");
}

#[test]
fn a_move_carries_erasure_coded_files_and_refuses_mirrors_locks_and_volumes() {
    run("move_kinds.sh");
}

#[test]
fn the_hdfs_gateway_drops_no_group_that_an_acl_may_deny() {
    run("many_groups.sh");
}

#[test]
fn damaged_replicas_heal_in_place_and_a_newer_backup_is_named_first() {
    run("last_chances.sh");
}

#[test]
fn a_running_mount_follows_min_copies() {
    run("min_copies.sh");
}

#[test]
fn a_new_quota_counts_earlier_versions_and_uploads() {
    run("late_quota.sh");
}

#[test]
fn a_copy_of_a_running_node_is_refused() {
    run("cloned_nodes.sh");
}

#[test]
fn the_disk_of_a_dead_machine_moves_to_another_datanode() {
    run("move_disk.sh");
}

#[test]
fn a_moved_disk_returns_open_chunks_and_journals_in_every_group() {
    run("moved_at_once.sh");
}

#[test]
fn locks_name_their_users_and_an_eviction_releases_them() {
    run("evict.sh");
}

#[test]
fn a_mount_loses_nothing_in_a_shutdown_with_or_without_its_cluster() {
    promised("The mount keeps serving until its programs have ended");
    promised("The next writable mount on that directory stores them");
    run("shutdown.sh");
}

#[test]
fn flock_and_umount_wait_for_pending_names() {
    run("pending_names.sh");
}

#[test]
fn hundreds_of_writers_wait_within_the_memory_of_the_mounts_cgroup() {
    promised("*The memory* is that of the machine, or the limit of the mount's cgroup at its start.");
    run("memory_limit.sh");
}

#[test]
fn a_replica_that_returns_after_another_is_not_deleted() {
    run("returning_volumes.sh");
}

#[test]
fn recorded_full_backups_yield_their_files_and_restore_with_disabled_keys() {
    run("old_backups.sh");
}

#[test]
fn recorded_snapshots_versions_and_mirrors_keep_working() {
    run("old_sites.sh");
}

#[test]
fn a_mirror_covers_junctions_through_a_failover_and_a_failback() {
    run("mirror_junctions.sh");
}

#[test]
fn the_trash_does_not_open_the_files_of_a_mount_below_a_closed_directory() {
    run("subdir_trash.sh");
}

#[test]
fn recorded_junctions_locks_owner_quotas_journals_and_compressed_chunks_keep_working() {
    run("old_features.sh");
}

#[test]
fn a_datanode_keeps_its_chunks_from_a_cluster_that_was_formed_again() {
    run("formed_again.sh");
}

#[test]
fn a_stale_survivor_deletes_no_chunk_and_a_restore_revives_no_key() {
    run("stale_survivor.sh");
}

#[test]
fn a_full_backup_in_an_s3_server_restores_a_lost_site() {
    let prefix = Path::new(env!("CARGO_TARGET_TMPDIR")).join("seaweedfs");
    run_with("lose_site.sh", &[&dfs_cluster::conda::install(&prefix, &["seaweedfs=4.18"]).unwrap()]);
}

#[test]
fn a_token_sets_up_one_machine_once_and_its_private_key_stays_there() {
    run("join.sh");
}

#[test]
fn interrupted_restores_continue_and_keep_existing_data() {
    run("join_restores.sh");
}

#[test]
fn a_full_restore_invites_no_revoked_datanode() {
    run("revoked_members.sh");
}

#[test]
fn the_slips_of_an_operator_are_refused_or_can_be_taken_back() {
    run("operator_slips.sh");
}

#[test]
fn restores_disable_the_old_keys_of_nodes() {
    run("restored_keys.sh");
}

#[test]
fn a_cluster_is_installed_and_restored_over_ssh() {
    run("by_hand.sh");
}

#[test]
fn services_report_readiness_and_take_over_files_owned_by_root() {
    run("services.sh");
}

#[test]
fn adding_a_machine_and_replacing_a_disk_lose_nothing() {
    run("grow_and_replace_disk.sh");
}

#[test]
fn replacing_a_lost_machine_loses_nothing() {
    run("lose_machine.sh");
}

#[test]
fn recovery_from_a_lost_quorum_loses_nothing() {
    run("lose_quorum.sh");
}

#[test]
fn recovery_from_the_loss_of_all_namenodes_loses_nothing_before_the_backup() {
    run("lose_namenodes.sh");
}

#[test]
fn renewed_certificates_outlast_the_old_ones_without_a_restart() {
    run("renew_certificates.sh");
}

#[test]
fn a_rotation_under_load_retires_the_old_authority_also_after_a_restore() {
    run("rotate_authority.sh");
}

#[test]
fn commands_and_mounts_work_with_restricted_keys_in_junctions() {
    run("junction_keys.sh");
}

#[test]
fn a_rotation_keeps_its_order_and_leaves_out_revoked_keys() {
    run("rotate_local.sh");
}

#[test]
fn encrypted_disks_reveal_nothing_and_never_look_empty() {
    if !Path::new("/sys/fs/ext4/features/encryption").exists() {
        return dfs_rpc::skipped_tests::skip_test("the kernel cannot encrypt ext4");
    }
    run("encryption.sh");
}

#[test]
fn a_changed_acl_applies_under_a_new_name_on_another_mount() {
    run("renamed_acls.sh");
}

#[test]
fn a_closed_file_and_a_repeated_listing_cause_no_traffic() {
    run("needless_traffic.sh");
}

#[test]
fn a_laptop_reads_one_directory_until_its_key_is_revoked() {
    run("laptop.sh");
}

#[test]
fn a_teams_tree_moves_to_another_group_under_writing_mounts_and_survives_a_full_restore() {
    run("move_tree.sh");
}

#[test]
fn the_readers_of_a_mount_delay_no_move() {
    run("move_readers.sh");
}

#[test]
fn a_move_reports_its_state_and_keeps_the_trash_the_snapshots_and_a_sleeping_mount_usable() {
    run("move_remains.sh");
}

#[test]
fn a_team_is_held_to_its_quota() {
    run("limit_team.sh");
}

#[test]
fn the_compose_file_forms_a_cluster_that_survives_new_addresses() {
    run("compose.sh");
}
