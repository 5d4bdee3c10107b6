//! Volumes with storage classes for tests, and a check on the datanodes' disks that the chunks are on their class.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};

use crate::audit::{DiskReplica, replicas_of};
use crate::check::fsck;
use crate::erasure;
use crate::local::Cluster;

/// The directory of a datanode's volume of this class.
pub fn volume(cluster: &Cluster, node: &str, class: &str) -> PathBuf {
    cluster.dir().join(node).join(format!("class-{class}"))
}

pub fn add_volume(cluster: &Cluster, node: &str, class: &str) -> Result<()> {
    let dir = volume(cluster, node, class);
    std::fs::create_dir(&dir)?;
    cluster.run(["volume", "add", node, dir.to_str().context("the path is not UTF-8")?, "--class", class]).map(drop)
}

/// Fails unless the leader has no chunk left to move, and each chunk of a file or of its stripe has as many files as
/// replicas are wanted, all intact and on the class. Returns these files.
pub fn audit(cluster: &Cluster, class: &str) -> Result<Vec<DiskReplica>> {
    let status = cluster.status()?;
    let classes = status["classes"].as_array().context("the status lists no classes")?;
    ensure!(classes.iter().all(|class| class["pending_chunks"] == 0), "chunks are still to move: {classes:?}");
    let mut wanted = BTreeMap::new();
    for file in fsck(cluster)? {
        for chunk in file["chunks"].as_array().into_iter().flatten() {
            wanted.extend(chunk["chunk"].as_u64().zip(chunk["target"].as_u64()));
        }
    }
    for stripe in erasure::stripes(cluster)?.0 {
        wanted.extend(stripe.data.iter().chain(&stripe.parity).map(|member| (member.chunk, 1)));
    }
    let mut found = Vec::new();
    for node in cluster.datanodes() {
        for replica in replicas_of(cluster, &node)?.into_iter().filter(|replica| wanted.contains_key(&replica.chunk)) {
            ensure!(replica.sealed && replica.problems.is_empty(), "a damaged replica: {replica:?}");
            ensure!(replica.path.starts_with(volume(cluster, &node, class)), "not on class {class}: {replica:?}");
            found.push(replica);
        }
    }
    for (chunk, target) in wanted {
        let files = found.iter().filter(|replica| replica.chunk == chunk).count() as u64;
        ensure!(files == target, "chunk {chunk} has {files} files instead of {target}");
    }
    Ok(found)
}

/// Waits until [`audit`] passes.
pub fn settle(cluster: &Cluster, class: &str, deadline: Duration) -> Result<Vec<DiskReplica>> {
    let end = Instant::now() + deadline;
    loop {
        let outcome = audit(cluster, class);
        if outcome.is_ok() || Instant::now() >= end {
            return outcome;
        }
        std::thread::sleep(Duration::from_millis(300));
    }
}
