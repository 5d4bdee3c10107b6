//! Erasure-coded files for tests, and checks of their stripes against the datanodes' disks.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use serde_json::Value;

use crate::audit::{DiskReplica, audit_replicas, replicas_of};
use crate::check::fsck;
use crate::fault::poll_until;
use crate::local::Cluster;

/// Namenode settings with which leftover chunks are encoded, and outdated stripes dissolved, after a second.
/// Repair is delayed, so that a test can kill several datanodes and read before a rebuild.
pub const QUICK_TIMERS: &str =
    "[timers]\nstripe_wait_ms = 1000\ncompaction_after_ms = 1000\ndatanode_vanished_ms = 2000\n";

/// Files with known contents. Each is stored by a command of its own, and so has a chunk of its own.
#[derive(Default)]
pub struct Files(pub BTreeMap<String, Vec<u8>>);

impl Files {
    pub fn put(&mut self, cluster: &Cluster, path: &str, len: usize) -> Result<()> {
        let mut bytes = vec![0; len];
        blake3::Hasher::new().update(path.as_bytes()).update(&len.to_le_bytes()).finalize_xof().fill(&mut bytes);
        let local = tempfile::NamedTempFile::new()?;
        fs::write(local.path(), &bytes)?;
        cluster.run(["put", local.path().to_str().context("the temporary path is not UTF-8")?, path])?;
        self.0.insert(path.to_owned(), bytes);
        Ok(())
    }

    pub fn remove(&mut self, cluster: &Cluster, path: &str) -> Result<()> {
        self.0.remove(path);
        cluster.run(["rm", path]).map(drop)
    }

    /// Fails unless every file reads back complete and correct.
    pub fn verify(&self, cluster: &Cluster) -> Result<()> {
        for (path, bytes) in &self.0 {
            let output = cluster.output(["cat", path])?;
            ensure!(output.status.success(), "cat {path}: {}", String::from_utf8_lossy(&output.stderr));
            ensure!(output.stdout == *bytes, "{path} has wrong bytes");
        }
        Ok(())
    }
}

/// A stripe as the leader describes it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Stripe {
    pub data: Vec<Member>,
    pub parity: Vec<Member>,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Member {
    pub chunk: u64,
    pub nodes: Vec<String>,
    /// A file that uses the chunk.
    pub path: Option<String>,
}

impl Member {
    /// The chunk file of its first replica.
    pub fn on_disk(&self, cluster: &Cluster) -> Result<DiskReplica> {
        let replicas = replicas_of(cluster, self.nodes.first().context("a member has a replica")?)?;
        replicas.into_iter().find(|replica| replica.chunk == self.chunk).with_context(|| format!("{self:?} is gone"))
    }
}

/// The stripes that files use, and the number of their chunks that are not in a coded one.
pub fn stripes(cluster: &Cluster) -> Result<(Vec<Stripe>, usize)> {
    let list = |value: &Value| value.as_array().cloned().unwrap_or_default();
    let mut found = BTreeMap::<Option<u64>, Value>::new();
    let mut paths = BTreeMap::<Option<u64>, Option<String>>::new();
    for file in fsck(cluster)? {
        let path = file["path"].as_str().map(str::to_owned);
        paths.extend(list(&file["chunks"]).iter().map(|chunk| (chunk["chunk"].as_u64(), path.clone())));
        let coded = list(&file["stripes"]).into_iter().filter(|stripe| stripe["state"] == "coded");
        found.extend(coded.map(|stripe| (stripe["stripe"].as_u64(), stripe)));
    }
    let mut members = |members: &Value| -> Vec<Member> {
        let member = |member: Value| Member {
            chunk: member["chunk"].as_u64().unwrap_or(0),
            nodes: list(&member["replicas"]).iter().filter_map(|at| at["name"].as_str().map(str::to_owned)).collect(),
            path: paths.remove(&member["chunk"].as_u64()).flatten(),
        };
        list(members).into_iter().map(member).collect()
    };
    let stripe = |stripe: &Value| Stripe { data: members(&stripe["data"]), parity: members(&stripe["parity"]) };
    let stripes = found.values().map(stripe).collect();
    Ok((stripes, paths.len()))
}

/// The `erasure_coding` object of `dfs status --json`.
pub fn status(cluster: &Cluster) -> Result<Value> {
    Ok(cluster.status()?["erasure_coding"].clone())
}

/// Waits until every file is in coded stripes and no stripe has a step left.
pub fn wait_encoded(cluster: &Cluster, deadline: Duration) -> Result<()> {
    let waited = poll_until(deadline, "all files are encoded", || {
        let status = status(cluster).unwrap_or_default();
        let is_idle = ["encoding", "dissolving", "outdated", "due_chunks"].iter().all(|count| status[count] == 0);
        Ok(is_idle && stripes(cluster).is_ok_and(|(_, uncoded)| uncoded == 0))
    });
    waited.with_context(|| format!("{:?}", status(cluster)))
}

/// Waits until no stripe is left.
pub fn wait_replicated(cluster: &Cluster, deadline: Duration) -> Result<()> {
    let waited = poll_until(deadline, "no stripe is left", || {
        let status = status(cluster).unwrap_or_default();
        Ok(["encoding", "coded", "dissolving", "due_chunks"].iter().all(|count| status[count] == 0))
    });
    waited.with_context(|| format!("{:?}", status(cluster)))
}

/// Fails unless the running datanodes have exactly one intact copy of each member, where the leader says, and no two
/// members of a stripe are on one datanode. Returns the stripes.
pub fn audit(cluster: &Cluster) -> Result<Vec<Stripe>> {
    let running: Vec<String> = cluster.datanodes().into_iter().filter(|node| cluster.is_running(node)).collect();
    let (on_disk, (stripes, _)) = (audit_replicas(cluster, &running)?, stripes(cluster)?);
    for stripe in &stripes {
        let mut nodes = BTreeSet::new();
        for member in stripe.data.iter().chain(&stripe.parity) {
            let found = on_disk.get(&member.chunk);
            ensure!(member.nodes.len() == 1 && found == Some(&member.nodes), "{member:?} is on the disks {found:?}");
            ensure!(nodes.insert(&member.nodes[0]), "two members share a datanode: {stripe:?}");
        }
    }
    Ok(stripes)
}

/// Waits until every file is encoded and [`audit`] passes.
pub fn settle(cluster: &Cluster, deadline: Duration) -> Result<Vec<Stripe>> {
    wait_encoded(cluster, deadline)?;
    let mut last = audit(cluster);
    // The audit's own error is more informative than a timeout.
    let _ = poll_until(deadline, "the stripes are in order", || {
        if last.is_err() {
            std::thread::sleep(Duration::from_millis(300));
            last = audit(cluster);
        }
        Ok(last.is_ok())
    });
    last
}

/// The paths that `dfs fsck` reports as having missing data.
pub fn missing_files(cluster: &Cluster) -> Result<BTreeSet<String>> {
    let report: Value = serde_json::from_slice(&cluster.output(["fsck", "/", "--json"])?.stdout)?;
    let problems = report["problems"].as_array().context("fsck lists its problems")?.iter();
    let missing = problems.filter(|problem| problem["kind"] == "missing");
    Ok(missing.filter_map(|problem| problem["path"].as_str().map(str::to_owned)).collect())
}
