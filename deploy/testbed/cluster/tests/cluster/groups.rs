//! The commands of a local cluster with two metadata groups.

use crate::bed::{Bed, DEADLINE};

#[test]
fn commands_cover_every_group_and_fail_when_one_is_silent() {
    let bed = Bed::start(1, 3, &["--groups", "2"]);
    let cluster = &bed.cluster;
    let (file, backups) = (cluster.dir().join("group1.toml"), bed.dir.path().join("backups"));
    let (second, backups) = (file.to_str().unwrap(), backups.to_str().unwrap());
    cluster.run(["--cluster", second, "put", second, "/file"]).unwrap();
    cluster.wait_healthy(DEADLINE).unwrap();
    let status = cluster.status().unwrap();
    assert_eq!([&status["counts"]["files"], &status["other_groups"][0]["status"]["counts"]["files"]], [0, 1]);
    for verb in ["fsck", "risk", "safe-mode", "upgrade"] {
        let printed = cluster.run([verb, "--json"]).unwrap();
        let of_second: Vec<_> = printed.lines().map(|line| line.contains(r#""metadata_group":1"#)).collect();
        assert_eq!(of_second, [false, true], "{verb}: {printed}");
    }
    assert!(cluster.run(["what-if", "--kill", "nn1-g1"]).unwrap().contains("no majority"));
    assert!(cluster.run(["backup", "create", backups]).unwrap().lines().nth(1).unwrap().contains("/group1/"));
    let refusal = cluster.run(["cluster", "rotate-ca", "begin"]).unwrap_err().to_string();
    assert!(refusal.contains("several metadata groups"), "{refusal}");

    cluster.kill("nn1-g1").unwrap();
    std::thread::scope(|scope| {
        scope.spawn(|| assert_eq!(cluster.status().unwrap()["health"], "HEALTH_ERR"));
        for command in [["group", "list"], ["fsck", "/"], ["backup", "list"], ["wait-healthy", "--timeout=5"]] {
            scope.spawn(move || {
                let output = cluster.output(command).unwrap();
                assert_eq!(output.status.code(), Some(5), "{command:?}: {output:?}");
            });
        }
    });

    cluster.start_all().unwrap();
    assert_eq!(cluster.run(["--cluster", second, "cat", "/file"]).unwrap(), std::fs::read_to_string(second).unwrap());
    cluster.run(["--cluster", second, "namenode", "add"]).unwrap();
    assert_eq!(cluster.namenodes(), ["nn1"]);
    assert!(cluster.is_running("nn2-g1"));
    cluster.down().unwrap();
    assert!(!cluster.is_running("nn1-g1") && !cluster.is_running("nn2-g1"));
}
