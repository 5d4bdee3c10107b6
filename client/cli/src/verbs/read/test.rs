use dfs_proto::FileKind;

use crate::context::Context;
use crate::error::{Exit, Failure, Result};
use crate::operands;
use crate::path::DfsPath;
use crate::remote::Remote;

/// Test a condition on a path; exit with code 0 if it is true and 1 if it is false
#[derive(clap::Args, Debug)]
#[command(before_help = "Examples:\n  dfs test -e /done && echo done\n  dfs test -d /docs || dfs mkdir /docs")]
#[command(group = clap::ArgGroup::new("question").required(true))]
pub struct Args {
    /// True if the path exists
    #[arg(short = 'e', group = "question")]
    exists: bool,
    /// True if the path is a directory
    #[arg(short = 'd', group = "question")]
    directory: bool,
    /// True if the path is a regular file
    #[arg(short = 'f', group = "question")]
    file: bool,
    /// True if the size is greater than zero
    #[arg(short = 's', group = "question")]
    size: bool,
    /// True if the caller has write permission
    #[arg(short = 'w', group = "question")]
    writable: bool,
    /// True if the caller has read permission
    #[arg(short = 'r', group = "question")]
    readable: bool,
    /// True if the size is zero
    #[arg(short = 'z', group = "question")]
    zero: bool,
    /// A path, or a pattern of which one match must meet the condition
    path: DfsPath,
}

pub async fn run(context: &Context, mut args: Args) -> Result {
    operands::locate_for(context, [&mut args.path], operands::Intent { only_reads: true, may_be_missing: true })
        .await?;
    context
        .with_remote(async |remote| {
            for path in operands::matches(context, remote, &args.path).await? {
                if holds(&args, remote, &path).await? {
                    return Ok(());
                }
            }
            Err(Failure::silent(Exit::Failed))
        })
        .await
}

async fn holds(args: &Args, remote: &Remote, path: &DfsPath) -> Result<bool> {
    let Some(attr) = remote.find(path).await? else { return Ok(false) };
    if !(args.writable || args.readable) {
        return Ok(args.exists
            || args.directory && attr.kind == FileKind::Directory
            || args.file && attr.kind == FileKind::File
            || args.size && attr.size_bytes > 0
            || args.zero && attr.size_bytes == 0);
    }
    let mask = if args.writable { 2 } else { 4 };
    match remote.dfs.access(&remote.caller, attr.inode, mask).await.map_err(Failure::from) {
        Ok(_) => Ok(true),
        Err(failure) if failure.exit == Exit::Permission => Ok(false),
        Err(failure) => Err(failure),
    }
}
