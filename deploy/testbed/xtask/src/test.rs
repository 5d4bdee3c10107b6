//! `cargo xtask test`: what must pass before a change lands.

mod executables;
mod progress;
mod steps;

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};
use dfs_cluster::{Cluster, DIRSYNC, Layout};

use crate::run::{cargo, must, output, program, target_dir, workspace};
use crate::{compat, fuzz, kubernetes, manual, prerequisites, programs, systemd, tables, tools, torture};
use executables::{ALL_TARGETS, Build, Executable};
use progress::Progress;
use steps::{Steps, all};

/// Tests that run only with `--long`, because they are slow or need an optimised build.
const LONG_TESTS: &[&str] = &[
    "changes_in_an_existing_directory_and_removing_a_tree_need_one_commit_per_fifty_operations",
    "each_kind_of_change_in_a_volume_needs_one_commit_per_fifty_operations",
    "a_flush_may_take_longer_than_the_deadline_as_long_as_bytes_move",
    "backlog::a_large_node_in_maintenance_does_not_stop_the_repair_of_newer_chunks",
    "machine::ops::lock::tests::an_inode_has_a_bounded_number_of_locks_and_unlocking_works_at_the_bound",
    "machine::ops::lock::tests::locks_that_programs_have_already_are_taken_over_also_beyond_the_limit",
    "machine::ops::xattr::tests::an_inode_has_room_for_so_much_and_no_more",
    "large_directory::a_large_directory_lists_every_entry_once_while_others_come_and_go",
    "bad_input::without_a_quorum_calls_end_with_an_error_and_the_mount_can_be_taken_down",
    "console::the_console_shows_stripes_that_are_healthy_degraded_and_lost",
    "delegations::a_killed_mount_leaves_a_prefix_of_its_saves_in_an_existing_directory",
    "engine::private::state::tests::grants::a_flat_directory_of_300_000_files_stays_delegated_in_bounded_memory",
    "disks::a_datanode_leaves_although_a_mount_is_idle",
    "disks::a_datanode_that_joins_gets_its_share",
    "mirror::a_pass_and_a_promotion_can_be_killed_at_every_step",
    "mirror::a_write_to_the_target_at_any_step_reaches_no_copy",
    "mirror::postgresql_recovers_with_consistent_balances_on_a_promoted_mirror",
    "mirror::a_mirror_of_the_root_resumes_a_large_file_and_copies_thousands_of_links",
    "s3_versions_survive_a_lost_session_at_any_step_of_the_other_changes",
    "disks::dead_bytes_give_their_room_back_on_disks_that_are_full_to_the_last_byte",
    "disks::room_of_dead_bytes_comes_back_although_something_in_each_chunk_lives",
    "erasure::damaged_lost_and_decommissioned_members_are_replaced_apart_from_each_other",
    "erasure::data_of_the_released_version_can_be_encoded_and_decoded",
    "erasure::retention::a_lost_chunk_in_the_same_digest_shard_does_not_stall_a_conversion",
    "erasure::retention::nearly_full_disks_stop_a_conversion_and_spare_the_trash_that_a_backup_holds",
    "erasure::overwrites_clones_snapshots_and_deletions_work_and_free_their_space",
    "erasure::code::tests::every_loss_pattern_of_the_wide_schemes_decodes",
    "erasure_reads::a_sequential_reader_has_the_survivors_fetched_once_for_two_lost_chunks",
    "erasure_restore::a_restore_survives_a_lost_datanode_whatever_was_encoded_or_dissolved_after_the_backup",
    "erasure_spares::a_main_replica_moves_to_its_class_while_a_backup_keeps_a_spare_one",
    "erasure_spares::decommission_repair_and_removal_finish_while_a_backup_keeps_spare_replicas",
    "fixtures::fixtures_before_the_release_open_hold_their_files_and_accept_changes",
    "history::commands_report_a_frozen_mount_unless_it_is_read_only",
    "keys::certificates_are_renewed_without_a_restart_and_revoked_everywhere",
    "large::info_lists_a_million_extents",
    "large::namenodes_catch_up_from_a_large_snapshot_without_an_election",
    "memory::a_large_copy_does_not_grow_the_mount_past_its_limits",
    "procedures::a_full_backup_in_an_s3_server_restores_a_lost_site",
    "procedures::a_full_folder_keeps_its_last_backup_and_an_extraction_keeps_links_and_long_paths",
    "procedures::a_laptop_reads_one_directory_until_its_key_is_revoked",
    "procedures::a_new_quota_counts_earlier_versions_and_uploads",
    "procedures::a_rotation_under_load_retires_the_old_authority_also_after_a_restore",
    "procedures::a_running_mount_follows_min_copies",
    "procedures::a_team_is_held_to_its_quota",
    "procedures::adding_a_machine_and_replacing_a_disk_lose_nothing",
    "procedures::recovery_from_a_lost_quorum_loses_nothing",
    "procedures::recovery_from_the_loss_of_all_namenodes_loses_nothing_before_the_backup",
    "procedures::renewed_certificates_outlast_the_old_ones_without_a_restart",
    "procedures::replacing_a_lost_machine_loses_nothing",
    "procedures::the_compose_file_forms_a_cluster_that_survives_new_addresses",
    "reach::a_client_returns_to_the_configured_addresses_when_the_learned_ones_are_silent",
    "restarts::no_call_hangs_when_a_worker_is_replaced_during_an_outage",
    "stripes::a_whole_stripe_changes_its_class_after_its_first_member_is_deleted",
    "stripes::compacted_and_repaired_chunks_are_on_the_datanodes_that_the_hash_selects",
    "stripes::members_are_compacted_in_parallel_return_their_space_and_move_between_classes",
    "stripes::the_gateways_read_degraded_stripes_and_the_balancer_keeps_their_members_apart",
    "trash::a_tree_that_was_removed_comes_back_as_it_was",
    "two_mounts::a_mount_that_stood_still_beyond_its_lease_says_what_it_has_lost",
    "two_mounts::a_waiting_lock_is_had_when_the_other_mount_is_killed_and_its_lease_has_ended",
    "unmounting::a_mount_that_dies_leaves_what_it_has_synced_and_its_directories_to_everybody",
];

