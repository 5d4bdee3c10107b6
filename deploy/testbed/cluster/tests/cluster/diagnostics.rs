//! `top`, `risk`, `what-if`, `doctor` and the datanode trash, compared with what really happens to a cluster.

use std::fs;
use std::process::Command;
use std::time::{Duration, Instant};

use dfs_cluster::Cluster;
use serde_json::{Value, json};

use crate::bed::{Bed, DEADLINE, program};

const FILE_BYTES: u64 = 100_000;
const FILES: u64 = 6;

fn parse(command: &mut Command) -> Value {
    let output = command.arg("--json").output().unwrap();
    serde_json::from_slice(&output.stdout).unwrap_or(Value::Null)
}

/// Repeats a command until `is_wanted` accepts its JSON.
fn until<const N: usize>(cluster: &Cluster, args: [&str; N], is_wanted: impl Fn(&Value) -> bool) -> Value {
    repeat(cluster.dfs(args).arg("--json"), is_wanted)
}

/// As `until`, with the mount's certificate, which is not an administrator's.
fn as_client_until(cluster: &Cluster, args: &[&str], is_wanted: impl Fn(&Value) -> bool) -> Value {
    let file = cluster.dir().join("m1/cluster.toml");
    repeat(Command::new(program()).args(args).args(["--json", "--cluster"]).arg(file), is_wanted)
}

fn repeat(command: &mut Command, is_wanted: impl Fn(&Value) -> bool) -> Value {
    let end = Instant::now() + DEADLINE;
    loop {
        let value: Value = serde_json::from_slice(&command.output().unwrap().stdout).unwrap_or_default();
        if !value.is_null() && is_wanted(&value) {
            return value;
        }
        assert!(Instant::now() < end, "{command:?} still prints {value}");
        std::thread::sleep(Duration::from_millis(200));
    }
}

fn items<'a>(value: &'a Value, key: &str) -> &'a [Value] {
    value[key].as_array().map_or(&[], Vec::as_slice)
}

/// `Null` if no item of the list has this value in `field`.
fn item(value: &Value, list: &str, field: &str, wanted: &str) -> Value {
    items(value, list).iter().find(|item| item[field] == wanted).cloned().unwrap_or_default()
}

fn paths(loss: &Value) -> Vec<&str> {
    items(loss, "files").iter().map(|file| file["path"].as_str().unwrap()).collect()
}

#[test]
fn the_diagnostic_commands_agree_with_real_load_and_real_failures() {
    let bed = Bed::start_with_default_mounts(3, 4, 1, &[]);
    let input = bed.dir.path().join("input");
    fs::write(&input, vec![7; FILE_BYTES as usize]).unwrap();
    bed.cluster.run(["mkdir", "-p", "/safe/below", "/lone"]).unwrap();
    // Each command has a session of its own, and so leaves a chunk.
    for path in (0..FILES).map(|number| format!("/safe/below/{number}")).chain(["/lone/only".into()]) {
        bed.cluster.run(["put", input.to_str().unwrap(), &path]).unwrap();
    }
    top_counts_by_directory_client_and_node(&bed);
    until(&bed.cluster, ["risk"], |risk| risk["at_risk"] == false);
    risk_names_the_file_with_one_replica(&bed);
    the_dropped_replicas_are_shown_and_purged(&bed.cluster);
    let victim = what_if_predicts_the_bytes_that_a_kill_copies(&bed.cluster);
    a_lost_namenode_puts_everything_at_risk(&bed.cluster, &victim);
}

