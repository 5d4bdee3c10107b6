//! `cargo xtask bench scale`: one real namenode with many simulated datanodes. docs/benchmarks.md describes the method.

mod datanode;
mod fleet;
mod rules;

use std::fs;
use std::path::{Path, PathBuf};
use std::str::FromStr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use dfs_client::{ClusterConfig, Dfs, MakeOptions, Options as ClientOptions};
use dfs_cluster::{Cluster, Layout};
use dfs_proto::msg::meta::NewNode;
use dfs_proto::{Caller, InodeId, Name};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use serde_json::{Map, Value, json};
use tokio::runtime::Runtime;

use super::Place;
use crate::prerequisites;
use crate::run::must;
use datanode::{Copies, VOLUMES};
use fleet::Fleet;

#[derive(clap::Args)]
pub struct Options {
    #[command(flatten)]
    place: Place,
    /// Cluster sizes, each as DATANODESxCHUNKS; `k` and `M` multiply
    #[arg(long, value_delimiter = ',', default_value = "100x1M,1000x10M")]
    sizes: Vec<Size>,
    /// Time that a simulated copy takes, in milliseconds; with 0, only the leader limits the repair
    #[arg(long, default_value_t = 0)]
    copy_ms: u64,
    /// Stop waiting for a repair after this many seconds
    #[arg(long, default_value_t = 600)]
    repair_seconds: u64,
    /// Instead of measuring, print the console's address and keep each cluster for this many seconds; a datanode
    /// fails at once and a rack halfway through, and each copy takes at least 2 s
    #[arg(long, value_name = "SECONDS")]
    keep: Option<u64>,
    /// Also write the results to this file as JSON
    #[arg(long, value_name = "FILE")]
    save: Option<PathBuf>,
}

#[derive(Clone, Copy, PartialEq, Debug)]
struct Size {
    nodes: usize,
    chunks: u64,
}

impl Size {
    fn racks(self) -> usize {
        self.nodes.div_ceil(NODES_PER_RACK).max(5)
    }

    fn files(self) -> u64 {
        self.chunks.div_ceil(CHUNKS_PER_FILE)
    }

    /// The indexes of the datanodes in the second rack. The single datanode that fails is in the first.
    fn failing_rack(self) -> impl Iterator<Item = usize> {
        (1..self.nodes).step_by(self.racks())
    }
}

pub(super) fn number(text: &str) -> Option<u64> {
    let factor = if text.ends_with('M') {
        1_000_000
    } else if text.ends_with('k') {
        1000
    } else {
        1
    };
    text.strip_suffix(['k', 'M']).unwrap_or(text).parse::<u64>().ok()?.checked_mul(factor)
}

impl FromStr for Size {
    type Err = String;

    fn from_str(text: &str) -> Result<Size, String> {
        match text.split_once('x').map(|(nodes, chunks)| (number(nodes), number(chunks))) {
            Some((Some(nodes @ 5..=10_000), Some(chunks @ 1000..=1_000_000_000))) => {
                Ok(Size { nodes: nodes as usize, chunks })
            }
            _ => Err("expected 5 to 10k datanodes and 1k to 1000M chunks, as in 100x1M".to_owned()),
        }
    }
}

const NODES_PER_RACK: usize = 20;
const CHUNKS_PER_FILE: u64 = 1000;
const NAMENODE: &str = "nn1";
/// With the default timers, datanodes would be suspect or dead before a thousand handshakes on one machine are done.
const SUSPECT_AFTER: Duration = Duration::from_secs(13);
const DEAD_AFTER: Duration = Duration::from_secs(15);
/// For the start, with the first count of all chunks.
const START_DEADLINE: Duration = Duration::from_secs(120);
/// How long idle CPU use and idle latency are measured.
const IDLE: Duration = Duration::from_secs(5);
const LOOKUP_PAUSE: Duration = Duration::from_millis(2);

