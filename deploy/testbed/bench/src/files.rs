//! `cargo xtask bench files`: one metadata group with many small files. docs/benchmarks.md describes the method.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use dfs_client::{ClusterConfig, Dfs, MakeOptions, Options as ClientOptions};
use dfs_cluster::{Cluster, Dice, Layout};
use dfs_proto::msg::meta::NewNode;
use dfs_proto::{Caller, InodeId, Name};
use serde_json::json;
use tokio::runtime::Runtime;
use tokio::task::JoinSet;

use super::Place;
use super::scale::{Figures, number};
use crate::run::must;

#[derive(clap::Args)]
pub struct Options {
    #[command(flatten)]
    place: Place,
    /// Numbers of files; `k` and `M` multiply
    #[arg(long, value_delimiter = ',', default_value = "1M,10M", value_parser = parse_count)]
    files: Vec<u64>,
    /// Requests for each rate
    #[arg(long, default_value = "100k", value_parser = parse_count)]
    requests: u64,
    /// The namenode's block cache, in MiB
    #[arg(long, default_value_t = 2048)]
    cache_mib: u32,
    /// Measurements to leave out; a backup and a new namenode need the most disk space
    #[arg(long, value_delimiter = ',')]
    skip: Vec<Part>,
    /// Also write the results to this file as JSON
    #[arg(long, value_name = "FILE")]
    save: Option<PathBuf>,
}

#[derive(clap::ValueEnum, Clone, Copy, PartialEq)]
enum Part {
    Fsck,
    Backup,
    Namenode,
}

fn parse_count(text: &str) -> Result<u64, &'static str> {
    number(text).filter(|count| (1..=1_000_000_000).contains(count)).ok_or("expected a number from 1 to 1000M")
}

const NAMENODE: &str = "nn1";
const PARALLEL: usize = 32;
/// As `dfs synthesize` lays the files out.
const PER_DIRECTORY: u64 = 1000;
const DEADLINE: Duration = Duration::from_secs(600);

pub fn run(options: &Options) -> Result<()> {
    let (program, dir) = options.place.take()?;
    let (cores, mut sizes) = (std::thread::available_parallelism().map_or(1, usize::from), Vec::new());
    for &files in &options.files {
        println!();
        let (data, mut figures) = (dir.join("data"), Figures::default());
        figures.add("files", "files", files as f64);
        let measured = measure(&program, &data, files, options, &mut figures);
        sizes.push(figures.object());
        if let Some(file) = &options.save {
            let Options { requests, cache_mib, .. } = options;
            let report = json!({"schema": 1, "machine": {"cores": cores}, "requests": requests, "cache_mib": cache_mib, "sizes": sizes});
            fs::write(file, serde_json::to_string_pretty(&report)? + "\n")?;
        }
        measured.with_context(|| format!("the cluster's logs are in {}", data.display()))?;
        fs::remove_dir_all(&data)?;
    }
    Ok(fs::remove_dir_all(&dir)?)
}

fn seconds<T>(work: impl FnOnce() -> Result<T>) -> Result<f64> {
    let begun = Instant::now();
    work().map(|_| begun.elapsed().as_secs_f64())
}

fn measure(program: &Path, dir: &Path, files: u64, options: &Options, figures: &mut Figures) -> Result<()> {
    let cluster = Cluster::up(program, dir, Layout { namenodes: 1, datanodes: 3, ..Layout::default() })?;
    figures.add("setup_s", "setup of the benchmark, s", seconds(|| load(&cluster, files, options.cache_mib))?);
    figures.add("metadata_mib", "metadata on disk, MiB", mib_below(&dir.join(NAMENODE).join("data/state"))?);
    let (config, runtime) = (ClusterConfig::load(&cluster.config())?, Runtime::new()?);
    runtime.block_on(rates(&config, files, options.requests, figures))?;
    figures.add("serving_memory_mib", "peak memory while serving, MiB", peak_mib(&cluster)?);

    let last = format!("/d{:07}/f{:010}", (files - 1) / PER_DIRECTORY, files - 1);
    cluster.kill(NAMENODE)?;
    let restart = || {
        cluster.start(NAMENODE)?;
        cluster.leader(DEADLINE)?;
        cluster.run(["stat", &last])
    };
    figures.add("restart_s", "restart after a kill, until a lookup, s", seconds(restart)?);
    cluster.wait_healthy(DEADLINE)?;
    if !options.skip.contains(&Part::Fsck) {
        figures.add("fsck_s", "dfs fsck /, s", seconds(|| cluster.run(["fsck", "/"]))?);
    }
    if !options.skip.contains(&Part::Backup) {
        let backups = dir.join("backups");
        figures.add(
            "backup_s",
            "dfs backup create, s",
            seconds(|| cluster.run(["backup", "create", &backups.to_string_lossy()]))?,
        );
        figures.add("backup_mib", "backup file, MiB", mib_below(&backups)?);
        fs::remove_dir_all(backups)?;
    }
    if !options.skip.contains(&Part::Namenode) {
        // The files are not in the log, so the new namenode must get a Raft snapshot.
        runtime.block_on(async { Dfs::connect(&config, ClientOptions::default()).await?.admin().purge_log().await })?;
        figures.add(
            "new_namenode_s",
            "an empty namenode becomes a voter, s",
            seconds(|| cluster.run(["namenode", "add"]))?,
        );
        cluster.run(["namenode", "transfer-leader", "nn2"])?;
    }
    ensure!(cluster.output(["cat", &last])?.stdout.len() == 4096, "cannot read {last}");
    figures.add("maintenance_memory_mib", "peak memory since the restart, MiB", peak_mib(&cluster)?);
    Ok(())
}

