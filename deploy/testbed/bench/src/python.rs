//! `cargo xtask bench python`: starts a cluster with a mount and a gateway for `client/python/bench/shuffled.py`.

use std::num::NonZeroU32;
use std::path::PathBuf;
use std::process::Command;

use anyhow::{Result, ensure};
use dfs_cluster::{Cluster, Layout};

use super::{Place, Report, s3};
use crate::compat::package;
use crate::run::output;

#[derive(clap::Args)]
pub struct Options {
    #[command(flatten)]
    place: Place,
    #[command(flatten)]
    report: Report,
    /// Use this libdfs_python.so instead of building one
    #[arg(long, value_name = "FILE")]
    extension: Option<PathBuf>,
    /// Number of 100 KB files
    #[arg(long, value_name = "N", default_value = "10000")]
    files: NonZeroU32,
    /// Number of reading processes
    #[arg(long, value_name = "N", default_value = "2")]
    workers: NonZeroU32,
    /// How often each reader reads all files
    #[arg(long, value_name = "N", default_value = "3")]
    rounds: NonZeroU32,
}

pub fn run(Options { place, report, extension, files, workers, rounds }: &Options) -> Result<()> {
    ensure!(rustix::process::geteuid().is_root(), "the benchmark needs root, for cold caches");
    let (program, dir) = place.take()?;
    let site = dir.join("site");
    package::for_benchmark(&site, extension.as_deref())?;
    let mut python = Command::new(package::python_with_s3fs()?);
    let layout = Layout { datanodes: 3, mounts: vec![dir.join("mnt")], mount_options: Vec::new(), ..Layout::default() };
    let cluster = Cluster::up(&program, &dir.join("dfs"), layout)?;
    let [url, id, secret] = s3::start_gateway(&cluster)?;
    s3::use_key(&mut python, &id, &secret).env("DFS_CLUSTER", cluster.config()).env("PYTHONPATH", site);
    python.arg(package::sources().join("bench/shuffled.py")).args(["--s3", &url, "--mount"]).arg(cluster.mount(0));
    python.args([format!("--files={files}"), format!("--workers={workers}"), format!("--rounds={rounds}")]);
    report.print(&output(&mut python)?)?;
    drop(cluster);
    Ok(std::fs::remove_dir_all(&dir)?)
}
