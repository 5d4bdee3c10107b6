//! The suites in `deploy/testbed/compat/hadoop`, which run Hadoop's own client in one JVM each.

use std::fs;
use std::process::Command;

use anyhow::Result;
use dfs_cluster::fault::disk;
use dfs_cluster::{Cluster, Layout};

use super::bed::Bed;
use super::{counts, java, sources};
use crate::{loopback, tools};

/// `kadmin.local`, and the libraries that must have the KDC's version or that few machines have.
const WITH_KDC: &str = "krb5-admin-server libkrb5-3 libkrb5support0 libk5crypto3 libgssapi-krb5-2 libkdb5-10 \
                        libkadm5srv-mit12 libgssrpc4 libverto1 libverto-libev1 libev4 libss2";

pub fn hdfs_contract(bed: &Bed) -> Result<String> {
    run(bed, "hdfs-contract", &["Contracts", "hdfs"])
}

pub fn webhdfs_contract(bed: &Bed) -> Result<String> {
    run(bed, "webhdfs-contract", &["Contracts", "webhdfs"])
}

pub fn s3a_contract(bed: &Bed) -> Result<String> {
    let mut java = runner(bed, "s3a")?;
    let _gateway = bed.start_s3_gateway("contract", &mut java)?;
    counts(&bed.start_suite("s3a-contract", java.args(["Contracts", "s3a"]))?.finish()?)
}

pub fn gateways(bed: &Bed) -> Result<String> {
    let small = small_cluster(bed, "small")?;
    let mut java = runner(bed, "")?;
    java.env("DFS_SMALL_CLUSTER", small.config()).arg("Gateways,Retries,Pipelines,Partitions,Semantics,Snapshots");
    counts(&bed.start_suite("hdfs-gateways", &mut java)?.finish()?)
}

pub fn outages(bed: &Bed) -> Result<String> {
    let layout = Layout { namenodes: 1, datanodes: 3, extra: vec!["--fs=xfs:400M".to_owned()], ..Layout::default() };
    let full = Cluster::up(&bed.program, &bed.dir.join("full"), layout)?;
    let _ballast = [disk::fill(&full, "dn1")?, disk::fill(&full, "dn2")?];
    let (small, mut java) = (small_cluster(bed, "restored")?, runner(bed, "")?);
    java.env("DFS_SMALL_CLUSTER", small.config());
    counts(&bed.start_suite("hdfs-outages", java.env("DFS_FULL_CLUSTER", full.config()).arg("Outages"))?.finish()?)
}

/// A gateway keeps using a relay only if no other namenode tells it the leader's real address.
fn small_cluster(bed: &Bed, name: &str) -> Result<Cluster> {
    Cluster::up(&bed.program, &bed.dir.join(name), Layout { namenodes: 1, datanodes: 3, ..Layout::default() })
}

pub fn kerberos(bed: &Bed) -> Result<String> {
    run_with_kdc(bed, "kerberos", runner(bed, "")?.arg("Handshakes,DelegationTokens,Spnego"))
}

pub fn kerberos_failover(bed: &Bed) -> Result<String> {
    let (small, mut java) = (small_cluster(bed, "small-kerberos")?, runner(bed, "")?);
    run_with_kdc(bed, "kerberos-failover", java.env("DFS_SMALL_CLUSTER", small.config()).arg("ProtectedFailover"))
}

pub fn kerberos_yarn(bed: &Bed) -> Result<String> {
    run_with_kdc(bed, "kerberos-yarn", runner(bed, "yarn")?.arg("YarnJob"))
}

/// The suite writes `krb5.conf` and starts the KDC.
fn run_with_kdc(bed: &Bed, name: &str, java: &mut Command) -> Result<String> {
    java.env(
        "KDC_ROOT",
        loopback::outside(|| tools::unpacked_with("krb5-kdc", &WITH_KDC.split(' ').collect::<Vec<_>>()))?,
    );
    counts(&bed.start_suite(name, java.env("KRB5_CONFIG", bed.dir.join(name).join("krb5.conf")))?.finish()?)
}

pub fn shell(bed: &Bed) -> Result<String> {
    run(bed, "hdfs-shell", &["Shell"])
}

pub fn distcp(bed: &Bed) -> Result<String> {
    run(bed, "distcp-diff", &["SnapshotDiffs"])
}

pub fn mapreduce(bed: &Bed) -> Result<String> {
    let counts = counts(&bed.run_with_faults("mapreduce", runner(bed, "")?.arg("Jobs"))?)?;
    // TeraSort asks for ten replicas of this file, which is more than the cluster has datanodes.
    bed.cluster.run(["setrep", "3", "/tera/sorted/_partition.lst"])?;
    bed.wait_healthy()?;
    Ok(counts)
}

fn run(bed: &Bed, name: &str, args: &[&str]) -> Result<String> {
    counts(&bed.start_suite(name, runner(bed, "")?.args(args))?.finish()?)
}

/// The command that runs a suite, with the libraries of a Maven profile. Downloads and compiles what is missing.
fn runner(bed: &Bed, profile: &str) -> Result<Command> {
    let (dir, classes) = (sources().join("hadoop"), bed.dir.join("classes"));
    let jars = java::libraries("hadoop", profile)?;
    let entries = fs::read_dir(dir.join("src"))?.chain(fs::read_dir(dir.join("kerberos"))?);
    let files = entries.map(|entry| Ok(entry?.path())).collect::<Result<Vec<_>>>()?;
    java::compile(&files, &jars, &classes)?;
    let mut java = java::command(&classes, &dir.join("resources"), &jars);
    java.arg("Main");
    Ok(java)
}
