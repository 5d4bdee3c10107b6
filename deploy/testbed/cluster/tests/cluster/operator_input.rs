//! Addresses and configurations as an operator types them, and what the commands report about failures.

use std::fs;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use dfs_cluster::output_within;
use serde_json::Value;
use tempfile::TempDir;

use crate::bed::{Bed, DEADLINE, program};

/// The exit code and the messages.
fn run_in(dir: &Path, args: &[&str]) -> (Option<i32>, String) {
    let mut command = Command::new(program());
    command.args(args).current_dir(dir).env_remove("DFS_CLUSTER").env("COLUMNS", "500").stdin(Stdio::null());
    let output = output_within(&mut command, DEADLINE).unwrap();
    (output.status.code(), String::from_utf8(output.stderr).unwrap())
}

#[test]
fn a_mistyped_address_creates_no_cluster() {
    let cases = [
        ("10.0.0.1/24", "prefix length"),
        ("10.0.0.1/255.255.255.0", "prefix length"),
        ("fd00::1/64", "prefix length"),
        ("host/24", "prefix length"),
        ("10.1", "four decimal numbers"),
        ("10.0.1", "four decimal numbers"),
        ("167772161", "four decimal numbers"),
        ("010.0.0.1", "four decimal numbers"),
        ("0x0a000001", "four decimal numbers"),
        ("a/10.0.0.0x1", "four decimal numbers"),
        ("10.0.0.1:8020", "without a port"),
        ("0.0.0.24", "single machine"),
        ("255.255.255.255", "single machine"),
        ("::ffff:0.0.0.0", "single machine"),
        ("fe80::1", "single machine"),
    ];
    let wrong = cases.into_iter().filter_map(|(machine, cause)| {
        let dir = TempDir::new().unwrap();
        let (code, said) = run_in(dir.path(), &["cluster", "new", machine]);
        (code != Some(2) || !said.contains(cause) || dir.path().join("dfs-data").exists()).then_some((machine, code))
    });
    assert_eq!(wrong.collect::<Vec<_>>(), []);
}

/// The text as Notepad saves it in UTF-8, and as Windows PowerShell saves it in UTF-16.
fn saved_on_windows(text: &str) -> [Vec<u8>; 2] {
    let text = format!("\u{feff}{}\r\n", text.replace('\n', "\r\n"));
    [text.clone().into_bytes(), text.encode_utf16().flat_map(u16::to_le_bytes).collect()]
}

#[test]
fn a_list_of_machines_saved_on_windows_names_the_same_machines() {
    let dir = TempDir::new().unwrap();
    // The words that a shell makes of `$(cat machines.txt)`.
    let (code, said) = run_in(dir.path(), &["cluster", "new", "\u{feff}10.0.0.1\r", "\r", "a/10.0.0.2\r", "\r"]);
    assert_eq!(code, Some(0), "{said}");
    let file = fs::read_to_string(dir.path().join("dfs-data/cluster.toml")).unwrap();
    assert_eq!(file.matches("[[datanodes]]").count(), 2, "{file}");
    assert!(["10.0.0.1", "10.0.0.2"].iter().all(|name| dir.path().join("dfs-data").join(name).is_dir()));
    let (code, said) = run_in(dir.path(), &["cluster", "new", "--dir=other", "\u{feff}\r"]);
    assert!(code == Some(2) && said.contains("is empty"), "{said}");
}

#[test]
fn an_acl_file_and_a_certificate_lifetime_saved_on_windows_mean_the_same() {
    let bed = Bed::start_with_default_mounts(1, 1, 0, &[]);
    let (cluster, acl) = (&bed.cluster, bed.dir.path().join("acl"));
    for (number, bytes) in saved_on_windows("u:7:rw\n\ng:8:r # readers\n").into_iter().enumerate() {
        let path = format!("/directory{number}");
        fs::write(&acl, bytes).unwrap();
        cluster.run(["mkdir", &path]).unwrap();
        cluster.run(["setfacl", "-M", acl.to_str().unwrap(), &path]).unwrap();
        let shown = cluster.run(["getfacl", "-n", &path]).unwrap();
        assert!(shown.contains("user:7:rw-") && shown.contains("group:8:r--"), "{shown}");
    }
    for bytes in saved_on_windows("9d\n") {
        let pki = cluster.dir().join("pki");
        fs::write(pki.join("lifetime"), bytes).unwrap();
        dfs_rpc::pki::Authority::load(&pki).unwrap().save(bed.dir.path()).unwrap();
        assert_eq!(fs::read_to_string(bed.dir.path().join("lifetime")).unwrap(), "9d\n");
    }
}

