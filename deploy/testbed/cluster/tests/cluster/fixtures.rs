//! Opens the data that earlier versions wrote with the current program.

use std::fs::{self, OpenOptions};
use std::io::Write;

use dfs_cluster::fixture::{Fixture, Manifest, expect_fsck_clean};
use tempfile::TempDir;

use crate::bed::{DEADLINE, program};

/// The fixture of the released version, commit a712bdc. Names sort by date.
pub const RELEASED: &str = "2026-12-26-state-13";

#[test]
fn fixtures_of_released_versions_open_hold_their_files_and_accept_changes() {
    all_work(is_released);
}

#[test]
fn fixtures_of_unreleased_versions_open_hold_their_files_and_accept_changes() {
    all_work(|name| !is_released(name));
}

/// The first release passes through the migrations of the formats between it and the second.
fn is_released(name: &str) -> bool {
    name == RELEASED || name >= "2026-12-26-state-17"
}

fn all_work(is_wanted: fn(&str) -> bool) {
    let mut fixtures = Fixture::all().unwrap();
    fixtures.retain(|fixture| is_wanted(&fixture.name()));
    assert!(!fixtures.is_empty());
    for fixture in fixtures {
        eprintln!("fixture {}", fixture.name());
        works(&fixture);
    }
}

fn works(fixture: &Fixture) {
    let dir = TempDir::new().unwrap();
    let mounts = ["mnt1", "mnt2"].map(|name| dir.path().join(name));
    let cluster = fixture.open(&program(), &dir.path().join("data"), &mounts, &[]).unwrap();
    cluster.wait_healthy(DEADLINE).unwrap();
    let expected = fixture.manifest().unwrap();
    assert!(expected.names() > 0);
    for mount in &mounts {
        expected.expect_in(&Manifest::of(mount).unwrap()).unwrap();
    }
    expect_fsck_clean(&cluster).unwrap();

    // Create files in new and existing folders, and change existing files.
    let new = mounts[0].join("new");
    fs::create_dir(&new).unwrap();
    for number in 0..20usize {
        fs::write(new.join(format!("file{number}")), vec![number as u8; number * 10_000]).unwrap();
    }
    let mut grown = OpenOptions::new().append(true).open(mounts[0].join("frames")).unwrap();
    grown.write_all(b"and a new end").unwrap();
    grown.sync_all().unwrap();
    fs::remove_file(mounts[0].join("folder/below/number7")).unwrap();
    fs::rename(mounts[0].join("appended"), mounts[0].join("folder/appended")).unwrap();
    let changed = Manifest::of(&mounts[0]).unwrap();

    let leader = cluster.leader(DEADLINE).unwrap();
    cluster.kill(&leader).unwrap();
    let next = cluster.leader(DEADLINE).unwrap();
    assert_ne!(next, leader, "a dead namenode leads");
    let found = Manifest::of(&mounts[1]).unwrap();
    changed.expect_in(&found).unwrap();
    // No removed entry may have reappeared either.
    found.expect_in(&changed).unwrap();

    cluster.start(&leader).unwrap();
    cluster.wait_caught_up(DEADLINE).unwrap();
    cluster.wait_healthy(DEADLINE).unwrap();
    expect_fsck_clean(&cluster).unwrap();
    cluster.run(["namenode", "hash"]).unwrap();

    cluster.run(["upgrade", "finalize", "--timeout", "1m"]).unwrap();
    let off = cluster.run(["--json", "config", "enable-defaults", "--dry-run"]).unwrap();
    assert_eq!(serde_json::from_str::<serde_json::Value>(&off).unwrap()["settings"], serde_json::json!([]));
}
