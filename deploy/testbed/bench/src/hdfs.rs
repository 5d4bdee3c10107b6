//! `cargo xtask bench hdfs`: Hadoop's client on the HDFS gateway and on real HDFS, which runs from its Maven artifacts.
//!
//! The client and the configuration of HDFS are in `deploy/testbed/compat/hadoop/bench`.

mod real;

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use dfs_cluster::{Cluster, Layout};
use serde_json::Value;

use self::real::Hdfs;
use super::heal::{Healed, heal_dfs};
use super::rows::drop_caches;
use super::{Place, Report};
use crate::compat::{java, sources};
use crate::programs::run::Running;

/// One more than there are replicas, so that a repair is possible.
const DATANODES: usize = 4;
/// For each step.
const DEADLINE: Duration = Duration::from_secs(600);

#[derive(clap::Args)]
pub struct Options {
    #[command(flatten)]
    place: Place,
    #[command(flatten)]
    report: Report,
    /// Size of each of the four files of TestDFSIO, in MiB
    #[arg(long, value_name = "N", default_value_t = 256, value_parser = clap::value_parser!(u64).range(1..))]
    mib: u64,
    /// Number of files that each of eight threads creates, stats, renames and deletes
    #[arg(long, value_name = "N", default_value_t = 500, value_parser = clap::value_parser!(u64).range(1..))]
    files: u64,
    /// Number of records of 1 KiB that one stream writes with `hflush`, and with `hsync`
    #[arg(long, value_name = "N", default_value_t = 2000, value_parser = clap::value_parser!(u64).range(1..))]
    flushes: u64,
    /// Make the datanodes of HDFS sync each block that they close
    #[arg(long)]
    synced: bool,
    /// Number of namenodes of dfs; HDFS has one
    #[arg(long, value_name = "N", default_value_t = 3, value_parser = clap::value_parser!(u8).range(1..=5))]
    namenodes: u8,
}

struct Measured {
    /// The name and the value of each of the client's rows.
    rates: Vec<(String, f64)>,
    start: Duration,
    resident_bytes: u64,
    healed: Healed,
}

/// Hadoop's libraries, with the benchmark's classes and configuration.
struct Hadoop {
    class_path: String,
}

impl Hadoop {
    fn install(classes: &Path) -> Result<Hadoop> {
        let (own, jars) = (sources().join("hadoop/bench"), java::libraries("hadoop", "bench")?);
        java::compile(&[own.join("Bench.java")], &jars, classes)?;
        Ok(Hadoop { class_path: format!("{}:{}:{jars}", classes.display(), own.display()) })
    }

    /// A JVM with its default heap, collector and compilers, whose files are in `dir`.
    fn java(&self, dir: &Path) -> Command {
        let mut java = Command::new("java");
        java.args(["--add-opens=java.base/java.lang=ALL-UNNAMED", "-cp", &self.class_path]);
        java.arg(format!("-Dbench.dir={}", dir.display())).current_dir(dir).env_remove("HADOOP_USER_NAME");
        java
    }

    fn run_client(&self, dir: &Path, uri: &str, options: &Options) -> Result<Vec<(String, f64)>> {
        let mut rates = Vec::new();
        let Options { mib, files, flushes, .. } = *options;
        for (step, size) in [("write", mib), ("read", mib), ("names", files), ("flush", flushes)] {
            drop_caches();
            let log =
                Running::start(step, dir, self.java(dir).args(["Bench", uri, step, &size.to_string()]), DEADLINE)?
                    .finish()?;
            let rows = parse_rows(&log)?;
            ensure!(!rows.is_empty(), "the step `{step}` printed no result; its log is in {}", dir.display());
            rates.extend(rows);
        }
        Ok(rates)
    }
}

pub fn run(options: &Options) -> Result<()> {
    let (program, dir) = options.place.take()?;
    let hadoop = Hadoop::install(&dir.join("classes"))?;
    let ours = in_new_dir(dir.join("dfs"), |dir| measure_dfs(&program, &hadoop, dir, options))?;
    let theirs = in_new_dir(dir.join("hdfs"), |dir| measure_hdfs(&hadoop, dir, options))?;
    let (table, majority, all) = (table(&ours, &theirs), options.namenodes / 2 + 1, options.namenodes);
    let synced = if options.synced { "each block when it is closed" } else { "no data" };
    options.report.print(&format!(
        "{table}\nA ratio above 1 favours dfs. Both keep three copies on {DATANODES} datanodes.\n\
         dfs syncs two copies before it acknowledges data, and each change of a name on\n\
         {majority} of {all} namenodes. HDFS syncs each change of a name on its one namenode,\n\
         and {synced}.\n\
         Only for `hsync` does HDFS sync each record; dfs does so for `hflush` too.\n\
         HDFS is set to declare a datanode dead after 11 s instead of its default 630 s.\n"
    ))?;
    Ok(fs::remove_dir_all(&dir)?)
}

