//! Helpers for the directories that all gateways maintain together, as root.

use dfs_client::{
    Attr, Caller, Dfs, Error, ErrorKind, FileKind, InodeId, MakeOptions, Name, NamedEntry, NewNode, RemoveOptions,
    Result, Tolerate,
};

const PAGE_ENTRIES: u32 = 1000;

/// Creates an entry, or returns the one that has its name.
pub async fn ensure(dfs: &Dfs, parent: InodeId, name: &str, node: NewNode, mode: u16) -> Result<Attr> {
    let (root, name) = (Caller::ROOT, Name::new(name)?);
    match dfs.make(&root, parent, &name, node, mode, MakeOptions::default()).await {
        Err(error) if error.kind == ErrorKind::Exists => dfs.lookup(&root, parent, &name).await,
        made => Ok(made?.attr),
    }
}

/// The entries of one kind in the page that follows `after`, which becomes `None` at the end.
pub async fn next_entries(
    dfs: &Dfs,
    dir: InodeId,
    kind: FileKind,
    after: &mut Option<Vec<u8>>,
) -> Result<Vec<NamedEntry>> {
    let from = after.take().unwrap_or_default();
    let mut page = dfs.list_by_name(&Caller::ROOT, dir, &from, &[], PAGE_ENTRIES, None).await?;
    *after = page.entries.last().filter(|_| !page.end).map(|last| last.name.as_bytes().to_vec());
    page.entries.retain(|entry| entry.attr.kind == kind);
    Ok(page.entries)
}

/// `None` if there is no such entry, or another gateway has done the work.
pub fn unless_raced<T>(result: Result<T>) -> Result<Option<T>> {
    result.tolerate(&[ErrorKind::Exists, ErrorKind::NotADirectory, ErrorKind::NotFound, ErrorKind::Stale])
}

/// Removes an entry, if it exists, without the trash.
pub async fn unlink(dfs: &Dfs, dir: InodeId, name: &Name) -> Result<()> {
    let options = RemoveOptions { skip_trash: true, wait: false };
    unless_raced(Box::pin(dfs.remove_tree_with(&Caller::ROOT, dir, name, options)).await).map(drop)
}

/// A directory in `/` that only root can enter, if it exists.
pub async fn private(dfs: &Dfs, name: &str) -> Result<Option<InodeId>> {
    let resolved = dfs.resolve_from(&Caller::ROOT, InodeId::ROOT, &[Name::new(name)?], None).await?;
    resolved.target().map(|dir| trusted(dir, name)).transpose()
}

pub async fn ensure_private(dfs: &Dfs, name: &str) -> Result<InodeId> {
    match private(dfs, name).await? {
        Some(dir) => Ok(dir),
        None => trusted(&ensure(dfs, InodeId::ROOT, name, NewNode::Directory, 0o700).await?, name),
    }
}

/// A user who can write to `/` could otherwise supply the directory, and for example revive cancelled tokens.
pub fn trusted(dir: &Attr, name: &str) -> Result<InodeId> {
    if dir.kind != FileKind::Directory || dir.uid != 0 || dir.mode & 0o077 != 0 {
        return Err(Error::new(ErrorKind::Internal, format!("/{name} must be a directory of root with mode 700")));
    }
    Ok(dir.inode)
}
