//! The suites in `deploy/testbed/compat/hadoop`, which run Hadoop's own client in one JVM each.

use std::fs;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use serde_json::Value;

use super::bed::Bed;
use super::{installed, sources};
use crate::prerequisites;
use crate::run::{must, output};

/// The optimising compiler costs more time than it saves in runs as short as these.
const QUICK_START: &str = "-XX:TieredStopAtLevel=1";
const CLASS_PATH_GOAL: &str = "org.apache.maven.plugins:maven-dependency-plugin:3.6.1:build-classpath";

pub fn hdfs_contract(bed: &Bed) -> Result<String> {
    run(bed, "hdfs-contract", &["Contracts", "hdfs"])
}

pub fn webhdfs_contract(bed: &Bed) -> Result<String> {
    run(bed, "webhdfs-contract", &["Contracts", "webhdfs"])
}

pub fn s3a_contract(bed: &Bed) -> Result<String> {
    let mut java = java(bed, "s3a")?;
    let (_gateway, addr) = bed.start_s3_gateway()?;
    bed.cluster.run(["mkdir", "-p", "/buckets/contract"])?;
    let key: Value = serde_json::from_str(&bed.cluster.run(["s3", "key", "add", "root", "--json"])?)?;
    for (variable, field) in [("S3_ACCESS_KEY", "access_key"), ("S3_SECRET_KEY", "secret_key")] {
        java.env(variable, key[field].as_str().with_context(|| format!("the new key has no {field}"))?);
    }
    java.args(["Contracts", "s3a"]).env("S3_ADDRESS", addr.to_string()).env("AWS_EC2_METADATA_DISABLED", "true");
    counts(&bed.start_suite("s3a-contract", &mut java)?.finish()?)
}

pub fn gateways(bed: &Bed) -> Result<String> {
    run(bed, "hdfs-gateways", &["Gateways"])
}

pub fn shell(bed: &Bed) -> Result<String> {
    run(bed, "hdfs-shell", &["Shell"])
}

/// Kills a datanode and the leader when the test asks for it, which it does while TeraSort runs.
pub fn mapreduce(bed: &Bed) -> Result<String> {
    let mut running = bed.start_suite("mapreduce", java(bed, "")?.arg("Jobs"))?;
    let request = bed.dir.join("mapreduce/kill-nodes");
    while !request.exists() && !running.has_ended()? {
        std::thread::sleep(Duration::from_millis(20));
    }
    if request.exists() {
        bed.cluster.kill(&bed.cluster.leader(Duration::from_secs(30))?)?;
        bed.cluster.kill("dn1")?;
        fs::remove_file(&request)?;
    }
    let counts = counts(&running.finish()?)?;
    bed.cluster.start_all()?;
    // TeraSort asks for ten replicas of this file, which is more than the cluster has datanodes.
    bed.cluster.run(["setrep", "3", "/tera/sorted/_partition.lst"])?;
    bed.cluster.wait_healthy(Duration::from_secs(180))?;
    Ok(counts)
}

fn run(bed: &Bed, name: &str, args: &[&str]) -> Result<String> {
    counts(&bed.start_suite(name, java(bed, "")?.args(args))?.finish()?)
}

fn counts(log: &str) -> Result<String> {
    Ok(log.lines().find_map(|line| line.strip_prefix("result: ")).context("the suite printed no result")?.to_owned())
}

/// The command that runs a suite, with the libraries of a Maven profile. Downloads and compiles what is missing.
fn java(bed: &Bed, profile: &str) -> Result<Command> {
    prerequisites::install_for_hadoop()?;
    let (dir, classes) = (sources().join("hadoop"), bed.dir.join("classes"));
    let list = installed(&format!("hadoop{profile}"), &dir.join("pom.xml"))?;
    let is_complete = |jars: &str| jars.split(':').all(|jar| fs::exists(jar).unwrap_or(false));
    if !fs::read_to_string(&list).is_ok_and(|jars| is_complete(&jars)) {
        eprintln!("downloading Hadoop with Maven");
        let mut maven = Command::new("mvn");
        maven.args(["--batch-mode", "--quiet", CLASS_PATH_GOAL]).arg(format!("-Dmdep.outputFile={}", list.display()));
        maven.args((!profile.is_empty()).then(|| format!("-P{profile}")));
        must(maven.current_dir(&dir))?;
    }
    let jars = fs::read_to_string(&list)?;
    ensure!(is_complete(&jars), "{} names files that do not exist", list.display());
    if !classes.exists() {
        let files = fs::read_dir(dir.join("src"))?.map(|entry| Ok(entry?.path())).collect::<Result<Vec<_>>>()?;
        let mut javac = Command::new("javac");
        javac.arg(format!("-J{QUICK_START}")).args(["-encoding", "UTF-8", "-proc:none", "-cp", &jars, "-d"]);
        output(javac.arg(&classes).args(files))?;
    }
    let mut java = Command::new("java");
    java.args([QUICK_START, "-XX:+UseSerialGC", "-Xmx1g", "--add-opens=java.base/java.lang=ALL-UNNAMED", "-cp"]);
    java.arg(format!("{}:{}:{jars}", classes.display(), dir.join("resources").display())).arg("Main");
    Ok(java)
}
