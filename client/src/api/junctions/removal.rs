//! Removes junctions and the trees around them. It also makes the permission checks that need both groups, because a stub
//! has neither the owner nor the mode of its target.

use std::collections::BTreeSet;

use dfs_proto::attr::mode_bits::STICKY;
use dfs_proto::msg::junctions::{JunctionId, JunctionRequest};
use dfs_proto::{Attr, Caller, ErrorKind, InodeId, Name, XattrKinds, XattrName};
use futures::future::BoxFuture;
use futures::{StreamExt, TryStreamExt, stream};

use crate::api::dfs::Dfs;
use crate::api::trees::RemoveOptions;
use crate::error::{Error, Result, Tolerate};
use crate::files::entries::Entries;
use crate::files::reserved::{HDFS_SNAPSHOTTABLE_MARK, Purpose};

pub(super) const WRITE: u8 = 2;
pub(super) const SEARCH: u8 = 1;

/// The entries of a junction that are being removed at one time.
const PARALLEL: usize = 16;

impl Dfs {
    /// Continues an `rmdir` that the leader has refused.
    pub(in crate::api) async fn rmdir_junction(
        &self,
        caller: &Caller,
        parent: InodeId,
        name: &Name,
        refusal: Error,
    ) -> Result<()> {
        if refusal.kind != ErrorKind::CrossQuota {
            return Err(refusal);
        }
        let junction = self.junction_at(caller, parent, name).await?.ok_or(refusal)?;
        self.remove_junction(caller, junction).await
    }

    pub(super) async fn remove_junction(&self, caller: &Caller, junction: JunctionId) -> Result<()> {
        self.at(junction.target()).await?.client.send_queued().await?;
        self.ask_about_junctions(JunctionRequest::Remove { caller: caller.clone(), junction }).await.map(drop)
    }

    pub(super) async fn require_removable(&self, caller: &Caller, parent: InodeId, inode: InodeId) -> Result<()> {
        self.access(caller, parent, WRITE | SEARCH).await?;
        let directory = self.getattr(caller, parent).await?;
        if directory.mode & STICKY == 0
            || [0, directory.uid, self.getattr(caller, inode).await?.uid].contains(&self.client.key.caller(caller).uid)
        {
            return Ok(());
        }
        Err(Error::new(ErrorKind::NotPermitted, "only its owner can remove an entry of a sticky directory"))
    }

    /// Empties and removes the junctions at or below `top`, unless a part of the tree must stay. The caller has checked
    /// the permissions of all other entries.
    pub(in crate::api) fn remove_junctions<'a>(
        &'a self,
        caller: &'a Caller,
        top: &'a Attr,
        skip_trash: bool,
    ) -> BoxFuture<'a, Result<()>> {
        Box::pin(async move {
            let junctions = self.junctions_below(caller, self.as_entry(top).inode).await?;
            let mut tops = Vec::new();
            for junction in &junctions {
                self.require_removable(caller, junction.parent, junction.id.target()).await?;
                tops.push(junction.id.target());
            }
            if !self.file_protections(caller, &tops).await?.is_empty() {
                return Err(Error::new(ErrorKind::NotPermitted, "the tree contains a file with a lock or a hold"));
            }
            for (dfs, targets) in self.by_group(tops, |target| *target).await? {
                dfs.unrouted().require_no_hdfs_snapshots(&targets).await?;
            }
            for junction in junctions {
                let (target, options) = (junction.id.target(), RemoveOptions { skip_trash, wait: true });
                // A junction can be a versioned bucket, which goes as a whole although its entries go one by one.
                let may_be_bucket = self.getattr(caller, target).await?.xattrs.contains(XattrKinds::OTHER);
                let locked = Vec::from_iter(may_be_bucket.then_some(target));
                self.with_restore_lock(locked, Box::pin(self.empty(caller, target, options))).await?;
                self.remove_junction(caller, junction.id).await?;
            }
            Ok(())
        })
    }

    /// The leader would refuse such a directory only when the removal reaches it.
    async fn require_no_hdfs_snapshots(&self, targets: &[InodeId]) -> Result<()> {
        let mut directories = BTreeSet::new();
        for snapshot in self.list_snapshots(&Caller::ROOT, None).await? {
            let junction = snapshot.path.split(|byte| *byte == b'/').nth(1).and_then(JunctionId::of_target_name);
            if !snapshot.directory_removed && junction.is_some_and(|id| targets.contains(&id.target())) {
                directories.insert(snapshot.directory);
            }
        }
        for directory in directories {
            let mark = self.get_xattr(&Caller::ROOT, directory, &XattrName::new(HDFS_SNAPSHOTTABLE_MARK)?).await;
            if mark.tolerate(&[ErrorKind::NoAttribute, ErrorKind::Stale])?.is_some() {
                let text = "a snapshottable directory in the tree has snapshots; remove them first";
                return Err(Error::new(ErrorKind::NotEmpty, text));
            }
        }
        Ok(())
    }

    async fn empty(&self, caller: &Caller, directory: InodeId, options: RemoveOptions) -> Result<()> {
        let mut entries = Entries::read(self, caller, directory, Purpose::All, false);
        while let Some(page) = entries.next().await? {
            let removals = stream::iter(page).map(Ok).try_for_each_concurrent(PARALLEL, |entry| async move {
                let removed = match entry.kind == dfs_proto::FileKind::Directory || options.skip_trash {
                    true => self.remove_tree_with(caller, directory, &entry.name, options).await,
                    // The trash keeps a listed file at any age, as it does in a removed tree.
                    false => self.unlink(caller, directory, &entry.name).await.map(drop),
                };
                removed.tolerate(&[ErrorKind::NotFound]).map(drop)
            });
            removals.await?;
        }
        Ok(())
    }
}