/// Cluster tests mostly wait for timeouts and elections, so even two cores run several at once.
const CLUSTERS_AT_ONCE: usize = 3;

/// The programs that run on a mount without `--long`.
const SHORT_PROGRAMS: [&str; 6] = ["tar", "rsync", "sqlite-wal", "pjdfstest", "junction", "fsck"];

const MODEL_TEST: &str = "model::runner::the_cluster_agrees_with_the_model";

/// How many seeds of the model test a long run adds to the fixed ones.
const FRESH_SEEDS: u64 = 5;

#[derive(clap::Args)]
pub struct Options {
    /// Skip the tests that start clusters and mounts
    #[arg(long)]
    quick: bool,
    /// Optimise the tests, and add the slow tests, all programs on the mount, more faults, fuzzing and the demo
    #[arg(long, conflicts_with = "quick")]
    long: bool,
    /// Skip the parts that passed in an earlier long run of the same files
    #[arg(long, requires = "long", conflicts_with_all = ["quick", "only"])]
    resume: bool,
    /// Run only the cluster test of this name, or else those whose names contain it
    #[arg(long, value_name = "NAME", conflicts_with_all = ["quick", "long"])]
    only: Option<String>,
    /// With --only, use this dfs binary instead of building one
    #[arg(long, value_name = "FILE", requires = "only", conflicts_with_all = ["quick", "long"])]
    program: Option<PathBuf>,
}

pub fn run(options: &Options) -> Result<()> {
    // A long run takes hours, so it reports every failure.
    let mut steps = Steps::new(options.long);
    let skipped = executables::skipped_list();
    let result = match &options.only {
        Some(name) => steps.step("cluster tests", || run_selected(name, options.program.as_deref())),
        None => run_steps(options, &progress(options)?, &mut steps),
    };
    let result = all([steps.finish(), result]);
    // The file exists only if a test could not run.
    if let Ok(list) = std::fs::read_to_string(&skipped) {
        eprint!("skipped, although listed as ok above: {}\n{list}", list.lines().count());
        std::fs::remove_file(&skipped)?;
    }
    result
}