/// The directory stays if the measurement fails, because the logs are in it.
fn in_new_dir(dir: PathBuf, measure: impl FnOnce(&Path) -> Result<Measured>) -> Result<Measured> {
    fs::create_dir(&dir)?;
    let measured = measure(&dir)?;
    fs::remove_dir_all(&dir)?;
    Ok(measured)
}

fn measure_dfs(program: &Path, hadoop: &Hadoop, dir: &Path, options: &Options) -> Result<Measured> {
    let layout = Layout {
        namenodes: options.namenodes.into(),
        datanodes: DATANODES,
        mount_options: Vec::new(),
        extra: vec!["--hdfs".into()],
        ..Layout::default()
    };
    drop_caches();
    let began = Instant::now();
    let cluster = Cluster::up(program, &dir.join("data"), layout)?;
    let start = began.elapsed();
    let started: Value = serde_json::from_str(&cluster.run(["up", "--hdfs", "--json"])?)?;
    let uri = started["gateway"]["hdfs"].as_str().context("`dfs up` reported no gateway")?;
    // The gateway treats root as `nobody`.
    cluster.run(["mkdir", "/bench"])?;
    cluster.run(["chmod", "1777", "/bench"])?;
    let rates = hadoop.run_client(dir, uri, options)?;
    let processes = [cluster.nodes(), vec!["gw1".to_owned()]].concat();
    let resident_bytes = processes.iter().map(|name| cluster.resident_bytes(name)).sum::<Result<u64>>()?;
    cluster.wait_healthy(DEADLINE)?;
    Ok(Measured { rates, start, resident_bytes, healed: heal_dfs(&cluster, DEADLINE)? })
}

fn measure_hdfs(hadoop: &Hadoop, dir: &Path, options: &Options) -> Result<Measured> {
    drop_caches();
    let began = Instant::now();
    let mut hdfs = Hdfs::start(hadoop, dir, options.synced)?;
    let start = began.elapsed();
    let rates = hadoop.run_client(dir, &hdfs.uri(), options)?;
    let resident_bytes = hdfs.resident_bytes()?;
    Ok(Measured { rates, start, resident_bytes, healed: hdfs.heal()? })
}

/// Parses the lines `row: NAME = VALUE`.
fn parse_rows(log: &str) -> Result<Vec<(String, f64)>> {
    let rows = log.lines().filter_map(|line| line.strip_prefix("row: ")?.split_once(" = "));
    rows.map(|(name, value)| Ok((name.to_owned(), value.parse()?))).collect()
}

fn table(ours: &Measured, theirs: &Measured) -> String {
    let costs = |side: &Measured| {
        [
            ("repair after a kill, s", side.healed.whole.as_secs_f64()),
            ("  of which after detection, s", (side.healed.whole - side.healed.noticed).as_secs_f64()),
            ("first start, s", side.start.as_secs_f64()),
            ("memory of all servers, MiB", (side.resident_bytes >> 20) as f64),
        ]
    };
    let line =
        |name: &str, own: f64, other: f64, ratio: f64| format!("{name:<32} {own:>9.1} {other:>9.1} {ratio:>7.2}\n");
    let mut text = format!("{:<32} {:>9} {:>9} {:>7}\n", "", "dfs", "HDFS", "ratio");
    for ((name, own), (_, other)) in ours.rates.iter().zip(&theirs.rates) {
        text += &line(name, *own, *other, own / other);
    }
    for ((name, own), (_, other)) in costs(ours).into_iter().zip(costs(theirs)) {
        text += &line(name, own, other, other / own);
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_ratio_above_one_favours_dfs_for_rates_and_for_costs() {
        let side = |log: &str, cost: u64| Measured {
            rates: parse_rows(log).unwrap(),
            start: Duration::from_secs(cost),
            resident_bytes: cost << 20,
            healed: Healed { noticed: Duration::from_secs(cost), whole: Duration::from_secs(3 * cost) },
        };
        let text = table(&side("a warning\nrow: create, files/s = 30.0\n", 1), &side("row: create, files/s = 15", 2));
        let ratios: Vec<_> = text.lines().filter_map(|line| line.split(' ').next_back()).collect();
        assert_eq!(ratios, ["ratio", "2.00", "2.00", "2.00", "2.00", "2.00"]);
    }
}
