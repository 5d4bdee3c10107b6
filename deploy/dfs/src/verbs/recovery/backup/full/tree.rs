//! A full backup as the source of a copy.

use std::collections::VecDeque;
use std::ffi::{OsStr, OsString};
use std::ops::Range;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use dfs_backup::Archive;
use dfs_cli::context::Context;
use dfs_cli::error::{Failure, Result};
use dfs_cli::path::{DfsPath, parse_name};
use dfs_cli::transfer::cluster::meta_of;
use dfs_cli::transfer::engine::Bridge;
use dfs_cli::transfer::tree::{
    Change, Entries, FileId, Fingerprint, Meta, NewFile, Node, Reader, Readers, Tree, Writer,
};
use dfs_cli::transfer::{self, Options, path_of};
use dfs_client::files::{keep, record};
use dfs_proto::limits::READDIR_PAGE_MAX;
use dfs_proto::msg::history::listing_of;
use dfs_proto::msg::meta::{Answer, DirEntry, NewNode, Query};
use dfs_proto::{Attr, ErrorKind, Extent, FileKind, InodeId, SnapshotId, XattrName};

/// Copies `path` and everything below it to the local file system.
pub async fn extract(context: &Context, archive: Archive, path: &DfsPath, local: &Path, options: Options) -> Result {
    let bridge = Bridge::new(context.interrupt.child_token());
    let tree = BackupTree { archive: Arc::new(archive), bridge: bridge.clone() };
    let missing = || Failure::of(ErrorKind::NotFound, "no such file or directory in the backup").at(path);
    let node = tree.resolve(&path_of(path.to_bytes()))?.ok_or_else(missing)?;
    transfer::extract(context, (Box::new(tree), bridge), (node, path), local, options).await
}

#[derive(Clone)]
struct BackupTree {
    archive: Arc<Archive>,
    bridge: Bridge,
}

fn inode(node: &Node) -> InodeId {
    InodeId(node.meta.id.1)
}

fn failure(path: &Path, error: impl Into<dfs_client::Error>) -> Failure {
    Failure::from(error.into()).at(path.display())
}

fn unexpected<T>() -> Result<T> {
    Err(Failure::failed("the backup's metadata gave an unexpected answer"))
}

fn read_only<T>() -> Result<T> {
    Err(Failure::of(ErrorKind::ReadOnly, "a backup is read-only"))
}

fn node_at(path: &Path, found: dfs_client::Result<Attr>) -> Result<Option<Node>> {
    match found {
        Ok(attr) => Ok(Some(Node { path: path.to_owned(), meta: meta_of(&attr) })),
        Err(error) if error.kind == ErrorKind::NotFound => Ok(None),
        Err(error) => Err(failure(path, error)),
    }
}

impl BackupTree {
    fn ask(&self, node: &Node, query: &Query) -> Result<Answer> {
        self.archive.catalog_of(inode(node)).answer(query).map_err(|error| failure(&node.path, error))
    }

    /// Also returns where the next page begins.
    fn page(&self, dir: &Node, after: u64) -> Result<(Vec<DirEntry>, Option<u64>)> {
        let query = Query::ReadDir { inode: inode(dir), after, limit: READDIR_PAGE_MAX, attrs: false };
        let Answer::Page(page) = self.ask(dir, &query)? else { return unexpected() };
        let next = page.entries.last().filter(|_| !page.end).map(|last| last.cookie);
        Ok((page.entries, next))
    }
}

impl Tree for BackupTree {
    fn is_cluster(&self) -> bool {
        false
    }

    /// Follows no symbolic link.
    fn resolve(&self, path: &Path) -> Result<Option<Node>> {
        let mut node = node_at(Path::new("/"), self.archive.getattr(InodeId::ROOT))?;
        for name in path.iter().skip(1) {
            let Some(dir) = &node else { break };
            node = match self.child(dir, name)? {
                None if name == SnapshotId::DIRECTORY && inode(dir).snapshot().is_none() => {
                    node_at(&dir.path.join(name), self.archive.getattr(listing_of(inode(dir))))?
                }
                child => child,
            };
        }
        Ok(node)
    }

    fn child(&self, dir: &Node, name: &OsStr) -> Result<Option<Node>> {
        node_at(&dir.path.join(name), self.archive.lookup(inode(dir), &parse_name(name.as_bytes())?))
    }

    fn list<'a>(&'a self, dir: &Node, wanted: &'a dyn Fn(&OsStr) -> bool) -> Entries<'a> {
        let (dir, mut page, mut after) = (dir.clone(), Vec::<DirEntry>::new().into_iter(), Some(0));
        Box::new(std::iter::from_fn(move || {
            loop {
                if let Some(entry) = page.find(|entry| wanted(OsStr::from_bytes(entry.name.as_bytes()))) {
                    let name = OsStr::from_bytes(entry.name.as_bytes());
                    let child = self.child(&dir, name).transpose().unwrap_or_else(unexpected);
                    return Some(child.map(|node| (name.to_owned(), node.meta)));
                }
                match self.page(&dir, after.take()?) {
                    Ok((entries, next)) => (page, after) = (entries.into_iter(), next),
                    Err(failure) => return Some(Err(failure)),
                }
            }
        }))
    }

