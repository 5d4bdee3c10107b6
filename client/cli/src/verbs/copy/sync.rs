use std::ffi::{OsStr, OsString};
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

use crate::context::Context;
use crate::error::{Failure, Result};
use crate::operands::{self, kernel};
use crate::path::DfsPath;
use crate::transfer::{self, CommonFlags, Delete, Destination, Existing, Filter, Keep, Options, Sources};

/// Copy only what has changed: into, out of, or within the cluster
#[derive(clap::Args, Debug)]
#[command(
    before_help = "\
Examples:
  dfs sync -a src/ dfs:/backup             the contents of src, into /backup
  dfs sync -a src dfs:/backup              src itself, as /backup/src
  dfs sync -a --delete dfs:/data/ ./data   make ./data equal to /data
  dfs sync -n --exclude '*.o' src/ dfs:/b  only print what would change",
    after_help = "A file is unchanged if its size and modification time match. \
                  After an interruption, run the same command again to copy the rest."
)]
#[command(override_usage = "dfs sync [OPTIONS] <SOURCE>... <DESTINATION>")]
pub struct Args {
    /// Compare files by content (BLAKE3) instead of modification time
    #[arg(short = 'c', long)]
    checksum: bool,
    /// After copying, remove what the source does not have from the copied directories; nothing is removed if anything
    /// failed or the source lost an entry meanwhile
    #[arg(long)]
    delete: bool,
    /// Like --delete, but remove before copying, to free space
    #[arg(long)]
    delete_before: bool,
    /// Remove nothing, and fail, if more than N entries would be removed or replaced by another type
    #[arg(long, value_name = "N")]
    max_delete: Option<u64>,
    /// Let --delete remove entries of the cluster's or this machine's root directory
    #[arg(long)]
    no_preserve_root: bool,
    /// Print what would change, and change nothing
    #[arg(short = 'n', long)]
    dry_run: bool,
    /// Skip files that are newer at the destination
    #[arg(short = 'u', long)]
    update: bool,
    /// Skip files that exist at the destination
    #[arg(long, visible_alias = "ignore-existing")]
    no_clobber: bool,
    #[command(flatten)]
    filter: Filter,
    #[command(flatten)]
    common: CommonFlags,
    /// Ignored; directories are always copied recursively
    #[arg(short = 'r', short_alias = 'R', long, hide = true)]
    recursive: bool,
    /// Sources, followed by the destination. A cluster path is written as dfs:/PATH. A source with a trailing slash
    /// means the contents of that directory
    #[arg(required = true, value_name = "PATH")]
    paths: Vec<OsString>,
}

pub async fn run(context: &Context, args: Args) -> Result {
    let (sources, destination) = transfer::split_operands(&args.paths)?;
    let common = args.common.options(match (args.no_clobber, args.update) {
        (true, _) => Existing::Skip,
        (false, true) => Existing::ReplaceOlder,
        (false, false) => Existing::Replace,
    });
    let Args { checksum, max_delete, dry_run, filter, .. } = args;
    let delete = (args.delete || args.delete_before)
        .then_some(Delete { before: args.delete_before, in_root: args.no_preserve_root });
    let keep = common.keep.max(Keep::FileTimes);
    let options = Options { keep, sync: true, checksum, delete, max_delete, dry_run, filter, ..common };

    let mut paths = sources.iter().filter_map(|source| cluster_path(source).transpose()).collect::<Result<Vec<_>>>()?;
    if !paths.is_empty() && paths.len() < sources.len() {
        return Err(Failure::usage("the sources must be all local or all in the cluster"));
    }
    let mut target = cluster_path(destination)?;
    if paths.is_empty() && target.is_none() {
        target = mount_path(destination, true).await?;
        for source in sources {
            let follow = keep < Keep::Everything || source.as_bytes().ends_with(b"/");
            // The local file system reports why a source cannot be resolved.
            paths.extend(mount_path(source, follow).await.ok().flatten());
        }
        if paths.len() < sources.len() {
            paths.clear();
        }
    }
    if paths.is_empty() && target.is_none() {
        return Err(Failure::usage("neither the source nor the destination is in the cluster")
            .cause("no path starts with `dfs:`, or ends in a dfs mount when its symbolic links are followed")
            .hint("write a cluster path as dfs:/PATH, for example `dfs sync src/ dfs:/backup`"));
    }
    operands::locate(context, paths.iter_mut().chain(&mut target)).await?;
    operands::require_writable(target.as_ref().filter(|_| !dry_run)).await?;
    let local = paths.is_empty().then(|| Sources::local(context, sources, &options)?.require_any()).transpose()?;
    transfer::with_session(context, target.is_some() && !dry_run, async |remote| {
        let sources = match local {
            Some(local) => local,
            None => Sources::cluster(context, remote, &paths, &options).await?,
        };
        let destination = match &target {
            Some(path) if delete.is_some() => Destination::cluster(path),
            // `sync` creates a missing destination for any number of sources.
            Some(path) => Destination::cluster(&operands::destination(context, remote, path, 1).await?),
            None => Destination::local(Path::new(destination)),
        };
        transfer::copy(context, remote, "sync", sources, destination, options).await
    })
    .await
}

/// `None` unless the kernel resolves the operand to a place in a dfs mount.
async fn mount_path(operand: &OsStr, follow: bool) -> Result<Option<DfsPath>> {
    let resolved = kernel::resolve(operand.as_bytes().to_vec(), follow).await;
    let resolved = resolved.map_err(|failure| failure.at(operand.display()))?;
    operands::mounts::is_mounted(&resolved.path).then(|| DfsPath::in_mount(operand)).transpose()
}

/// `None` for a local path.
fn cluster_path(operand: &OsStr) -> Result<Option<DfsPath>> {
    match operand.as_bytes().strip_prefix(b"dfs:") {
        Some(rest) if rest.starts_with(b"/") => DfsPath::parse(operand).map(Some),
        Some(_) => Err(Failure::usage(format!("`{}` is not an absolute path", operand.display()))
            .hint("write dfs:/PATH for the cluster, or ./dfs:NAME for a local name")),
        None => Ok(None),
    }
}
