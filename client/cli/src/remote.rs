//! Access to the cluster by path, on behalf of one caller. The file commands share it.

use std::collections::BTreeMap;

use dfs_client::Dfs;
use dfs_client::api::moved::is_removed;
use dfs_client::files::entries::Entries;
pub use dfs_client::files::reserved::Purpose;
use dfs_proto::msg::groups::GroupId;
use dfs_proto::msg::meta::DirEntry;
use dfs_proto::{Attr, Caller, ErrorKind, FileKind, InodeId, Name};

use crate::error::{Failure, Result, Tally};
use crate::output::Output;
use crate::path::DfsPath;

#[derive(Clone)]
pub struct Remote {
    pub dfs: Dfs,
    pub caller: Caller,
}

impl From<dfs_client::Error> for Failure {
    fn from(error: dfs_client::Error) -> Failure {
        let failure = Failure::of(error.kind, error.to_string());
        match error.hint() {
            Some(hint) => failure.hint(hint),
            None => failure,
        }
    }
}

impl Remote {
    pub fn new(dfs: Dfs, caller: Caller) -> Remote {
        Remote { dfs, caller }
    }

    /// Flushes what is left and ends the session.
    pub async fn close(self) -> Result {
        Ok(self.dfs.shutdown().await?)
    }

    /// The attributes at a path, following symlinks.
    pub async fn stat(&self, path: &DfsPath) -> Result<Attr> {
        self.resolve(path, true).await.map_err(|failure| failure.at(path))
    }

    /// As `stat`, but does not follow a symlink in the last component.
    pub async fn lstat(&self, path: &DfsPath) -> Result<Attr> {
        self.resolve(path, false).await.map_err(|failure| failure.at(path))
    }

    /// As `stat`, with `None` for what does not exist.
    pub async fn find(&self, path: &DfsPath) -> Result<Option<Attr>> {
        match self.stat(path).await {
            Ok(attr) => Ok(Some(attr)),
            Err(failure) if failure.wire_kind() == Some(ErrorKind::NotFound) => Ok(None),
            Err(failure) => Err(failure),
        }
    }

    /// The directory that the path's last name is in, and that name. Refused for the root.
    pub async fn place(&self, path: &DfsPath) -> Result<(InodeId, Name)> {
        let Some((above, name)) = path.split() else {
            return Err(Failure::of(
                ErrorKind::InvalidArgument,
                "this operation cannot be applied to the root directory",
            )
            .at(path));
        };
        let parent = self.resolve(&above, true).await.map_err(|failure| failure.at(path))?;
        if parent.kind != FileKind::Directory {
            return Err(Failure::of(ErrorKind::NotADirectory, "not a directory").at(above));
        }
        Ok((parent.inode, name.clone()))
    }

    /// Whether a symbolic link at `link` with this text would lead to `inode`, in the cluster or as a mount shows it.
    pub async fn link_leads_to(&self, link: &DfsPath, text: &[u8], inode: InodeId) -> bool {
        let Some((above, _)) = link.split() else { return false };
        let Ok(above) = self.real(&above, true).await else { return false };
        let path = if text.starts_with(b"/") { text.to_vec() } else { [&above.to_bytes()[..], b"/", text].concat() };
        let mut found = vec![self.dfs.resolve(&self.caller, path).await.ok()];
        if let Some(view) = link.view().filter(|_| text.starts_with(b"/"))
            && let Ok(path) = view.resolve_local(self, text.to_vec(), true).await
        {
            found.push(self.stat(&path).await.ok());
        }
        found.iter().flatten().any(|attr| attr.inode == inode)
    }

    /// As `place`, for an entry that the command removes or renames: a trailing `/` asks for a directory, and not for a
    /// symbolic link to one.
    pub async fn entry(&self, path: &DfsPath) -> Result<(InodeId, Name, Attr)> {
        let (parent, name) = self.place(path).await?;
        match self.lookup(parent, &name).await.map_err(|failure| failure.at(path))? {
            None => Err(Failure::of(ErrorKind::NotFound, "no such file or directory").at(path)),
            Some(attr) if path.wants_directory() && attr.kind != FileKind::Directory => {
                Err(Failure::of(ErrorKind::NotADirectory, "not a directory").at(path))
            }
            Some(attr) => Ok((parent, name, attr)),
        }
    }

    pub async fn lookup(&self, parent: InodeId, name: &Name) -> Result<Option<Attr>> {
        match self.dfs.lookup(&self.caller, parent, name).await {
            Ok(attr) => Ok(Some(attr)),
            Err(error) if error.kind == ErrorKind::NotFound => Ok(None),
            Err(error) => Err(error.into()),
        }
    }

    /// The attributes of a listed entry, or `None` if it has been removed since. A listing lacks them if the directory
    /// may be read but not searched. That is an error, and must not look like an empty directory.
    pub async fn attr_of(&self, parent: InodeId, entry: &DirEntry) -> Result<Option<Attr>> {
        match &entry.attr {
            Some(attr) => Ok(Some(attr.clone())),
            None => self.lookup(parent, &entry.name).await,
        }
    }

    /// Removes a file or an empty directory. A name that is already gone counts as removed.
    pub async fn remove(&self, parent: InodeId, name: &Name, kind: FileKind) -> Result {
        let removed = match kind {
            FileKind::Directory => self.dfs.rmdir(&self.caller, parent, name).await,
            _ => self.dfs.unlink(&self.caller, parent, name).await.map(drop),
        };
        match removed {
            Err(error) if error.kind != ErrorKind::NotFound => Err(error.into()),
            _ => Ok(()),
        }
    }