#[test]
fn a_bad_node_configuration_exits_with_code_2() {
    let dir = TempDir::new().unwrap();
    assert_eq!(run_in(dir.path(), &["cluster", "new", "127.0.0.1"]).0, Some(0));
    let mut wrong = Vec::new();
    for (role, name, id) in [("namenode", "nn1", 1), ("datanode", "dn1", 101)] {
        let home = dir.path().join("dfs-data/127.0.0.1").join(name);
        let good = fs::read_to_string(home.join(format!("{role}.toml"))).unwrap();
        let cluster = good.lines().find(|line| line.starts_with("cluster = ")).unwrap();
        for (from, to, cause) in [
            (format!("node = {id}"), "node = 77".to_owned(), "issued to"),
            (cluster.to_owned(), format!("cluster = \"{}\"", "7".repeat(32)), "issued to"),
            (format!("{name}.pem"), "absent.pem".to_owned(), "absent.pem"),
            (format!("{name}.key"), "ca.pem".to_owned(), "ca.pem"),
            ("listen = \"127.0.0.1".to_owned(), "listen = \"192.0.2.1".to_owned(), "does not have that address"),
            ("data_dir = \"data\"".to_owned(), "data_dir = \".\"".to_owned(), "not empty"),
            ("data_dir =".to_owned(), "datadir =".to_owned(), "unknown key"),
        ] {
            // With `must_exist`, a datanode takes any directory without its identity for an unmounted disk.
            if (role, cause) == ("datanode", "not empty") {
                continue;
            }
            assert!(good.contains(&from), "{from} in {good}");
            fs::write(home.join("bad.toml"), good.replace(&from, &to)).unwrap();
            let (code, said) = run_in(&home, &[role, "--config", "bad.toml"]);
            if code != Some(2) || !said.contains(cause) {
                wrong.push(format!("{role} with {to}: {code:?}: {said}"));
            }
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

#[test]
fn what_if_counts_the_namenodes_at_an_address() {
    let bed = Bed::start_with_default_mounts(1, 3, 0, &[]);
    let config = dfs_client::ClusterConfig::load(&bed.cluster.config()).unwrap();
    let (namenode, datanode) = (config.namenodes[0].addr, config.datanodes[1].addr);
    for (typed, failed, loses_majority) in [
        (namenode.ip().to_string(), &["nn1", "dn1", "dn2", "dn3"][..], true),
        (format!("{namenode},{datanode}"), &["nn1", "dn2"], true),
        (datanode.to_string(), &["dn2"], false),
        ("NN1,103".to_owned(), &["nn1", "dn3"], true),
    ] {
        let answer = bed.cluster.run(["what-if", "--json", "--kill", &typed]).unwrap();
        let answer: Value = serde_json::from_str(&answer).unwrap();
        let names: Vec<_> =
            answer["failed"].as_array().unwrap().iter().map(|node| node["name"].as_str().unwrap()).collect();
        assert_eq!((&names[..], answer["loses_majority"].as_bool()), (failed, Some(loses_majority)), "{typed}");
    }
    for unknown in ["127.1", "dn9"] {
        assert_eq!(bed.cluster.output(["what-if", "--kill", unknown]).unwrap().status.code(), Some(3), "{unknown}");
    }
}

#[test]
fn snapshot_list_lists_the_snapshots() {
    let bed = Bed::start_with_default_mounts(1, 3, 0, &[]);
    bed.cluster.run(["snapshot", "create", "monday"]).unwrap();
    assert!(bed.cluster.run(["snapshot", "list"]).unwrap().contains("monday"));
}

#[test]
fn replicas_on_a_disk_that_is_gone_are_reported_as_missing() {
    let bed = Bed::start_with_default_mounts(1, 3, 0, &[]);
    let (cluster, file) = (&bed.cluster, bed.dir.path().join("file"));
    fs::write(&file, vec![7; 100_000]).unwrap();
    cluster.run(["put", file.to_str().unwrap(), "/file"]).unwrap();
    cluster.wait_healthy(DEADLINE).unwrap();
    let volume = cluster.dir().join("dn1/data/volume1");
    fs::rename(&volume, volume.with_file_name("away")).unwrap();
    fs::create_dir(&volume).unwrap();
    // The scrub may reach the replica before the datanode has noticed the empty directory.
    cluster.output(["scrub", "--now"]).unwrap();

    let end = Instant::now() + DEADLINE;
    while cluster.status().unwrap()["repair"]["damaged_found"] == 0 {
        assert!(Instant::now() < end, "the leader does not notice the missing replica");
        std::thread::sleep(Duration::from_millis(200));
    }
    let status = String::from_utf8(cluster.output(["status"]).unwrap().stdout).unwrap();
    assert!(status.contains("of dn1 failed"), "{status}");
    assert!(status.contains("missing replica") && !status.contains("damaged"), "{status}");
}
