use dfs_client::internal::{ClusterTime, snapshot_of_age};
use dfs_proto::ErrorKind;

use super::snapshot::restore;
use crate::context::Context;
use crate::error::{Failure, Result};
use crate::path::DfsPath;
use crate::remote::Remote;
use crate::units::TypedDuration;
use crate::{operands, units};

/// Restore a file or directory from the newest snapshot of a given age
#[derive(clap::Args, Debug)]
#[command(before_help = "\
Examples:
  dfs undo /team --to 2h --dry-run   show what would change
  dfs undo /team/plan.md --to 1d     go back at least one day")]
pub struct Args {
    /// File or directory to restore; it may have been removed
    path: DfsPath,
    /// Minimum age of the snapshot, such as 30m, 2h or 1d; 0s selects the newest
    #[arg(long, value_name = "AGE")]
    to: TypedDuration,
    /// Show the changes without making them
    #[arg(short = 'n', long)]
    dry_run: bool,
}

pub async fn run(context: &Context, mut args: Args) -> Result {
    operands::locate(context, [&mut args.path]).await?;
    operands::require_writable_entries((!args.dry_run).then_some(&args.path)).await?;
    args.path.view().filter(|_| !args.dry_run).map_or(Ok(()), |view| view.require_visible(&args.path, true))?;
    context.with_remote(async |remote| undo(context, remote, &args).await).await
}

async fn undo(context: &Context, remote: &Remote, args: &Args) -> Result {
    let (path, age) = (remote.real(&args.path, false).await?, context.out.checked(&args.to));
    if !age.is_zero() {
        warn_of_lead(context, ClusterTime::read(&remote.dfs).await?);
    }
    let snapshot = snapshot_of_age(&remote.dfs, &remote.caller, &path.to_bytes(), age).await?.ok_or_else(|| {
        Failure::of(ErrorKind::NotFound, format!("no snapshot is at least {} old", units::duration(age)))
            .at(&path)
            .hint("`dfs snapshot list PATH` shows the snapshots, and `dfs trash list` the removed files")
    })?;
    restore::run(context, remote, &snapshot, &path, args.dry_run).await
}

/// For the commands that use the age of a snapshot.
pub fn warn_of_lead(context: &Context, time: ClusterTime) {
    if let Some(lead) = time.lead().map(units::duration) {
        context.out.warning(format!(
            "the cluster time is {lead} ahead of the clocks, so ages leave out the cluster's downtime since the jump"
        ));
    }
}
