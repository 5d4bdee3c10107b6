//! The flags and servers of native HDFS and WebHDFS.

use std::net::SocketAddr;

use dfs_client::{ClusterConfig, Dfs};
use tokio_util::sync::CancellationToken;

use super::Serving;
use crate::error::{Failure, Result};

#[derive(clap::Args, Debug)]
#[group(id = "hdfs-options")]
pub struct Args {}

impl Args {
    /// Whether either HDFS protocol was asked for.
    pub fn is_enabled(&self) -> bool {
        false
    }
}

/// Binds the ports. The result serves them until `stop` is cancelled.
pub async fn start(_: Args, _: &Dfs, _: &ClusterConfig, _: CancellationToken) -> Result<Serving> {
    Err(Failure::usage("this program does not serve HDFS"))
}

/// The flags with which `dfs up --gateway` starts its gateway.
pub fn local_flags(_rpc: SocketAddr, _data: SocketAddr, _web: SocketAddr) -> Vec<String> {
    Vec::new()
}

/// What `dfs up --gateway` prints for each protocol: its name, its URL and a shell command that uses it.
pub fn local_examples(_rpc: SocketAddr, _web: SocketAddr) -> Vec<(&'static str, String, String)> {
    Vec::new()
}
