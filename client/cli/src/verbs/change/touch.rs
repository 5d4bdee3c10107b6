use dfs_client::MakeOptions;
use dfs_proto::msg::meta::NewNode;
use dfs_proto::{SetAttr, SetTime};

use crate::context::Context;
use crate::error::{Failure, Result, Tally};
use crate::operands::{self, Effect};
use crate::path::DfsPath;
use crate::remote::Remote;
use crate::users;
use crate::walk::{Kind, Step, Steps};

/// Create empty files, or set the timestamps of existing files to the current time
#[derive(clap::Args, Debug)]
#[command(before_help = "Examples:\n  dfs touch /done\n  dfs touch -c /maybe")]
pub struct Args {
    /// Do not create missing files
    #[arg(short = 'c', long)]
    no_create: bool,
    #[arg(required = true)]
    paths: Vec<DfsPath>,
}

pub async fn run(context: &Context, mut args: Args) -> Result {
    operands::locate_for(context, &mut args.paths, operands::Intent::changing(args.no_create)).await?;
    operands::require_writable(&args.paths).await?;
    context
        .with_remote(async |remote| {
            let mut tally = Tally::default();
            let mut paths = Vec::new();
            for path in &args.paths {
                let expanded = async {
                    match operands::matches_to_change(context, remote, path).await? {
                        found if found.is_empty() => paths.push(operands::new_name(context, remote, path).await?),
                        found => paths.extend(found),
                    }
                    Ok(())
                };
                context.out.keep_going(&mut tally, expanded.await)?;
            }
            operands::require_changeable(remote, &paths, true, false).await?;
            let creates = !args.no_create;
            let start = |path: DfsPath| {
                let remote = remote.clone();
                Step::expanding(Kind::Request, move || async move {
                    touch(remote, path, creates).await.unwrap_or_else(|failure| vec![Step::ready(Err(failure))])
                })
            };
            let effect = Effect::Changes { follow: true, is_tree: false };
            operands::for_each_of(context, remote, &paths, effect, &mut tally, start, async |()| Ok(())).await?;
            tally.end()
        })
        .await
}

/// Sets the times of an existing file, or returns the step that creates a missing one.
async fn touch(remote: Remote, path: DfsPath, creates: bool) -> Result<Steps<()>> {
    if let Some(attr) = remote.find(&path).await? {
        let now = SetAttr { atime: Some(SetTime::Now), mtime: Some(SetTime::Now), ..SetAttr::default() };
        let set = remote.dfs.setattr(&remote.caller, attr.inode, now, None).await;
        return set.map(|_| Vec::new()).map_err(|error| Failure::from(error).at(path));
    }
    if !creates {
        return Ok(Vec::new());
    }
    let (parent, name) = remote.place(&path).await?;
    // A directory lists its entries in the order of their creation.
    Ok(vec![Step::asking(Kind::InTurn, move || async move {
        let options = MakeOptions { umask: users::umask(), ..MakeOptions::default() };
        let made = remote.dfs.make(&remote.caller, parent, &name, NewNode::File, 0o666, options).await;
        made.map(|_| ()).map_err(|error| Failure::from(error).at(path))
    })])
}
