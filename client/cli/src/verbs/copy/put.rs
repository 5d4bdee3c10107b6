use std::ffi::OsString;

use crate::context::Context;
use crate::error::{Failure, Result};
use crate::operands;
use crate::path::DfsPath;
use crate::transfer::{self, CopyFlags, Destination, Sources};

/// Copy local files and directories into the cluster
#[derive(clap::Args, Debug)]
#[command(before_help = "\
Examples:
  dfs put report.pdf src /docs       creates /docs/report.pdf and /docs/src
  dfs put -a -u src/. /backup        the contents of src, where they are newer
  tar c src | dfs put - /src.tar")]
#[command(override_usage = "dfs put [OPTIONS] <LOCAL>... <DESTINATION>")]
pub struct Args {
    #[command(flatten)]
    flags: CopyFlags,
    /// Ignored; directories are always copied recursively
    #[arg(short = 'r', short_alias = 'R', long, hide = true)]
    recursive: bool,
    /// Local sources, followed by the destination in the cluster; `-` reads standard input, and `DIR/.` means the
    /// contents of DIR
    #[arg(required = true, value_name = "PATH")]
    paths: Vec<OsString>,
}

pub async fn run(context: &Context, args: Args) -> Result {
    let (sources, destination) = transfer::split_operands(&args.paths)?;
    let mut destination = DfsPath::parse(destination)?;
    let options = args.flags.options();
    let sources = match sources {
        [only] if only == "-" => Sources::stdin(),
        several if several.iter().any(|source| source == "-") => {
            return Err(Failure::usage("`-` cannot be combined with other sources"));
        }
        paths => Sources::local(context, paths, &options)?.require_any()?,
    };
    operands::locate(context, [&mut destination]).await?;
    operands::require_writable([&destination]).await?;
    transfer::with_session(context, true, async |remote| {
        let destination = operands::destination(context, remote, &destination, sources.operands).await?;
        let destination = Destination::cluster(&destination);
        transfer::copy(context, remote, "put", sources, destination, options).await
    })
    .await
}
