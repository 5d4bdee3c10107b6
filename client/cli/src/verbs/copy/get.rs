use std::ffi::OsString;
use std::path::Path;

use crate::context::Context;
use crate::error::{Failure, Result};
use crate::operands;
use crate::path::DfsPath;
use crate::transfer::{self, CopyFlags, Destination, Sources};

/// Copy files and directories from the cluster to the local file system
#[derive(clap::Args, Debug)]
#[command(
    override_usage = "dfs get [OPTIONS] <PATH>... [LOCAL]",
    before_help = "\
Examples:
  dfs get /docs/report.pdf           into the current directory
  dfs get -a -u /docs/. ./copy       the contents of /docs, where they are newer
  dfs get /src.tar - | tar x"
)]
pub struct Args {
    #[command(flatten)]
    flags: CopyFlags,
    /// Ignored; directories are always copied recursively
    #[arg(short = 'r', short_alias = 'R', long, hide = true)]
    recursive: bool,
    /// Cluster paths, followed by the local destination (`-` for standard output); a single path is copied to the
    /// current directory
    #[arg(required = true, num_args = 1.., value_names = ["PATH"])]
    paths: Vec<OsString>,
}

pub async fn run(context: &Context, args: Args) -> Result {
    let (sources, local) = match args.paths.split_last() {
        Some((local, sources)) if !sources.is_empty() => (sources, Path::new(local)),
        _ => (&args.paths[..], Path::new(".")),
    };
    let mut paths: Vec<DfsPath> = sources.iter().map(|path| DfsPath::parse(path)).collect::<Result<_>>()?;
    operands::locate_to_read(context, &mut paths).await?;
    if local == Path::new("-") {
        return get_to_stdout(context, &paths).await;
    }
    let options = args.flags.options();
    transfer::with_session(context, false, async |remote| {
        let sources = Sources::cluster(context, remote, &paths, &options).await?;
        transfer::copy(context, remote, "get", sources, Destination::local(local), options).await
    })
    .await
}

async fn get_to_stdout(context: &Context, sources: &[DfsPath]) -> Result {
    context
        .with_remote(async |remote| {
            let mut paths = Vec::new();
            for source in sources {
                paths.extend(operands::expand(context, remote, source).await?);
            }
            for path in &paths {
                let print = async {
                    let (file, size) = crate::verbs::read::cat::open(remote, path).await?;
                    let version = file.attr().version;
                    crate::verbs::read::cat::print_range(context, &file, 0, size).await?;
                    // A file that has been removed meanwhile has no attributes at the leader.
                    let now = remote.dfs.getattr(&remote.caller, file.inode()).await.unwrap_or_else(|_| file.attr());
                    if now.version == version { Ok(()) } else { Err(transfer::changed(path)) }
                };
                print.await.map_err(|failure: Failure| failure.at(path))?;
            }
            Ok(())
        })
        .await
}
