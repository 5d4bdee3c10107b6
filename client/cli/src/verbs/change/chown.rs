use dfs_proto::SetAttr;

use crate::attributes::{self, Scope};
use crate::context::Context;
use crate::error::Result;
use crate::operands;
use crate::path::DfsPath;
use crate::remote::Purpose;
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
    let scope = Scope { recursive: args.recursive, skips_links: false, follow: true, purpose: Purpose::Change };
    attributes::change_each(context, &args.paths, scope, move |remote, attr| async move {
        attributes::set(&remote, attr.inode, SetAttr { uid, gid, ..SetAttr::default() }).await
    })
    .await
}
