//! Replaces stubs by their targets in the replies of group 0, and leads from `/.trash/@N` to the trash of group N.

use std::borrow::Cow;
use std::sync::atomic::Ordering;
use std::time::Duration;

use dfs_proto::msg::gateway::{NamePage, Resolved};
use dfs_proto::msg::groups::GroupId;
use dfs_proto::msg::history::{listed_directory, present};
use dfs_proto::msg::junctions::{JUNCTIONS_MAX, stub_of, target_of};
use dfs_proto::msg::meta::DirPage;
use dfs_proto::{Attr, Caller, ErrorKind, FileKind, InodeId, Name, Timestamp, XattrKinds, XattrName, trash};
use futures::future::try_join_all;

use crate::api::dfs::Dfs;
use crate::deadline::Deadline;
use crate::error::{Error, Result};

/// How long a call waits for a group that it can do without. That is enough for an election.
const PATIENCE: Duration = Duration::from_secs(3);

/// What a listing does if the group of a junction in it does not answer.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Silence {
    /// It omits the junction's attributes.
    Omits,
    Fails,
}

impl Dfs {
    /// It is a stub unless the cluster has one group, which can use any number.
    pub(super) fn may_be_stub(&self, inode: InodeId) -> bool {
        target_of(inode).is_some() && self.is_routing()
    }

    /// The target, if the inode is a stub.
    pub(super) async fn target_behind(&self, inode: InodeId) -> Result<Option<InodeId>> {
        if self.may_be_stub(inode) && !self.knows_groups() {
            Box::pin(self.list_groups(Some(inode))).await?;
        }
        Ok(target_of(inode).filter(|_| self.knows_groups()))
    }

    /// The stub, if the inode is a target.
    pub(super) fn stub_before(&self, inode: InodeId) -> Option<InodeId> {
        stub_of(inode).filter(|_| self.knows_groups() && listed_directory(inode).is_none())
    }

