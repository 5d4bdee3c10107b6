//! Erasure-coded data under the gateways, the balancer, compaction and storage classes.

use std::collections::BTreeSet;
use std::process::Command;

use dfs_cluster::erasure::{self, Files, QUICK_TIMERS, Stripe};
use dfs_cluster::fault::{poll_until, process};
use dfs_cluster::fixture::expect_fsck_clean;
use dfs_cluster::{Cluster, classes, replicas_of};
use serde_json::Value;

use crate::bed::{Bed, DEADLINE};

const MIB: usize = 1 << 20;

fn start(datanodes: usize, extra: &[&str]) -> Bed {
    let bed = Bed::start_with_mounts(1, datanodes, 0, extra);
    bed.cluster.configure_namenodes(QUICK_TIMERS).unwrap();
    bed
}

/// Adds a directory with files `0`, `1`, ... of about this length.
fn put(cluster: &Cluster, files: &mut Files, directory: &str, count: usize, len: usize) {
    cluster.run(["mkdir", "-p", directory]).unwrap();
    (0..count).for_each(|number| files.put(cluster, &format!("{directory}/{number}"), len - number).unwrap());
}

fn encode(cluster: &Cluster, directory: &str, scheme: &str) {
    cluster.run(["policy", "set", directory, "--ec", scheme, "--after", "0s"]).unwrap();
}

fn data_nodes(stripe: &Stripe) -> Vec<String> {
    stripe.data.iter().flat_map(|member| member.nodes.clone()).collect()
}

/// Reads all files without these datanodes.
fn verify_without(cluster: &Cluster, files: &Files, nodes: &[String]) {
    let killed = process::kill(cluster, nodes).unwrap();
    files.verify(cluster).unwrap();
    killed.undo().unwrap();
    cluster.wait_healthy(DEADLINE).unwrap();
}

fn bytes_on_disks(cluster: &Cluster) -> u64 {
    let replicas = cluster.datanodes().into_iter().flat_map(|node| replicas_of(cluster, &node).unwrap());
    replicas.map(|replica| replica.len_bytes).sum()
}

/// Reads files below `/buckets` with curl.
pub struct Gateway {
    pub s3: String,
    pub webhdfs: String,
    /// `ID:SECRET`
    pub key: String,
}

impl Gateway {
    pub fn of(cluster: &Cluster, user: &str) -> Gateway {
        let value = |text: &str, name: &str| {
            text.lines().find_map(|line| line.strip_prefix(name)).unwrap().trim_matches('"').to_owned()
        };
        let config = std::fs::read_to_string(cluster.dir().join("gw1/gateway.toml")).unwrap();
        let key = cluster.run(["s3", "key", "add", user]).unwrap();
        let key = ["export AWS_ACCESS_KEY_ID=", "export AWS_SECRET_ACCESS_KEY="].map(|name| value(&key, name));
        Gateway { s3: value(&config, "s3 = "), webhdfs: value(&config, "webhdfs = "), key: key.join(":") }
    }

    /// The bytes from `first` to `last` over S3 and over WebHDFS, or the error of curl.
    fn read(&self, path: &str, first: usize, last: usize) -> [Result<Vec<u8>, String>; 2] {
        let curl = |args: &[&str]| {
            let mut command = Command::new("curl");
            let output = command.args(["-sSfL", "--noproxy", "*", "--max-time", "170"]).args(args).output().unwrap();
            output.status.success().then_some(output.stdout).ok_or(String::from_utf8_lossy(&output.stderr).into_owned())
        };
        let object = format!("http://{}{}", self.s3, path.strip_prefix("/buckets").unwrap());
        let (range, unsigned) = (format!("{first}-{last}"), "x-amz-content-sha256: UNSIGNED-PAYLOAD");
        let open =
            format!("http://{}/webhdfs/v1{path}?op=OPEN&offset={first}&length={}", self.webhdfs, last + 1 - first);
        [
            curl(&["--aws-sigv4", "aws:amz:us-east-1:s3", "-u", &self.key, "-H", unsigned, "-r", &range, &object]),
            curl(&[&open]),
        ]
    }