fn load(cluster: &Cluster, files: u64, cache_mib: u32) -> Result<()> {
    let (source, settings) = (cluster.dir().join("source"), cluster.dir().join(NAMENODE).join("namenode.toml"));
    let mut dice = Dice::new(1);
    fs::write(&source, (0..4 << 20).flat_map(|_| dice.throw().to_le_bytes()).collect::<Vec<u8>>())?;
    must(cluster.dfs(["put", "--quiet"]).arg(&source).arg("/source"))?;
    cluster.wait_healthy(DEADLINE)?;
    cluster.stop(NAMENODE)?;
    must(cluster.dfs(["synthesize", "--files", &files.to_string(), "--config"]).arg(&settings))?;
    let store = format!("\n[store]\ncache_bytes = {}\n", u64::from(cache_mib) << 20);
    fs::write(&settings, fs::read_to_string(&settings)? + &store)?;
    cluster.start(NAMENODE)?;
    cluster.wait_healthy(DEADLINE).map(drop)
}

async fn rates(config: &ClusterConfig, files: u64, requests: u64, figures: &mut Figures) -> Result<()> {
    let (dfs, mut dice) = (Dfs::connect(config, ClientOptions::default()).await?, Dice::new(2));
    // The directories have consecutive numbers. Looking them up would warm the cache.
    let first = dfs.resolve(&Caller::ROOT, "/d0000000").await?.inode;
    let mut draw = || -> Arc<[u64]> { (0..requests).map(|_| dice.throw() % files).collect() };
    let (read, written) = (draw(), draw());
    for (key, label, sample, creates) in [
        ("cold_lookups_per_s", "random lookups, first pass, per s", &read, false),
        ("warm_lookups_per_s", "the same lookups again, per s", &read, false),
        ("cold_creates_per_s", "creates in random directories, per s", &written, true),
        ("warm_creates_per_s", "creates in the same directories again, per s", &written, true),
    ] {
        let (begun, mut tasks) = (Instant::now(), JoinSet::new());
        for task in 0..PARALLEL {
            let (dfs, sample) = (dfs.clone(), sample.clone());
            tasks.spawn(async move {
                for (at, file) in sample.iter().enumerate().skip(task).step_by(PARALLEL) {
                    let parent = InodeId(first.0 + file / PER_DIRECTORY);
                    if creates {
                        let name = Name::new(format!("f{file:010}-{}{at}", &key[..4]))?;
                        dfs.make(&Caller::ROOT, parent, &name, NewNode::File, 0o644, MakeOptions::default()).await?;
                    } else {
                        dfs.lookup(&Caller::ROOT, parent, &Name::new(format!("f{file:010}"))?).await?;
                    }
                }
                anyhow::Ok(())
            });
        }
        tasks.join_all().await.into_iter().collect::<Result<()>>()?;
        figures.add(key, label, requests as f64 / begun.elapsed().as_secs_f64());
    }
    Ok(dfs.shutdown().await?)
}

fn peak_mib(cluster: &Cluster) -> Result<f64> {
    let status = fs::read_to_string(format!("/proc/{}/status", cluster.pid(NAMENODE)?.as_raw_nonzero()))?;
    let kib = status.lines().find_map(|line| line.strip_prefix("VmHWM:")?.split_whitespace().next());
    Ok(kib.context("the namenode has exited")?.parse::<f64>()? / 1024.0)
}

pub(super) fn mib_below(path: &Path) -> Result<f64> {
    if !path.is_dir() {
        // A compaction may just have removed the file.
        return Ok(path.metadata().map_or(0, |file| file.len()) as f64 / f64::from(1 << 20));
    }
    fs::read_dir(path)?.map(|entry| mib_below(&entry?.path())).sum()
}