fn progress(options: &Options) -> Result<Progress> {
    let seed = torture::seed_of_now();
    if options.long && workspace().join(".git").exists() {
        return Progress::open(&workspace(), &target_dir()?.join("long-tests"), options.resume, seed);
    }
    ensure!(!options.resume, "--resume needs a git checkout");
    Ok(Progress::unrecorded(seed))
}

/// The mount tests and the cluster tests also use the tools of the other suites.
fn install_for_clusters() -> Result<()> {
    prerequisites::install_for_programs()?;
    prerequisites::install_for_torture()?;
    prerequisites::install_for_cluster_tests()
}

fn find<'a>(executables: &'a [Executable], package: &str, name: &str) -> Result<&'a Executable> {
    executables.iter().find(|tests| tests.is(package, name)).with_context(|| format!("the {name} tests are missing"))
}

fn run_selected(name: &str, ready: Option<&Path>) -> Result<()> {
    prerequisites::install()?;
    install_for_clusters()?;
    let executables = executables::build(Build::Quick, &[&["--test", "cluster"]])?;
    let cluster = find(&executables, "deploy/testbed/cluster", "cluster")?;
    let tests = cluster.tests()?;
    let arguments = [vec!["--exact"], select(&tests, name)?].concat();
    cluster_tests(&program(ready)?, cluster, &arguments)
}

/// Builds the cluster tests, which must include `test`. Returns their executable and their package's directory.
pub fn cluster_executable(test: &str) -> Result<(PathBuf, PathBuf)> {
    let executables = executables::build(Build::Quick, &[&["--test", "cluster"]])?;
    let cluster = find(&executables, "deploy/testbed/cluster", "cluster")?;
    ensure!(cluster.tests()?.iter().any(|name| name == test), "the test {test} does not exist");
    Ok((cluster.path.clone(), cluster.package.clone()))
}

fn select<'a>(tests: &'a [String], name: &str) -> Result<Vec<&'a str>> {
    let mut selected: Vec<_> = tests.iter().map(String::as_str).filter(|test| test.contains(name)).collect();
    ensure!(!selected.is_empty(), "no cluster test has `{name}` in its name");
    if selected.contains(&name) {
        selected.retain(|test| *test == name);
    }
    Ok(selected)
}

