//! Measures the processes, the metadata and the disks during a soak test.

use std::collections::HashMap;
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use rustix::process::{Pid, getpid};
use serde_json::Value;

use super::bed::{Bed, is_measured};
use super::report::{Report, TOTAL};
use super::trend::{COUNT, DISK, MEMORY, MEMORY_WITHOUT_ROCKSDB, METADATA, NAMENODE_MEMORY};
use crate::server::{http_addr, metrics};

const INTERVAL: Duration = Duration::from_secs(15);
const MIB: f64 = (1 << 20) as f64;

pub fn run(bed: &Bed, report: &Report) -> Result<()> {
    let measured: Vec<_> = bed.processes().into_iter().filter(|name| is_measured(name)).collect();
    let pids = measured.iter().map(|name| bed.pid(name)).collect::<Result<Vec<_>>>()?;
    let mut ticks = processor_ticks(bed);
    let ticks_before: u64 = ticks.values().sum();
    let (mut stripes, mut saved_bytes) = (0.0_f64, 0.0_f64);
    loop {
        let continues = report.wait(INTERVAL);
        for (name, pid) in measured.iter().zip(&pids) {
            ensure!(bed.pid(name)? == *pid, "{name} has restarted:\n{}", bed.cluster.log_tail(name, 5));
            report.check(name, sample_process(bed, report, name, *pid));
        }
        for name in bed.size.namenodes() {
            // A fault may have killed this namenode.
            if let Ok(bytes) = bed.pid(&name).and_then(memory_bytes) {
                report.sample_memory(&name, TOTAL, bytes / MIB);
            }
        }
        report.check("metadata backup", sample_metadata(bed, report));
        if let Some(found) = report.check("sampling", sample_cluster(bed, report)) {
            (stripes, saved_bytes) = (stripes.max(found.0), saved_bytes.max(found.1));
        }
        ticks.extend(processor_ticks(bed));
        if !continues {
            break;
        }
    }
    let busy_s = ticks.values().sum::<u64>().saturating_sub(ticks_before) / rustix::param::clock_ticks_per_second();
    println!("the cluster and the workloads used {:.2} cores", busy_s as f64 / report.elapsed().as_secs_f64());
    println!("up to {stripes} stripes existed, and compression saved up to {:.1} MiB", saved_bytes / MIB);
    ensure!(stripes > 0.0 && saved_bytes > 0.0, "erasure coding or compression did not take effect");
    Ok(())
}

fn proc_dir(pid: Pid) -> PathBuf {
    format!("/proc/{}", pid.as_raw_nonzero()).into()
}

/// The processor time of each running process and of this one, with their finished children.
fn processor_ticks(bed: &Bed) -> HashMap<Pid, u64> {
    let ticks = |pid| {
        let stat = fs::read_to_string(proc_dir(pid).join("stat")).ok()?;
        let fields = stat.rsplit_once(')')?.1.split_whitespace().skip(11).take(4);
        Some((pid, fields.filter_map(|field| field.parse::<u64>().ok()).sum()))
    };
    bed.processes().iter().filter_map(|name| bed.pid(name).ok()).chain([getpid()]).filter_map(ticks).collect()
}

/// The number after `name` at the start of a line.
fn number_after(text: &str, name: &str) -> Option<f64> {
    text.lines().find_map(|line| line.strip_prefix(name)?.split_whitespace().next()?.parse().ok())
}

/// Leaves out the program's own pages, which the kernel loads and evicts.
fn memory_bytes(pid: Pid) -> Result<f64> {
    let status = fs::read_to_string(proc_dir(pid).join("status"))?;
    let field = |field| number_after(&status, field).context("the process has exited");
    Ok(1024.0 * (field("RssAnon:")? + field("RssShmem:")? + field("VmSwap:")?))
}

fn sample_process(bed: &Bed, report: &Report, name: &str, pid: Pid) -> Result<()> {
    let status = fs::read_to_string(proc_dir(pid).join("status"))?;
    let threads = number_after(&status, "Threads:").context("the process has exited")?;
    report.sample(&format!("descriptors: {name}"), COUNT, descriptors(pid)? as f64);
    report.sample(&format!("threads: {name}"), COUNT, threads);
    let bytes = memory_bytes(pid)?;
    let is_namenode = name.starts_with("nn");
    report.sample(&format!("memory: {name}"), if is_namenode { NAMENODE_MEMORY } else { MEMORY }, bytes / MIB);
    if is_namenode && let Some(parts) = rocksdb_bytes(bed, name)? {
        for (part, part_bytes) in parts {
            report.sample_memory(name, part, part_bytes / MIB);
        }
        let buffers: f64 = parts.iter().map(|(_, part_bytes)| part_bytes).sum();
        report.sample(&format!("memory: {name} without RocksDB"), MEMORY_WITHOUT_ROCKSDB, (bytes - buffers) / MIB);
    }
    Ok(())
}