    /// All entries of a directory, page by page.
    pub fn list(&self, directory: InodeId, attrs: bool) -> Entries {
        self.list_for(Purpose::All, directory, attrs)
    }

    pub fn list_for(&self, purpose: Purpose, directory: InodeId, attrs: bool) -> Entries {
        Entries::read(&self.dfs, &self.caller, directory, purpose, attrs)
    }

    /// The purpose of a walk that counts or checks stored data. Only root can enter a bucket's history.
    pub async fn counting(&self) -> Result<Purpose> {
        Ok(if self.dfs.scope().await?.users.map(&self.caller).uid == 0 { Purpose::All } else { Purpose::Show })
    }

    /// Walks everything at and below `path`, each directory before its entries. It follows no symlinks, except `path`
    /// itself if `follow` is set.
    pub async fn walk(&self, path: &DfsPath, follow: bool, purpose: Purpose) -> Result<Walk<'_>> {
        let attr = if follow { self.stat(path).await? } else { self.lstat(path).await? };
        Ok(Walk {
            remote: self,
            purpose,
            start: Some((path.clone(), attr)),
            stack: Vec::new(),
            silent: BTreeMap::new(),
        })
    }

    /// The path in the cluster that `path` leads to. It differs if symbolic links are followed as a mount shows them.
    pub async fn real(&self, path: &DfsPath, follow: bool) -> Result<DfsPath> {
        match path.view() {
            Some(view) => view.resolve(self, path, follow || path.wants_directory()).await,
            None => Ok(path.clone()),
        }
    }

    async fn resolve(&self, path: &DfsPath, follow: bool) -> Result<Attr> {
        let bytes = self.real(path, follow).await?.to_bytes();
        let attr = match follow || path.wants_directory() {
            true => self.dfs.resolve(&self.caller, bytes).await?,
            false => self.dfs.resolve_nofollow(&self.caller, bytes).await?,
        };
        if path.wants_directory() && attr.kind != FileKind::Directory {
            return Err(Failure::of(ErrorKind::NotADirectory, "not a directory"));
        }
        Ok(attr)
    }
}

/// A walk over a tree. It keeps one page in memory for each level.
pub struct Walk<'a> {
    remote: &'a Remote,
    purpose: Purpose,
    start: Option<(DfsPath, Attr)>,
    stack: Vec<Level>,
    /// The error of each metadata group that did not respond, so that the walk waits for it only once.
    silent: BTreeMap<GroupId, Failure>,
}

struct Level {
    path: DfsPath,
    listing: Entries,
    page: std::vec::IntoIter<DirEntry>,
}

/// One step of a walk: the path, the attributes, and the depth below the start.
pub struct Visit {
    pub path: DfsPath,
    pub attr: Attr,
    pub depth: usize,
}

impl Walk<'_> {
    /// The next inode, or `None` at the end. After an error, the walk continues with the next entry.
    pub async fn next(&mut self) -> Result<Option<Visit>> {
        if let Some((path, attr)) = self.start.take() {
            self.enter(&path, &attr);
            return Ok(Some(Visit { path, attr, depth: 0 }));
        }
        loop {
            let depth = self.stack.len();
            let Some(level) = self.stack.last_mut() else { return Ok(None) };
            let Some(entry) = level.page.next() else {
                match level.listing.next().await {
                    Ok(Some(page)) => level.page = page.into_iter(),
                    Ok(None) => {
                        self.stack.pop();
                    }
                    Err(error) => {
                        let path = level.path.clone();
                        self.stack.pop();
                        return Err(Failure::from(error).at(path));
                    }
                }
                continue;
            };
            let path = level.path.join(&entry.name);
            let group = GroupId::of_inode(entry.inode);
            let attr = match entry.attr {
                Some(attr) => {
                    self.silent.remove(&group);
                    attr
                }
                None if self.silent.contains_key(&group) => return Err(self.silent[&group].clone().at(path)),
                // Removed since the page was read, unless the answer says otherwise.
                None => match self.remote.dfs.getattr(&self.remote.caller, entry.inode).await {
                    Ok(attr) => attr,
                    Err(error) if is_removed(&error) => continue,
                    Err(error) if error.kind.retryable() && self.remote.dfs.is_junction(entry.inode) => {
                        let failure = Failure::from(error).at(format!("metadata group {group}"));
                        self.silent.insert(group, failure.clone());
                        return Err(failure.at(path));
                    }
                    Err(error) => return Err(Failure::from(error).at(path)),
                },
            };
            self.enter(&path, &attr);
            return Ok(Some(Visit { path, attr, depth }));
        }
    }

    /// As `next`, but it reports each error, counts it in `tally`, and continues.
    pub async fn next_reporting(&mut self, out: &Output, tally: &mut Tally) -> Result<Option<Visit>> {
        loop {
            match self.next().await {
                Err(failure) => out.keep_going(tally, Err(failure))?,
                next => return next,
            }
        }
    }

    /// Skips the contents of the directory that was just returned.
    pub fn skip_below(&mut self, step: &Visit) {
        if step.attr.kind == FileKind::Directory && self.stack.len() == step.depth + 1 {
            self.stack.pop();
        }
    }

    fn enter(&mut self, path: &DfsPath, attr: &Attr) {
        if attr.kind == FileKind::Directory {
            let listing = self.remote.list_for(self.purpose, attr.inode, true);
            self.stack.push(Level { path: path.clone(), listing, page: Vec::new().into_iter() });
        }
    }
}
