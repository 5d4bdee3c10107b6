use dfs_proto::{ErrorKind, FileKind, SetAttr};

use crate::attributes::{self, Scope};
use crate::context::Context;
use crate::error::{Failure, Result};
use crate::operands;
use crate::path::DfsPath;
use crate::remote::Purpose;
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
    let scope = Scope { recursive: false, skips_links: false, follow: true, purpose: Purpose::Change };
    let size_bytes = Some(args.size);
    attributes::change_each(context, &args.paths, scope, move |remote, attr| async move {
        if attr.kind != FileKind::File {
            return Err(Failure::of(ErrorKind::InvalidArgument, "not a regular file"));
        }
        remote.dfs.setattr(&remote.caller, attr.inode, SetAttr { size_bytes, ..SetAttr::default() }, None).await?;
        Ok(())
    })
    .await
}
