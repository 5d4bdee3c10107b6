use dfs_client::files::entries::Entries;
use dfs_client::files::reserved::Purpose;
use dfs_proto::{ErrorKind, FileKind, InodeId, Name};
use futures::{StreamExt, stream};
use serde_json::json;

use super::{find, parse_name};
use crate::context::Context;
use crate::error::{Failure, Result};
use crate::output::put_bytes;
use crate::path::DfsPath;
use crate::remote::Remote;
use crate::text::{plural, quote};
use crate::verbs::read::hash::{CONCURRENCY, checksum_line, hash_inode};

#[derive(clap::Args, Debug)]
pub struct Args {
    /// A snapshot of the directory or of one above it
    #[arg(value_parser = parse_name)]
    name: Name,
    /// Directory whose files to list; it may have been removed
    #[arg(default_value = "/")]
    pub path: DfsPath,
    /// Print only the digest of the whole list
    #[arg(long)]
    digest: bool,
    /// Read all data, and fail if it does not match the recorded hashes
    #[arg(long)]
    verify: bool,
}

pub async fn run(context: &Context, remote: &Remote, args: &Args) -> Result {
    let path = remote.real(&args.path, false).await?;
    let top = find::in_named(remote, Some(&args.name), &path).await?;
    if top.kind != FileKind::Directory {
        return Err(Failure::of(ErrorKind::NotADirectory, "not a directory").at(&path));
    }
    let (files, mut digest) = (files_below(remote, top.inode).await?, blake3::Hasher::new());
    let hashes = files.iter().map(|(path, inode)| async move { (path, hash_inode(remote, *inode, args.verify).await) });
    let mut hashes = stream::iter(hashes).buffered(CONCURRENCY);
    while let Some((path, hash)) = hashes.next().await {
        let hash = hash.map_err(|failure| failure.at(quote(path)))?;
        let line = checksum_line(path, hash);
        digest.update(&line).update(b"\n");
        if args.digest {
            continue;
        }
        if context.out.json {
            let mut object = json!({"blake3": hash.to_string()});
            put_bytes(&mut object, "path", path);
            context.out.object(object)?;
            continue;
        }
        if str::from_utf8(path).is_err() {
            context.out.warning(format!("b3sum cannot check {}, whose name is not UTF-8", quote(path)));
        }
        context.out.line(String::from_utf8_lossy(&line).as_bytes())?;
    }
    let digest = digest.finalize().to_string();
    match (context.out.json, args.digest) {
        (true, _) => context.out.object(json!({"files": files.len(), "digest": digest}))?,
        (false, true) => context.out.line(digest)?,
        (false, false) => context.out.note(format!("{}, digest {digest}", plural(files.len(), "file"))),
    }
    Ok(())
}

/// The regular files, ordered by the bytes of their paths. Each path begins with `./`, because b3sum reads `-` as its input.
async fn files_below(remote: &Remote, top: InodeId) -> Result<Vec<(Vec<u8>, InodeId)>> {
    let (mut files, mut open) = (Vec::new(), vec![(b".".to_vec(), top)]);
    while let Some((above, directory)) = open.pop() {
        let mut entries = Entries::scan(&remote.dfs, &remote.caller, directory, Purpose::Copy);
        while let Some(page) = entries.next().await.map_err(|error| Failure::from(error).at(quote(&above)))? {
            for entry in page {
                let found = ([&above[..], b"/", entry.name.as_bytes()].concat(), entry.inode);
                match entry.kind {
                    FileKind::File => files.push(found),
                    FileKind::Directory => open.push(found),
                    _ => {}
                }
            }
        }
    }
    files.sort_unstable();
    Ok(files)
}