/// Leaves out RocksDB's table files, whose number rises and falls with its compactions. A deleted one still counts.
fn descriptors(pid: Pid) -> Result<usize> {
    let files = fs::read_dir(proc_dir(pid).join("fd"))?.flatten().filter_map(|entry| fs::read_link(entry.path()).ok());
    Ok(files.filter(|file| !has_extension(file, "sst")).count())
}

/// The names and sizes of RocksDB's buffers. `None` if a fault prevents the scrape.
fn rocksdb_bytes(bed: &Bed, name: &str) -> Result<Option<[(&'static str, f64); 3]>> {
    let Ok(page) = metrics(http_addr(&bed.cluster, name)?) else { return Ok(None) };
    // No metric covers the memtable of the Raft log. It holds the same entries as that database's write-ahead log.
    let files = files_below(&bed.cluster.dir().join(name).join("data/log"));
    let log: u64 = files.iter().filter(|(path, _)| has_extension(path, "log")).map(|(_, file)| file.len()).sum();
    let memtables = gauge(&page, "dfs_rocksdb_memtable_bytes")?;
    let cache = gauge(&page, "dfs_rocksdb_block_cache_bytes")?;
    Ok(Some([("block cache", cache), ("log memtable", log as f64), ("state memtables", memtables)]))
}

/// The value of a gauge with one series. It has a label on the namenodes of all groups but the first.
fn gauge(page: &str, name: &str) -> Result<f64> {
    let line = page.lines().find(|line| line.split([' ', '{']).next() == Some(name));
    line.and_then(|line| line.rsplit(' ').next()?.parse().ok()).with_context(|| format!("the metrics lack {name}"))
}

/// A backup has every live row, so its size does not depend on when RocksDB compacts.
fn sample_metadata(bed: &Bed, report: &Report) -> Result<()> {
    let printed = bed.dfs("backup create backups --keep=1 --json --allow-late")?;
    ensure!(printed.lines().count() == usize::from(bed.size.groups), "expected one backup per group: {printed}");
    for line in printed.lines() {
        let backup: Value = serde_json::from_str(line)?;
        let file = bed.dir.join(backup["path"].as_str().context("the backup has no path")?);
        let name = format!("metadata: group {} backup size", backup["metadata_group"].as_u64().unwrap_or(0));
        report.sample(&name, METADATA, file.metadata()?.len() as f64 / 1024.0);
    }
    Ok(())
}

/// Returns the number of stripes, and the bytes that compression saves.
fn sample_cluster(bed: &Bed, report: &Report) -> Result<(f64, f64)> {
    let allocated = |dir: &Path| files_below(dir).iter().map(|(_, file)| file.blocks() as f64 * 512.0).sum::<f64>();
    let datanodes: f64 = bed.cluster.datanodes().iter().map(|name| allocated(&bed.cluster.dir().join(name))).sum();
    report.sample("disk: datanodes", DISK, datanodes / MIB);
    report.sample("disk: backup repository", DISK, allocated(&bed.dir.join("repository")) / MIB);
    let space: Value = serde_json::from_str(&bed.dfs("df --json")?)?;
    let number = |value: &Value| value.as_f64().unwrap_or(0.0);
    let mut stripes = 0.0;
    for group in bed.size.groups() {
        // There may be no status during an election.
        let status = group.status(bed).unwrap_or_default();
        for name in ["files", "directories", "chunks", "sessions"] {
            if let Some(count) = status["counts"][name].as_f64() {
                report.sample(&format!("metadata: group {} {name}", group.0), COUNT, count);
            }
        }
        stripes += number(&status["erasure_coding"]["coded"]);
    }
    let saved_bytes = number(&space["compression"]["plain_bytes"]) - number(&space["compression"]["stored_bytes"]);
    Ok((stripes, saved_bytes))
}

fn has_extension(path: &Path, wanted: &str) -> bool {
    path.extension().is_some_and(|extension| extension == wanted)
}

/// Skips the files that are deleted during the walk.
fn files_below(dir: &Path) -> Vec<(PathBuf, fs::Metadata)> {
    let entries = fs::read_dir(dir).into_iter().flatten().flatten();
    let entries = entries.filter_map(|entry| Some((entry.path(), entry.metadata().ok()?)));
    entries.flat_map(|(path, file)| if file.is_dir() { files_below(&path) } else { vec![(path, file)] }).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_gauge_is_found_with_or_without_labels_and_a_missing_one_is_an_error() {
        let page = "# TYPE plain gauge\nplain_total 1\nplain 2\nlabelled{metadata_group=\"1\"} 3\n";
        assert_eq!([gauge(page, "plain").unwrap(), gauge(page, "labelled").unwrap()], [2.0, 3.0]);
        assert!(gauge(page, "missing").is_err());
    }
}
