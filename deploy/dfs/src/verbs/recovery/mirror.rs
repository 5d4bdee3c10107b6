//! `dfs mirror`. The cluster of the command is the target.

mod pair;
mod report;
mod service;

use std::net::SocketAddr;
use std::sync::atomic::AtomicU64;

use dfs_cli::context::Context;
use dfs_cli::error::Result;
use dfs_cli::operands;
use dfs_cli::path::DfsPath;
use dfs_cli::session_records::session_folder;
use dfs_cli::units::TypedDuration;
use dfs_client::Options;
use dfs_trees::mirror::{KEEP_MAX, Mode, Record, Role};
use parking_lot::Mutex;

use self::pair::{Pair, with_site};
use crate::verbs::access::gateway::parse_listen;

/// Keep a consistent copy of another cluster's directory, and fail over to it
#[derive(clap::Args, Debug)]
#[command(before_help = "\
Examples:
  dfs mirror run --from east/ /db /db               send what has changed
  dfs mirror run --from east/ /db /db --every 15m   repeat until SIGTERM
  dfs mirror status /db
  dfs mirror promote /db                            take over from the source
  dfs --cluster east/ mirror failback --from west/ /db /db")]
pub struct Args {
    #[command(subcommand)]
    task: Task,
}

#[derive(clap::Subcommand, Debug)]
enum Task {
    /// Send the source's changes to the target, which must be empty or as the mirror left it
    Run {
        #[command(flatten)]
        pair: Pair,
        /// Begin a pass at this interval, such as 15m, until SIGTERM or Ctrl-C
        #[arg(long, value_name = "TIME")]
        every: Option<TypedDuration>,
        /// Serve /metrics, /healthz and /readyz on this address, or on this loopback port
        #[arg(long, value_name = "ADDR", value_parser = parse_listen, requires = "every")]
        http: Option<SocketAddr>,
    },
    /// Show a directory's role, and its copies and lag or the snapshots that it keeps for targets
    Status {
        /// Source or target of a mirror
        directory: DfsPath,
    },
    /// Make a target equal to its newest copy and free for writing; this does not contact the source
    Promote {
        /// Target of a mirror
        directory: DfsPath,
    },
    /// Make a former source the target of the promoted directory, after saving its unsent changes in a snapshot
    Failback(Pair),
    /// Make any directory a copy of the source, after saving its content in a snapshot
    Reset(Pair),
}

impl Args {
    pub fn is_role(&self) -> bool {
        matches!(self.task, Task::Run { every: Some(_), .. })
    }
}

/// For the passes of a mirror or a move. A pass reads in parallel by itself, and prefetching would read unchanged bytes.
pub fn copy_options() -> Options {
    Options {
        readahead_max_bytes: 0,
        dirty_max_bytes: 128 << 20,
        session_folder: session_folder(),
        ..Options::default()
    }
}

pub async fn run(context: &Context, args: Args) -> Result {
    match args.task {
        Task::Run { mut pair, every: Some(every), http } => {
            let source = pair.locate(context).await?;
            Box::pin(service::run(context, &source, &pair, context.out.checked(&every), http)).await
        }
        Task::Run { pair, .. } => Box::pin(once(context, pair, Mode::Run)).await,
        Task::Failback(pair) => Box::pin(once(context, pair, Mode::Failback)).await,
        Task::Reset(pair) => Box::pin(once(context, pair, Mode::Reset)).await,
        Task::Status { mut directory } => {
            operands::locate_to_read(context, [&mut directory]).await?;
            let status = with_site(context, &directory, async |site| Ok(site.status().await?)).await?;
            dfs_cli::verbs::recovery::undo::warn_of_lead(context, status.time);
            report::status(context, &directory, &status)
        }
        Task::Promote { mut directory } => {
            operands::locate(context, [&mut directory]).await?;
            let promote = with_site(context, &directory, async |site| {
                site.promote().await?;
                Ok(site.status().await?)
            });
            report::promoted(context, &directory, &promote.await?)
        }
    }
}

async fn once(context: &Context, mut pair: Pair, mode: Mode) -> Result {
    let (source, sent_bytes) = (pair.locate(context).await?, AtomicU64::new(0));
    let removed = Mutex::new(Vec::new());
    let on_removed = |role: Role, copy: &Record| removed.lock().push((role, copy.snapshot.name.to_string()));
    let pass = with_site(context, &pair.target, async |target| {
        Ok((pair.mirror(&source, target, mode, &sent_bytes, &on_removed).await?, target.status().await?))
    });
    let (outcome, removed) = (pass.await, removed.lock().clone());
    for (role, name) in &removed {
        context.out.note(format!("copy {name} removed from the {}", report::role(*role)));
    }
    let (changes, status) = outcome?;
    if mode != Mode::Run {
        report::warn_of_saved(context, &pair.target, &status.records);
    }
    if pair.keep.or(status.keep).is_none() {
        context.out.warning(format!("the mirror has no stored `--keep`, so it keeps up to {KEEP_MAX} copies"));
    }
    report::mirrored(context, &pair.target, &status, changes, sent_bytes.into_inner(), &removed)
}