    /// Reads the whole file, an unaligned range, and the last byte.
    fn verify(&self, files: &Files, path: &str) {
        let bytes = &files.0[path];
        let end = bytes.len() - 1;
        for (first, last) in [(0, end), (MIB - 3, 2 * MIB + 70_001), (end, end)] {
            for read in self.read(path, first, last) {
                assert!(read.unwrap() == bytes[first..=last], "bytes {first} to {last} of {path} are wrong");
            }
        }
    }
}

#[test]
fn the_gateways_read_degraded_stripes_and_the_balancer_keeps_their_members_apart() {
    let bed = start(4, &["--hdfs", "--fs", "xfs:400M"]);
    let (cluster, mut files) = (&bed.cluster, Files::default());
    put(cluster, &mut files, "/buckets/cold", 8, 12 * MIB);
    // WebHDFS reads as `nobody`.
    cluster.run(["chmod", "644", "/buckets/cold/*"]).unwrap();
    let gateway = Gateway::of(cluster, "0:0");
    // The gateway then has the locations of replicas that encoding deletes.
    gateway.verify(&files, "/buckets/cold/0");
    encode(cluster, "/buckets/cold", "2+2");
    let stripes = erasure::settle(cluster, DEADLINE).unwrap();

    // The stripes span all datanodes, so nothing can be rebuilt.
    let first = stripes.iter().find(|stripe| stripe.data[0].path.as_deref() == Some("/buckets/cold/0")).unwrap();
    let killed = process::kill(cluster, &data_nodes(first)).unwrap();
    files.0.keys().for_each(|path| gateway.verify(&files, path));
    killed.undo().unwrap();
    cluster.wait_healthy(DEADLINE).unwrap();

    cluster.run(["balance", "off"]).unwrap();
    for _ in 0..2 {
        cluster.run(["datanode", "add"]).unwrap();
    }
    cluster.run(["balance", "on", "--threshold", "5", "--wait"]).unwrap();
    assert_eq!(erasure::settle(cluster, DEADLINE).unwrap().len(), stripes.len());
    let new = ["dn5", "dn6"].map(str::to_owned);
    assert!(new.iter().all(|node| replicas_of(cluster, node).unwrap().len() >= 2), "{:?}", erasure::audit(cluster));
    verify_without(cluster, &files, &new);
    expect_fsck_clean(cluster).unwrap();
}

#[test]
fn members_are_compacted_in_parallel_return_their_space_and_move_between_classes() {
    let bed = start(6, &[]);
    let (cluster, mut files) = (&bed.cluster, Files::default());
    // Chunks with different schemes are compacted separately, and six datanodes run two compactions at a time.
    for (directory, scheme) in [("/cold/two", "2+2"), ("/cold/one", "2+1")] {
        put(cluster, &mut files, directory, 2, 4 * MIB);
        encode(cluster, directory, scheme);
    }
    assert_eq!(erasure::settle(cluster, DEADLINE).unwrap().len(), 2);
    let before = bytes_on_disks(cluster);
    assert!(before > 27 * MIB as u64, "{before}");

    // The snapshot holds compaction back until both stripes have a mostly dead member.
    cluster.run(["snapshot", "create", "whole"]).unwrap();
    for path in ["/cold/one/0", "/cold/two/0"] {
        cluster.run(["truncate", "-s", "100000", path]).unwrap();
        files.0.get_mut(path).unwrap().truncate(100_000);
    }
    let from = cluster.log_len("nn1");
    cluster.run(["snapshot", "remove", "whole"]).unwrap();
    let live: usize = files.0.values().map(Vec::len).sum();
    poll_until(DEADLINE, "only live data is encoded", || Ok(erasure::status(cluster)?["data_bytes"] == live)).unwrap();
    erasure::settle(cluster, DEADLINE).unwrap();
    let log = cluster.log_since("nn1", from);
    assert_eq!(log.split("chunks compacted").next().unwrap().matches("compaction started").count(), 2, "{log}");
    let parity = erasure::status(cluster).unwrap()["parity_bytes"].as_u64().unwrap();
    assert!(live as u64 + parity < before - 7 * MIB as u64);
    poll_until(DEADLINE, "the dead bytes leave the disks", || Ok(bytes_on_disks(cluster) == live as u64 + parity))
        .unwrap();
    files.verify(cluster).unwrap();

    // dn3 and dn4 move members between their disks, and the others between datanodes.
    for (class, nodes) in [("ssd", ["dn1", "dn2", "dn3", "dn4"]), ("hdd", ["dn3", "dn4", "dn5", "dn6"])] {
        nodes.iter().for_each(|node| classes::add_volume(cluster, node, class).unwrap());
        cluster.run(["policy", "set", "/cold", "--class", class]).unwrap();
        classes::settle(cluster, class, DEADLINE).unwrap();
        erasure::settle(cluster, DEADLINE).unwrap();
    }
    let stripes = erasure::audit(cluster).unwrap();
    let lost = data_nodes(&stripes[0]).swap_remove(0);
    cluster.kill(&lost).unwrap();
    files.verify(cluster).unwrap();
    erasure::settle(cluster, DEADLINE).unwrap();
    // The rebuilt members return to the class when it has enough datanodes again.
    cluster.start(&lost).unwrap();
    classes::settle(cluster, "hdd", DEADLINE).unwrap();
    files.verify(cluster).unwrap();
    expect_fsck_clean(cluster).unwrap();
}

