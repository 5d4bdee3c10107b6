//! The passes of `dfs junction move`: a mirror within one cluster, which also copies what is valid only there.

use std::collections::BTreeSet;
use std::sync::atomic::AtomicU64;

use dfs_client::files::reserved::{MOVE_IN_PROGRESS, S3_MIRRORED, S3_UPLOADS, is_bucket_xattr, is_secret_xattr};
use dfs_client::{Dfs, Error, Result, Tolerate};
use dfs_meta::machine::domain::redirect::QuotaRedirect;
use dfs_proto::msg::history::{TreeEntry, present};
use dfs_proto::{ErrorKind, FileKind, InodeId, SetAttr, SnapshotId, XattrKinds, XattrName};
use parking_lot::Mutex;

use super::delta::{Change, Delta, NEW};
use super::paths::Paths;
use super::{Kind, Mirror, Mode, ROOT, Record, Role, STEPS, Site};
use crate::diff::xattrs_where;
use crate::migration::settings;
use crate::parallel::for_each;

/// The inodes that may be tied to something outside the tree. The leader decides whether they are.
#[derive(Default)]
pub struct Suspects(Mutex<BTreeSet<InodeId>>);

impl Suspects {
    /// Adds those of a whole tree.
    pub async fn walk(&self, dfs: &Dfs, top: InodeId) -> Result<()> {
        Box::pin(self.note(&Box::pin(Delta::load(dfs, None, Some(top))).await?)).await
    }

    pub fn list(&self) -> Vec<InodeId> {
        self.0.lock().iter().copied().collect()
    }

    async fn note(&self, delta: &Delta<'_>) -> Result<()> {
        for_each_new(delta, async |change, TreeEntry { path, attr, .. }| {
            let is_suspect = match attr.kind {
                FileKind::Directory => attr.xattrs.contains(XattrKinds::OTHER) || path.ends_with(S3_UPLOADS.as_bytes()),
                _ => change.0[NEW].len() < attr.nlink as usize,
            };
            self.0.lock().extend(is_suspect.then_some(present(attr.inode)));
            Ok(())
        })
        .await
    }
}

async fn for_each_new(delta: &Delta<'_>, visit: impl AsyncFn(&Change, &TreeEntry) -> Result<()>) -> Result<()> {
    let visit = async |change: &Change| match change.first(NEW) {
        Some(new) => visit(change, new).await,
        None => Ok(()),
    };
    for_each(delta.directories(), STEPS, |change| Box::pin(visit(change))).await?;
    Box::pin(delta.for_each_file(&[NEW], visit)).await
}

/// A query recalls the delegation of a new directory, which the leader cannot find by itself.
async fn recall_directories(delta: &Delta<'_>) -> Result<()> {
    let recall = async |new: &TreeEntry| {
        delta.dfs.getattr(&ROOT, present(new.attr.inode)).await.tolerate(&[ErrorKind::Stale]).map(drop)
    };
    for_each(delta.directories().filter_map(|it| it.first(NEW)), STEPS, |new| Box::pin(recall(new))).await
}

impl Mirror<'_> {
    /// Follows the changes of a pass, and can be repeated. No fingerprint covers what it sets.
    pub(super) async fn complete_migrated(&self, delta: &Delta<'_>) -> Result<()> {
        let Some(suspects) = &self.source.migration else { return Ok(()) };
        let (dfs, copies) = (&self.target.dfs, Paths::new(&self.target.dfs, self.target.directory));
        suspects.note(delta).await?;
        recall_directories(delta).await?;
        // A later policy would override the replication of single files.
        settings::copy_policies(dfs, self.source.directory, self.target.directory).await?;
        // The S3 gateway assigns old versions to their quotas again.
        let is_local = |name: &XattrName| {
            is_secret_xattr(name.as_bytes()) && !is_bucket_xattr(name.as_bytes()) && *name != QuotaRedirect::name()
        };
        for_each_new(delta, async |_, TreeEntry { path, attr, .. }| {
            let copy = copies.attr(path).await?;
            if attr.kind == FileKind::File && attr.replication != copy.replication {
                let set = SetAttr { replication: Some(attr.replication), ..SetAttr::default() };
                dfs.setattr(&ROOT, copy.inode, set, None).await?;
            }
            let (old, new) =
                (xattrs_where(dfs, &ROOT, &copy, is_local).await?, xattrs_where(dfs, &ROOT, attr, is_local).await?);
            dfs_client::files::apply::attributes(dfs, &ROOT, copy.inode, &old, &new).await.map(drop)
        })
        .await
    }
}

