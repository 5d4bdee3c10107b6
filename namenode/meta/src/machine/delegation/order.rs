//! Recognises a session that goes through a very large directory by name, as `rm *` does, or by inode number, as `rm -r`
//! does. Pages in listing order would each serve only a few of its changes before the session had to evict them.

use dfs_proto::{InodeId, Name, SessionId};

use super::{PAGE, page_start};
use crate::machine::{links, rules};
use crate::state::rows::{self, Content, DentryRow, DirIndexRow, InodeRow};
use crate::state::view::{Fault, View};

const ORDER_RULES: u32 = 10;

/// A client's copy has room for all pages of a directory that has never had more entries.
const LARGE_COOKIES: u64 = if cfg!(test) { 4 } else { 48 } * PAGE as u64;

/// The number of predecessors that are examined in each order.
const BEHIND: usize = 16;

/// The most rows of the link index that are read for one page. Other directories have rows in between.
const LINKS_MAX: usize = 8 * PAGE;

/// Up to a page of entries with their cookies, from the named one on, in the order that the session follows. Returns
/// `None` if a page in listing order suits the session as well.
pub(super) fn entries_ahead(
    view: &dyn View,
    session: SessionId,
    (directory, row): (InodeId, &InodeRow),
    (name, named): (&Name, DentryRow),
) -> Result<Option<Vec<(u64, DirIndexRow)>>, Fault> {
    let is_large = matches!(row.content, Content::Directory { next_cookie, .. } if next_cookie > LARGE_COOKIES);
    if !is_large || !rules::hold(view, ORDER_RULES)? {
        return Ok(None);
    }
    // The session has removed the entries that it has passed, or still has their delegations.
    let skipped = |behind: Vec<InodeId>| {
        behind.into_iter().try_fold(0_usize, |count, inode| {
            Ok::<_, Fault>(count + usize::from(rows::delegation(view, inode)? != Some(session)))
        })
    };
    let from = page_start(named.cookie);
    let by_cookie = skipped(rows::before_cookie(view, directory, from, BEHIND)?)?;
    let by_name = skipped(rows::before_name(view, directory, name, BEHIND)?)?;
    let by_inode = match links::complete_from(view)? {
        Some(_) => skipped(rows::links::before(view, named.inode, BEHIND)?)?,
        None => BEHIND,
    };
    // A directory that has become small is complete only with its pages in listing order.
    if by_cookie <= by_name.min(by_inode) || rows::list_dir(view, directory, 0, PAGE + 1)?.len() <= PAGE {
        return Ok(None);
    }
    let listed = |name, DentryRow { inode, kind, cookie }| (cookie, DirIndexRow { name, inode, kind });
    let mut entries = vec![listed(name.clone(), named)];
    if by_name <= by_inode {
        let following = rows::list_names(view, directory, name.as_bytes(), &[], PAGE - 1)?;
        entries.extend(following.into_iter().map(|(name, entry)| listed(name, entry)));
    } else {
        let following = rows::links::after(view, named.inode, LINKS_MAX)?;
        for (_, cookie) in following.into_iter().filter(|(parent, _)| *parent == directory).take(PAGE - 1) {
            entries.extend(rows::get(view, &DirIndexRow::key(directory, cookie))?.map(|entry| (cookie, entry)));
        }
    }
    Ok(Some(entries))
}