    fn first_names(&self, dir: &Node) -> Vec<OsString> {
        self.list(dir, &|_| true).take(READDIR_PAGE_MAX as usize).flatten().map(|(name, _)| name).collect()
    }

    fn read_link(&self, node: &Node) -> Result<Vec<u8>> {
        let Answer::Target(target) = self.ask(node, &Query::ReadLink { inode: inode(node) })? else {
            return unexpected();
        };
        Ok(target)
    }

    fn xattr_names(&self, node: &Node) -> Result<Vec<Vec<u8>>> {
        let Answer::XattrNames(names) = self.ask(node, &Query::ListXattrs { inode: inode(node) })? else {
            return unexpected();
        };
        Ok(names.into_iter().map(Vec::from).collect())
    }

    fn xattr(&self, node: &Node, name: &[u8]) -> Result<Vec<u8>> {
        let name = XattrName::new(name).map_err(|error| failure(&node.path, error))?;
        let value = self.ask(node, &Query::GetXattr { inode: inode(node), name: name.clone() })?;
        match (value, self.ask(node, &Query::GetAttr { inode: inode(node) })?) {
            (Answer::Xattr(value), Answer::Attr(attr)) => Ok(record::portable(&attr, &name, value).into()),
            _ => unexpected(),
        }
    }

    fn hash(&self, _: &Node) -> Result<[u8; 32]> {
        Err(Failure::of(ErrorKind::NotSupported, "the files of a backup cannot be compared by content"))
    }

    fn open<'a>(&'a self, nodes: &'a [Node]) -> Readers<'a> {
        let open = |node: &Node| BackupReader { tree: self.clone(), node: node.clone(), extents: VecDeque::new() };
        Box::new(nodes.iter().map(open).map(|reader| Ok(Box::new(reader) as Box<dyn Reader>)))
    }

    fn make(&self, _: &Node, _: &OsStr, _: NewNode, _: u16) -> Result<Node> {
        read_only()
    }

    fn link(&self, _: (&Path, FileId), _: &Node, _: &OsStr) -> Result {
        read_only()
    }

    fn rename(&self, _: &Node, _: &OsStr, _: &OsStr) -> Result {
        read_only()
    }

    fn replace(&self, _: &Node, _: &OsStr, _: &OsStr, _: Option<&keep::Access>) -> Result {
        read_only()
    }

    fn remove(&self, _: &Node, entries: &[(OsString, FileKind)]) -> Vec<Result> {
        vec![read_only(); entries.len()]
    }

    fn store(&self, _: &Node) -> Result {
        read_only()
    }

    fn change(&self, _: &Node, _: Change) -> Result {
        read_only()
    }

    fn set_xattr(&self, _: &Node, _: &[u8], _: Option<&[u8]>) -> Result {
        read_only()
    }

    fn token(&self, _: u32) -> Result<u32> {
        read_only()
    }

    fn create(&self, _: NewFile<'_>) -> Result<Box<dyn Writer>> {
        read_only()
    }

    fn reclaim(&self, _: &Node, _: &OsStr, _: Option<NewFile<'_>>) -> Result<Option<Box<dyn Writer>>> {
        read_only()
    }

    fn is_stream(&self, _: &Meta) -> bool {
        false
    }

    fn open_stream(&self, _: &Node) -> Result<Box<dyn Writer>> {
        read_only()
    }
}

/// Reads at ascending offsets.
struct BackupReader {
    tree: BackupTree,
    node: Node,
    /// The rest of a page of the file's extents.
    extents: VecDeque<Extent>,
}

impl BackupReader {
    fn extent_from(&mut self, offset: u64) -> Result<Option<Extent>> {
        while self.extents.pop_front_if(|extent| extent.file_end() <= offset).is_some() {}
        if self.extents.is_empty() && offset < self.node.meta.size_bytes {
            let page = self.tree.archive.catalog_of(inode(&self.node)).extents(inode(&self.node), offset);
            self.extents = page.map_err(|error| failure(&self.node.path, error))?.into();
        }
        Ok(self.extents.front().and_then(|extent| extent.clip(offset, self.node.meta.size_bytes)))
    }
}

impl Reader for BackupReader {
    fn meta(&self) -> &Meta {
        &self.node.meta
    }

    fn fingerprint(&self) -> Option<Fingerprint> {
        None
    }

    fn data_from(&mut self, offset: u64) -> Result<Option<Range<u64>>> {
        Ok(self.extent_from(offset)?.map(|extent| extent.file_offset..extent.file_end()))
    }

    /// The range must lie in one that `data_from` has returned.
    fn read(&mut self, range: Range<u64>) -> Result<Bytes> {
        let extent = self.extent_from(range.start)?.and_then(|extent| extent.clip(range.start, range.end));
        let Some(extent) = extent.filter(|extent| extent.file_offset == range.start) else { return unexpected() };
        self.tree.bridge.transfer(self.tree.archive.read(&extent))?.map_err(|error| failure(&self.node.path, error))
    }

    fn has_changed(&self) -> Result<bool> {
        Ok(false)
    }
}
