//! Adds the directory to the answer of a look-up. `CONSISTENCY.md`, section 6.1.

use std::sync::Arc;

use dfs_meta::inspect::query::{self, Asker};
use dfs_meta::state::rows::{self, Content};
use dfs_proto::msg::caching::{PARENT_NAMES_MAX, Parent};
use dfs_proto::msg::meta::{Answer, Query};
use dfs_proto::{InodeId, Name, WireError};

use crate::namenode::Namenode;

/// The session must already watch the directory's contents.
pub async fn describe(
    namenode: &Arc<Namenode>,
    asker: &Asker<'_>,
    directory: InodeId,
    wants_names: bool,
) -> Result<Option<Parent>, WireError> {
    if directory.snapshot().is_some() {
        return Ok(None);
    }
    let Some(row) = namenode.read(|view| rows::inode(view, directory))? else { return Ok(None) };
    let Content::Directory { next_cookie, delegated_to: None, .. } = row.content else { return Ok(None) };
    // No listing shows `/.snapshots`.
    let names = match wants_names && directory != InodeId::ROOT {
        true => few_names(namenode, asker, directory, next_cookie).await?,
        false => None,
    };
    Ok(Some(Parent { attr: row.attr(directory), names }))
}

/// A listing also steps over deleted rows, so its cost depends on the range of cookies and not on the number of entries.
async fn few_names(
    namenode: &Arc<Namenode>,
    asker: &Asker<'_>,
    inode: InodeId,
    next_cookie: u64,
) -> Result<Option<Vec<Name>>, WireError> {
    let (known, limit) = (&namenode.term.first_cookies, PARENT_NAMES_MAX);
    let is_short = |first: u64| next_cookie.saturating_sub(first) <= u64::from(limit);
    let mut first = known.get(inode);
    if !is_short(first) && known.begin_search(inode, next_cookie) {
        let oldest = namenode.read_long(move |view| rows::list_dir(view, inode, first.saturating_sub(1), 1)).await?;
        first = oldest.first().map_or(next_cookie, |(cookie, _)| *cookie);
        known.raise(inode, first);
    }
    if !is_short(first) {
        return Ok(None);
    }
    let listing = Query::ReadDir { inode, after: first.saturating_sub(1), limit, attrs: false };
    Ok(match namenode.read(|view| query::answer(view, asker, &listing, &|node| namenode.liveness(node)))? {
        Ok(Answer::Page(page)) if page.end => Some(page.entries.into_iter().map(|entry| entry.name).collect()),
        _ => None,
    })
}