/// A tree and its copy.
pub struct Copier {
    source: Site,
    target: Site,
}

impl Copier {
    pub fn new(dfs: &Dfs, top: InodeId, copy: InodeId, suspects: Suspects) -> Copier {
        let site = |directory, migration| Site { dfs: dfs.clone(), directory, migration };
        Copier { source: site(top, Some(suspects)), target: site(copy, None) }
    }

    /// Returns the number of inodes that it has changed.
    pub async fn pass(&self, sent_bytes: &AtomicU64) -> Result<u64> {
        let Copier { source, target } = self;
        let mirror = Mirror { source, target, keep: Some(1), on_removed: &|_, _| {}, allow_late: true, sent_bytes };
        Box::pin(mirror.run(Mode::Run)).await
    }

    pub fn suspects(&self) -> Vec<InodeId> {
        self.source.migration.iter().flat_map(Suspects::list).collect()
    }

    /// Whether a pass between these two directories took the snapshot.
    pub fn owns(&self, record: &Record) -> bool {
        record.pass.link == self.source.identity() ^ self.target.identity()
    }

    /// The source's snapshot that the copy equals.
    async fn base(&self) -> Result<Record> {
        let pass = self.target.records().await?.newest_copy().map(|copy| copy.pass);
        let pass = pass.ok_or_else(|| Error::new(ErrorKind::NotFound, "the snapshots of the move were removed"))?;
        self.source.records().await?.require(pass).cloned()
    }

    /// The tree and the copy in the snapshots of the last pass. `None` once either has been removed.
    pub async fn equal_snapshots(&self) -> Result<Option<(InodeId, InodeId)>> {
        let (source, target) = (self.source.records().await?, self.target.records().await?);
        Ok(target.newest_copy().and_then(|copy| Some((source.require(copy.pass).ok()?.root(), copy.root()))))
    }

    /// The number of the base snapshot. Fails unless all clients flushed for it.
    pub async fn copied(&self) -> Result<SnapshotId> {
        match self.base().await?.snapshot {
            snapshot if snapshot.late == 0 => Ok(snapshot.id),
            _ => Err(Error::new(ErrorKind::WouldBlock, "a client did not flush in time; see `dfs clients`")),
        }
    }

    /// Recalls the directories that were created since the last pass. The next pass removes the snapshot that this takes.
    pub async fn recall(&self) -> Result<()> {
        let base = self.base().await?;
        let now = self.source.take(Kind::Sent, self.target.new_pass(base.pass.link).await?, false).await?;
        recall_directories(&Delta::load(&self.source.dfs, Some(base.root()), Some(now.root())).await?).await
    }

    /// Fails if the copy has been in use, as it has if group 0 was restored to a time before the switch.
    pub async fn require_disposable(&self) -> Result<()> {
        if self.target.records().await?.role() == Role::Target {
            return Ok(());
        }
        self.target.require_empty().await.map_err(|error| match error.kind {
            ErrorKind::InvalidArgument => {
                Error::new(ErrorKind::NotEmpty, "the copy has been in use, and may have newer files").with_hint(
                    format!("compare the tree with its copy in /{MOVE_IN_PROGRESS}*, and remove one of them"),
                )
            }
            _ => error,
        })
    }

    /// Removes the snapshots and the attributes of the passes.
    pub async fn clean_up(&self) -> Result<()> {
        let Site { dfs, directory, .. } = &self.target;
        for site in [&self.target, &self.source] {
            let all = dfs.list_snapshots(&ROOT, Some(site.directory)).await?.into_iter().filter_map(Record::parse);
            site.remove(&all.filter(|record| self.owns(record)).collect::<Vec<_>>()).await?;
        }
        let names = dfs.list_xattrs(&ROOT, *directory).await.tolerate(&[ErrorKind::Stale])?.unwrap_or_default();
        for name in names.iter().filter(|name| name.as_bytes().starts_with(S3_MIRRORED.as_bytes())) {
            dfs.remove_xattr(&ROOT, *directory, name).await?;
        }
        Ok(())
    }
}