#[test]
fn a_whole_stripe_changes_its_class_after_its_first_member_is_deleted() {
    let bed = start(6, &[]);
    let (cluster, mut files) = (&bed.cluster, Files::default());
    put(cluster, &mut files, "/cold", 5, 100_000);
    for node in cluster.datanodes() {
        ["ssd", "hdd"].into_iter().for_each(|class| classes::add_volume(cluster, &node, class).unwrap());
    }
    cluster.run(["policy", "set", "/cold", "--ec", "5+1", "--after", "0s", "--class", "ssd"]).unwrap();
    let stripes = erasure::settle(cluster, DEADLINE).unwrap();
    classes::settle(cluster, "ssd", DEADLINE).unwrap();

    // A fifth of the stripe is too little to dissolve it.
    files.remove(cluster, stripes[0].data[0].path.as_deref().unwrap()).unwrap();
    poll_until(DEADLINE, "the member is dead", || Ok(erasure::status(cluster)?["dead_bytes"] != 0)).unwrap();
    cluster.run(["policy", "set", "/cold", "--class", "hdd"]).unwrap();
    assert_eq!(classes::settle(cluster, "hdd", DEADLINE).unwrap().len(), 6);
    verify_without(cluster, &files, &stripes[0].data[1].nodes);
}

#[test]
fn compacted_and_repaired_chunks_are_on_the_datanodes_that_the_hash_selects() {
    let bed = start(6, &[]);
    let (cluster, mut files) = (&bed.cluster, Files::default());
    cluster.run(["config", "set", "placement", "rendezvous"]).unwrap();
    cluster.run(["balance", "off"]).unwrap();
    put(cluster, &mut files, "/hot", 12, 100_000);
    let chunks = || -> Vec<Value> {
        let text = cluster.run(["--json", "info", "/hot/*"]).unwrap();
        let files = serde_json::Deserializer::from_str(&text).into_iter::<Value>().map(Result::unwrap);
        files.flat_map(|file| file["chunks"].as_array().unwrap().clone()).collect()
    };
    let expect_hashed = || {
        for chunk in chunks() {
            let reason = &chunk["placement"]["reason"];
            assert_eq!(reason, "rendezvous hashing; on the datanodes that the hash selects", "{chunk}");
        }
    };
    for path in ["/hot/cut1", "/hot/cut2"] {
        files.put(cluster, path, 3 * MIB).unwrap();
        cluster.run(["truncate", "-s", "1000", path]).unwrap();
        files.0.get_mut(path).unwrap().truncate(1000);
        let is_compacted = || Ok(chunks().iter().all(|chunk| chunk["len_bytes"].as_u64() <= Some(100_000)));
        poll_until(DEADLINE, "the chunk is compacted", is_compacted).unwrap();
    }
    cluster.wait_healthy(DEADLINE).unwrap();
    expect_hashed();

    let holders = |chunk: &Value| -> BTreeSet<String> {
        chunk["replicas"].as_array().unwrap().iter().map(|at| at["name"].as_str().unwrap().to_owned()).collect()
    };
    let lost = holders(&chunks()[0]).pop_first().unwrap();
    cluster.kill(&lost).unwrap();
    let is_repaired = || Ok(chunks().iter().map(holders).all(|nodes| nodes.len() == 3 && !nodes.contains(&lost)));
    poll_until(DEADLINE, "the chunks are repaired", is_repaired).unwrap();
    expect_hashed();
    files.verify(cluster).unwrap();
}
