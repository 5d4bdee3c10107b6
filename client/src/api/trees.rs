//! Requests that cover many names: whole paths, listings in name order, totals and recursive removal.

use std::time::Duration;

use dfs_proto::limits::{NAME_MAX, RESOLVE_NAMES_MAX, SUMMARY_DIRECTORIES_MAX};
use dfs_proto::msg::gateway::{Condition, NamePage, Resolved, Summary, Unvisited};
use dfs_proto::msg::meta::{Answer, Op, Query};
use dfs_proto::{Caller, ErrorKind, FileKind, InodeId, Name, XattrName};

use crate::api::crossing::{Silence, missing_target};
use crate::api::dfs::Dfs;
use crate::api::moved::is_removed;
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
        let resolved = (names.len() <= RESOLVE_NAMES_MAX).then(|| self.client.cached_path(caller, names)).flatten()?;
        (!self.may_continue(&resolved, names)).then_some(resolved)
    }

    /// Looks up `names` one below the other, beginning in `start`, with at most one query per metadata group.
    /// It follows no symlink. It stops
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
        let (resolved, is_denied) = self.at(start).await?.resolve_in_group(caller, start, names, xattr).await?;
        let next = match self.may_continue(&resolved, names) {
            true => Box::pin(self.continuation(caller, &resolved, names)).await?,
            false => None,
        };
        let (resolved, is_denied) = match next {
            Some((depth, top)) => {
                let (rest, is_denied) =
                    Box::pin(self.at(top).await?.resolve_in_group(caller, top, &names[depth..], xattr))
                        .await
                        .map_err(|error| missing_target(top, error))?;
                (Resolved { attrs: [&resolved.attrs[..depth], &rest.attrs].concat(), ..rest }, is_denied)
            }
            None => (resolved, is_denied),
        };
        if is_denied { Err(Error::new(ErrorKind::AccessDenied, "permission denied")) } else { Ok(resolved) }
    }

    /// Also returns whether the caller may not search the last directory.
    async fn resolve_in_group(
        &self,
        caller: &Caller,
        start: InodeId,
        names: &[Name],
        xattr: Option<&XattrName>,
    ) -> Result<(Resolved, bool)> {
        let is_cacheable = start == InodeId::ROOT && xattr.is_none() && self.client.may_cache_path(names);
        if is_cacheable
            && names.len() <= RESOLVE_NAMES_MAX
            && let Some(resolved) = self.client.cached_path(caller, names)
        {
            return Ok((resolved, false));
        }
        // One more name is enough for the leader to refuse the path.
        let names = names.iter().take(RESOLVE_NAMES_MAX + 1).cloned().collect();
        let query = Query::Resolve { start, names, xattr: xattr.cloned() };
        let answer = match is_cacheable {
            true => self.client.query_and_cache(caller, query).await?,
            false => self.query_leader(caller, query).await?,
        };
        match answer {
            Answer::Resolved { resolved, denied, .. } if denied || !resolved.attrs.is_empty() => Ok((resolved, denied)),
            _ => Err(unexpected_answer("Resolve")),
        }
    }

    /// Returns the entries of `dir` whose names are greater than `after` and begin with `prefix`, in byte order. Both may
    /// be any bytes, or empty. A page has at most `limit` entries and at most 1,024, and can have fewer before the end.
    /// `xattr` asks for one extended attribute of each entry. Attributes show committed data only. A junction whose
    /// group does not answer or refuses the key appears as a directory of root with mode 0.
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
        self.list_names(caller, dir, (after, prefix), limit, xattr, Silence::Omits).await
    }

    pub(super) async fn list_names(
        &self,
        caller: &Caller,
        dir: InodeId,
        (after, prefix): (&[u8], &[u8]),
        limit: u32,
        xattr: Option<&XattrName>,
        silence: Silence,
    ) -> Result<NamePage> {
        // Further bytes change no comparison with a name.
        let cut = |bytes: &[u8]| bytes[..bytes.len().min(NAME_MAX + 1)].to_vec();
        let query =
            Query::ListNames { inode: dir, after: cut(after), prefix: cut(prefix), limit, xattr: xattr.cloned() };
        match self.at(dir).await?.query_leader(caller, query).await? {
            Answer::Names(page) if page.entries.iter().any(|entry| self.may_be_stub(entry.attr.inode)) => {
                Box::pin(self.cross_names(caller, page, xattr, silence)).await
            }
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
        self.visit_tree(caller, inode, entries_max, false).await.map(|(summary, _)| summary)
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
    /// A tree with junctions does not disappear at once. After the checks, the client empties and removes each junction, and
    /// then removes the rest.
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
        let dfs = self.at(parent).await?;
        let attr = dfs.lookup(caller, parent, name).await?;
        if attr.kind != FileKind::Directory {
            let op = Op::UnlinkIf { parent, name: name.clone(), condition: Condition::Any, skip_trash };
            return dfs.mutate_at_leader(caller, op).await.map(drop);
        }
        let (summary, mut has_junctions) =
            dfs.visit_tree(caller, attr.inode, u64::MAX, true).await.map_err(|error| match error.kind {
                ErrorKind::Stale if is_removed(&error) => Error::new(ErrorKind::NotFound, "no such file or directory"),
                _ => error,
            })?;
        let (mut deadline, stub) = (dfs.client.deadline(), self.stub_before(attr.inode));
        let op = Op::RemoveTree { parent, name: name.clone(), inode: stub.unwrap_or(attr.inode), skip_trash };
        while let Err(error) = dfs.mutate_at_leader(caller, op.clone()).await {
            // The leader reports a junction only after its other checks have passed.
            if error.kind == ErrorKind::CrossQuota && (std::mem::take(&mut has_junctions) || stub.is_some()) {
                self.remove_junctions(caller, &attr, skip_trash).await?;
                if stub.is_some() {
                    return Ok(());
                }
                deadline = deadline.renewed();
                continue;
            }
            if error.kind != ErrorKind::WouldBlock {
                return Err(error);
            }
            deadline.bound("waiting for the leader to remove other trees", tokio::time::sleep(POLL_MAX)).await?;
        }
        // A subdirectory may have been delegated since the first visit, and its holder would go on accepting changes. A
        // second visit recalls it, and so does the removal itself.
        let may_return =
            !wait && summary.hard_links == 0 && dfs.visit_tree(caller, attr.inode, u64::MAX, true).await.is_ok();
        if may_return { Ok(()) } else { dfs.await_removal(caller, attr.inode).await }
    }

    /// Also returns whether a junction lies below the inode.
    pub async fn visit_tree(
        &self,
        caller: &Caller,
        inode: InodeId,
        entries_max: u64,
        removal: bool,
    ) -> Result<(Summary, bool)> {
        let mut summary = Summary::default();
        let targets = self.at(inode).await?.visit_part(caller, inode, &mut summary, entries_max, removal).await?;
        for &target in &targets {
            // The stub was counted in its place.
            summary.directories = summary.directories.saturating_sub(1);
            let visit = self.at(target).await?.visit_part(caller, target, &mut summary, entries_max, removal);
            Box::pin(visit).await.map_err(|error| missing_target(target, error))?;
        }
        Ok((summary, !targets.is_empty()))
    }

    /// Adds the part of a tree that lies in this group, and returns the targets of its junctions.
    async fn visit_part(
        &self,
        caller: &Caller,
        inode: InodeId,
        summary: &mut Summary,
        entries_max: u64,
        removal: bool,
    ) -> Result<Vec<InodeId>> {
        let (mut targets, mut unvisited) = (Vec::new(), Vec::<Unvisited>::new());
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
            for rest in part.rest {
                match self.target_behind(rest.directory).await? {
                    Some(target) => targets.push(target),
                    None => unvisited.push(rest),
                }
            }
            if unvisited.is_empty() {
                return Ok(targets);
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