pub fn run(options: &Options) -> Result<()> {
    prerequisites::install()?;
    let files = getrlimit(Resource::Nofile);
    setrlimit(Resource::Nofile, Rlimit { current: files.maximum, ..files })?;
    let (program, dir) = options.place.take()?;
    let cores = std::thread::available_parallelism().map_or(1, usize::from);
    let mut report = json!({ "schema": 1, "machine": { "cores": cores }, "copy_ms": options.copy_ms });
    let save = |report: &Value| -> Result<()> {
        let Some(file) = &options.save else { return Ok(()) };
        Ok(fs::write(file, serde_json::to_string_pretty(report)? + "\n")?)
    };
    if let (Some(size), None) = (options.sizes.first(), options.keep) {
        report["placement"] = rules::run(*size);
    }
    let mut columns = Vec::new();
    for &size in &options.sizes {
        let Size { nodes, chunks } = size;
        println!("\n{nodes} datanodes with {VOLUMES} disks each in {} racks, {chunks} chunks", size.racks());
        let (data, mut figures) = (dir.join("data"), Figures::default());
        let measured = Bed::new(&program, &data, size, options, &mut figures).and_then(|mut bed| match options.keep {
            Some(seconds) => bed.keep(Duration::from_secs(seconds)),
            None => bed.measure(Duration::from_secs(options.repair_seconds), &mut figures),
        });
        columns.push((size, figures));
        report["sizes"] = columns.iter().map(|(size, figures)| figures.json(*size)).collect();
        save(&report)?;
        measured.with_context(|| format!("the cluster's logs are in {}", data.display()))?;
        fs::remove_dir_all(&data)?;
    }
    if options.keep.is_none() {
        print!("\n{}", table(&columns));
    }
    Ok(fs::remove_dir_all(&dir)?)
}

/// The results for one size: the JSON key, the label and the value. Each is printed as soon as it is known.
#[derive(Default)]
pub(super) struct Figures(Vec<(String, String, Option<f64>)>);

impl Figures {
    pub(super) fn add(&mut self, key: impl Into<String>, label: impl Into<String>, value: impl Into<Option<f64>>) {
        let (label, value) = (label.into(), value.into());
        println!("  {label:<48} {:>12}", shown(value));
        self.0.push((key.into(), label, value));
    }

    pub(super) fn object(&self) -> Map<String, Value> {
        self.0.iter().map(|(key, _, value)| (key.clone(), json!(value))).collect()
    }

    fn json(&self, size: Size) -> Value {
        let mut object = self.object();
        object.extend([("datanodes".to_owned(), json!(size.nodes)), ("chunks".to_owned(), json!(size.chunks))]);
        object.into()
    }
}

fn shown(value: Option<f64>) -> String {
    value.map_or("not reached".to_owned(), |value| {
        format!("{value:.*}", if value < 100.0 && value.fract() != 0.0 { 2 } else { 0 })
    })
}

fn table(columns: &[(Size, Figures)]) -> String {
    let line = |label: &str, cell: &dyn Fn(&Size, &Figures) -> String| {
        let cells = columns.iter().map(|(size, figures)| format!(" {:>12}", cell(size, figures)));
        format!("{label:<50}{}\n", cells.collect::<Vec<_>>().concat())
    };
    let mut text =
        line("datanodes", &|size, _| size.nodes.to_string()) + &line("chunks", &|size, _| size.chunks.to_string());
    for (row, (_, label, _)) in columns.iter().take(1).flat_map(|(_, figures)| &figures.0).enumerate() {
        text += &line(label, &|_, figures| shown(figures.0[row].2));
    }
    text
}

/// A loaded, healthy cluster.
struct Bed {
    size: Size,
    fleet: Fleet,
    cluster: Cluster,
    config: ClusterConfig,
    directory: InodeId,
}

impl Bed {
    fn new(program: &Path, dir: &Path, size: Size, options: &Options, figures: &mut Figures) -> Result<Bed> {
        let begun = Instant::now();
        let cluster = Cluster::up(program, dir, Layout { namenodes: 1, datanodes: 3, ..Layout::default() })?;
        let config = ClusterConfig::load(&cluster.config())?;
        let directory = Runtime::new()?.block_on(create_files(&config, size.files()))?;
        cluster.datanodes().iter().try_for_each(|name| cluster.stop(name))?;
        let mut fleet = Fleet::register(dir, &config, size, options)?;
        cluster.stop(NAMENODE)?;
        let (holders, settings) = (dir.join("holders"), dir.join(NAMENODE).join("namenode.toml"));
        fleet.place(&holders)?;
        must(cluster.dfs(["synthesize", "--config"]).arg(&settings).arg("--holders").arg(&holders))?;
        let (suspect_ms, dead_ms) = (SUSPECT_AFTER.as_millis(), DEAD_AFTER.as_millis());
        let timers = format!("\n[timers]\ndatanode_suspect_ms = {suspect_ms}\ndatanode_dead_ms = {dead_ms}\n");
        fs::write(&settings, fs::read_to_string(&settings)? + &timers)?;
        let mut stored_bytes = 0;
        for generation in fs::read_dir(dir.join(NAMENODE).join("data/state"))? {
            for file in fs::read_dir(generation?.path()).into_iter().flatten() {
                stored_bytes += file?.metadata()?.len();
            }
        }
        figures.add("metadata_mib", "metadata on disk, MiB", (stored_bytes >> 20) as f64);
        figures.add("setup_s", "setup of the benchmark, s", begun.elapsed().as_secs_f64());

        let begun = Instant::now();
        cluster.start(NAMENODE)?;
        cluster.leader(START_DEADLINE)?;
        fleet.start();
        let bed = Bed { size, fleet, cluster, config, directory };
        if !bed.becomes_healthy(begun + START_DEADLINE, true) {
            bail!(
                "the cluster did not become healthy: {}",
                bed.cluster.status().context("the cluster did not become healthy")?["chunks"]
            );
        }
        figures.add("start_s", "start until all chunks are counted, s", begun.elapsed().as_secs_f64());
        Ok(bed)
    }