    /// The attributes with the inode number that the parent directory stores.
    pub(super) fn as_entry<'a>(&self, attr: &'a Attr) -> Cow<'a, Attr> {
        self.stub_before(attr.inode).map_or(Cow::Borrowed(attr), |inode| Cow::Owned(Attr { inode, ..attr.clone() }))
    }

    /// The attributes of the target if these are a stub's, and otherwise the same.
    pub async fn enter(&self, caller: &Caller, attr: Attr) -> Result<Attr> {
        let Some((target, router)) = self.target_behind(attr.inode).await?.zip(self.router.as_ref()) else {
            return Ok(attr);
        };
        // The kernel locks the parent during a lookup, so a mount waits in full only once for each outage.
        let (is_silent, asked) = (&router.silent[GroupId::of_inode(target).index()], self.getattr(caller, target));
        let found = if is_silent.load(Ordering::Relaxed) { self.briefly(asked).await } else { asked.await };
        is_silent.store(found.as_ref().is_err_and(|error| error.kind.retryable()), Ordering::Relaxed);
        found.map_err(|error| missing_target(target, error))
    }

    /// Runs `work` with a short deadline, for a metadata group that may be silent.
    pub async fn briefly<T>(&self, work: impl Future<Output = Result<T>>) -> Result<T> {
        let deadline = Deadline::after(PATIENCE.min(self.client.options.op_deadline / 2));
        deadline.bound("waiting for another metadata group", work).await?
    }

    async fn describe<T>(
        &self,
        target: InodeId,
        silence: Silence,
        ask: impl Future<Output = Result<T>>,
    ) -> Result<Option<T>> {
        if silence == Silence::Omits {
            return Ok(self.briefly(ask).await.ok());
        }
        match ask.await {
            Err(error) if error.kind == ErrorKind::AccessDenied => Ok(None),
            answer => answer.map(Some).map_err(|error| missing_target(target, error)),
        }
    }

    pub(super) async fn cross_page(
        &self,
        caller: &Caller,
        directory: InodeId,
        page: &mut DirPage,
        silence: Silence,
    ) -> Result<()> {
        if page.entries.iter().any(|entry| self.may_be_stub(entry.inode)) {
            Box::pin(self.cross_entries(caller, directory, page, silence)).await?;
        }
        let is_top = stub_of(directory).is_some() || present(page.parent) == InodeId::ROOT;
        if is_top && self.knows_groups() && !GroupId::of_inode(directory).is_first() {
            page.parent = Box::pin(self.parent_of_top(directory, page.parent)).await?;
        }
        Ok(())
    }

    async fn cross_entries(
        &self,
        caller: &Caller,
        directory: InodeId,
        page: &mut DirPage,
        silence: Silence,
    ) -> Result<()> {
        let mut crossings = Vec::new();
        for entry in &mut page.entries {
            let Some(target) = self.target_behind(entry.inode).await? else { continue };
            self.note_place(entry.inode, directory, &entry.name);
            entry.inode = target;
            if entry.attr.is_some() {
                crossings.push(async move {
                    entry.attr = self.describe(target, silence, self.getattr(caller, target)).await?;
                    entry.attr.iter().for_each(|attr| self.client.record_name(directory, &entry.name, attr));
                    Result::Ok(())
                });
            }
        }
        try_join_all(crossings).await.map(drop)
    }

    pub(super) fn note_place(&self, stub: InodeId, parent: InodeId, name: &Name) {
        let Some(mut places) = self.router.as_ref().map(|router| router.places.lock()) else { return };
        if places.len() > JUNCTIONS_MAX {
            places.clear();
        }
        places.insert(stub, (parent, name.clone()));
    }

    /// The parent of a target, or of another group's trash. `own` is the parent in that group.
    pub(super) async fn parent_of_top(&self, directory: InodeId, own: InodeId) -> Result<InodeId> {
        if listed_directory(directory).is_some() || present(directory) == self.root().await? {
            return Ok(own);
        }
        let Some(stub) = self.stub_before(directory) else { return Ok(self.own_trash(&Caller::ROOT).await?.inode) };
        // The cache can confirm the last place, whereas the leader's list recalls the delegations above all junctions.
        let last = self.router.as_ref().and_then(|router| router.places.lock().get(&stub).cloned());
        if let Some((parent, name)) = last {
            match self.client.lookup(&Caller::ROOT, parent, &name).await {
                Ok(attr) if attr.inode == stub => return Ok(parent),
                Err(error) if error.kind.retryable() => return Err(error),
                _ => {}
            }
        }
        match (self.junctions_below(&Caller::ROOT, stub).await.map(|mut all| all.pop()), stub.snapshot()) {
            (Ok(Some(junction)), None) => Ok(junction.parent),
            (Ok(Some(junction)), Some((snapshot, _))) => Ok(junction.parent.in_snapshot(snapshot)),
            (Err(error), snapshot) if snapshot.is_none() || error.kind.retryable() => Err(error),
            // Group 0 has no part of a snapshot of the junction itself.
            (_, Some(_)) => Ok(own),
            (_, None) => Err(Error::new(ErrorKind::Stale, "the junction was removed")),
        }
    }

    pub(super) async fn cross_names(
        &self,
        caller: &Caller,
        mut page: NamePage,
        xattr: Option<&XattrName>,
        silence: Silence,
    ) -> Result<NamePage> {
        let mut crossings = Vec::new();
        for entry in &mut page.entries {
            let Some(target) = self.target_behind(entry.attr.inode).await? else { continue };
            crossings.push(async move {
                let found = self.describe(target, silence, self.resolve_from(caller, target, &[], xattr)).await?;
                (entry.attr, entry.xattr) = match found {
                    Some(found) => (found.last().clone(), found.xattr),
                    None => (closed_directory(target), None),
                };
                Result::Ok(())
            });
        }
        try_join_all(crossings).await?;
        Ok(page)
    }

    /// Whether the path may continue in another group.
    pub(super) fn may_continue(&self, resolved: &Resolved, names: &[Name]) -> bool {
        let Some(last) = resolved.attrs.last() else { return false };
        let is_in_trash =
            || resolved.found().checked_sub(1).is_none_or(|at| names[at].as_bytes() == trash::DIRECTORY.as_bytes());
        self.may_be_stub(last.inode)
            || self.is_routing() && names.get(resolved.found()).and_then(group_named).is_some() && is_in_trash()
    }

    /// The directory in which the path continues, after the number of names that lead to it.
    pub(super) async fn continuation(
        &self,
        caller: &Caller,
        resolved: &Resolved,
        names: &[Name],
    ) -> Result<Option<(usize, InodeId)>> {
        let (depth, last) = (resolved.found(), resolved.last().inode);
        if self.may_be_stub(last) {
            return Ok(self.target_behind(last).await?.map(|target| (depth, target)));
        }
        match self.lookup(caller, last, &names[depth]).await {
            Err(error) if matches!(error.kind, ErrorKind::NotFound | ErrorKind::NotADirectory) => Ok(None),
            found => Ok(Some((depth + 1, found?.inode))),
        }
    }

    /// The group whose trash a failed lookup may have meant.
    pub(super) fn trash_named(&self, name: &Name, error: &Error) -> Option<GroupId> {
        group_named(name).filter(|_| error.kind == ErrorKind::NotFound && self.is_routing())
    }

    pub(super) async fn look_up_trash(
        &self,
        caller: &Caller,
        parent: InodeId,
        group: GroupId,
        missing: Error,
    ) -> Result<Attr> {
        if !GroupId::of_inode(parent).is_first() || self.scope().await?.subtree.is_some() {
            return Err(missing);
        }
        match self.own_trash(&Caller::ROOT).await {
            Ok(trash) if trash.inode == parent => self.in_group(group).await?.own_trash(caller).await,
            Err(error) if error.kind != ErrorKind::NotFound => Err(error),
            _ => Err(missing),
        }
    }

    async fn own_trash(&self, caller: &Caller) -> Result<Attr> {
        self.client.lookup(caller, InodeId::ROOT, &Name::new(trash::DIRECTORY)?).await
    }
}

