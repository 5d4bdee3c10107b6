//! The options that every command takes.

use std::path::PathBuf;

use anstream::stream::RawStream;
use anstream::{AutoStream, ColorChoice};
use clap::builder::{PathBufValueParser, TypedValueParser};
use clap::{Args, ValueEnum};
use dfs_client::discovery::{CLUSTER_VARIABLE, LOCAL_CLUSTER_FILE, cluster_file};

#[derive(Args, Clone, Debug)]
#[command(next_help_heading = "Global options")]
pub struct Global {
    /// Cluster file written by `dfs up` or `dfs cluster`, or its directory; if the default does not exist,
    /// the cluster of the current mount, ~/.config/dfs/cluster.toml or /etc/dfs/cluster.toml is used
    #[arg(value_parser = PathBufValueParser::new().map(cluster_file))]
    #[arg(long, global = true, env = CLUSTER_VARIABLE, value_name = "FILE", default_value = LOCAL_CLUSTER_FILE)]
    pub cluster: PathBuf,
    /// Neither `--cluster` nor `DFS_CLUSTER` was given.
    #[arg(skip)]
    pub cluster_is_default: bool,
    /// Print one JSON object, or one per line for a stream of results
    #[arg(long, global = true)]
    pub json: bool,
    /// Suppress progress, notes and warnings; errors are still printed
    #[arg(short, long, global = true)]
    pub quiet: bool,
    /// Print more detail
    #[arg(short, long, global = true)]
    pub verbose: bool,
    /// When to colour the output
    #[arg(long, global = true, value_name = "WHEN", default_value = "auto", ignore_case = true)]
    pub color: Color,
    /// Log filter, such as `debug` or `dfs_client=trace,warn`
    #[arg(long, global = true, env = "DFS_LOG", value_name = "FILTER")]
    pub log: Option<String>,
    /// Log format; `json` writes one object per line
    #[arg(long, global = true, env = "DFS_LOG_FORMAT", value_name = "FORMAT", default_value = "text")]
    pub log_format: crate::logging::Format,
}

#[derive(ValueEnum, Clone, Copy, PartialEq, Eq, Debug)]
pub enum Color {
    Auto,
    Always,
    Never,
}

impl Color {
    /// Whether to colour what is written to `stream`. `Auto` follows `NO_COLOR`, `CLICOLOR_FORCE`, `CLICOLOR` and `TERM`.
    pub fn applies_to(self, stream: &impl RawStream) -> bool {
        match self {
            Color::Always => true,
            Color::Never => false,
            // anstream takes any value of CLICOLOR_FORCE as a yes.
            Color::Auto if !stream.is_terminal() && std::env::var_os("CLICOLOR_FORCE").is_some_and(|v| v == "0") => {
                false
            }
            Color::Auto => AutoStream::choice(stream) != ColorChoice::Never,
        }
    }
}