    /// Waits until current counts show every chunk with its replicas and, if `exactly`, with no others.
    fn becomes_healthy(&self, deadline: Instant, exactly: bool) -> bool {
        while Instant::now() < deadline {
            let chunks = self.cluster.status().map(|mut status| status["chunks"].take()).unwrap_or_default();
            let is_current = chunks["age_ms"].as_u64().is_some_and(|age_ms| age_ms < 2000);
            if is_current && chunks["healthy"] == self.size.chunks && (!exactly || chunks["over_replicated"] == 0) {
                return true;
            }
            std::thread::sleep(Duration::from_secs(1));
        }
        false
    }

    fn measure(&mut self, repair_limit: Duration, figures: &mut Figures) -> Result<()> {
        let (cpu_s, begun) = (self.cpu_s()?, Instant::now());
        std::thread::sleep(IDLE);
        let share = (self.cpu_s()? - cpu_s) / begun.elapsed().as_secs_f64();
        figures.add("idle_cpu_percent", "idle: leader CPU, % of one core", 100.0 * share);
        figures.add("idle_memory_mib", "idle: leader memory, MiB", self.memory_mib("VmRSS:")?);
        figures.add("status_s", "idle: dfs status, s", self.time("status")?);
        figures.add("risk_s", "idle: dfs risk, s", self.time("risk")?);
        let [p50_ms, p99_ms] = self.lookup_ms(|| std::thread::sleep(IDLE))?;
        figures.add("idle_lookup_p50_ms", "idle: lookup median, ms", p50_ms);
        figures.add("idle_lookup_p99_ms", "idle: lookup p99, ms", p99_ms);
        self.fail("node", 0..1, repair_limit, figures)?;
        self.fail("rack", self.size.failing_rack(), repair_limit, figures)?;
        figures.add("peak_memory_mib", "leader peak memory, MiB", self.memory_mib("VmHWM:")?);
        let failed = self.fleet.world.failed_heartbeats.load(Ordering::Relaxed);
        figures.add("failed_heartbeats", "heartbeats without a reply", failed as f64);
        Ok(())
    }

    fn fail(
        &mut self,
        what: &str,
        victims: impl Iterator<Item = usize>,
        limit: Duration,
        figures: &mut Figures,
    ) -> Result<()> {
        self.fleet.world.copies.send_replace(Copies::default());
        let (last_heartbeat, lost) = self.fleet.kill(victims)?;
        let declared = last_heartbeat.into_std() + DEAD_AFTER;
        let copies = || *self.fleet.world.copies.borrow();
        std::thread::sleep(declared.saturating_duration_since(Instant::now()));
        let cpu_s = self.cpu_s()?;
        let [p50_ms, p99_ms] = self.lookup_ms(|| {
            while copies().count < lost && Instant::now() < declared + limit {
                std::thread::sleep(Duration::from_millis(50));
            }
        })?;
        let (Copies { count, first, last }, cpu_s) = (copies(), self.cpu_s()? - cpu_s);
        let after = |at: tokio::time::Instant| at.into_std().saturating_duration_since(declared).as_secs_f64();
        let mut add = |key: &str, label: &str, value: Option<f64>| {
            figures.add(format!("{what}_{key}"), format!("{what} death: {label}"), value);
        };
        add("lost_replicas", "replicas lost", Some(lost as f64));
        add("orders", "repair orders", Some(count as f64));
        add("first_order_s", "first repair order, s", first.map(after));
        add("last_order_s", "last repair order, s", last.filter(|_| count >= lost).map(after));
        add("orders_per_s", "repair orders per second", last.map(|last| count as f64 / after(last).max(0.001)));
        add("cpu_us_per_order", "leader CPU per order, microseconds", last.map(|_| 1e6 * cpu_s / count as f64));
        add("lookup_p50_ms", "lookup median, ms", Some(p50_ms));
        add("lookup_p99_ms", "lookup p99, ms", Some(p99_ms));
        let until = |exactly| self.becomes_healthy(declared + limit, exactly).then(|| declared.elapsed().as_secs_f64());
        add("healthy_s", "status shows full health, s", until(false));
        add("forgotten_s", "lost replicas removed, s", until(true));
        Ok(())
    }