fn group_named(name: &Name) -> Option<GroupId> {
    let [b'@', digit @ b'1'..=b'9'] = name.as_bytes() else { return None };
    GroupId::new((digit - b'0').into())
}

/// Walks skip what has been removed, so a stub without a target must not look like that.
pub fn missing_target(target: InodeId, error: Error) -> Error {
    let group = GroupId::of_inode(target);
    match error.kind {
        ErrorKind::Stale | ErrorKind::NotFound if target.snapshot().is_some() => {
            Error::new(ErrorKind::Corrupt, format!("metadata group {group} lacks its part of this snapshot")).with_hint(
                "if the group was removed, or restored from an older backup, use the paths outside its junctions",
            )
        }
        ErrorKind::Stale | ErrorKind::NotFound => {
            Error::new(ErrorKind::Corrupt, format!("metadata group {group} lacks the directory of this junction"))
                .with_hint("if a group was restored from a backup, `dfs fsck /` lists such junctions")
        }
        kind if kind.retryable() => error.context(format!("metadata group {group}")),
        _ => error,
    }
}

/// Stands for a junction whose attributes are unknown. It grants no access.
pub fn closed_directory(inode: InodeId) -> Attr {
    let time = Timestamp::default();
    Attr {
        inode,
        kind: FileKind::Directory,
        mode: 0,
        nlink: 2,
        uid: 0,
        gid: 0,
        rdev: 0,
        size_bytes: 0,
        mapped_bytes: 0,
        atime: time,
        mtime: time,
        ctime: time,
        crtime: time,
        version: 0,
        replication: 0,
        xattrs: XattrKinds::NONE,
    }
}
