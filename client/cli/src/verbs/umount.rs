use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use tokio::process::Command;

use crate::context::Context;
use crate::error::{Failure, Result, Tally};
use crate::local::mounts::{self, Unmount};

/// How long a mount may take to store what is left: longer than its own deadline, unless that was made long.
const STORE_WAIT: Duration = Duration::from_secs(60);

/// Flush pending writes to the cluster and unmount
#[derive(clap::Args, Debug)]
#[command(before_help = "Examples:\n  dfs umount /mnt\n  dfs umount --lazy /mnt")]
pub struct Args {
    /// Detach the mount even if it is in use; open files stay usable, and the mount process flushes pending writes in
    /// the background
    #[arg(short = 'l', long)]
    lazy: bool,
    /// Unmount even if the cluster is unreachable; calls in progress fail, and pending writes may be lost
    #[arg(short = 'f', long, conflicts_with = "lazy")]
    force: bool,
    /// Flush pending writes without unmounting
    #[arg(long, conflicts_with_all = ["lazy", "force"])]
    keep: bool,
    /// Mount points
    #[arg(required = true)]
    dirs: Vec<PathBuf>,
}

pub async fn run(context: &Context, args: Args) -> Result {
    let mut tally = Tally::default();
    for dir in &args.dirs {
        context.out.keep_going(&mut tally, unmount(dir, &args).await)?;
    }
    tally.end()
}

async fn unmount(dir: &Path, args: &Args) -> Result {
    let path = mounts::resolve(dir)?;
    match mounts::mounted_at(&path)? {
        Some(kind) if kind == mounts::FUSE_TYPE => {}
        Some(kind) => {
            return Err(Failure::failed(format!("{} is not a dfs mount: its type is {kind}", path.display())));
        }
        None => return Err(Failure::failed(format!("nothing is mounted on {}", path.display()))),
    }
    if args.keep {
        return mounts::store(&path);
    }
    let how = match (args.lazy, args.force) {
        (true, _) => Unmount::Lazy,
        (_, true) => Unmount::Force,
        _ => Unmount::Idle,
    };
    if how == Unmount::Idle {
        store(&path).await?;
    }
    mounts::unmount_top(&path, how)
}

/// In a process of its own, because a call that the mount does not answer would hold up the end of this one.
async fn store(path: &Path) -> Result {
    let mut command = Command::new("/proc/self/exe");
    command.args(["umount", "--keep", "--"]).arg(path).stdin(Stdio::null());
    let failure = match tokio::time::timeout(STORE_WAIT, command.output()).await {
        Ok(Ok(output)) if output.status.success() => return Ok(()),
        Ok(Ok(output)) => {
            let said = String::from_utf8_lossy(&output.stderr);
            let said = said.lines().next().unwrap_or_default().trim_start_matches("error: ").to_owned();
            Failure::failed(format!("cannot flush the pending writes of {}", path.display())).cause(said)
        }
        Ok(Err(error)) => Failure::io("cannot start a process", &error),
        Err(_) => Failure::failed(format!("{} is not responding", path.display())),
    };
    Err(failure.hint("it is still mounted; use --lazy to detach it and keep flushing in the background, or --force to discard the pending writes"))
}