    fn keep(&mut self, time: Duration) -> Result<()> {
        println!("console: {}", self.cluster.run(["console"])?.trim());
        println!("export DFS_CLUSTER={}", self.cluster.config().display());
        self.fleet.world.copy_ms.fetch_max(2000, Ordering::Relaxed);
        self.fleet.kill(0..1)?;
        println!("one datanode has failed");
        std::thread::sleep(time / 2);
        self.fleet.kill(self.size.failing_rack())?;
        println!("one rack has failed");
        std::thread::sleep(time / 2);
        Ok(())
    }

    /// The median time of three runs of a command, in seconds.
    fn time(&self, command: &str) -> Result<f64> {
        let mut times = [0.0; 3];
        for time in &mut times {
            let begun = Instant::now();
            let output = self.cluster.output([command])?;
            ensure!(!output.stdout.is_empty(), "dfs {command}: {}", String::from_utf8_lossy(&output.stderr));
            *time = begun.elapsed().as_secs_f64();
        }
        times.sort_by(f64::total_cmp);
        Ok(times[1])
    }

    /// Makes a client without a cache look up one file after another while `meanwhile` runs. Returns the median and the
    /// 99th percentile of the latency.
    fn lookup_ms(&self, meanwhile: impl FnOnce()) -> Result<[f64; 2]> {
        let (config, directory, files, done) =
            (&self.config, self.directory, self.size.files(), AtomicBool::new(false));
        let look_up = async {
            let client = Dfs::connect(config, ClientOptions::default()).await?;
            client.ready().await?;
            let mut times = Vec::new();
            while times.is_empty() || !done.load(Ordering::Relaxed) {
                let (name, begun) = (file_name(times.len() as u64 * 7919 % files)?, Instant::now());
                client.lookup(&Caller::ROOT, directory, &name).await?;
                times.push(begun.elapsed());
                tokio::time::sleep(LOOKUP_PAUSE).await;
            }
            client.shutdown().await?;
            times.sort_unstable();
            Ok::<_, anyhow::Error>([50, 99].map(|percent| times[times.len() * percent / 100].as_secs_f64() * 1000.0))
        };
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        std::thread::scope(|scope| {
            let client = scope.spawn(|| runtime.block_on(look_up));
            meanwhile();
            done.store(true, Ordering::Relaxed);
            client.join().ok().context("the client panicked")?
        })
    }

    fn process_file(&self, name: &str) -> Result<String> {
        Ok(fs::read_to_string(format!("/proc/{}/{name}", self.cluster.pid(NAMENODE)?.as_raw_nonzero()))?)
    }

    fn cpu_s(&self) -> Result<f64> {
        let stat = self.process_file("stat")?;
        // User and system time are the 12th and 13th fields after the program's name.
        let fields = stat.rsplit(')').next().unwrap_or_default().split_whitespace().skip(11).take(2);
        let ticks = fields.map(str::parse::<u64>).sum::<Result<u64, _>>()?;
        Ok(ticks as f64 / rustix::param::clock_ticks_per_second() as f64)
    }

    fn memory_mib(&self, field: &str) -> Result<f64> {
        let status = self.process_file("status")?;
        let kib = status.lines().find_map(|line| line.strip_prefix(field)?.split_whitespace().next());
        Ok((kib.context("the namenode has ended")?.parse::<f64>()? / 1024.0).round())
    }
}

fn file_name(number: u64) -> Result<Name> {
    Ok(Name::new(format!("file{number}"))?)
}

/// Creates empty files, and returns their directory.
async fn create_files(config: &ClusterConfig, count: u64) -> Result<InodeId> {
    let client =
        Dfs::connect(config, ClientOptions { cache_metadata: true, write_behind: true, ..Default::default() }).await?;
    let directory = client.mkdir_all(&Caller::ROOT, "/data", 0o755).await?.inode;
    for number in 0..count {
        client
            .make(&Caller::ROOT, directory, &file_name(number)?, NewNode::File, 0o644, MakeOptions::default())
            .await?;
    }
    client.sync_names().await?;
    client.shutdown().await?;
    Ok(directory)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_are_parsed_and_checked() {
        assert_eq!("1kx10M".parse(), Ok(Size { nodes: 1000, chunks: 10_000_000 }));
        for bad in ["100", "4x1M", "100x", "100x1kM", "100x99999999999999999M"] {
            assert!(bad.parse::<Size>().is_err(), "{bad}");
        }
    }
}
