//! Adds the snapshots from before a move to the `.snapshots` of the moved directory.
//!
//! The directory's new group has checked the caller's present access before these functions run. Group 0 cannot check
//! that, and so lists the snapshots only to root.

use dfs_proto::msg::groups::GroupId;
use dfs_proto::msg::history::{Snapshot, listed_directory, listing_of};
use dfs_proto::msg::meta::{DirEntry, DirPage};
use dfs_proto::{Attr, Caller, ErrorKind, FileKind, InodeId, Name, SnapshotId};

use crate::api::dfs::Dfs;
use crate::boxed::Boxed;
use crate::error::{Error, Result};

/// These snapshots follow the group's own in a listing.
const FIRST_COOKIE: u64 = 1 << 62;

impl Dfs {
    fn may_have_moved(&self, directory: InodeId) -> bool {
        self.is_routing()
            && self.knows_groups()
            && directory.snapshot().is_none()
            && !GroupId::of_inode(directory).is_first()
    }

    /// Oldest first. There are none while group 0 does not respond, because a junction must not depend on it.
    async fn former_snapshots(&self, directory: InodeId) -> Vec<Snapshot> {
        let search = async {
            let mut all = self.snapshots_in_group(&Caller::ROOT, None).await?;
            all.retain(|snapshot| snapshot.directory_removed);
            let mut roots = Vec::from_iter(all.iter().map(|snapshot| snapshot.directory));
            roots.sort_unstable();
            roots.dedup();
            let original = self.find_moved_copies(&roots).await?.into_iter().find(|moved| moved.copy == directory);
            all.retain(|snapshot| original.is_some_and(|moved| moved.original == snapshot.directory));
            Result::Ok(all)
        };
        self.briefly(search).await.unwrap_or_default()
    }

    /// Whether the name is the `.snapshots` of a directory that may have moved, or an entry of that.
    pub(crate) fn may_be_former(&self, parent: InodeId, name: &Name) -> bool {
        let is_listing = name.as_bytes() == SnapshotId::DIRECTORY.as_bytes();
        listed_directory(parent)
            .or(is_listing.then_some(parent))
            .is_some_and(|directory| self.may_have_moved(directory))
    }

    /// Continues the failed lookup of such a name.
    pub(crate) fn look_up_former<'a>(
        &'a self,
        caller: &'a Caller,
        (parent, name): (InodeId, &'a Name),
        error: Error,
    ) -> Boxed<'a, Result<Attr>> {
        Box::pin(async move {
            if error.kind != ErrorKind::NotFound {
                return Err(error);
            }
            let former = self.former_snapshots(listed_directory(parent).unwrap_or(parent)).await;
            let found = match listed_directory(parent) {
                Some(_) => former.iter().find(|snapshot| snapshot.name == *name).map(Snapshot::root),
                None => former.first().map(|_| listing_of(parent)),
            };
            self.getattr(caller, found.ok_or(error)?).await
        })
    }

    /// Continues the last page of the `.snapshots` of `directory`. A later snapshot hides a former one with its name.
    pub(crate) fn list_former<'a>(
        &'a self,
        caller: &'a Caller,
        directory: InodeId,
        (after, limit, attrs): (u64, u32, bool),
        page: &'a mut DirPage,
    ) -> Boxed<'a, Result<()>> {
        Box::pin(async move {
            let former =
                if self.may_have_moved(directory) { self.former_snapshots(directory).await } else { Vec::new() };
            if former.is_empty() {
                return Ok(());
            }
            let own = self.at(directory).await?.snapshots_in_group(&Caller::ROOT, Some(directory)).await?;
            for snapshot in former {
                let (inode, cookie) = (snapshot.root(), FIRST_COOKIE + snapshot.id.0);
                if cookie <= after || own.iter().any(|later| later.name == snapshot.name) {
                    continue;
                }
                if page.entries.len() >= limit.max(1) as usize {
                    page.end = false;
                    break;
                }
                let attr = if attrs { self.getattr(caller, inode).await.ok() } else { None };
                page.entries.push(DirEntry { name: snapshot.name, inode, kind: FileKind::Directory, cookie, attr });
            }
            Ok(())
        })
    }
}
