use dfs_proto::{ErrorKind, FileKind, SetAttr};

use crate::context::Context;
use crate::error::{Failure, Result};
use crate::operands::{self, Effect};
use crate::path::DfsPath;
use crate::remote::Remote;
use crate::units::parse_size;

/// Shrink or extend files to a given size; an extended range reads as zeros
#[derive(clap::Args, Debug)]
#[command(before_help = "Examples:\n  dfs truncate -s 0 /logs/today\n  dfs truncate -s 10G /sparse")]
pub struct Args {
    /// New size in bytes; accepts the suffixes K, M, G and T
    #[arg(short = 's', long, value_parser = parse_size)]
    size: u64,
    #[arg(required = true)]
    paths: Vec<DfsPath>,
}

pub async fn run(context: &Context, mut args: Args) -> Result {
    operands::locate(context, &mut args.paths).await?;
    operands::require_writable(&args.paths).await?;
    let effect = Effect::Changes { follow: true, is_tree: false };
    operands::for_each(context, &args.paths, effect, async |remote, path, _| truncate(&args, remote, path).await).await
}

async fn truncate(args: &Args, remote: &Remote, path: &DfsPath) -> Result {
    let attr = remote.stat(path).await?;
    if attr.kind != FileKind::File {
        return Err(Failure::of(ErrorKind::InvalidArgument, "not a regular file").at(path));
    }
    let size = SetAttr { size_bytes: Some(args.size), ..SetAttr::default() };
    let set = remote.dfs.setattr(&remote.caller, attr.inode, size, None).await;
    set.map(|_| ()).map_err(|error| Failure::from(error).at(path))
}