fn run_steps(options: &Options, progress: &Progress, steps: &mut Steps) -> Result<()> {
    steps.step("prerequisites", || {
        prerequisites::install()?;
        if !options.quick {
            check_free_space()?;
            install_for_clusters()?;
        }
        if options.long {
            prerequisites::install_applications()?;
        }
        Ok(())
    })?;
    steps.step("format, ruff and links", || {
        must(&mut cargo(["fmt", "--all", "--check"]))?;
        must(&mut cargo(["fmt", "--check", "--manifest-path", "deploy/testbed/fuzz/Cargo.toml"]))?;
        compat::lint()?;
        manual::check_links()
    })?;
    steps.step("licences and bans", || {
        let mut deny = Command::new(tools::CARGO_DENY.program()?);
        must(deny.args(["--workspace", "--locked", "check", "licenses", "bans", "sources"]).current_dir(workspace()))
    })?;
    if options.quick {
        steps.step("clippy", clippy)?;
    }
    let build = if options.long { Build::Optimised } else { Build::Quick };
    let executables = steps.step("build the tests", || executables::build(build, ALL_TARGETS))?;
    let skipped = if options.long { Vec::new() } else { skip_long_tests(&executables)? };
    let cluster = find(&executables, "deploy/testbed/cluster", "cluster")?;
    let mount = find(&executables, "fuse", "mount")?;
    let check_once =
        |steps: &mut Steps, name, work: &dyn Fn() -> Result<()>| steps.check(name, || progress.once(name, work));
    check_once(steps, "documentation tests", &|| must(build.cargo_test().arg("--doc")))?;
    let unit_tests = || {
        let is_unit = |tests: &&Executable| ![cluster, mount].iter().any(|other| std::ptr::eq(*tests, *other));
        // Without arguments, a micro-benchmark runs once.
        let run = |tests: &Executable| must(tests.command().args(if tests.is_benchmark { &[] } else { &skipped[..] }));
        all(executables.iter().filter(is_unit).map(|tests| progress.once(&tests.file_name(), || run(tests))))
    };
    if options.quick {
        return steps.step("unit tests", unit_tests);
    }
    let mut built = None;
    steps
        .check("unit tests and the program", || beside(unit_tests, || program(None).map(|path| built = Some(path))))?;
    let program = built.context("the program was not built")?;
    check_once(steps, "tables of the manual", &|| tables::check(&program))?;
    steps.check("cluster, mount and clippy", || {
        let cluster = || progress.once("cluster tests", || cluster_tests(&program, cluster, &skipped));
        let mount = || progress.once("mount tests", || mount_tests(&program, mount).context("mount tests"));
        beside(|| side_by_side(cluster, mount), || progress.once("clippy", clippy))
    })?;
    check_once(steps, "package and manual", &|| manual::run_pages(&program, true))?;
    let only: &[&str] = if options.long { &[] } else { &SHORT_PROGRAMS };
    steps.check("programs and faults", || {
        let programs = || progress.once("programs", || programs::run_named(&program, only));
        let gateways = || progress.once("gateways", || compat::run_for_test(&program, options.long));
        let faults = || progress.once("faults", || torture::run_for_test(&program, options.long));
        // Both mostly wait. The cells have their own disks and network namespaces.
        side_by_side(|| all([programs(), gateways()]), || faults().context("fault injection"))
    })?;
    if options.long {
        let simulation = find(&executables, "deploy/testbed/cluster", "simulation")?;
        steps.check("model with fresh seeds", || fresh_seeds(simulation, progress))?;
        let fuzz = |target| progress.once(&format!("fuzz target {target}"), || fuzz::run_briefly(target));
        steps.check("fuzz targets", || all(fuzz::TARGETS.map(fuzz)))?;
        check_once(steps, "programs under restarts", &|| programs::run_under_restarts(&program))?;
        check_once(steps, "programs in a second group", &|| programs::run_in_second_group(&program))?;
        check_once(steps, "services under systemd", &|| systemd::run_units(&program))?;
        check_once(steps, "chart in Kubernetes", &|| kubernetes::run_chart(&program))?;
        check_once(steps, "workflows", &crate::release::check_workflows)?;
        check_once(steps, "demo", &|| must(&mut cargo(["xtask", "demo", "--once"])))?;
    }
    Ok(())
}

fn fresh_seeds(simulation: &Executable, progress: &Progress) -> Result<()> {
    ensure!(simulation.tests()?.iter().any(|test| test == MODEL_TEST), "the test {MODEL_TEST} does not exist");
    let seeds: Vec<_> = (progress.seed..progress.seed + FRESH_SEEDS).collect();
    eprintln!("seeds {seeds:?}");
    let run = |seed: u64| {
        let mut test = simulation.command();
        test.args(["--exact", MODEL_TEST, "--nocapture"]).env("DFS_SIM_SEED", seed.to_string());
        must(test.env_remove("DFS_SIM_SEEDS")).with_context(|| format!("seed {seed}"))
    };
    all(seeds.into_iter().map(|seed| progress.once(&format!("seed {seed}"), || run(seed))))
}

/// Runs tests, which mostly wait, and gives a compiler the processor time that they leave.
fn beside(tests: impl FnOnce() -> Result<()>, compile: impl FnOnce() -> Result<()> + Send) -> Result<()> {
    side_by_side(tests, || {
        // On Linux, this lowers the priority of one thread and of the processes that it starts.
        rustix::process::nice(19)?;
        compile()
    })
}

/// Runs two suites at the same priority. The second gets a thread of its own.
fn side_by_side(first: impl FnOnce() -> Result<()>, second: impl FnOnce() -> Result<()> + Send) -> Result<()> {
    std::thread::scope(|scope| {
        let second = scope.spawn(second);
        all([first(), second.join().expect("a suite's thread does not panic")])
    })
}

fn clippy() -> Result<()> {
    for &targets in ALL_TARGETS {
        let mut clippy = cargo(["clippy", "--release", "--workspace"]);
        clippy.args(targets).args(["--", "--deny", "warnings"]);
        // The output is captured, so that warnings appear in the error and not between the lines of the tests.
        output(&mut clippy)?;
    }
    Ok(())
}

