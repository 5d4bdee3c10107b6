//! `cargo xtask bench s3`: s5cmd uploads and downloads the same files through the S3 gateways of dfs and SeaweedFS.

use std::fs::{self, File};
use std::io::Read;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Instant;

use anyhow::{Context, Result, ensure};
use dfs_cluster::{Cluster, Layout};
use serde_json::Value;

use super::rows::drop_caches;
use super::{Place, Report, seaweedfs};
use crate::compat;
use crate::run::{must, output};

/// What s5cmd logs before it repeats a request.
const RETRY: &str = "DEBUG retryable error";

#[derive(clap::Args)]
pub struct Options {
    #[command(flatten)]
    place: Place,
    #[command(flatten)]
    report: Report,
    /// The program of SeaweedFS [default: `weed` on PATH]
    #[arg(long, value_name = "FILE")]
    weed: Option<PathBuf>,
    /// The program s5cmd [default: `s5cmd` on PATH, or else installed with micromamba]
    #[arg(long, value_name = "FILE")]
    s5cmd: Option<PathBuf>,
    /// Number of 64 MiB objects
    #[arg(long, value_name = "N", default_value_t = 16, value_parser = clap::value_parser!(u64).range(1..))]
    large: u64,
    /// Number of 4 KiB objects
    #[arg(long, value_name = "N", default_value_t = 4000, value_parser = clap::value_parser!(u64).range(1..))]
    small: u64,
}

struct Workload {
    name: &'static str,
    count: u64,
    bytes: u64,
    /// Objects in flight.
    workers: u32,
}

struct Row {
    name: String,
    rate: f64,
    /// Requests that failed and that s5cmd repeated.
    retries: usize,
}

pub fn run(options: &Options) -> Result<()> {
    ensure!(rustix::process::geteuid().is_root(), "the comparison needs root: for network namespaces and cold caches");
    let weed = options.weed.clone().or_else(seaweedfs::find).context("put `weed` on PATH, or name it with --weed")?;
    let s5cmd = options.s5cmd.clone().map_or_else(compat::s5cmd, Ok)?;
    let (weed, (program, dir)) = (weed.canonicalize()?, options.place.take()?);
    let workloads = [
        Workload { name: "64 MiB", count: options.large, bytes: 64 << 20, workers: 4 },
        Workload { name: "4 KiB", count: options.small, bytes: 4 << 10, workers: 32 },
    ];
    for Workload { name, count, bytes, .. } in &workloads {
        fs::create_dir(dir.join(name))?;
        for number in 0..*count {
            let mut file = File::create(dir.join(name).join(number.to_string()))?;
            std::io::copy(&mut File::open("/dev/urandom")?.take(*bytes), &mut file)?;
        }
    }
    let ours = {
        let cluster = Cluster::up(&program, &dir.join("dfs"), Layout { datanodes: 3, ..Layout::default() })?;
        let [url, id, secret] = start_gateway(&cluster)?;
        let client = || connect(Command::new(&s5cmd), &url, &id, &secret);
        output(client().args(["mb", "s3://bench"]))?;
        measure(&dir, &workloads, client)?
    };
    fs::remove_dir_all(dir.join("dfs"))?;
    let theirs = {
        let (servers, url) = seaweedfs::start_s3(&weed, &dir.join("seaweedfs"))?;
        let client = || connect(servers.command(0, &s5cmd), &url, seaweedfs::S3_KEY, seaweedfs::S3_KEY);
        servers.wait("a bucket", || Ok(output(client().args(["mb", "s3://bench"])).is_ok()))?;
        // The first object creates the bucket's volumes. Once it has volumes, the master of SeaweedFS 4.18 assigns no
        // space until 15 s after its start, and concurrent uploads fail. The second object waits for that.
        let small = dir.join(workloads[1].name).join("0");
        for what in ["volumes", "the master"] {
            servers.wait(what, || Ok(output(client().arg("cp").arg(&small).arg("s3://bench/probe")).is_ok()))?;
        }
        measure(&dir, &workloads, client)?
    };
    let mut text = format!("{:<28} {:>9} {:>9} {:>6} {:>9}\n", "", "dfs", "SeaweedFS", "ratio", "retries");
    for (ours, theirs) in ours.iter().zip(&theirs) {
        let (ratio, retries) = (ours.rate / theirs.rate, format!("{}, {}", ours.retries, theirs.retries));
        text += &format!("{:<28} {:>9.0} {:>9.0} {ratio:>6.2} {retries:>9}\n", ours.name, ours.rate, theirs.rate);
    }
    text += "Both keep three copies. Before it answers an upload, dfs syncs two copies\n\
             and the metadata. SeaweedFS, with its defaults, syncs nothing.\n";
    options.report.print(&text)?;
    Ok(fs::remove_dir_all(&dir)?)
}

/// Returns the gateway's URL, an access key and its secret.
pub(super) fn start_gateway(cluster: &Cluster) -> Result<[String; 3]> {
    let started: Value = serde_json::from_str(&cluster.run(["up", "--gateway", "--json"])?)?;
    let fields = ["s3", "access_key", "secret_key"].map(|field| started["gateway"][field].as_str().unwrap_or_default());
    ensure!(!fields[0].is_empty(), "`dfs up` reported no gateway");
    Ok(fields.map(str::to_owned))
}

/// Clears the client's environment, so that it uses only this key.
pub(super) fn use_key<'a>(client: &'a mut Command, id: &str, secret: &str) -> &'a mut Command {
    client.env_clear().env("PATH", std::env::var_os("PATH").unwrap_or_default());
    client.envs([("AWS_ACCESS_KEY_ID", id), ("AWS_SECRET_ACCESS_KEY", secret), ("AWS_REGION", "us-east-1")]);
    client.env("AWS_EC2_METADATA_DISABLED", "true")
}

fn connect(mut s5cmd: Command, url: &str, id: &str, secret: &str) -> Command {
    // s5cmd reports its retries only at this level.
    use_key(&mut s5cmd, id, secret).args(["--log", "debug", "--endpoint-url", url]);
    s5cmd
}

fn measure(dir: &Path, workloads: &[Workload], client: impl Fn() -> Command) -> Result<Vec<Row>> {
    let mut rows = Vec::new();
    for &Workload { name, count, bytes, workers } in workloads {
        let copy = |operands: [String; 2]| {
            // With this part size, every object takes one request.
            output(client().args(["--numworkers", &workers.to_string(), "cp", "--part-size", "128"]).args(operands))
        };
        let (source, back, objects) = (dir.join(name), dir.join("back"), format!("s3://bench/{bytes}/"));
        let (unit, amount) = if bytes >= 1 << 20 { ("MiB/s", (count * bytes) >> 20) } else { ("objects/s", count) };
        let [from, to] = [&source, &back].map(|dir| format!("{}/", dir.display()));
        // Uncounted, so that the servers have opened their connections.
        copy([format!("{from}0"), format!("s3://bench/warm-up/{bytes}")])?;
        for (verb, operands) in [("upload", [from, objects.clone()]), ("download", [format!("{objects}*"), to])] {
            drop_caches();
            let start = Instant::now();
            let log = copy(operands)?;
            let rate = amount as f64 / start.elapsed().as_secs_f64();
            rows.push(Row { name: format!("{verb} {name}, {unit}"), rate, retries: log.matches(RETRY).count() });
        }
        must(Command::new("diff").arg("-rq").args([&source, &back]))?;
        fs::remove_dir_all(back)?;
    }
    Ok(rows)
}