fn top_counts_by_directory_client_and_node(bed: &Bed) {
    let batch = bed.mount().join("batch");
    fs::create_dir(&batch).unwrap();
    (0..50).for_each(|number| drop(fs::File::create(batch.join(number.to_string())).unwrap()));
    let totals = |top: &Value, path| item(top, "directories", "path", path)["totals"].clone();
    let on_datanodes = |top: &Value, key: &str| -> u64 {
        let datanodes = items(top, "nodes").iter().filter(|node| node["role"] == "datanode");
        datanodes.map(|node| node["totals"][key].as_u64().unwrap()).sum()
    };
    let top = until(&bed.cluster, ["top", "--once", "--totals"], |top| {
        // In each round, because a client drops a read report that takes too long.
        bed.cluster.run(["cat", "/safe/below/0"]).unwrap();
        totals(top, "/batch")["operations"].as_u64() >= Some(50)
            && totals(top, "/safe")["read_bytes"].as_u64() >= Some(FILE_BYTES)
            && on_datanodes(top, "read_bytes") >= FILE_BYTES
            && on_datanodes(top, "written_bytes") >= 3 * (FILES + 1) * FILE_BYTES
    });
    assert!(totals(&top, "/safe")["written_bytes"].as_u64() >= Some(FILES * FILE_BYTES), "{top}");
    assert_eq!(totals(&top, "/lone")["read_bytes"], 0);
    let mount = item(&top, "clients", "key", "m1");
    assert_eq!((&mount["addr"], &mount["totals"]["written_bytes"]), (&json!("127.0.0.1"), &json!(0)), "{top}");
    assert_eq!(item(&top, "nodes", "name", "dn1")["version"], env!("CARGO_PKG_VERSION"));

    let top = as_client_until(&bed.cluster, &["top", "--once", "--totals"], |top| !items(top, "clients").is_empty());
    assert!(items(&top, "directories").is_empty(), "{top}");
}

fn risk_names_the_file_with_one_replica(bed: &Bed) {
    let cluster = &bed.cluster;
    cluster.run(["setrep", "1", "/lone/only"]).unwrap();
    let risk = until(cluster, ["risk"], |risk| matches!(items(risk, "failures"), [only] if only["kind"] != "namenode"));
    let failure = &risk["failures"][0];
    assert_eq!((&failure["kind"], paths(&failure["unavailable"])), (&json!("datanode"), vec!["/lone/only"]));
    assert_eq!(cluster.output(["risk", "--check"]).unwrap().status.code(), Some(1));
    let holder = failure["name"].as_str().unwrap();
    let what_if = parse(&mut cluster.dfs(["what-if", "--kill", holder]));
    assert_eq!(paths(&what_if["unavailable"]), ["/lone/only"]);

    let unnamed = as_client_until(cluster, &["risk"], |risk| items(risk, "failures").len() == 1);
    let loss = &unnamed["failures"][0]["unavailable"];
    assert_eq!((&loss["file_count"], paths(loss).len()), (&json!(1), 0), "{unnamed}");

    let second = bed.dir.path().join("second-disk");
    fs::create_dir(&second).unwrap();
    cluster.run(["volume", "add", holder, second.to_str().unwrap()]).unwrap();
    let risk = until(cluster, ["risk"], |risk| item(risk, "failures", "kind", "disk").is_object());
    let disk = item(&risk, "failures", "name", &format!("{holder}:{}", failure["only_disk"].as_str().unwrap()));
    assert_eq!((&disk["kind"], paths(&disk["unavailable"])), (&json!("disk"), vec!["/lone/only"]), "{risk}");
}

fn the_dropped_replicas_are_shown_and_purged(cluster: &Cluster) {
    let in_trash = || -> usize {
        let trash = |node: &String| fs::read_dir(cluster.dir().join(node).join("data/volume1/trash")).unwrap().count();
        cluster.datanodes().iter().map(trash).sum()
    };
    let bytes = |value: &Value| value["datanode_trash_bytes"].as_u64();
    until(cluster, ["status"], |status| bytes(status) >= Some(2 * FILE_BYTES));
    until(cluster, ["df"], |df| bytes(df) >= Some(2 * FILE_BYTES));
    assert!(cluster.run(["status"]).unwrap().contains("dfs datanode empty-trash"));
    cluster.run(["datanode", "empty-trash", "--dry-run"]).unwrap();
    assert!(in_trash() >= 2);
    let emptied = parse(&mut cluster.dfs(["datanode", "empty-trash"]));
    assert!(emptied["freed_bytes"].as_u64() >= Some(2 * FILE_BYTES), "{emptied}");
    until(cluster, ["datanode", "empty-trash"], |_| in_trash() == 0);
    until(cluster, ["df"], |df| bytes(df) == Some(0));
}

