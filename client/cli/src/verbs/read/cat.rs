use dfs_client::File;
use dfs_proto::FileKind;
use futures::StreamExt;

use crate::context::Context;
use crate::error::{Failure, Result};
use crate::operands::{self, Effect};
use crate::path::DfsPath;
use crate::remote::Remote;
use crate::transfer::{READ_BYTES, read_ahead};

/// Print the contents of files
#[derive(clap::Args, Debug)]
#[command(before_help = "Examples:\n  dfs cat /logs/today\n  dfs cat /a /b | sha256sum")]
pub struct Args {
    #[arg(required = true)]
    paths: Vec<DfsPath>,
}

pub async fn run(context: &Context, mut args: Args) -> Result {
    operands::locate_to_read(context, &mut args.paths).await?;
    operands::for_each(context, &args.paths, Effect::Reads, async |remote, path, _| {
        print(context, remote, path).await.map_err(|failure| failure.at(path))
    })
    .await
}

async fn print(context: &Context, remote: &Remote, path: &DfsPath) -> Result {
    let (file, size) = open(remote, path).await?;
    let done = print_range(context, &file, 0, size).await;
    file.close().await?;
    done
}

/// Opens a file for reading, and also returns its size.
pub async fn open(remote: &Remote, path: &DfsPath) -> Result<(File, u64)> {
    let attr = remote.find(path).await?;
    let attr = attr.ok_or_else(|| Failure::of(dfs_proto::ErrorKind::NotFound, "no such file or directory"))?;
    match attr.kind {
        FileKind::File => {}
        FileKind::Directory => return Err(Failure::of(dfs_proto::ErrorKind::IsADirectory, "is a directory")),
        _ => return Err(Failure::of(dfs_proto::ErrorKind::InvalidArgument, "not a regular file")),
    }
    let file = remote.dfs.open(&remote.caller, attr.inode, dfs_client::OpenMode::READ).await?;
    let size = file.attr().size_bytes;
    Ok((file, size))
}

/// Writes the bytes `[start, end)` to stdout, as far as the file reaches.
pub async fn print_range(context: &Context, file: &File, start: u64, end: u64) -> Result {
    let mut pieces = read_ahead(file, start, end, READ_BYTES);
    while let Some(piece) = pieces.next().await {
        context.out.bytes(&piece?)?;
    }
    context.out.flush()
}
