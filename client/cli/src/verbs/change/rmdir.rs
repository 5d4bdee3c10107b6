use crate::context::Context;
use crate::error::{Failure, Result, Tally};
use crate::operands;
use crate::path::DfsPath;
use crate::remote::Remote;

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
    context
        .with_remote(async |remote| {
            let mut tally = Tally::default();
            let paths = operands::expand_all_to_change(context, remote, &args.paths, &mut tally).await?;
            operands::require_changeable(remote, &paths, false, false).await?;
            for path in &paths {
                let done = remove(remote, path).await;
                context.out.keep_going(&mut tally, done)?;
            }
            tally.end()
        })
        .await
}

async fn remove(remote: &Remote, path: &DfsPath) -> Result {
    path.require_entry("remove")?;
    let (parent, name) = remote.place(path).await?;
    remote.dfs.rmdir(&remote.caller, parent, &name).await.map_err(|error| Failure::from(error).at(path))
}
