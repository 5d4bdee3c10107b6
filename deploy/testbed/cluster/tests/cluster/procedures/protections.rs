//! What keeps backups, snapshots, buckets and quotas safe without any option.

fn run(case: &str) {
    super::run_with("protections.sh", &[case.as_ref()]);
}

#[test]
fn a_metadata_backup_exposes_no_secret_and_restores_with_its_key() {
    run("secrets");
}

#[test]
fn recorded_metadata_backups_restore() {
    run("recorded");
}

#[test]
fn a_frozen_mount_fails_snapshots_and_backups_without_leaving_any() {
    run("frozen");
}

#[test]
fn a_scheduled_snapshot_that_lacks_a_mount_is_named_incomplete() {
    run("scheduled");
}

#[test]
fn no_change_of_permissions_lifts_the_denial_of_a_bucket_policy() {
    run("denial");
}

#[test]
fn parallel_commands_exceed_a_quota_by_a_tenth_at_most() {
    run("quota");
}

#[test]
fn a_revoked_namenode_that_is_recovered_neither_stops_the_group_nor_misleads_a_client() {
    run("revoked");
}
