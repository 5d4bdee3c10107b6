//! `dfs encryption`: the wrapped keys of a node on this machine.

use std::path::{Path, PathBuf};

use dfs_cli::context::Context;
use dfs_cli::error::{Failure, Result, Tally};
use dfs_cli::role;
use dfs_cli::text::escape;
use dfs_rpc::encryption::{Encryption, is_encrypted};
use dfs_rpc::{DataDirError, config_file};
use serde::de::IgnoredAny;
use serde_json::json;

/// Check or rewrap the keys that encrypt a node's disks
#[derive(clap::Args, Debug)]
#[command(
    before_help = "\
Examples:
  dfs encryption check /var/lib/dfs/dn1/datanode.toml
  dfs encryption rewrap /var/lib/dfs/nn1/namenode.toml",
    after_help = "Run these commands on the node's machine. The node can keep running."
)]
pub struct Args {
    #[command(subcommand)]
    task: Task,
}

#[derive(clap::Subcommand, Debug)]
enum Task {
    /// Check that the node could unlock its directories after a reboot
    Check {
        /// Configuration file of the namenode or datanode
        #[arg(value_name = "FILE")]
        config: PathBuf,
    },
    /// Wrap the node's data keys again, after a change of the master key
    Rewrap {
        /// Configuration file of the namenode or datanode
        #[arg(value_name = "FILE")]
        config: PathBuf,
        /// Shell command that unwraps the stored keys, if unwrap_command cannot
        #[arg(long, value_name = "COMMAND")]
        from: Option<String>,
    },
}

pub fn run(context: &Context, args: &Args) -> Result {
    let (Task::Check { config } | Task::Rewrap { config, .. }) = &args.task;
    let (directories, encryption) = directories(config).map_err(|error| role::bad_config(config, &error))?;
    let mut tally = Tally::default();
    for dir in directories {
        context.out.keep_going(&mut tally, handle(context, &args.task, &encryption, &dir))?;
    }
    tally.end()
}

fn handle(context: &Context, task: &Task, encryption: &Encryption, dir: &Path) -> Result {
    // An unmounted or unreadable disk may still need the old master key.
    let encrypted = is_encrypted(dir).map_err(|error| match error {
        DataDirError::Io { path, source } => Failure::local(&path, &source),
        error => Failure::failed(error.to_string()),
    })?;
    let done = match task {
        _ if !encrypted => Ok("not encrypted"),
        Task::Check { .. } => encryption.check(dir).map(|()| "the key unwraps"),
        Task::Rewrap { from, .. } => encryption.rewrap(dir, from.as_deref()).map(|()| "the key was rewrapped"),
    };
    let (result, path) = (done.map_err(|error| Failure::failed(error.to_string()))?, dir.to_string_lossy());
    if context.out.json {
        return context.out.object(json!({"path": path, "encrypted": encrypted}));
    }
    context.out.line(format!("{}: {result}", escape(&path)))
}

fn directories(path: &Path) -> anyhow::Result<(Vec<PathBuf>, Encryption)> {
    #[derive(serde::Deserialize)]
    struct Keys {
        raft_listen: Option<IgnoredAny>,
    }
    let keys: Keys = config_file::parse(&config_file::read(path)?).map_err(anyhow::Error::msg)?;
    if keys.raft_listen.is_some() {
        let config = dfs_namenode::Config::load(path)?;
        return Ok((vec![config.data_dir], config.encryption));
    }
    let config = dfs_datanode::Config::load(path)?;
    Ok((dfs_datanode::volumes_in_use(&config)?, config.encryption))
}
