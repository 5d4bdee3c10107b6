mod add;
mod admin_state;
mod empty_trash;
mod list;
mod withdraw;

use std::path::{Path, PathBuf};

use dfs_cli::context::Context;
use dfs_cli::error::{Exit, Failure, Result, Tally};
use dfs_cli::output::Tone;
use dfs_cli::role;
use serde_json::json;

use crate::service;

/// Run a datanode, manage datanodes, or verify chunk files
#[derive(clap::Args, Debug)]
#[command(before_help = "\
Examples:
  dfs datanode --config /etc/dfs/datanode.toml
  dfs datanode list
  dfs datanode add                          add a datanode to a local cluster
  dfs datanode decommission dn3 --dry-run   show what would move and what cannot
  dfs datanode decommission dn3 --wait      move its chunks to other datanodes
  dfs datanode maintenance dn3 --for 30m    allow 30 minutes of downtime
  dfs datanode remove dn3                   remove it permanently
  dfs datanode verify dfs-data/dn1/data/volume1/chunks/*/*")]
#[command(subcommand_negates_reqs = true, args_conflicts_with_subcommands = true)]
pub struct Args {
    /// Run a datanode with this configuration file, in the foreground, until SIGTERM or Ctrl-C
    #[arg(long, value_name = "FILE", required = true)]
    config: Option<PathBuf>,
    #[command(subcommand)]
    task: Option<Task>,
}

#[derive(clap::Subcommand, Debug)]
enum Task {
    /// Verify the checksums of local chunk files; needs no running datanode
    Verify {
        /// Chunk files on this machine
        #[arg(required = true)]
        files: Vec<PathBuf>,
    },
    /// List the datanodes with their liveness, admin state and disk usage
    List,
    /// Create and start a datanode in a local cluster (one created by `dfs up`)
    Add(add::Args),
    /// Copy a datanode's chunks to other datanodes so that it can be removed
    Decommission(admin_state::Decommission),
    /// Return a datanode to service from maintenance or decommissioning
    Recommission {
        /// Datanode name, ID, host name or address
        #[arg(value_name = "NODE")]
        node: String,
    },
    /// Allow a datanode to go offline temporarily without re-replication
    Maintenance(admin_state::Maintenance),
    /// Permanently remove a datanode that is decommissioned, dead or has never joined; its ID is never reused
    Remove(admin_state::Remove),
    /// Free the disk space of deleted replicas now, instead of after `trash_delay_s`
    EmptyTrash(empty_trash::Args),
}

impl Args {
    pub fn is_role(&self) -> bool {
        self.task.is_none()
    }
}

pub async fn run(context: &Context, args: Args) -> Result {
    let Some(task) = args.task else {
        // Clap requires the file if there is no subcommand.
        return serve(args.config.unwrap_or_default()).await;
    };
    match task {
        Task::Verify { files } => {
            let mut tally = Tally::default();
            for file in &files {
                let done = verify(context, file);
                context.out.keep_going(&mut tally, done)?;
            }
            tally.end()
        }
        Task::List => list::run(context).await,
        Task::Add(args) => add::run(context, args).await,
        Task::Decommission(args) => admin_state::decommission(context, args).await,
        Task::Recommission { node } => admin_state::recommission(context, &node).await,
        Task::Maintenance(args) => admin_state::maintenance(context, args).await,
        Task::Remove(args) => admin_state::remove(context, args).await,
        Task::EmptyTrash(args) => empty_trash::run(context, args).await,
    }
}

async fn serve(path: PathBuf) -> Result {
    let config = dfs_datanode::Config::load(&path).map_err(|error| role::bad_config(&path, &error))?;
    role::learn_own_addresses(&path, &config.also_advertise, config.identity(), config.listen)?;
    role::check_node(&path, &config.tls, config.identity(), &[config.listen])?;
    let name = config.name.clone();
    let stop = role::stop_signal()?;
    dfs_datanode::run(config, service::supervise(&stop), stop)
        .await
        .map_err(|error| role::failed(&format!("datanode {name} failed"), &error))
}

fn verify(context: &Context, file: &Path) -> Result {
    let report = match dfs_datanode::verify_file(file) {
        Ok(report) => report,
        Err(dfs_datanode::VerifyError::Io { path, source }) => return Err(Failure::local(&path, &source)),
        Err(error) => return Err(Failure::of(dfs_proto::ErrorKind::Corrupt, error.to_string())),
    };
    let sound = report.problems.is_empty();
    if context.out.json {
        let header = &report.header;
        context.out.object(json!({
            "path": report.path,
            "sound": sound,
            "cluster": header.cluster.to_string(),
            "chunk": header.chunk,
            "epoch": header.epoch,
            "state": format!("{:?}", header.state).to_lowercase(),
            "len_bytes": header.len,
            "whole_bytes": report.whole,
            "frames": report.frames,
            "problems": report.problems,
        }))?;
    } else {
        context.out.bytes(report.to_string().as_bytes())?;
        let word =
            if sound { context.out.paint(Tone::Good, "intact") } else { context.out.paint(Tone::Bad, "DAMAGED") };
        context.out.line(format!("  {word}"))?;
    }
    // The output has already reported the damage.
    if sound { Ok(()) } else { Err(Failure::silent(Exit::Corrupt)) }
}
