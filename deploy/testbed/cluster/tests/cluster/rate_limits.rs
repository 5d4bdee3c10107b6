//! `dfs limit` with real mounts and gateways. The simulation checks the exact rates.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::process::CommandExt;
use std::process::{Child, Command};

use serde_json::Value;

use crate::bed::Bed;
use crate::console::wait_until;
use crate::stripes::Gateway;

const NOBODY: u32 = 65_534;
/// Over two minutes at the lowest limit.
const FILE_BYTES: usize = 8 << 20;

/// One of the limited user's counters, by key.
fn by_key(bed: &Bed, counter: &str) -> BTreeMap<String, u64> {
    let top: Value = serde_json::from_str(&bed.cluster.run(["top", "--once", "--totals", "--json"]).unwrap()).unwrap();
    let rows = top["users"].as_array().unwrap().iter().filter(|row| row["user"] == "nobody");
    rows.map(|row| (row["client"].to_string(), row["totals"][counter].as_u64().unwrap())).collect()
}

fn total(bed: &Bed, counter: &str) -> u64 {
    by_key(bed, counter).values().sum()
}

/// A client learns the limits from the reply to a report of its work, so its second report shows that it has had one.
fn await_limits(bed: &Bed, work: impl Fn()) {
    for _ in 0..2 {
        let before = by_key(bed, "operations");
        wait_until("the mount and the gateway report their work", || {
            work();
            by_key(bed, "operations").iter().filter(|(key, count)| before.get(*key) != Some(*count)).count() >= 2
        });
    }
}

#[test]
fn a_limited_user_waits_in_every_protocol_and_stalls_neither_other_users_nor_recalls() {
    let bed = Bed::start_with_default_mounts(1, 3, 2, &["--hdfs"]);
    let (cluster, dir) = (&bed.cluster, bed.mount().join("buckets/jobs"));
    let gateway = Gateway::of(cluster, "nobody");
    fs::create_dir_all(&dir).unwrap();
    fs::write(dir.join("input"), vec![7; FILE_BYTES]).unwrap();
    for number in 0..64 {
        fs::File::create(dir.join(format!("sparse{number}"))).unwrap().set_len(1 << 20).unwrap();
    }
    cluster.run(["chown", "-R", "nobody", "/buckets/jobs"]).unwrap();
    fs::set_permissions(bed.dir.path(), std::os::unix::fs::PermissionsExt::from_mode(0o755)).unwrap();
    for (target, rate) in [("--user=0", "--ops=0"), ("--user=0", "--bytes=1K"), ("--key=absent", "--ops=1")] {
        assert_eq!(cluster.output(["limit", "set", target, rate]).unwrap().status.code(), Some(2), "{target} {rate}");
    }

    let curl = "curl -sSfL --noproxy '*' -o /dev/null";
    let signed =
        format!("--aws-sigv4 aws:amz:us-east-1:s3 -u {} -H x-amz-content-sha256:UNSIGNED-PAYLOAD", gateway.key);
    let s3 = format!("{curl} {signed} http://{}/jobs", gateway.s3);
    let web = format!("{curl} 'http://{}/webhdfs/v1/buckets/jobs/input?user.name=nobody&op", gateway.webhdfs);
    let transfers = vec![
        format!("head -c {FILE_BYTES} /dev/zero >written"),
        "ls sparse* | xargs -P64 -n1 cat >/dev/null".to_owned(),
        format!("{s3}/input"),
        format!("head -c {FILE_BYTES} /dev/zero | {s3}/uploaded -X PUT --data-binary @-"),
        format!("{web}=OPEN'"),
    ];
    let storms = vec![
        "for n in $(seq 200); do : >file$n; done".to_owned(),
        format!("{s3}/input -I $(yes http://{}/jobs/input | head -200) >/dev/null", gateway.s3),
        format!("{web}=GETFILESTATUS&n=[1-200]' >/dev/null"),
    ];
    for (rate, counter, progress, scripts) in
        [("--bytes=64K", "read_bytes", 128 << 10, transfers), ("--ops=5", "operations", 20, storms)]
    {
        cluster.run(["limit", "set", "--user", "nobody", rate]).unwrap();
        let start = |script: &String| {
            Command::new("sh").args(["-ec", script]).current_dir(&dir).uid(NOBODY).gid(NOBODY).spawn().unwrap()
        };
        let probe = format!("mkdir probe; rmdir probe; {s3}/input -I; {web}=GETFILESTATUS'");
        await_limits(&bed, || assert!(start(&probe).wait().unwrap().success()));
        let before = total(&bed, counter);
        let mut jobs: Vec<Child> = scripts.iter().map(start).collect();
        wait_until("the jobs make progress", || total(&bed, counter) >= before + progress);
        for number in 0..20 {
            let name = format!("buckets/jobs/{counter}{number}");
            fs::write(cluster.mount(number % 2).join(&name), vec![1; 500_000]).unwrap();
            assert_eq!(fs::read(cluster.mount(1 - number % 2).join(&name)).unwrap().len(), 500_000);
        }
        fs::read(cluster.mount(1).join("buckets/jobs/written")).unwrap();
        for (job, script) in jobs.iter_mut().zip(&scripts) {
            assert_eq!(job.try_wait().unwrap(), None, "{script}");
        }
        cluster.run(["limit", "clear", "--user", "nobody"]).unwrap();
        for (job, script) in jobs.iter_mut().zip(&scripts) {
            assert!(job.wait().unwrap().success(), "{script}");
        }
    }
    assert_eq!(["written", "uploaded"].map(|name| fs::read(dir.join(name)).unwrap().len()), [FILE_BYTES; 2]);
}
