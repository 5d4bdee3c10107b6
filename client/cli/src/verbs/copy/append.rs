use std::fs;
use std::io::{self, Read};
use std::os::fd::AsFd;
use std::path::{Path, PathBuf};

use dfs_client::{File, MakeOptions, OpenMode};
use dfs_proto::msg::meta::NewNode;
use dfs_proto::{ErrorKind, FileKind};

use crate::context::Context;
use crate::error::{Failure, Result};
use crate::path::DfsPath;
use crate::remote::Remote;
use crate::{operands, users};

/// Append local files or standard input to a file, which is created if necessary
#[derive(clap::Args, Debug)]
#[command(
    override_usage = "dfs append [OPTIONS] [LOCAL]... <PATH>",
    before_help = "Examples:\n  dfs append monday.log tuesday.log /logs/week\n  date | dfs append /logs/runs"
)]
pub struct Args {
    /// Local files, followed by the file in the cluster; `-` or no local file reads standard input
    #[arg(required = true, value_name = "PATH")]
    paths: Vec<PathBuf>,
}

/// The most that is appended in one piece. Another writer's data can come between two pieces, but not into one.
const PIECE_BYTES: usize = 1 << 20;

type Input = io::Take<fs::File>;

pub async fn run(context: &Context, args: Args) -> Result {
    let Some((path, sources)) = args.paths.split_last() else { return Err(Failure::usage("name a file")) };
    let mut path = DfsPath::parse(path.as_os_str())?;
    let stdin = [PathBuf::from("-")];
    // Opened first, so that a mistyped name appends nothing.
    let mut inputs = Vec::new();
    for source in if sources.is_empty() { &stdin[..] } else { sources } {
        inputs.push((source, open_local(source).map_err(|error| Failure::local(source, &error))?));
    }
    operands::locate(context, [&mut path]).await?;
    operands::require_writable([&path]).await?;
    context
        .with_remote(async |remote| {
            let path = match operands::matches_to_change(context, remote, &path).await?.is_empty() {
                true => operands::new_name(context, remote, &path).await?,
                false => operands::expand_one(context, remote, &path).await?,
            };
            operands::require_changeable(remote, std::slice::from_ref(&path), true, false).await?;
            let appended = async {
                let file = open(remote, &path).await?;
                let mut copied = Ok(());
                for (source, input) in inputs {
                    if copied.is_ok() {
                        copied = copy(context, source, input, &file).await;
                    }
                }
                // Also after an interruption: data that was read from a pipe exists nowhere else.
                file.sync().await?;
                file.close().await?;
                copied
            };
            appended.await.map_err(|failure: Failure| failure.at(&path))
        })
        .await
}

fn open_local(source: &Path) -> io::Result<Input> {
    let file = match source == Path::new("-") {
        true => fs::File::from(io::stdin().as_fd().try_clone_to_owned()?),
        false => fs::File::open(source)?,
    };
    let metadata = file.metadata()?;
    if metadata.is_dir() {
        return Err(io::ErrorKind::IsADirectory.into());
    }
    // The source may be the destination itself, seen through a mount. Files in /proc report a size of 0.
    Ok(file.take(if metadata.is_file() && metadata.len() > 0 { metadata.len() } else { u64::MAX }))
}

async fn open(remote: &Remote, path: &DfsPath) -> Result<File> {
    let attr = match remote.find(path).await? {
        Some(attr) => attr,
        None if path.wants_directory() => return Err(Failure::of(ErrorKind::NotFound, "no such directory")),
        None => {
            let (parent, name) = remote.place(path).await?;
            let options = MakeOptions { umask: users::umask(), ..MakeOptions::default() };
            remote.dfs.make(&remote.caller, parent, &name, NewNode::File, 0o666, options).await?.attr
        }
    };
    match attr.kind {
        FileKind::File => Ok(remote.dfs.open(&remote.caller, attr.inode, OpenMode::APPEND).await?),
        FileKind::Directory => Err(Failure::of(ErrorKind::IsADirectory, "is a directory")),
        _ => Err(Failure::of(ErrorKind::InvalidArgument, "not a regular file")),
    }
}

async fn copy(context: &Context, source: &Path, mut input: Input, file: &File) -> Result {
    let mut buffer = vec![0; PIECE_BYTES];
    loop {
        let read = tokio::task::spawn_blocking(move || (input.read(&mut buffer), input, buffer));
        let read = context.interrupt.run_until_cancelled(read).await.ok_or_else(Failure::interrupted)?;
        let len;
        (len, input, buffer) = read.map_err(|error| Failure::failed(error.to_string()))?;
        match len {
            Ok(0) => return Ok(()),
            Ok(len) => _ = file.append(bytes::Bytes::copy_from_slice(&buffer[..len])).await?,
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return Err(Failure::local(source, &error)),
        }
    }
}
