//! Metadata that is too large for one message or one Raft heartbeat interval.

use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::time::Instant;

use dfs_cluster::Ledger;
use rustix::fs::{XattrFlags, fsetxattr};
use serde_json::Value;

use crate::bed::{Bed, DEADLINE};

const XATTR_BYTES: usize = 64_000;
const XATTRS_PER_FILE: usize = 4;
const WRITERS: usize = 4;

/// Stores at least `bytes` of incompressible extended attributes, which is the quickest way to grow the namenodes' state.
fn fill(dir: &Path, bytes: usize) {
    let files = bytes.div_ceil(XATTR_BYTES * XATTRS_PER_FILE * WRITERS);
    let write = |writer: usize| {
        let dir = dir.join(format!("fill-{writer}"));
        fs::create_dir(&dir).unwrap();
        let mut random = blake3::Hasher::new().update(&writer.to_le_bytes()).finalize_xof();
        let mut value = vec![0; XATTR_BYTES];
        for number in 0..files {
            let file = File::create(dir.join(number.to_string())).unwrap();
            for name in 0..XATTRS_PER_FILE {
                random.fill(&mut value);
                fsetxattr(&file, format!("user.{name}").as_str(), &value, XattrFlags::empty()).unwrap();
            }
        }
    };
    std::thread::scope(|scope| (0..WRITERS).for_each(|writer| drop(scope.spawn(move || write(writer)))));
}

fn term(bed: &Bed) -> u64 {
    let list: Value = serde_json::from_str(&bed.cluster.run(["namenode", "list", "--json"]).unwrap()).unwrap();
    list["term"].as_u64().unwrap()
}

/// The sizes of the Raft snapshots that a namenode has sent, according to its log.
fn snapshots_sent(bed: &Bed, name: &str) -> Vec<usize> {
    let log = bed.cluster.log_since(name, 0);
    let size = |line: &str| line.split("bytes=").nth(1)?.split_whitespace().next()?.parse().ok();
    log.lines().filter(|line| line.contains("sending a Raft snapshot")).map(|line| size(line).unwrap()).collect()
}

/// `DFS_TEST_STATE_MIB` sets the size of the state.
#[test]
fn namenodes_catch_up_from_a_large_snapshot_without_an_election() {
    let mib: usize = std::env::var("DFS_TEST_STATE_MIB").map_or(256, |mib| mib.parse().unwrap());
    let bed = Bed::start(3, 3, &[]);
    let first = bed.cluster.leader(DEADLINE).unwrap();
    let away = bed.cluster.namenodes().into_iter().find(|name| *name != first).unwrap();
    bed.cluster.kill(&away).unwrap();
    fill(&bed.mount(), mib << 20);
    bed.cluster.run(["namenode", "purge-log"]).unwrap();
    let (leader, before) = (bed.cluster.leader(DEADLINE).unwrap(), term(&bed));

    let start = Instant::now();
    bed.cluster.start(&away).unwrap();
    bed.cluster.wait_healthy(4 * DEADLINE).unwrap();
    eprintln!("a returning namenode caught up in an idle cluster in {:.0?}", start.elapsed());
    assert_eq!(term(&bed), before);

    let (ledger, start) = (Ledger::start(&bed.mount(), 2, 1).unwrap(), Instant::now());
    bed.cluster.run(["namenode", "add"]).unwrap();
    bed.cluster.wait_caught_up(4 * DEADLINE).unwrap();
    eprintln!("a new namenode caught up in a busy cluster in {:.0?}", start.elapsed());
    ledger.finish().unwrap().verify().unwrap();
    assert_eq!(term(&bed), before);

    let sent = snapshots_sent(&bed, &leader);
    eprintln!("snapshots of {sent:?} bytes");
    assert!(sent.len() == 2 && sent.iter().all(|bytes| *bytes >= mib << 20), "{sent:?}");
    bed.cluster.run(["namenode", "hash"]).unwrap();
}

#[test]
fn info_lists_a_million_extents() {
    const EXTENTS: u64 = 1_000_000;
    let bed = Bed::start(1, 3, &[]);
    let file = File::create(bed.mount().join("sieve")).unwrap();
    // The holes keep the extents from being merged.
    for number in 0..EXTENTS {
        file.write_all_at(b"x", 2 * number).unwrap();
    }
    file.sync_all().unwrap();

    let info: Value = serde_json::from_str(&bed.cluster.run(["info", "/sieve", "--json"]).unwrap()).unwrap();
    let offsets = info["extents"].as_array().unwrap().iter().map(|extent| extent["file_offset"].as_u64().unwrap());
    assert!(offsets.eq((0..EXTENTS).map(|number| 2 * number)));
    let text = bed.cluster.run(["info", "/sieve"]).unwrap();
    assert!(text.contains("1,000,000 extents"), "{:?}", text.lines().next());
}