fn cluster_tests(program: &Path, cluster: &Executable, arguments: &[&str]) -> Result<()> {
    let path = std::env::var_os("PATH").unwrap_or_default();
    let path = std::env::join_paths([tools::prometheus()?].into_iter().chain(std::env::split_paths(&path)))?;
    let mut tests = cluster.command();
    tests.arg(format!("--test-threads={CLUSTERS_AT_ONCE}")).args(arguments);
    let result = must(tests.env("DFS_TEST_PROGRAM", program).env("PATH", path));
    // The builds may have filled the disk since the first check.
    if result.is_err() { all([result, check_free_space()]) } else { result }
}

/// A cluster stops converting stripes on a nearly full disk, and the erasure tests would time out.
fn check_free_space() -> Result<()> {
    let dir = std::env::temp_dir();
    let disk = rustix::fs::statvfs(&dir).with_context(|| dir.display().to_string())?;
    let [free, total] = [disk.f_bavail, disk.f_blocks].map(|blocks| (blocks * disk.f_frsize) >> 20);
    let needed = (total / 10).min(64 << 10) + (2 << 10);
    ensure!(
        free >= needed,
        "{} has {free} MiB free, but the cluster tests need {needed} MiB; free some space, or set TMPDIR",
        dir.display()
    );
    Ok(())
}

/// The arguments that skip `LONG_TESTS`. A name that matches no test is an error.
fn skip_long_tests(executables: &[Executable]) -> Result<Vec<&'static str>> {
    let tests = executables.iter().filter(|tests| !tests.is_benchmark).map(Executable::tests);
    let tests = tests.collect::<Result<Vec<_>>>()?.concat();
    for long in LONG_TESTS {
        ensure!(tests.iter().any(|test| test == long), "LONG_TESTS names {long}, which does not exist");
    }
    Ok(["--exact"].into_iter().chain(LONG_TESTS.iter().flat_map(|test| ["--skip", test])).collect())
}

pub fn fix() -> Result<()> {
    must(cargo(["clippy", "--release", "--workspace", "--all-targets"]).args([
        "--fix",
        "--allow-dirty",
        "--allow-staged",
    ]))?;
    must(&mut cargo(["fmt", "--all"]))
}

/// Checks the promises of `fuse/SEMANTICS.md` on two default mounts, and again with `dirsync` on the first.
fn mount_tests(program: &Path, tests: &Executable) -> Result<()> {
    let dir = std::env::temp_dir().join(format!("dfs-mount-tests-{}", std::process::id()));
    std::fs::create_dir_all(&dir)?;
    let mounts = vec![dir.join("mount1"), dir.join("mount2")];
    let result =
        Cluster::up(program, &dir.join("data"), Layout { mounts, mount_options: Vec::new(), ..Layout::default() })
            .context("start the cluster")
            .and_then(|cluster| {
                mount_tests_on(tests, cluster.mount(0), cluster.mount(1))?;
                let synced = dir.join(DIRSYNC);
                std::fs::create_dir(&synced)?;
                let on = synced.to_str().context("a folder with a name in UTF-8")?;
                cluster.run(["mount", "-o", DIRSYNC, on])?;
                let tested = mount_tests_on(tests, &synced, cluster.mount(1));
                let unmounted = cluster.run(["umount", on]);
                tested.and(unmounted.map(|_| ()))
            });
    // With the cluster stopped; on a failure its logs stay for whoever looks.
    match &result {
        Ok(()) => std::fs::remove_dir_all(&dir)?,
        Err(_) => eprintln!("the cluster's logs are in {}", dir.display()),
    }
    result
}

fn mount_tests_on(tests: &Executable, first: &Path, second: &Path) -> Result<()> {
    must(tests.command().env("DFS_TEST_MOUNT", first).env("DFS_TEST_MOUNT2", second))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_full_name_selects_one_test_and_an_unknown_name_is_an_error() {
        let tests = ["trash::restores", "trash::restores_links", "keys::expire"].map(str::to_owned);
        assert_eq!(select(&tests, "trash::restores").unwrap(), ["trash::restores"]);
        assert_eq!(select(&tests, "trash::").unwrap(), ["trash::restores", "trash::restores_links"]);
        assert!(select(&tests, "quotas").is_err());
    }
}
