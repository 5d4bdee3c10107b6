//! Finds snapshots and the paths in them, and shows those paths.

use dfs_client::history::Snapshot;
use dfs_proto::{Attr, ErrorKind, FileKind, InodeId, Name, SnapshotId};
use dfs_trees::versions;

use crate::context::Context;
use crate::error::{Failure, Result};
use crate::path::DfsPath;
use crate::remote::Remote;

/// The snapshot of this name in the nearest directory at or above the path. A present directory wins over a removed one.
pub async fn named(remote: &Remote, name: &Name, path: &DfsPath) -> Result<Snapshot> {
    let covering = versions::snapshots_covering(&remote.dfs, &remote.caller, &path.to_bytes()).await?;
    let nearest = covering
        .into_iter()
        .filter(|snapshot| snapshot.name == *name)
        .max_by_key(|it| (it.path.len(), !it.directory_removed, it.id));
    nearest.ok_or_else(|| missing(name, path))
}

/// The directory at a path, and its snapshots after those of the removed directories that had the path.
pub async fn of_directory(remote: &Remote, dir: &DfsPath) -> Result<(Option<InodeId>, Vec<Snapshot>)> {
    let (Remote { dfs, caller }, directory) = (remote, remote.find(dir).await?.map(|attr| attr.inode));
    let path = below(&remote.real(dir, false).await?, b"");
    let mut own = versions::snapshots_covering(dfs, caller, &path).await?;
    own.retain(|snapshot| Some(snapshot.directory) != directory && snapshot.path == path);
    if directory.is_some() {
        own.extend(dfs.list_snapshots(caller, directory).await?);
    }
    own.sort_by_key(|snapshot| !snapshot.directory_removed);
    Ok((directory, own))
}

pub fn missing(name: &Name, path: &DfsPath) -> Failure {
    Failure::of(ErrorKind::NotFound, format!("no such snapshot: `{name}` for {path}"))
        .hint("`dfs snapshot list` shows the snapshots and their directories")
}

/// What the path leads to in the snapshot, or else in the present tree.
pub async fn inside(remote: &Remote, snapshot: Option<&Snapshot>, path: &DfsPath) -> Result<Attr> {
    versions::find_in(&remote.dfs, &remote.caller, snapshot, &path.to_bytes()).await?.ok_or_else(|| {
        let place = snapshot.map(|snapshot| format!(" in snapshot `{}`", snapshot.name)).unwrap_or_default();
        Failure::of(ErrorKind::NotFound, format!("no such file or directory{place}")).at(path)
    })
}

pub async fn in_named(remote: &Remote, name: Option<&Name>, path: &DfsPath) -> Result<Attr> {
    match name {
        Some(name) => inside(remote, Some(&named(remote, name, path).await?), path).await,
        None => inside(remote, None, path).await,
    }
}

/// Where a directory shows its snapshot.
pub fn location(directory: &DfsPath, name: &Name) -> Vec<u8> {
    below(directory, &[SnapshotId::DIRECTORY.as_bytes(), b"/", name.as_bytes()].concat())
}

pub fn below(top: &DfsPath, relative: &[u8]) -> Vec<u8> {
    let names = top.names().iter().map(Name::as_bytes).chain(Some(relative).filter(|rest| !rest.is_empty()));
    [b"/".to_vec(), names.collect::<Vec<_>>().join(&b'/')].concat()
}

/// A line such as `renamed  /a/ -> /b/`.
pub fn line(context: &Context, word: &str, from: Option<&[u8]>, path: &[u8], kind: FileKind) -> Vec<u8> {
    let shown = |path: &[u8]| {
        let slash = if kind == FileKind::Directory && path != b"/" { "/" } else { "" };
        [&context.out.name(path)[..], slash.as_bytes()].concat()
    };
    let paths: Vec<_> = from.into_iter().chain([path]).map(shown).collect();
    [format!("{word}  ").into_bytes(), paths.join(&b" -> "[..])].concat()
}
