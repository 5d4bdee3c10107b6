use std::sync::Arc;

use dfs_client::RemoveOptions;
use dfs_proto::msg::meta::DirEntry;
use dfs_proto::{ErrorKind, FileKind, InodeId};
use futures::future::BoxFuture;
use futures::{StreamExt, stream};
use tokio::sync::{Semaphore, mpsc};
use tokio::task::JoinSet;

use crate::context::Context;
use crate::error::{Failure, Result, Tally};
use crate::operands;
use crate::path::DfsPath;
use crate::remote::Remote;
use crate::text::quote;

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

/// Operands that are handled at once.
pub const PARALLEL: usize = 32;

/// Removals in flight. The namenodes commit them together, so the rate grows with their number. A connection carries
/// 256 requests, and listings need some of them.
const REQUESTS: usize = 224;

/// Directories that are emptied at once, each with one page of its listing in memory.
const DIRECTORIES: usize = 24;

pub async fn run(context: &Context, mut args: Args) -> Result {
    operands::locate_for(context, &mut args.paths, operands::Intent::changing(args.force)).await?;
    operands::require_writable_entries(&args.paths).await?;
    args.paths.iter().try_for_each(|path| path.require_entry("remove"))?;
    if args.paths.iter().any(DfsPath::is_root) {
        return Err(Failure::usage("refusing to remove `/`").hint("name its entries instead; `dfs ls /` lists them"));
    }
    context.with_remote(async |remote| remove_all(context, &args, remote).await).await
}

async fn remove_all(context: &Context, args: &Args, remote: &Remote) -> Result {
    let (failures, mut failed) = mpsc::channel(REQUESTS);
    let (requests, directories) = (Arc::new(Semaphore::new(REQUESTS)), Arc::new(Semaphore::new(DIRECTORIES)));
    let removal = Arc::new(Removal { remote: remote.clone(), requests, directories, failures });
    let remove = async move {
        let mut expanded = Vec::new();
        for path in &args.paths {
            let found = match args.force {
                true => operands::matches_to_change(context, remote, path).await,
                false => operands::expand_to_change(context, remote, path).await,
            };
            removal.report(found.map(|paths| expanded.extend(paths))).await;
        }
        // Operands in one directory cannot contain each other.
        for siblings in expanded.chunk_by(|a, b| a.split().map(|(dir, _)| dir) == b.split().map(|(dir, _)| dir)) {
            let remove = async |path: &DfsPath| {
                let removed = remove_operand(context, args, &removal, path).await;
                removal.report(removed).await;
            };
            stream::iter(siblings).for_each_concurrent(PARALLEL, remove).await;
        }
    };
    let print = async {
        let mut tally = Tally::default();
        while let Some(failure) = failed.recv().await {
            context.out.failure(&failure);
            tally.add(failure.exit);
        }
        tally.end()
    };
    tokio::join!(remove, print).1
}

async fn remove_operand(context: &Context, args: &Args, removal: &Arc<Removal>, path: &DfsPath) -> Result {
    let remote = &removal.remote;
    operands::require_changeable(remote, std::slice::from_ref(path), false, args.recursive).await?;
    let (parent, name, attr) = match remote.entry(path).await {
        Err(failure) if args.force && failure.wire_kind() == Some(ErrorKind::NotFound) => return Ok(()),
        entry => entry?,
    };
    if attr.kind == FileKind::Directory && !args.recursive {
        let hint = format!("dfs rm -r {}", quote(path.to_bytes()));
        return Err(Failure::of(ErrorKind::IsADirectory, "is a directory").at(path).hint(hint));
    }
    if attr.kind == FileKind::Directory {
        let options = RemoveOptions { wait: true, ..RemoveOptions::default() };
        match remote.dfs.remove_tree_with(&remote.caller, parent, &name, options).await {
            Err(error) if error.kind.retryable() => return Err(Failure::from(error).at(path)),
            // The tree has a snapshottable directory with snapshots.
            Err(error) if error.kind == ErrorKind::NotEmpty => return Err(Failure::from(error).at(path)),
            // A tree in several metadata groups is removed completely or not at all.
            Err(error) if error.kind != ErrorKind::NotFound && spans_groups(remote, attr.inode).await? => {
                return Err(Failure::from(error).at(path));
            }
            // The leader removes only whole trees. The walk below removes what it can, and names each entry that stays.
            Err(error) if error.kind != ErrorKind::NotFound => {}
            _ => {
                context.out.detail(format!("removed {path}"));
                return Ok(());
            }
        }
    }
    // A directory stays if one of its entries does, and that failure has been reported.
    if attr.kind != FileKind::Directory || Arc::clone(removal).empty(path.clone(), attr.inode).await {
        remote.remove(parent, &name, attr.kind).await.map_err(|failure| failure.at(path))?;
        context.out.detail(format!("removed {path}"));
    }
    Ok(())
}

async fn spans_groups(remote: &Remote, directory: InodeId) -> Result<bool> {
    Ok(remote.dfs.is_junction(directory) || crate::junctions::lie_below(&remote.dfs, directory).await?)
}

struct Removal {
    remote: Remote,
    requests: Arc<Semaphore>,
    directories: Arc<Semaphore>,
    failures: mpsc::Sender<Failure>,
}

impl Removal {
    /// Returns whether the operation succeeded.
    async fn report(&self, result: Result) -> bool {
        let Err(failure) = result else { return true };
        // Fails only when the command is ending.
        let _ = self.failures.send(failure).await;
        false
    }

    async fn remove(&self, dir: &DfsPath, parent: InodeId, entry: &DirEntry) -> bool {
        let removed = self.remote.remove(parent, &entry.name, entry.kind).await;
        self.report(removed.map_err(|failure| failure.at(dir.join(&entry.name)))).await
    }

    /// Removes as many entries of a directory as possible. Returns whether all are gone.
    fn empty(self: Arc<Self>, path: DfsPath, dir: InodeId) -> BoxFuture<'static, bool> {
        Box::pin(async move {
            let (path, mut tasks, mut all_gone) = (Arc::new(path), JoinSet::new(), true);
            let mut listing = self.remote.list(dir, false);
            loop {
                let page = match listing.next().await {
                    Ok(Some(page)) => page,
                    Ok(None) => break,
                    Err(error) => {
                        all_gone = self.report(Err(Failure::from(error).at(&path))).await;
                        break;
                    }
                };
                for entry in page {
                    let (removal, path) = (Arc::clone(&self), Arc::clone(&path));
                    if entry.kind == FileKind::Directory {
                        let slot = Arc::clone(&self.directories).try_acquire_owned().ok();
                        let has_slot = slot.is_some();
                        // A task in either case, so that a deep tree does not deepen the stack.
                        let subtree = async move {
                            let is_empty = Arc::clone(&removal).empty(path.join(&entry.name), entry.inode).await;
                            drop(slot);
                            let _request = removal.requests.acquire().await;
                            is_empty && removal.remove(&path, dir, &entry).await
                        };
                        if has_slot {
                            tasks.spawn(subtree);
                        } else {
                            all_gone &= tokio::spawn(subtree).await.unwrap_or(false);
                        }
                    } else {
                        let request = Arc::clone(&self.requests).acquire_owned().await;
                        tasks.spawn(async move {
                            let _request = request;
                            removal.remove(&path, dir, &entry).await
                        });
                    }
                    while let Some(gone) = tasks.try_join_next() {
                        all_gone &= gone.unwrap_or(false);
                    }
                }
            }
            tasks.join_all().await.into_iter().all(|gone| gone) && all_gone
        })
    }
}
