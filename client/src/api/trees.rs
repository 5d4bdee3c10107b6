//! Requests that cover many names: whole paths, listings in name order, totals and recursive removal.

use std::time::Duration;

use dfs_proto::limits::{NAME_MAX, RESOLVE_NAMES_MAX, SUMMARY_DIRECTORIES_MAX};
use dfs_proto::msg::gateway::{Condition, NamePage, Resolved, Summary};
use dfs_proto::msg::meta::{Answer, Op, Query};
use dfs_proto::{Caller, ErrorKind, FileKind, InodeId, Name, XattrName};

use crate::api::dfs::Dfs;
use crate::error::{Error, Result, unexpected_answer};

/// The pause between two questions about a removal doubles from the first value to the second.
const POLL_MIN: Duration = Duration::from_millis(2);
const POLL_MAX: Duration = Duration::from_millis(50);

/// The options of [`Dfs::remove_tree_with`].
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct RemoveOptions {
    /// Deletes the entries even if the trash would keep them.
    pub skip_trash: bool,
    /// Returns only when the leader has removed every entry, so that the trash and the cluster's counters show it.
    pub wait: bool,
}

impl Dfs {
    /// Lets [`Dfs::resolve_from`] answer from a cache, for paths that begin at the root and ask for no extended attribute.
    /// The answers stay the same: the client checks each caller's permissions, and the leader invalidates the cache before
    /// it acknowledges a change. Call it before the client's first change, within a tokio runtime. It has no effect with a
    /// restricted key or with [`Options::write_behind`](crate::Options::write_behind).
    pub fn cache_paths(&self) {
        self.client.cache_paths();
    }

    /// Returns what [`Dfs::resolve_from`] would for a path from the root, if that needs no query. See [`Dfs::cache_paths`].
    pub fn resolve_cached(&self, caller: &Caller, names: &[Name]) -> Option<Resolved> {
        (names.len() <= RESOLVE_NAMES_MAX).then(|| self.client.cached_path(caller, names)).flatten()
    }

    /// Looks up `names` one below the other, beginning in `start`, with at most one query. It follows no symlink. It stops
    /// without an error at a name that is missing or whose parent is not a directory. `xattr` asks for one extended
    /// attribute of the target.
    ///
    /// # Errors
    /// `AccessDenied` if the caller may not search a directory on the way, and `NameTooLong` for more than 2,048 names.
    pub async fn resolve_from(
        &self,
        caller: &Caller,
        start: InodeId,
        names: &[Name],
        xattr: Option<&XattrName>,
    ) -> Result<Resolved> {
        let is_cacheable = start == InodeId::ROOT && xattr.is_none() && self.client.may_cache_path(names);
        if is_cacheable && let Some(resolved) = self.resolve_cached(caller, names) {
            return Ok(resolved);
        }
        // One more name is enough for the leader to refuse the path.
        let names = names.iter().take(RESOLVE_NAMES_MAX + 1).cloned().collect();
        let query = Query::Resolve { start, names, xattr: xattr.cloned() };
        let answer = match is_cacheable {
            true => self.client.watched(caller, query).await?,
            false => self.query_leader(caller, query).await?,
        };
        match answer {
            Answer::Resolved { denied: true, .. } => Err(Error::new(ErrorKind::AccessDenied, "permission denied")),
            Answer::Resolved { resolved, .. } if !resolved.attrs.is_empty() => Ok(resolved),
            _ => Err(unexpected_answer("Resolve")),
        }
    }

    /// Returns the entries of `dir` whose names are greater than `after` and begin with `prefix`, in byte order. Both may
    /// be any bytes, or empty. A page has at most `limit` entries and at most 1,024, and can have fewer before the end.
    /// `xattr` asks for one extended attribute of each entry. Attributes show committed data only.
    ///
    /// # Errors
    /// `NotADirectory`, and `AccessDenied` unless the caller may read and search the directory.
    pub async fn list_by_name(
        &self,
        caller: &Caller,
        dir: InodeId,
        after: &[u8],
        prefix: &[u8],
        limit: u32,
        xattr: Option<&XattrName>,
    ) -> Result<NamePage> {
        // Further bytes change no comparison with a name.
        let cut = |bytes: &[u8]| bytes[..bytes.len().min(NAME_MAX + 1)].to_vec();
        let query =
            Query::ListNames { inode: dir, after: cut(after), prefix: cut(prefix), limit, xattr: xattr.cloned() };
        match self.query_leader(caller, query).await? {
            Answer::Names(page) => Ok(page),
            _ => Err(unexpected_answer("ListNames")),
        }
    }

