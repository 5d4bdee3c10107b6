//! The suites in `deploy/testbed/compat/applications`: Spark, Flink and Storm while nodes are killed, HBase and
//! Iceberg while gateways are killed, and servers that are killed together with their mount.

use std::process::Command;

use anyhow::Result;

use super::bed::Bed;
use super::{conda, counts, java, pytest_counts, python, sources};
use crate::{prerequisites, tools};

/// From conda-forge, because installing Debian's packages would start system services.
const SERVERS: [&str; 3] = ["postgresql=18.6", "rabbitmq-server=4.2.5", "redis-server=8.8.0"];
const JAVA_SERVERS: [&str; 3] = ["cassandra", "kafka", "zookeeper"];

pub fn spark(bed: &Bed) -> Result<String> {
    let mut java = job(bed, "spark", "SparkJob")?;
    let _gateway = bed.start_s3_gateway("spark", &mut java)?;
    counts(&bed.run_with_faults("spark", &mut java)?)
}

pub fn flink(bed: &Bed) -> Result<String> {
    counts(&bed.run_with_faults("flink", &mut job(bed, "flink", "FlinkJob")?)?)
}

pub fn storm(bed: &Bed) -> Result<String> {
    counts(&bed.run_with_faults("storm", &mut job(bed, "storm", "StormJob")?)?)
}

pub fn hbase(bed: &Bed) -> Result<String> {
    counts(&bed.start_suite("hbase", &mut job(bed, "hbase", "HBaseJob")?)?.finish()?)
}

pub fn iceberg(bed: &Bed) -> Result<String> {
    counts(&bed.start_suite("iceberg", &mut job(bed, "iceberg", "IcebergJob")?)?.finish()?)
}

pub fn servers(bed: &Bed) -> Result<String> {
    prerequisites::install_for_change_feed()?;
    let (dir, report) = (sources().join("applications"), bed.dir.join("servers.xml"));
    let mut pytest = Command::new(python("servers", &dir.join("requirements.txt"))?);
    pytest.args(["-B", "-m", "pytest", "--junit-xml"]).arg(&report).arg(&dir);
    pytest.env("SERVER_PROGRAMS", conda("servers", &SERVERS)?);
    // The etcd of conda-forge is 3.4.16, in which a single member acknowledges a write before it has synced its log.
    pytest.env("ETCD_PROGRAM", tools::unpacked("etcd-server")?.join("etcd"));
    crate::prerequisites::install_for_cassandra()?;
    for server in JAVA_SERVERS {
        pytest.env(format!("{}_CLASS_PATH", server.to_uppercase()), java::libraries("applications", server)?);
    }
    let ran = bed.start_suite("servers", &mut pytest)?.finish();
    // A failed test may have left the mount dead.
    bed.cluster.start_all()?;
    ran?;
    pytest_counts(&report)
}

/// The command that runs a class with the libraries of a Maven profile.
fn job(bed: &Bed, profile: &str, class: &str) -> Result<Command> {
    let (dir, classes) = (sources().join("applications"), bed.dir.join(format!("classes-{profile}")));
    let jars = java::libraries("applications", profile)?;
    let files = ["src/Suite", "src/GatewayPair", "../hadoop/src/GatewayProcess", &format!("src/{class}")]
        .map(|file| dir.join(format!("{file}.java")));
    java::compile(&files, &jars, &classes)?;
    let mut java = java::command(&classes, &dir.join("resources"), &jars);
    java.arg(format!("@{}", dir.join("resources/jvm.options").display())).arg(class);
    Ok(java)
}
