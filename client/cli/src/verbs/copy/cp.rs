use crate::context::Context;
use crate::error::Result;
use crate::operands;
use crate::path::DfsPath;
use crate::transfer::{self, CopyFlags, Destination, Keep, Sources};

/// Copy files and directories within the cluster
#[derive(clap::Args, Debug)]
#[command(before_help = "Examples:\n  dfs cp /a.txt /b.txt\n  dfs cp -a /src /backup")]
#[command(override_usage = "dfs cp [OPTIONS] <SOURCE>... <DESTINATION>")]
pub struct Args {
    /// Copy directories recursively; -a implies this
    #[arg(short = 'R', short_alias = 'r', long)]
    recursive: bool,
    #[command(flatten)]
    flags: CopyFlags,
    /// Sources, followed by the destination; `DIR/.` means the contents of DIR
    #[arg(required = true, value_name = "PATH")]
    paths: Vec<DfsPath>,
}

pub async fn run(context: &Context, mut args: Args) -> Result {
    operands::locate(context, &mut args.paths).await?;
    operands::require_writable(args.paths.last()).await?;
    let (sources, destination) = transfer::split_operands(&args.paths)?;
    let mut options = args.flags.options();
    options.recursive = args.recursive || options.keep == Keep::Everything;
    transfer::with_session(context, true, async |remote| {
        let sources = Sources::cluster(context, remote, sources, &options).await?;
        let destination = &operands::destination(context, remote, destination, sources.operands).await?;
        transfer::copy(context, remote, "cp", sources, Destination::cluster(destination), options).await
    })
    .await
}
