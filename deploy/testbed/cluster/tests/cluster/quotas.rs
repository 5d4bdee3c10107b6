//! Quotas, policies and the cluster's defaults, through mounts with write-behind, the library and the command line.

mod freeing;
mod retained;

use std::fs::{self, File, OpenOptions};
use std::io::{self, ErrorKind, Write};
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::time::{Duration, Instant};

use dfs_client::{Bytes, Caller, ClusterConfig, Dfs, OpenMode, Options};
use serde_json::Value;

use crate::bed::{Bed, DEADLINE};

const BLOCK: usize = 64 << 10;
const LIMIT: u64 = 1 << 20;

#[test]
fn quotas_and_policies_hold_under_write_behind() {
    let bed = Bed::start_with_default_mounts(1, 3, 1, &[]);
    one_mount_fills_a_quota_exactly(&bed);
    creations_stop_at_the_limit(&bed);
    tokio::runtime::Runtime::new().unwrap().block_on(the_second_client_to_fill_a_quota_fails_at_close(&bed));
    tokio::runtime::Runtime::new().unwrap().block_on(an_append_beyond_one_allowance_is_checked_in_full(&bed));
    replication_is_inherited(&bed);
    a_quota_applies_at_once_to_an_open_file_that_its_writer_moves_in(&bed);
    bed.cluster.run(["fsck"]).unwrap();
}

fn json(text: String) -> Value {
    serde_json::from_str(&text).unwrap()
}

/// Bytes and files.
fn used(bed: &Bed, path: &str) -> (u64, u64) {
    let quota = &json(bed.cluster.run(["--json", "quota", "get", path]).unwrap())["quotas"][0];
    (quota["used_bytes"].as_u64().unwrap(), quota["used_files"].as_u64().unwrap())
}

fn sync(path: &Path) {
    File::open(path).unwrap().sync_all().unwrap();
}

/// The number of calls that succeed before the quota refuses one.
fn until_refused(mut call: impl FnMut(usize) -> io::Result<()>) -> usize {
    let (count, error) =
        (0..1000).find_map(|count| Some((count, call(count).err()?))).expect("the quota has no effect");
    assert_eq!(error.kind(), ErrorKind::QuotaExceeded, "{error}");
    count
}

fn one_mount_fills_a_quota_exactly(bed: &Bed) {
    let team = bed.mount().join("team");
    fs::create_dir(&team).unwrap();
    fs::write(team.join("old"), [1; BLOCK]).unwrap();
    bed.cluster.run(["quota", "set", "/team", "--bytes", "1M"]).unwrap();
    assert_eq!(used(bed, "/team"), (BLOCK as u64, 2));

    // Plain writes in a delegated directory, appends under a file delegation, and synced writes with a journal.
    fs::create_dir(team.join("work")).unwrap();
    let path = team.join("work/data");
    for (append, synced) in [(false, false), (true, false), (false, true)] {
        let mut file = OpenOptions::new().create(true).write(true).append(append).open(&path).unwrap();
        let count = until_refused(|_| {
            file.write_all(&[7; BLOCK / 2])?;
            if synced { file.sync_data() } else { Ok(()) }
        });
        assert_eq!(count, 30, "append: {append}, synced: {synced}");
        file.sync_all().unwrap();
        assert_eq!(used(bed, "/team"), (LIMIT, 4));
        assert!(bed.cluster.run(["cat", "/team/work/data"]).unwrap().as_bytes() == &[7; 15 * BLOCK][..]);
        if !synced {
            file.set_len(0).unwrap();
        }
    }
    OpenOptions::new().write(true).open(&path).unwrap().write_all_at(b"overwritten", 0).unwrap();
    let space = rustix::fs::statvfs(&team).unwrap();
    assert_eq!((space.f_blocks * space.f_frsize, space.f_bavail), (LIMIT, 0));
    assert_eq!(json(bed.cluster.run(["--json", "du", "-s", "/team"]).unwrap())["size_bytes"], LIMIT);
    assert_eq!(
        fs::hard_link(team.join("old"), bed.mount().join("link")).unwrap_err().kind(),
        ErrorKind::CrossesDevices
    );
    let refusal = bed.cluster.run(["cp", "/team/old", "/team/copy"]).unwrap_err();
    assert!(format!("{refusal:#}").contains("quota exceeded"), "{refusal:#}");

    fs::remove_file(team.join("old")).unwrap();
    fs::write(team.join("work/new"), [2; BLOCK]).unwrap();
}

fn creations_stop_at_the_limit(bed: &Bed) {
    bed.cluster.run(["mkdir", "/many"]).unwrap();
    bed.cluster.run(["quota", "set", "/many", "--files", "50"]).unwrap();
    let work = bed.mount().join("many/work");
    fs::create_dir(&work).unwrap();
    assert_eq!(until_refused(|number| fs::write(work.join(number.to_string()), "x")), 48);
    fs::write(work.join("0"), "an existing file can be rewritten").unwrap();
    sync(&work);
    assert_eq!(used(bed, "/many").1, 50);
    bed.cluster.run(["quota", "clear", "/many"]).unwrap();
    fs::write(bed.mount().join("many/more"), "x").unwrap();
}

