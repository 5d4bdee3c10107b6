//! One datanode whose volumes are small file systems of their own.

use std::fs;
use std::process::Command;

use dfs_cluster::fault::poll_until;
use dfs_cluster::{Cluster, Layout};
use serde_json::Value;
use tempfile::TempDir;

use crate::bed::{Bed, DEADLINE, program};
use crate::mounting::{Mount, is_root, must};

/// Starts a cluster whose only volume is a tmpfs with these options.
fn start(options: &str) -> (Bed, Mount) {
    let dir = TempDir::new().unwrap();
    let layout = Layout { namenodes: 1, datanodes: 1, replication: 1, ..Layout::default() };
    let bed = Bed { cluster: Cluster::up(&program(), &dir.path().join("data"), layout).unwrap(), dir };
    let default = volumes(&bed)[0]["path"].as_str().unwrap().to_owned();
    let disk = add_disk(&bed, "first", options);
    bed.cluster.run(["volume", "drain", "dn1", &default]).unwrap();
    wait_for_volumes(&bed, "the default volume is retired", |all| all.iter().all(|it| it["path"] != *default));
    (bed, disk)
}

fn add_disk(bed: &Bed, name: &str, options: &str) -> Mount {
    let path = bed.dir.path().join(name);
    fs::create_dir(&path).unwrap();
    must(Command::new("mount").args(["-t", "tmpfs", "-o", options, "disk"]).arg(&path).output().unwrap());
    let (disk, volume) = (Mount(path.clone()), path.join("dfs"));
    fs::create_dir(&volume).unwrap();
    bed.cluster.run(["volume", "add", "dn1", volume.to_str().unwrap()]).unwrap();
    disk
}

fn volumes(bed: &Bed) -> Vec<Value> {
    bed.cluster.status().unwrap()["datanodes"][0]["volumes"].as_array().unwrap().clone()
}

fn wait_for_volumes(bed: &Bed, what: &str, holds: impl Fn(&[Value]) -> bool) {
    poll_until(DEADLINE, what, || Ok(holds(&volumes(bed)))).unwrap();
}

/// Each command writes a chunk of its own.
fn put(bed: &Bed, path: &str, text: &str) {
    let source = bed.dir.path().join("source");
    fs::write(&source, text).unwrap();
    bed.cluster.run(["put", "-f", source.to_str().unwrap(), path]).unwrap();
}

#[test]
fn an_added_disk_gets_its_share_of_the_existing_replicas() {
    if !is_root() {
        return;
    }
    let (bed, _first) = start("size=256M");
    let content = |number: u32| number.to_string().repeat(8 << 20);
    (0..8).for_each(|number| put(&bed, &format!("/{number}"), &content(number)));
    let _second = add_disk(&bed, "second", "size=256M");
    let free = |volume: &Value| volume["free_bytes"].as_u64().unwrap();
    let is_even = |all: &[Value]| matches!(all, [a, b] if free(a).abs_diff(free(b)) <= (256 << 20) / 10);
    wait_for_volumes(&bed, "the volumes are even", is_even);
    for number in 0..8 {
        assert!(bed.cluster.run(["cat", &format!("/{number}")]).unwrap() == content(number), "file {number}");
    }
    bed.expect_healthy();
}

#[test]
fn the_trash_gives_up_its_inodes_and_the_status_names_a_volume_without_any() {
    if !is_root() {
        return;
    }
    let (bed, disk) = start("size=512M,nr_inodes=400");
    let take_inodes = |name: &str, left: u64| {
        let free = rustix::fs::statvfs(&disk.0).unwrap().f_favail;
        (left..free).for_each(|number| drop(fs::File::create(disk.0.join(format!("{name}{number}")))));
    };
    // The datanode keeps 16 inodes in reserve. The replaced chunks stay in its trash, and would need more than the rest.
    take_inodes("some", 28);
    for round in 0..2 {
        (0..8).for_each(|number| put(&bed, "/file", &format!("{round} {number}")));
        wait_for_volumes(&bed, "the old chunks are deleted", |all| all[0]["chunks"].as_u64().unwrap() <= 2);
    }
    assert_eq!(bed.cluster.run(["cat", "/file"]).unwrap(), "1 7");

    let warning = format!("volume {} of dn1 is full: its file system has no free inodes", disk.0.join("dfs").display());
    let warns = || -> anyhow::Result<bool> {
        // The status wraps its lines.
        let printed = String::from_utf8(bed.cluster.output(["status"])?.stdout)?;
        Ok(Vec::from_iter(printed.split_whitespace()).join(" ").contains(&warning))
    };
    take_inodes("rest", 0);
    poll_until(DEADLINE, "the status names the volume", warns).unwrap();
    (0..28).for_each(|number| drop(fs::remove_file(disk.0.join(format!("rest{number}")))));
    poll_until(DEADLINE, "the warning ends", || Ok(!warns()?)).unwrap();
}
