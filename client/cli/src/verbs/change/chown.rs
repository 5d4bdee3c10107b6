use dfs_proto::{Attr, SetAttr};

use crate::context::Context;
use crate::error::Result;
use crate::operands;
use crate::path::DfsPath;
use crate::users::parse_owner;

/// Change owner and group
#[derive(clap::Args, Debug)]
#[command(
    before_help = "Examples:\n  dfs chown ana /docs/report.pdf\n  dfs chown -R ana:staff /docs\n  dfs chown :staff /docs"
)]
pub struct Args {
    /// Change directories and their contents recursively
    #[arg(short = 'R', long)]
    recursive: bool,
    /// OWNER, OWNER:GROUP or :GROUP, as numeric IDs or as names known on this machine
    owner: String,
    #[arg(required = true)]
    paths: Vec<DfsPath>,
}

pub async fn run(context: &Context, mut args: Args) -> Result {
    operands::locate(context, &mut args.paths).await?;
    operands::require_writable(&args.paths).await?;
    let (uid, gid) = parse_owner(&args.owner)?;
    let change = |_: &Attr| Some(SetAttr { uid, gid, ..SetAttr::default() });
    context
        .with_remote(async |remote| super::chmod::set_attrs(context, remote, &args.paths, args.recursive, change).await)
        .await
}