/// Returns the datanode that it killed.
fn what_if_predicts_the_bytes_that_a_kill_copies(cluster: &Cluster) -> String {
    let status = until(cluster, ["status"], |status| status["chunks"]["healthy"].as_u64() > Some(FILES));
    let fullest = items(&status, "datanodes").iter().max_by_key(|node| node["replicas"].as_u64()).unwrap();
    let victim = fullest["name"].as_str().unwrap();
    let predicted = parse(&mut cluster.dfs(["what-if", "--kill", victim]));
    let bytes = predicted["copy_bytes"].as_u64().unwrap();
    assert!(bytes >= FILE_BYTES && predicted["eta_ms"].as_u64() > Some(0), "{predicted}");

    let written = |top: &Value| -> u64 {
        let others = items(top, "nodes").iter().filter(|node| node["name"] != victim);
        others.map(|node| node["totals"]["written_bytes"].as_u64().unwrap()).sum()
    };
    let before = written(&until(cluster, ["top", "--once", "--totals"], |_| true));
    cluster.kill(victim).unwrap();
    until(cluster, ["status"], |status| item(status, "datanodes", "name", victim)["state"] == "dead");
    until(cluster, ["what-if", "--kill", victim], |left| left["copy_bytes"] == 0);
    let after = until(cluster, ["top", "--once", "--totals"], |top| written(top) >= before + bytes);
    assert_eq!(written(&after) - before, bytes);
    assert_eq!(paths(&parse(&mut cluster.dfs(["risk"]))["unavailable"]), paths(&predicted["unavailable"]));
    victim.to_owned()
}

fn a_lost_namenode_puts_everything_at_risk(cluster: &Cluster, dead_datanode: &str) {
    let leader = cluster.leader(DEADLINE).unwrap();
    let follower = cluster.namenodes().into_iter().find(|node| *node != leader).unwrap();
    let both = format!("{leader},{follower}");
    assert_eq!(parse(&mut cluster.dfs(["what-if", "--kill", &both]))["loses_majority"], true);
    assert_eq!(cluster.output(["what-if", "--kill", "dn9"]).unwrap().status.code(), Some(3));
    cluster.stop(&follower).unwrap();
    until(cluster, ["risk"], |risk| item(risk, "failures", "name", &leader)["loses_majority"] == true);

    let doctor = parse(&mut cluster.dfs(["doctor"]));
    let ports = item(&doctor, "checks", "check", "ports");
    let closed =
        items(&ports, "findings").iter().filter(|it| it["problem"].as_str().unwrap().contains("nothing listens"));
    let closed: Vec<_> = closed.map(|finding| finding["subjects"].clone()).collect();
    assert_eq!((closed, &doctor["level"]), (vec![json!([follower]), json!([dead_datanode])], &json!("error")));
    assert_ne!(item(&doctor, "checks", "check", "disk sync")["level"], "skipped");
    assert_eq!(item(&doctor, "checks", "check", "versions")["level"], "ok");

    let last_follower = cluster.namenodes().into_iter().find(|node| *node != leader && *node != follower).unwrap();
    cluster.kill(&last_follower).unwrap();
    until(cluster, ["top", "--once", "--totals"], |top| top["leader"].is_null());
    assert_eq!(cluster.output(["risk"]).unwrap().status.code(), Some(5));
    cluster.start(&last_follower).unwrap();
}

#[test]
fn doctor_checks_this_machine_without_a_usable_cluster_file() {
    let dir = tempfile::tempdir().unwrap();
    let doctor =
        || parse(Command::new(program()).current_dir(dir.path()).args(["doctor", "--cluster", "cluster.toml"]));
    let level = |report: &Value, check| item(report, "checks", "check", check)["level"].clone();
    let report = doctor();
    assert_eq!(level(&report, "cluster file"), "skipped");
    assert!(level(&report, "disk sync") != "skipped" && report["level"] != "error", "{report}");
    assert_eq!([level(&report, "/dev/fuse"), level(&report, "kernel")], ["ok"; 2], "{report}");
    fs::write(dir.path().join("cluster.toml"), "not a cluster").unwrap();
    let report = doctor();
    assert_eq!((level(&report, "cluster file"), level(&report, "versions")), (json!("error"), json!("ok")));
}
