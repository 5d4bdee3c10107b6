//! Mirrors between two clusters, through the command line and mounts.

use dfs_cluster::ReservedPort;

use crate::bed::{Bed, page};
use crate::manual::{run_blocks, shell};

/// Gives `work` the first cluster, and the shell variables of docs/mirror.md.
fn with_sites(work: impl FnOnce(&Bed, &str)) {
    let sites = ["east", "west"].map(|name| (name, Bed::start_with_default_mounts(1, 3, 1, &[])));
    let (home, port) = (&sites[0].1, ReservedPort::reserve().unwrap());
    let mut variables = format!("port={}\n", port.addr.port());
    for (name, bed) in &sites {
        std::os::unix::fs::symlink(bed.cluster.dir(), home.dir.path().join(name)).unwrap();
        variables += &format!("{name}={:?}\n", bed.mount());
    }
    work(home, &variables);
}

fn run_script(bed: &Bed, variables: &str, name: &str) {
    let dir = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/cluster/mirror");
    shell(bed, bed.dir.path(), &format!("{variables}source {dir:?}/common.sh; source {dir:?}/{name}.sh"));
}

#[test]
fn a_mirror_follows_the_manual_equals_its_source_and_sends_only_changes() {
    let page = page("docs/mirror.md");
    with_sites(|bed, variables| {
        run_blocks(bed, bed.dir.path(), variables, &page);
        run_script(bed, variables, "trees");
    });
}

#[test]
fn a_mirror_reads_no_target_and_a_reset_keeps_subdirectories() {
    with_sites(|bed, variables| run_script(bed, variables, "overlap"));
}

#[test]
fn a_mirror_refuses_a_target_that_is_more_open_than_its_source() {
    with_sites(|bed, variables| run_script(bed, variables, "parents"));
}

#[test]
fn a_mirror_with_subtree_keys_sends_no_hadoop_id_that_the_target_could_give_away() {
    with_sites(|bed, variables| run_script(bed, variables, "hadoop_names"));
}

#[test]
fn a_mirror_releases_the_holds_of_a_replaced_directory() {
    with_sites(|bed, variables| run_script(bed, variables, "replaced"));
}

#[test]
fn a_mirror_remembers_how_many_copies_it_keeps() {
    with_sites(|bed, variables| run_script(bed, variables, "keep"));
}

#[test]
fn postgresql_recovers_with_consistent_balances_on_a_promoted_mirror() {
    if !std::path::Path::new("/usr/bin/pgbench").exists() {
        return dfs_rpc::skipped_tests::skip_test("it needs Debian's package `postgresql`");
    }
    with_sites(|bed, variables| run_script(bed, variables, "postgresql"));
}

#[test]
fn a_mirror_of_the_root_resumes_a_large_file_and_copies_thousands_of_links() {
    with_sites(|bed, variables| ["root", "links"].into_iter().for_each(|name| run_script(bed, variables, name)));
}
