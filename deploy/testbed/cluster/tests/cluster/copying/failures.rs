//! A copy runs into a failure that affects many files only once, after it has done all the work that it can.

use std::io::{BufRead, BufReader};
use std::process::Stdio;

use super::{Shell, run_cases};
use crate::bed::Bed;

const FULL_DISK: &str = r#"
mkdir disk src; mount -t tmpfs -o size=5M none disk; trap "umount $PWD/disk" EXIT
for n in {1..12}; do head -c 2M /dev/zero >src/large$n; done; files src/small/{1..20}
dfs put src /full
if dfs get /full/. disk 2>messages; then false; fi
is 1 grep -c 'no space left' messages
grep -q '9 more entries not copied because the destination is full' messages
is 2 eval 'ls disk | grep -c large'; diff -r src/small disk/small
"#;

#[test]
fn a_full_disk_is_reported_once_and_gets_what_fits() {
    run_cases(&Bed::start_with_default_mounts(1, 3, 1, &[]), &[("full_disk", FULL_DISK)]);
}

/// One thread would wait for each lost file in turn if the copy did not postpone them.
#[test]
fn a_rescue_copies_the_intact_files_before_it_waits_for_a_datanode() {
    let shell = Shell::start();
    shell.sh("mkdir src; for n in $(seq 30); do echo $n >src/$n; done");
    shell.dfs("mkdir /single");
    shell.dfs("policy set /single --replication 1");
    let node_of = |number: &u32| {
        shell.dfs(&format!("put src/{number} /single"));
        shell.dfs(&format!("info /single/{number}"))["chunks"][0]["replicas"][0]["name"].as_str().unwrap().to_owned()
    };
    let nodes: Vec<_> = (1..=30).map(|number| node_of(&number)).collect();
    let (dead, lost) = (&nodes[0], nodes.iter().filter(|node| **node == nodes[0]).count());
    assert!(lost > 1 && lost < nodes.len(), "{nodes:?}");
    shell.0.cluster.kill(dead).unwrap();

    let rescue = |copy: &str| {
        let mut get = shell.command(&format!("get -t 1 /single {copy}")).stderr(Stdio::piped()).spawn().unwrap();
        let mut lines = BufReader::new(get.stderr.take().unwrap()).lines().map(Result::unwrap);
        let first = lines.find(|line| line.starts_with("warning") || line.starts_with("error")).unwrap();
        assert!(first.contains(&format!("for the datanodes of {lost} files")), "{first}");
        let copied = shell.names(copy).split_whitespace().count();
        assert_eq!(copied, nodes.len() - lost);
        (get, lines)
    };
    let (mut get, lines) = rescue("partial");
    assert_eq!(lines.filter(|line| line.contains("the datanodes that store it are down")).count(), lost);
    assert_eq!(get.wait().unwrap().code(), Some(5));

    let (mut get, lines) = rescue("whole");
    shell.0.cluster.start(dead).unwrap();
    let messages: Vec<_> = lines.collect();
    assert!(get.wait().unwrap().success(), "{messages:?}");
    shell.sh("diff -r src whole");
}

#[test]
fn a_put_without_datanodes_waits_once_and_leaves_nothing() {
    let shell = Shell::start();
    shell.sh("echo text >file");
    shell.0.cluster.datanodes().iter().for_each(|node| shell.0.cluster.kill(node).unwrap());
    let output = shell.command("put file /file").output().unwrap();
    let messages = String::from_utf8_lossy(&output.stderr);
    assert_eq!((output.status.code(), messages.matches("timed out").count()), (Some(5), 1), "{messages}");
    assert!(messages.contains("whether enough datanodes are live"), "{messages}");
    assert_eq!(shell.0.cluster.run(["ls", "/"]).unwrap(), "");
}
