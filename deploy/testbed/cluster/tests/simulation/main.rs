//! A whole cluster in one process, over an in-memory network and in virtual time.
//!
//! * `bed`, `disk`: the machines, their nodes, disks and clients.
//! * `faults`: partitions, slow links and stopped nodes.
//! * `model`: the seeded test of all features together.
//! * `ageing`: the space that overwrites, removals and rolling snapshots leave in use.
//! * `groups`: metadata groups that share the datanodes.
//! * `transactions`: the two-phase commit between groups, and how groups scale.
//! * `moves`: moves between groups.
//! * `resuming`: long operations that continue after an interruption.
//! * `mirror`: mirrors between two clusters.
//! * `commits`: how many Raft commits everyday work needs.
//! * `reads`: how many requests repeated and shuffled reads need.
//! * `scans`: a shuffled pass over more files than the metadata cache holds.
//! * `small_files`: prefetched small files, with changes and with a restricted key.
//! * `data_path`: what reads and writes cost, and how much of a fast link they use.
//! * `hedges`: what reads cost while one datanode or all of them are slow.
//! * `pacing`: when background work rests for clients.
//! * `paths`: firewalls and broken links in front of running datanodes.
//! * `policies`: small files that share a chunk with files of another policy.
//! * `fairness`, `rates`: a quiet client beside a greedy one, and rate limits.
//! * `sharing`: several mounts in one file or directory.
//! * `versions`: the S3 gateway's versioning, with interrupted requests.
//! * `buckets`, `removals`: what restores, copies and removals must keep.
//! * `returning`, `moved`, `restored`, `rewritten`, `sessions`: fixed scenarios that a seed is unlikely to produce.

mod ageing;
mod bed;
mod buckets;
mod bursts;
mod commits;
mod data_path;
mod disk;
mod fairness;
mod faults;
mod file_server;
mod groups;
mod heap;
mod hedges;
mod history;
mod junctions;
mod lifecycle;
mod locked;
mod migration;
mod mirror;
mod model;
mod moved;
mod moves;
mod pacing;
mod paths;
mod policies;
mod quotas;
mod rates;
mod reads;
mod recovery;
mod removals;
mod restored;
mod resuming;
mod returning;
mod rewritten;
mod scans;
mod sessions;
mod sharing;
mod small_files;
mod transactions;
mod versions;

use std::sync::{Arc, OnceLock};

use anyhow::{Context, Result};
use dfs_rpc::VirtualTime;

#[test]
fn a_leader_that_comes_back_by_a_snapshot_serves_when_it_leads_again() {
    in_virtual_time(returning::by_a_snapshot()).unwrap_or_else(|error| panic!("{error:?}"));
}

#[test]
fn a_client_that_stays_connected_across_a_restore_reads_the_restored_files() {
    in_virtual_time(restored::under_a_mount()).unwrap_or_else(|error| panic!("{error:?}"));
}

#[test]
fn the_small_chunks_of_a_log_are_merged() {
    in_virtual_time(rewritten::by_merging()).unwrap_or_else(|error| panic!("{error:?}"));
}

#[test]
fn a_fragmented_file_is_defragmented_once_it_is_read_sequentially() {
    in_virtual_time(rewritten::by_defragmenting()).unwrap_or_else(|error| panic!("{error:?}"));
}

#[test]
fn whoever_has_a_file_open_finds_bytes_that_were_put_into_another_chunk() {
    in_virtual_time(moved::by_compaction()).unwrap_or_else(|error| panic!("{error:?}"));
}

#[test]
fn a_leader_of_before_ends_no_session_and_tells_no_client_that_its_session_has_ended() {
    in_virtual_time(sessions::with_a_leader_of_before()).unwrap_or_else(|error| panic!("{error:?}"));
}

#[test]
fn an_idle_session_outlives_an_outage_of_most_namenodes_that_is_longer_than_its_lease() {
    in_virtual_time(sessions::without_a_majority()).unwrap_or_else(|error| panic!("{error:?}"));
}

#[test]
fn changes_in_an_existing_directory_and_removing_a_tree_need_one_commit_per_fifty_operations() {
    in_virtual_time(commits::of_one_mount()).unwrap_or_else(|error| panic!("{error:?}"));
}

#[test]
fn a_small_flush_under_a_lease_needs_two_round_trips_and_one_commit() {
    in_virtual_time(commits::leased::of_small_flushes()).unwrap_or_else(|error| panic!("{error:?}"));
}

#[test]
fn creates_in_a_directory_made_by_s3_need_one_commit_per_fifty_files() {
    in_virtual_time(commits::in_a_directory_made_by_s3()).unwrap_or_else(|error| panic!("{error:?}"));
}

#[test]
fn each_kind_of_change_in_a_volume_needs_one_commit_per_fifty_operations() {
    in_virtual_time(commits::teams::each_change_in_a_volume()).unwrap_or_else(|error| panic!("{error:?}"));
}

#[test]
fn a_volume_and_the_root_need_one_commit_per_fifty_operations() {
    in_virtual_time(commits::teams::in_a_volume_and_in_the_root()).unwrap_or_else(|error| panic!("{error:?}"));
}

#[test]
fn the_first_directory_snapshot_or_schedule_recalls_a_delegated_root() {
    in_virtual_time(commits::teams::first_snapshot_or_schedule_in_a_delegated_root())
        .unwrap_or_else(|error| panic!("{error:?}"));
}

