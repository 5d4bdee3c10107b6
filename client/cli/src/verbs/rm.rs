use std::pin::Pin;

use dfs_proto::msg::meta::DirEntry;
use dfs_proto::{ErrorKind, FileKind, InodeId, Name};
use futures::{StreamExt, stream};

use crate::context::Context;
use crate::error::{Failure, Result, Tally};
use crate::path::DfsPath;
use crate::remote::Remote;

/// Remove files, or directory trees with -r
#[derive(clap::Args, Debug)]
#[command(before_help = "Examples:\n  dfs rm /docs/old.pdf\n  dfs rm -r /docs/2019")]
pub struct Args {
    /// Remove directories and their contents recursively
    #[arg(short = 'r', visible_short_alias = 'R', long)]
    recursive: bool,
    /// Ignore paths that do not exist
    #[arg(short = 'f', long)]
    force: bool,
    #[arg(required = true)]
    paths: Vec<DfsPath>,
}

/// Removals under way at once in one directory: each waits for the namenodes' disks, and they share a sync.
pub(super) const PARALLEL: usize = 32;

pub async fn run(context: &Context, args: Args) -> Result {
    if args.paths.iter().any(DfsPath::is_root) {
        return Err(Failure::usage("`/` is not removed").hint("name what is in it: `dfs ls /`"));
    }
    // A shell makes them of `.*`, and nobody means them.
    if let Some(path) = args.paths.iter().find(|path| path.ends_in_dots()) {
        return Err(Failure::usage("`.` and `..` are not removed").hint(format!("name it as it is: {path}")));
    }
    context
        .with_remote(async |remote| {
            let mut tally = Tally::default();
            for path in &args.paths {
                let done = remove_operand(context, &args, remote, path).await;
                context.out.keep_going(&mut tally, done)?;
            }
            tally.end()
        })
        .await
}

async fn remove_operand(context: &Context, args: &Args, remote: &Remote, path: &DfsPath) -> Result {
    let (parent, name) = match remote.place(path).await {
        Err(failure) if args.force && failure.wire_kind() == Some(ErrorKind::NotFound) => return Ok(()),
        place => place?,
    };
    let attr = match remote.lookup(parent, &name).await.map_err(|failure| failure.at(path))? {
        Some(attr) => attr,
        None if args.force => return Ok(()),
        None => return Err(Failure::of(ErrorKind::NotFound, "no such file or directory").at(path)),
    };
    if attr.kind == FileKind::Directory && !args.recursive {
        return Err(Failure::of(ErrorKind::IsADirectory, "is a directory").at(path).hint(format!("dfs rm -r {path}")));
    }
    if attr.kind == FileKind::Directory {
        let mut tally = Tally::default();
        remove_below(context, remote, path.clone(), attr.inode, &mut tally).await?;
        // What stays has been told, and its directory stays with it.
        tally.end()?;
    }
    remove_one(remote, path, parent, &name, attr.kind).await?;
    context.out.detail(format!("removed {path}"));
    Ok(())
}

/// Empties a directory, as far as that is possible; `tally` has what is not. What another client removes meanwhile is as good
/// as removed here. Directories one after the other: their files are many enough at once.
fn remove_below<'a>(
    context: &'a Context,
    remote: &'a Remote,
    path: DfsPath,
    directory: InodeId,
    tally: &'a mut Tally,
) -> Pin<Box<dyn Future<Output = Result> + 'a>> {
    Box::pin(async move {
        let mut listing = remote.list(directory, false);
        loop {
            let page = match listing.next().await {
                Ok(Some(page)) => page,
                Ok(None) => return Ok(()),
                Err(failure) => return context.out.keep_going(tally, Err(failure.at(&path))),
            };
            let (below, files): (Vec<_>, Vec<_>) =
                page.into_iter().partition(|entry| entry.kind == FileKind::Directory);
            let remove = |entry: DirEntry| {
                let at = path.join(&entry.name);
                async move { remove_one(remote, &at, directory, &entry.name, entry.kind).await }
            };
            let mut removals = stream::iter(files).map(remove).buffer_unordered(PARALLEL);
            while let Some(done) = removals.next().await {
                context.out.keep_going(tally, done)?;
            }
            drop(removals);
            for entry in below {
                let mut inside = Tally::default();
                remove_below(context, remote, path.join(&entry.name), entry.inode, &mut inside).await?;
                let removed = match inside.end() {
                    Ok(()) => remove(entry).await,
                    stays => stays,
                };
                context.out.keep_going(tally, removed)?;
            }
        }
    })
}

pub(super) async fn remove_one(
    remote: &Remote,
    path: &DfsPath,
    parent: InodeId,
    name: &Name,
    kind: FileKind,
) -> Result {
    let removed = match kind {
        FileKind::Directory => remote.dfs.rmdir(&remote.caller, parent, name).await,
        _ => remote.dfs.unlink(&remote.caller, parent, name).await.map(|_| ()),
    };
    match removed {
        Err(error) if error.kind != ErrorKind::NotFound => Err(Failure::from(error).at(path)),
        _ => Ok(()),
    }
}
