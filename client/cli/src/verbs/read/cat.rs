use bytes::Bytes;
use dfs_client::File;
use dfs_proto::FileKind;
use futures::stream::BoxStream;
use futures::{StreamExt, stream};

use crate::context::Context;
use crate::error::{Failure, Result};
use crate::operands::{self, Effect};
use crate::path::DfsPath;
use crate::remote::Remote;
use crate::transfer::{READ_BYTES, read_ahead};
use crate::walk::{Kind, SMALL_BYTES};

/// Print the contents of files
#[derive(clap::Args, Debug)]
#[command(before_help = "Examples:\n  dfs cat /logs/today\n  dfs cat /a /b | sha256sum")]
pub struct Args {
    #[arg(required = true)]
    paths: Vec<DfsPath>,
}

pub async fn run(context: &Context, mut args: Args) -> Result {
    operands::locate_to_read(context, &mut args.paths).await?;
    for_each(context, &args.paths, u64::MAX, READ_BYTES, async |pieces| print(context, pieces).await).await
}

/// Passes the first `limit` bytes of each file to `show`, in pieces of `step` bytes. It opens the files ahead of their
/// turn, and then also reads the first piece if that is small.
pub async fn for_each(
    context: &Context,
    paths: &[DfsPath],
    limit: u64,
    step: u64,
    show: impl AsyncFn(BoxStream<'static, Result<Bytes>>) -> Result,
) -> Result {
    let ask = move |remote: Remote, path: DfsPath| async move {
        let (file, size) = open(&remote, &path).await.map_err(|failure| failure.at(&path))?;
        let end = size.min(limit);
        let ahead = if end.min(step) <= SMALL_BYTES { end.min(step) } else { 0 };
        let front: Vec<Result<Bytes>> = read_ahead(&file, 0, ahead, step).collect().await;
        Result::Ok(stream::iter(front).chain(read_ahead(&file, ahead, end, step)).boxed())
    };
    operands::for_each(context, paths, (Effect::Reads, Kind::Request), ask, async |path, pieces| {
        show(pieces).await.map_err(|failure| failure.at(path))
    })
    .await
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
    print(context, read_ahead(file, start, end, READ_BYTES)).await
}

pub async fn print(context: &Context, mut pieces: BoxStream<'static, Result<Bytes>>) -> Result {
    while let Some(piece) = pieces.next().await {
        context.out.bytes(&piece?)?;
    }
    context.out.flush()
}
