//! The `.snapshots` of a directory other than the root. It has no rows of its own.

use dfs_proto::limits::READDIR_PAGE_MAX;
use dfs_proto::msg::history::listing_of;
use dfs_proto::msg::meta::{Answer, DirEntry, DirPage, Query};
use dfs_proto::{Attr, Caller, ErrorKind, FileKind, InodeId, SnapshotId, XattrKinds};

use super::unchanging;
use crate::inspect::query::Asker;
use crate::machine::permission::{self, EXECUTE, WRITE};
use crate::machine::pre_images::SnapshotView;
use crate::machine::tree;
use crate::machine::tx::{Failure, refuse};
use crate::state::rows::history::RootNameRow;
use crate::state::rows::{self, FIRST_COOKIE, KeyStartRow};
use crate::state::view::View;

/// The attributes of the listing, which exists while the directory has a snapshot from `first` on.
pub(crate) fn look_up(
    view: &dyn View,
    caller: &Caller,
    directory: InodeId,
    first: SnapshotId,
) -> Result<Attr, Failure> {
    if rows::history::roots(view, (directory, first), directory, 1)?.is_empty() {
        return Err(missing());
    }
    permission::require(view, directory, &tree::directory(view, directory)?, caller, EXECUTE)?;
    attr(view, directory)
}

pub(super) fn answer(view: &dyn View, asker: &Asker<'_>, directory: InodeId, query: &Query) -> Result<Answer, Failure> {
    let (caller, first) = (asker.caller, KeyStartRow::of(view, asker.holder)?.first_snapshot);
    if !matches!(query, Query::GetAttr { .. }) {
        permission::require(view, directory, &tree::directory(view, directory)?, caller, EXECUTE)?;
    }
    match query {
        Query::Access { mask, .. } if mask & WRITE != 0 => Err(unchanging()),
        Query::GetAttr { .. } | Query::Access { .. } => attr(view, directory).map(Answer::Attr),
        Query::Lookup { name, .. } => {
            let found = rows::get(view, &RootNameRow::key(directory, name))?;
            let RootNameRow(snapshot) = found.filter(|found| found.0 >= first).ok_or_else(missing)?;
            root(view, directory, snapshot).map(Answer::Attr)
        }
        Query::ReadDir { after, limit, attrs, .. } => {
            let limit = (*limit).clamp(1, READDIR_PAGE_MAX) as usize;
            let from = SnapshotId(after.saturating_sub(FIRST_COOKIE) + 1).max(first);
            let roots = rows::history::roots(view, (directory, from), directory, limit + 1)?;
            let mut page = DirPage { parent: directory, entries: Vec::new(), end: roots.len() <= limit };
            for (_, snapshot, row) in roots.into_iter().take(limit) {
                let (inode, cookie) = (directory.in_snapshot(snapshot), FIRST_COOKIE + snapshot.0);
                let attr = attrs.then(|| root(view, directory, snapshot)).transpose()?;
                page.entries.push(DirEntry { name: row.name, inode, kind: FileKind::Directory, cookie, attr });
            }
            Ok(Answer::Page(page))
        }
        Query::ListXattrs { .. } => Ok(Answer::XattrNames(Vec::new())),
        Query::GetXattr { .. } => Err(refuse(ErrorKind::NoAttribute, "no such attribute")),
        _ => Err(refuse(ErrorKind::IsADirectory, "is a directory of snapshots")),
    }
}

/// A link count of 1 tells programs such as `find` that the number of subdirectories is unknown.
fn attr(view: &dyn View, directory: InodeId) -> Result<Attr, Failure> {
    let own = tree::directory(view, directory)?.attr(listing_of(directory));
    let version = rows::snapshots_row(view)?.map_or(0, |row| row.last.0 + row.removed);
    Ok(Attr { mode: 0o555, nlink: 1, xattrs: XattrKinds::NONE, version, ..own })
}

fn root(view: &dyn View, directory: InodeId, snapshot: SnapshotId) -> Result<Attr, Failure> {
    Ok(tree::directory(&SnapshotView::at(view, snapshot)?, directory)?.attr(directory.in_snapshot(snapshot)))
}

fn missing() -> Failure {
    refuse(ErrorKind::NotFound, "no such file or directory")
}
