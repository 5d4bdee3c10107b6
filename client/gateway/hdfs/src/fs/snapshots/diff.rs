//! Finds and compares the two trees of a snapshot diff.

use std::time::Duration;

use dfs_client::history::TreeEntry;
use dfs_client::{Caller, InodeId};
use dfs_trees::diff::{self, DiffKind, Difference};

use super::allowed::not_snapshottable;
use super::report::{Change, Report};
use super::snapshot_path;
use crate::exception::{At, Class, Result};
use crate::fs::{Fs, READ};
use crate::path::Path;

/// Limits concurrent comparisons, because each holds its differences in memory.
pub const RUNNING_MAX: usize = 4;
/// How long a comparison waits for a free slot. WebHDFS clients give up after a minute.
const TURN_DEADLINE: Duration = Duration::from_secs(50);

impl Fs {
    /// The path is a snapshottable directory or lies below one. An empty name stands for the present tree.
    pub async fn snapshot_diff(&self, caller: &Caller, path: &Path, from: &str, to: &str) -> Result<Report> {
        let top = self.snapshottable_above(caller, path).await?;
        let (from, to) = (self.side(caller, path, &top, from).await?, self.side(caller, path, &top, to).await?);
        let turn = tokio::time::timeout(TURN_DEADLINE, self.diffs.acquire()).await;
        let _turn = turn.map_err(|_| Class::Io.with("the gateway is busy with other snapshot diffs; try again"))?;
        let differences = match from == to {
            true => Vec::new(),
            false => Box::pin(diff::diff(&self.dfs, caller, from.min(to).1, from.max(to).1)).await.at(path)?,
        };
        Ok(Report::new(&differences.into_iter().map(change).collect::<Vec<_>>(), from <= to))
    }

    async fn snapshottable_above(&self, caller: &Caller, path: &Path) -> Result<(InodeId, Path)> {
        for depth in (1..=path.names().len()).rev() {
            let top = path.prefix(depth);
            let dir = self.directory(caller, &top).await?;
            if self.is_snapshottable(&dir).await? {
                return Ok((dir.inode, top));
            }
        }
        Err(not_snapshottable(path))
    }

    /// The snapshot's position in time, and the path's inode in it.
    async fn side(
        &self,
        caller: &Caller,
        path: &Path,
        (dir, top): &(InodeId, Path),
        name: &str,
    ) -> Result<(u64, InodeId)> {
        let (position, path) = match name {
            "" => (u64::MAX, path.clone()),
            _ => (
                self.snapshot_named(*dir, top, name).await?.id.0,
                Path::parse(&snapshot_path(top, name))?.join(&path.names()[top.names().len()..]),
            ),
        };
        let attr = self.directory(caller, &path).await?;
        if !name.is_empty() && attr.inode.snapshot().is_none() {
            return Err(
                Class::Snapshot.with(format!("a symlink or a real `.snapshot` leads {path} out of the snapshot"))
            );
        }
        self.require(caller, &attr, READ).await.at(&path)?;
        Ok((position, attr.inode))
    }
}

/// As in listings, a path that is not UTF-8 does not exist.
fn change(difference: Difference) -> Change {
    let Difference { kind, before, after, data, permissions, xattrs, mtime, .. } = difference;
    let path = |entry: Option<TreeEntry>| String::from_utf8(entry?.path).ok();
    Change {
        before: path(before),
        after: path(after),
        has_moved: kind != DiffKind::Changed,
        is_modified: data || permissions || xattrs || mtime,
    }
}
