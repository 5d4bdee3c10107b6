//! The calls for snapshots. An empty reply stands for an empty list.

use dfs_client::InodeId;

use super::{Call, Reply, empty, reply, wrapped};
use crate::fs::snapshots::allowed::{SNAPSHOT_QUOTA, Snapshottable};
use crate::fs::snapshots::report::{Entry, Kind, Listed};
use crate::messages as m;
use crate::rpc::convert;

impl Call<'_> {
    pub(super) async fn allow_snapshots(&self, is_allowed: bool) -> Reply {
        self.fs.allow_snapshots(self.caller, &self.path()?, is_allowed).await?;
        empty()
    }

    /// `taken` is the root of the snapshot that an earlier attempt took.
    pub(super) async fn create_snapshot(&self, taken: Option<InodeId>) -> Reply {
        let (path, name) = (self.path()?, self.argument::<m::PathAndText>()?.text);
        let text = match taken {
            Some(root) => self.fs.created_snapshot(&path, &name, root).await?,
            None => self.fs.create_snapshot(self.caller, &path, &name).await?,
        };
        reply(m::Text { text })
    }

    pub(super) async fn delete_snapshot(&self) -> Reply {
        self.fs.change_snapshot(self.caller, &self.path()?, &self.argument::<m::PathAndText>()?.text, None).await?;
        empty()
    }

    pub(super) async fn rename_snapshot(&self) -> Reply {
        let m::TwoSnapshots { from, to, .. } = self.argument()?;
        self.fs.change_snapshot(self.caller, &self.path()?, &from, Some(&to)).await?;
        empty()
    }

    pub(super) async fn snapshottable_directories(&self) -> Reply {
        let encode = |Snapshottable { parent, status, snapshots }| m::Snapshottable {
            status: convert::status(status),
            quota: SNAPSHOT_QUOTA,
            snapshots,
            parent,
        };
        let list: Vec<_> = self.fs.snapshottable_directories(self.caller).await?.into_iter().map(encode).collect();
        wrapped((!list.is_empty()).then_some(m::Snapshottables { list }))
    }

    pub(super) async fn snapshot_listing(&self) -> Reply {
        let path = self.path()?;
        let encode = |(id, status)| m::Snapshot {
            status: convert::status(status),
            id,
            directory: path.to_string(),
            is_deleted: false,
        };
        wrapped([m::Snapshots {
            list: self.fs.snapshot_listing(self.caller, &path).await?.into_iter().map(encode).collect(),
        }])
    }

    pub(super) async fn snapshot_diff(&self) -> Reply {
        let m::TwoSnapshots { path, from, to, .. } = self.argument()?;
        let entries = self.fs.snapshot_diff(self.caller, &self.path()?, &from, &to).await?.whole()?;
        wrapped([m::DiffReport { path, from, to, entries: entries.into_iter().map(entry).collect() }])
    }

    pub(super) async fn snapshot_diff_listing(&self) -> Reply {
        let m::TwoSnapshots { from, to, cursor, .. } = self.argument()?;
        let report = self.fs.snapshot_diff(self.caller, &self.path()?, &from, &to).await?;
        let page = report.page(cursor.map_or(-1, |cursor| cursor.index));
        let [modified, created, deleted] =
            [page.modified, page.created, page.deleted].map(|list| list.into_iter().map(listed).collect());
        let cursor = m::DiffCursor { path: Vec::new(), index: page.next };
        wrapped([m::DiffListing { modified, created, deleted, is_forward: page.is_forward, cursor }])
    }
}

fn entry(Entry { kind, path, target }: Entry) -> m::DiffEntry {
    let label = match kind {
        Kind::Modify => "M",
        Kind::Create => "+",
        Kind::Delete => "-",
        Kind::Rename => "R",
    };
    m::DiffEntry { path, label: label.to_owned(), target }
}

fn listed(Listed { entry, id, directory_id, is_reference }: Listed) -> m::ListedDiff {
    m::ListedDiff { path: entry.path, directory_id, is_reference, target: entry.target, id }
}
