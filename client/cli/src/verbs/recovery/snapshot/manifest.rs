use dfs_client::files::entries::Entries;
use dfs_client::files::reserved::Purpose;
use dfs_proto::{ErrorKind, FileKind, InodeId, Name};
use serde_json::json;

use super::{find, parse_name};
use crate::context::Context;
use crate::error::{Failure, Result};
use crate::output::put_bytes;
use crate::path::DfsPath;
use crate::remote::Remote;
use crate::text::{plural, quote};
use crate::verbs::read::hash::{checksum_line, hash_inode};
use crate::walk::{Kind, Step, Walk};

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
    let (count, verify) = (files.len(), args.verify);
    let mut hashes = Walk::new(files.into_iter().map(|Listed { path, inode, kind }| {
        let remote = remote.clone();
        Step::asking(kind, move || async move {
            let hash = hash_inode(&remote, inode, verify).await.map_err(|failure| failure.at(quote(&path)));
            hash.map(|hash| (path, hash))
        })
    }));
    while let Some((path, hash)) = hashes.next().await? {
        let path = &path[..];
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
        (true, _) => context.out.object(json!({"files": count, "digest": digest}))?,
        (false, true) => context.out.line(digest)?,
        (false, false) => context.out.note(format!("{}, digest {digest}", plural(count, "file"))),
    }
    Ok(())
}

struct Listed {
    path: Vec<u8>,
    inode: InodeId,
    /// Of the task that hashes it.
    kind: Kind,
}

/// The regular files, ordered by the bytes of their paths. Each path begins with `./`, because b3sum reads `-` as its input.
async fn files_below(remote: &Remote, top: InodeId) -> Result<Vec<Listed>> {
    let (mut walk, mut files) = (Walk::new([list(remote.clone(), b".".to_vec(), top)].into_iter()), Vec::new());
    while let Some(file) = walk.next().await? {
        files.push(file);
    }
    files.sort_unstable_by(|a, b| a.path.cmp(&b.path));
    Ok(files)
}

fn list(remote: Remote, above: Vec<u8>, directory: InodeId) -> Step<Listed> {
    Step::listing(Entries::scan(&remote.dfs, &remote.caller, directory, Purpose::Copy), move |page, _| {
        let page = match page {
            Ok(page) => page,
            Err(failure) => return vec![Step::ready(Err(failure.at(quote(&above))))],
        };
        let steps = page.into_iter().filter_map(|entry| {
            let (path, inode) = ([&above[..], b"/", entry.name.as_bytes()].concat(), entry.inode);
            let kind = entry.attr.map_or(Kind::Heavy, |attr| Kind::reading(attr.size_bytes));
            match entry.kind {
                FileKind::File => Some(Step::ready(Ok(Listed { path, inode, kind }))),
                FileKind::Directory => Some(list(remote.clone(), path, inode)),
                _ => None,
            }
        });
        steps.collect()
    })
}
