use std::ffi::{OsStr, OsString};
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

use crate::context::Context;
use crate::error::{Failure, Result};
use crate::operands::{self, kernel};
use crate::path::DfsPath;
use crate::transfer::{self, CommonFlags, Delete, Destination, Existing, Filter, Keep, Options, PathList, Sources};

/// Copy only what has changed: into, out of, or within the cluster
#[derive(clap::Args, Debug)]
#[command(
    before_help = "\
Examples:
  dfs sync -a src/ dfs:/backup             the contents of src, into /backup
  dfs sync -a src dfs:/backup              src itself, as /backup/src
  dfs sync -a --delete dfs:/data/ ./data   make ./data equal to /data
  dfs sync -n --exclude '*.o' src/ dfs:/b  only print what would change
  dfs sync -a --delete --check a/ dfs:/b   fail unless /b equals a",
    after_help = "A file is unchanged if its size and modification time match. \
                  After an interruption, run the same command again to copy the rest."
)]
#[command(override_usage = "dfs sync [OPTIONS] <SOURCE>... <DESTINATION>")]
pub struct Args {
    /// Compare files by content (BLAKE3) instead of modification time
    #[arg(short = 'c', long)]
    checksum: bool,
    /// After copying, remove what the source does not have from the copied directories; nothing is removed after an
    /// error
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
    /// Let --delete empty the destination if the source is empty
    #[arg(long)]
    allow_empty_source: bool,
    /// Like --dry-run with --checksum, but exit with 1 if anything would change
    #[arg(long)]
    check: bool,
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
    /// Copy only the paths in FILE, one on each line and relative to the source; `-` is standard input. A listed directory
    /// brings its entries if its line ends in a slash, and its whole tree with -r
    #[arg(long, value_name = "FILE")]
    files_from: Option<OsString>,
    /// Copy a mount point below a source as an empty directory, and delete nothing in other file systems
    #[arg(short = 'x', long)]
    one_file_system: bool,
    #[command(flatten)]
    common: CommonFlags,
    /// Copy the directories that --files-from lists recursively; all other directories always are
    #[arg(short = 'r', short_alias = 'R', long)]
    recursive: bool,
    /// Sources, followed by the destination. A cluster path is written as dfs:/PATH. A source with a trailing slash
    /// means the contents of that directory
    #[arg(required = true, value_name = "PATH")]
    paths: Vec<OsString>,
}

pub async fn run(context: &Context, mut args: Args) -> Result {
    let files_from = args.files_from.as_ref().map(|file| PathList::read(file, args.recursive)).transpose()?;
    match (&files_from, &mut args.paths[..]) {
        (None, _) => {}
        // The listed paths are relative to the source, so its own name is no part of their copies.
        (Some(_), [source, _]) if source.as_bytes().ends_with(b"/") || source.is_empty() => {}
        (Some(_), [source, _]) => source.push("/"),
        (Some(_), _) => return Err(Failure::usage("--files-from needs one source directory and a destination")),
    }
    let (sources, destination) = transfer::split_operands(&args.paths)?;
    let common = args.common.options(match (args.no_clobber, args.update) {
        (true, _) => Existing::Skip,
        (false, true) => Existing::ReplaceOlder,
        (false, false) => Existing::Replace,
    });
    let Args { check, max_delete, filter, one_file_system, .. } = args;
    let (checksum, dry_run) = (args.checksum || check, args.dry_run || check);
    let delete = (args.delete || args.delete_before).then_some(Delete {
        before: args.delete_before,
        in_root: args.no_preserve_root,
        from_empty: args.allow_empty_source || check,
    });
    let keep = common.keep.max(Keep::FileTimes);
    let options = Options {
        keep,
        sync: true,
        checksum,
        delete,
        max_delete,
        dry_run,
        check,
        filter,
        files_from,
        one_file_system,
        ..common
    };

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
