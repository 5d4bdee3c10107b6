use dfs_client::MakeOptions;
use dfs_proto::msg::meta::NewNode;
use dfs_proto::{ErrorKind, FileKind};

use crate::context::Context;
use crate::error::{Failure, Result, Tally};
use crate::operands;
use crate::path::DfsPath;
use crate::remote::Remote;
use crate::users;

/// Create directories
#[derive(clap::Args, Debug)]
#[command(before_help = "Examples:\n  dfs mkdir /docs\n  dfs mkdir -p /docs/2026/11")]
pub struct Args {
    /// Create missing parent directories, and succeed if the directory already exists
    #[arg(short = 'p', long)]
    parents: bool,
    #[arg(required = true)]
    paths: Vec<DfsPath>,
}

pub async fn run(context: &Context, mut args: Args) -> Result {
    operands::locate_for(context, &mut args.paths, operands::Intent::changing(args.parents)).await?;
    operands::require_writable_entries(&args.paths).await?;
    context
        .with_remote(async |remote| {
            let mut tally = Tally::default();
            for path in &args.paths {
                let done = match args.parents {
                    true => make_all(remote, path).await,
                    false => {
                        async { make(remote, &operands::new_name(context, remote, path).await?, false).await }.await
                    }
                };
                context.out.keep_going(&mut tally, done)?;
            }
            tally.end()
        })
        .await
}

/// Makes the directory and all above it that are missing.
pub async fn make_all(remote: &Remote, path: &DfsPath) -> Result {
    let mut at = DfsPath::root().seen_through(path.view().cloned());
    for name in path.names() {
        at = at.join(name);
        make(remote, &at, true).await?;
    }
    Ok(())
}

async fn make(remote: &Remote, path: &DfsPath, may_exist: bool) -> Result {
    let (parent, name) = remote.place(path).await?;
    let options = MakeOptions { exclusive: true, umask: users::umask(), ..MakeOptions::default() };
    match remote.dfs.make(&remote.caller, parent, &name, NewNode::Directory, 0o777, options).await {
        Ok(_) => Ok(()),
        Err(error) if error.kind == ErrorKind::Exists && may_exist => match remote.stat(path).await?.kind {
            FileKind::Directory => Ok(()),
            _ => Err(Failure::of(ErrorKind::NotADirectory, "exists and is not a directory").at(path)),
        },
        Err(error) => Err(Failure::from(error).at(path)),
    }
}
