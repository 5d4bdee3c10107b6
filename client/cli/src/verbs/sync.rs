use std::ffi::{OsStr, OsString};
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

use crate::context::Context;
use crate::error::{Failure, Result};
use crate::operands;
use crate::path::DfsPath;
use crate::transfer::{self, CommonFlags, Destination, Existing, Filter, Keep, Options, Sources};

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
    /// Remove what the source does not have from the copied directories
    #[arg(long)]
    delete: bool,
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
    let Args { checksum, delete, dry_run, filter, .. } = args;
    let keep = common.keep.max(Keep::FileTimes);
    let options = Options { keep, sync: true, checksum, delete, dry_run, filter, ..common };

    let mut paths = sources.iter().filter_map(|source| cluster_path(source).transpose()).collect::<Result<Vec<_>>>()?;
    if !paths.is_empty() && paths.len() < sources.len() {
        return Err(Failure::usage("the sources must be all local or all in the cluster"));
    }
    let mut target = cluster_path(destination)?;
    if paths.is_empty() && target.is_none() {
        target = DfsPath::in_mount(destination);
        paths = sources.iter().map(|source| DfsPath::in_mount(source)).collect::<Option<_>>().unwrap_or_default();
    }
    operands::locate(context, paths.iter_mut().chain(&mut target)).await?;
    if paths.is_empty() && target.is_none() {
        return Err(Failure::usage("neither the source nor the destination is in the cluster")
            .hint("write a cluster path as dfs:/PATH, for example `dfs sync src/ dfs:/backup`"));
    }
    let local = paths.is_empty().then(|| Sources::local(context, sources, &options)?.require_any()).transpose()?;
    transfer::with_session(context, target.is_some() && !dry_run, async |remote| {
        let sources = match local {
            Some(local) => local,
            None => Sources::cluster(context, remote, &paths, &options).await?,
        };
        let destination = match &target {
            Some(path) => Destination::cluster(&operands::destination(context, remote, path).await?),
            None => Destination::local(Path::new(destination)),
        };
        transfer::copy(context, remote, "sync", sources, destination, options).await
    })
    .await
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
