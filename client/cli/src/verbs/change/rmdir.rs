use crate::context::Context;
use crate::error::{Failure, Result};
use crate::operands::{self, Effect};
use crate::path::DfsPath;
use crate::remote::Remote;
use crate::walk::Kind;

/// Remove empty directories
#[derive(clap::Args, Debug)]
#[command(before_help = "Examples:\n  dfs rmdir /docs/old")]
pub struct Args {
    #[arg(required = true)]
    paths: Vec<DfsPath>,
}

pub async fn run(context: &Context, mut args: Args) -> Result {
    operands::locate(context, &mut args.paths).await?;
    operands::require_writable_entries(&args.paths).await?;
    let effect = Effect::Changes { follow: false, is_tree: false };
    // A removal can depend on any earlier one, because symbolic links can hide that one path lies in another.
    operands::for_each(context, &args.paths, (effect, Kind::InTurn), remove, async |_, ()| Ok(())).await
}

async fn remove(remote: Remote, path: DfsPath) -> Result {
    path.require_entry("remove")?;
    let (parent, name) = remote.place(&path).await?;
    remote.dfs.rmdir(&remote.caller, parent, &name).await.map_err(|error| Failure::from(error).at(path))
}