    /// Returns the totals of a tree or a file. The leader counts 4,096 entries per query, so the result is not atomic for
    /// a larger tree that changes meanwhile.
    ///
    /// # Errors
    /// `TooBig` if the tree has more than `entries_max` entries, and `AccessDenied` for a directory that the caller may not
    /// list.
    pub async fn summarize(&self, caller: &Caller, inode: InodeId, entries_max: u64) -> Result<Summary> {
        self.visit_tree(caller, inode, entries_max, false).await
    }

    /// [`Dfs::remove_tree_with`] with the default options.
    ///
    /// # Errors
    /// Those of [`Dfs::remove_tree_with`].
    pub async fn remove_tree(&self, caller: &Caller, parent: InodeId, name: &Name) -> Result<()> {
        self.remove_tree_with(caller, parent, name, RemoveOptions::default()).await
    }

    /// Removes a file, or a directory with everything in it. The whole tree disappears at once. The leader then removes its
    /// entries as [`Dfs::unlink`] and [`Dfs::rmdir`] would, even if this client dies. If the tree has hard links, the call
    /// waits for that, so that link counts are right on return.
    ///
    /// # Errors
    /// `AccessDenied` or `NotPermitted` if the caller may not list or remove an entry; nothing has been removed then. If
    /// such an entry appears during the call, the leader stops there and gives the rest of the tree its name back.
    /// `NotFound` if there is no such name, and `Exists` if another client replaces the directory during the call.
    /// `NotSupported` for a user's directory in the trash, and with
    /// [`Options::write_behind`](crate::Options::write_behind).
    pub async fn remove_tree_with(
        &self,
        caller: &Caller,
        parent: InodeId,
        name: &Name,
        RemoveOptions { skip_trash, wait }: RemoveOptions,
    ) -> Result<()> {
        let attr = self.lookup(caller, parent, name).await?;
        if attr.kind != FileKind::Directory {
            let op = Op::UnlinkIf { parent, name: name.clone(), condition: Condition::Any, skip_trash };
            return self.mutate_at_leader(caller, op).await.map(drop);
        }
        let summary = self.visit_tree(caller, attr.inode, u64::MAX, true).await.map_err(|error| match error.kind {
            ErrorKind::Stale => Error::new(ErrorKind::NotFound, "no such file or directory"),
            _ => error,
        })?;
        let deadline = self.client.deadline();
        let op = Op::RemoveTree { parent, name: name.clone(), inode: attr.inode, skip_trash };
        while let Err(error) = self.mutate_at_leader(caller, op.clone()).await {
            if error.kind != ErrorKind::WouldBlock {
                return Err(error);
            }
            deadline.bound("waiting for the leader to remove other trees", tokio::time::sleep(POLL_MAX)).await?;
        }
        // A subdirectory may have been delegated since the first visit, and its holder would go on accepting changes. A
        // second visit recalls it, and so does the removal itself.
        let may_return =
            !wait && summary.hard_links == 0 && self.visit_tree(caller, attr.inode, u64::MAX, true).await.is_ok();
        if may_return { Ok(()) } else { self.await_removal(caller, attr.inode).await }
    }

    pub(super) async fn visit_tree(
        &self,
        caller: &Caller,
        inode: InodeId,
        entries_max: u64,
        removal: bool,
    ) -> Result<Summary> {
        let (mut summary, mut unvisited) = (Summary::default(), Vec::new());
        loop {
            let rest = unvisited.split_off(unvisited.len().saturating_sub(SUMMARY_DIRECTORIES_MAX));
            let Answer::Summary(part) = self.query_leader(caller, Query::Summarize { inode, rest, removal }).await?
            else {
                return Err(unexpected_answer("Summarize"));
            };
            summary.include(&part.summary);
            if summary.entries() > entries_max {
                return Err(Error::new(ErrorKind::TooBig, format!("the tree has more than {entries_max} entries")));
            }
            unvisited.extend(part.rest);
            if unvisited.is_empty() {
                return Ok(summary);
            }
        }
    }

    /// The deadline starts again whenever the leader has made progress.
    async fn await_removal(&self, caller: &Caller, top: InodeId) -> Result<()> {
        let (mut deadline, mut pause, mut before) = (self.client.deadline(), POLL_MIN, 0);
        loop {
            match self.client.query(caller, Query::Removing { top }).await? {
                Answer::Removing(None) => return Ok(()),
                Answer::Removing(Some(removed)) if removed > before => {
                    (deadline, before) = (deadline.renewed(), removed)
                }
                Answer::Removing(Some(_)) => {}
                _ => return Err(unexpected_answer("Removing")),
            }
            deadline.bound("waiting for the leader to remove the detached tree", tokio::time::sleep(pause)).await?;
            pause = POLL_MAX.min(pause * 2);
        }
    }
}