#[test]
fn new_subdirectories_under_an_acl_are_batched_and_a_synced_file_needs_one_commit() {
    in_virtual_time(commits::teams::of_new_subdirectories_and_synced_files())
        .unwrap_or_else(|error| panic!("{error:?}"));
}

#[test]
fn limits_of_owners_keep_creates_batched_and_hold_exactly() {
    in_virtual_time(commits::teams::under_limits_of_owners()).unwrap_or_else(|error| panic!("{error:?}"));
}

#[test]
fn delegated_directories_keep_their_quotas() {
    in_virtual_time(commits::teams::keep_their_quotas()).unwrap_or_else(|error| panic!("{error:?}"));
}

#[test]
fn a_key_loses_a_delegated_directory_that_leaves_its_scope() {
    in_virtual_time(commits::teams::end_with_the_scope()).unwrap_or_else(|error| panic!("{error:?}"));
}

#[test]
fn saving_one_file_repeatedly_does_not_exhaust_a_quota() {
    in_virtual_time(commits::teams::free_the_quota_of_replaced_files()).unwrap_or_else(|error| panic!("{error:?}"));
}

#[test]
fn delegated_files_keep_their_link_counts() {
    in_virtual_time(commits::teams::keep_link_counts()).unwrap_or_else(|error| panic!("{error:?}"));
}

#[test]
fn appends_in_a_delegated_directory_stay_atomic_during_an_outage() {
    in_virtual_time(commits::teams::keep_appends_atomic()).unwrap_or_else(|error| panic!("{error:?}"));
}

#[test]
fn a_shuffled_pass_over_delegated_files_needs_few_requests_and_hides_no_change() {
    in_virtual_time(reads::of_a_delegated_data_set()).unwrap_or_else(|error| panic!("{error:?}"));
}

#[test]
fn the_name_of_a_delegated_directory_stays_cached_until_it_changes() {
    in_virtual_time(reads::of_the_name_of_a_delegated_directory()).unwrap_or_else(|error| panic!("{error:?}"));
}

#[test]
fn shuffled_passes_need_few_requests_to_the_leader_and_a_warm_cache_no_datanode() {
    in_virtual_time(reads::of_a_data_set()).unwrap_or_else(|error| panic!("{error:?}"));
}

#[test]
fn a_cached_open_hides_no_change_and_keeps_no_removed_file() {
    in_virtual_time(reads::after_changes()).unwrap_or_else(|error| panic!("{error:?}"));
}

#[test]
fn two_mounts_in_one_directory_need_two_commits_per_small_file() {
    in_virtual_time(commits::of_two_mounts_in_one_directory()).unwrap_or_else(|error| panic!("{error:?}"));
}

#[test]
fn s3_versions_follow_the_model_when_gateways_race_and_stop() {
    let seed = std::env::var("DFS_VERSIONS_SEED").map_or(1, |seed| seed.parse().expect("the seed is a number"));
    in_virtual_time(versions::racing(seed)).unwrap_or_else(|error| panic!("{error:?}"));
}

#[test]
fn s3_versions_survive_a_lost_session_at_any_step_of_a_delete() {
    in_virtual_time(versions::paused_at_every_step(|case| case == 0)).unwrap_or_else(|error| panic!("{error:?}"));
}

#[test]
fn s3_versions_survive_a_lost_session_at_any_step_of_the_other_changes() {
    in_virtual_time(versions::paused_at_every_step(|case| case > 0)).unwrap_or_else(|error| panic!("{error:?}"));
}

#[test]
fn s3_versions_expire_by_lifecycle_rules() {
    in_virtual_time(versions::expiring()).unwrap_or_else(|error| panic!("{error:?}"));
}

/// Runs a future on a thread whose clock advances only when all tasks are idle.
fn in_virtual_time<T>(work: impl Future<Output = Result<T>>) -> Result<T> {
    in_virtual_time_from(dfs_rpc::since_1970(), work)
}

fn in_virtual_time_from<T>(since_1970: std::time::Duration, work: impl Future<Output = Result<T>>) -> Result<T> {
    let (clock, start) = (Arc::<OnceLock<VirtualTime>>::default(), move || VirtualTime::start_at(since_1970));
    let of_thread = clock.clone();
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .start_paused(true)
        .on_thread_start(move || of_thread.get_or_init(start).install())
        .build();
    runtime.context("start a runtime")?.block_on(async {
        clock.get_or_init(start).install();
        bed::log();
        work.await
    })
}

#[test]
fn an_interrupted_gateway_leaves_no_version_without_its_lock() {
    in_virtual_time(Box::pin(recovery::interrupted_locks())).unwrap();
}

#[test]
fn a_lock_lasts_its_period_through_elections_and_a_wrong_date() {
    in_virtual_time(Box::pin(recovery::lock_under_wrong_date())).unwrap();
}

#[test]
fn a_selective_undo_reverts_one_client_and_keeps_the_work_of_another() {
    in_virtual_time(Box::pin(recovery::random_undos())).unwrap();
}

#[test]
fn diffs_restores_clones_and_the_feed_agree_with_a_walk() {
    in_virtual_time(Box::pin(history::random_trees())).unwrap();
}