async fn the_second_client_to_fill_a_quota_fails_at_close(bed: &Bed) {
    bed.cluster.run(["mkdir", "/shared"]).unwrap();
    bed.cluster.run(["touch", "/shared/a", "/shared/b"]).unwrap();
    bed.cluster.run(["quota", "set", "/shared", "--bytes", "1M"]).unwrap();
    let config = ClusterConfig::load(&bed.cluster.config()).unwrap();
    let mut writers = Vec::new();
    for path in ["/shared/a", "/shared/b"] {
        let dfs = Dfs::connect(&config, Options::default()).await.unwrap();
        let inode = dfs.resolve(&Caller::ROOT, path).await.unwrap().inode;
        let file = dfs.open(&Caller::ROOT, inode, OpenMode::WRITE).await.unwrap();
        writers.push((dfs, file, 0));
    }
    // Each client receives its allowance before the other has committed anything.
    for _ in 0..20 {
        for (_, file, written) in &mut writers {
            match file.write(*written, Bytes::from(vec![3; BLOCK])).await {
                Ok(()) => *written += BLOCK as u64,
                Err(error) => assert_eq!(error.kind, dfs_client::ErrorKind::QuotaExceeded),
            }
        }
    }
    let mut closed = Vec::new();
    for (dfs, file, written) in writers {
        assert_eq!(written, LIMIT);
        closed.push(file.close().await.err().map(|error| error.kind));
        dfs.shutdown().await.unwrap();
    }
    assert_eq!(closed, [None, Some(dfs_client::ErrorKind::QuotaExceeded)]);
    assert_eq!(used(bed, "/shared").0, LIMIT);
}

async fn an_append_beyond_one_allowance_is_checked_in_full(bed: &Bed) {
    bed.cluster.run(["mkdir", "/appended"]).unwrap();
    bed.cluster.run(["touch", "/appended/log"]).unwrap();
    bed.cluster.run(["quota", "set", "/appended", "--bytes", "330M"]).unwrap();
    let dfs = Dfs::connect(&ClusterConfig::load(&bed.cluster.config()).unwrap(), Options::default()).await.unwrap();
    let inode = dfs.resolve(&Caller::ROOT, "/appended/log").await.unwrap().inode;
    let file = dfs.open(&Caller::ROOT, inode, OpenMode::WRITE).await.unwrap();
    let refusal = file.append(Bytes::from(vec![0; 331 << 20])).await.unwrap_err();
    assert_eq!(refusal.kind, dfs_client::ErrorKind::QuotaExceeded);
    drop(file);
    dfs.shutdown().await.unwrap();
}

fn replication_is_inherited(bed: &Bed) {
    let scratch = bed.mount().join("scratch");
    fs::create_dir(&scratch).unwrap();
    fs::write(scratch.join("old"), [1; BLOCK]).unwrap();
    let refusal = bed.cluster.run(["policy", "set", "/scratch", "--replication", "4"]).unwrap_err();
    assert!(format!("{refusal:#}").contains("needs 4 datanodes"), "{refusal:#}");
    bed.cluster.run(["policy", "set", "/scratch", "--replication", "2"]).unwrap();
    fs::create_dir(scratch.join("work")).unwrap();
    fs::write(scratch.join("work/new"), [1; BLOCK]).unwrap();
    let replication = |path: &str| json(bed.cluster.run(["--json", "stat", path]).unwrap())["replication"].clone();
    assert_eq!([replication("/scratch/old"), replication("/scratch/work/new")], [2, 2]);

    // This file has a chunk of its own, which loses a replica.
    bed.cluster.run(["put", scratch.join("old").to_str().unwrap(), "/own"]).unwrap();
    bed.cluster.run(["mv", "/own", "/scratch/own"]).unwrap();
    let end = Instant::now() + DEADLINE;
    loop {
        let info = json(bed.cluster.run(["--json", "info", "/scratch/own"]).unwrap());
        if info["chunks"][0]["replicas"].as_array().unwrap().len() == 2 {
            break;
        }
        assert!(Instant::now() < end, "{info}");
        std::thread::sleep(Duration::from_millis(200));
    }

    bed.cluster.run(["config", "set", "min-copies", "1"]).unwrap();
    bed.cluster.run(["config", "set", "replication", "1"]).unwrap();
    bed.cluster.run(["touch", "/single"]).unwrap();
    assert_eq!(replication("/single"), 1);
}

fn a_quota_applies_at_once_to_an_open_file_that_its_writer_moves_in(bed: &Bed) {
    bed.cluster.run(["mkdir", "/moved-to", "/moved-from"]).unwrap();
    bed.cluster.run(["quota", "set", "/moved-to", "--bytes", "1M"]).unwrap();
    let (free, limited) = (bed.mount().join("moved-from/file"), bed.mount().join("moved-to/file"));
    let mut file = File::create(&free).unwrap();
    file.write_all(b"first").unwrap();
    fs::rename(free, limited).unwrap();
    assert_eq!(file.write_all(&vec![1; 2 << 20]).unwrap_err().kind(), ErrorKind::QuotaExceeded);
}
