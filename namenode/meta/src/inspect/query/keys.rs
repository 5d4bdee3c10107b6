//! `ListKeys`: the leader walks a tree in key order, one bounded part per query.

pub mod walk;

use std::pin::pin;
use std::task::{Context, Poll, Waker};

use dfs_proto::msg::gateway::NamePage;
use dfs_proto::msg::listing::{KeyListing, KeyPage};
use dfs_proto::msg::meta::Answer;
use dfs_proto::{InodeId, XattrName};

use self::walk::Directories;
use super::{Asker, paths};
use crate::machine::delegated::{self, Touched};
use crate::machine::tx::Failure;
use crate::state::view::{Fault, View};

pub(super) fn list(
    view: &dyn View,
    asker: &Asker<'_>,
    inode: InodeId,
    listing: &KeyListing,
) -> Result<Answer, Failure> {
    let xattr = &listing.xattr;
    let start = (paths::row(view, inode)?.attr(inode), paths::readable_xattr(view, asker, inode, Some(xattr))?);
    let mut rows = Rows { view, asker, xattr, visited: Touched::default() };
    let polled = pin!(walk::page(&mut rows, &start, listing)).poll(&mut Context::from_waker(Waker::noop()));
    let Poll::Ready(page) = polled else { return Err(Fault("a walk over rows had to wait".into()).into()) };
    let delegated = delegated::in_the_way(view, asker.session, &rows.visited)?;
    match page {
        // The page or the refusal may rest on rows that a delegation has outdated.
        Ok(_) | Err(Failure::Refused(_)) if !delegated.is_empty() => {
            let delegated = delegated.into_iter().map(|(inode, _)| inode).collect();
            Ok(Answer::Keys(KeyPage { delegated, ..KeyPage::default() }))
        }
        page => page.map(Answer::Keys),
    }
}

struct Rows<'a> {
    view: &'a dyn View,
    asker: &'a Asker<'a>,
    xattr: &'a XattrName,
    visited: Touched<'static>,
}

impl Directories for Rows<'_> {
    type Error = Failure;

    /// A seek is cheap, and the walk discards what it has read ahead when it skips a common prefix.
    const BATCH: u32 = if cfg!(test) { 2 } else { 32 };

    fn is_refusal(error: &Failure) -> bool {
        matches!(error, Failure::Refused(_))
    }

    async fn list(
        &mut self,
        directory: InodeId,
        after: &[u8],
        prefix: &[u8],
        limit: u32,
    ) -> Result<Option<NamePage>, Failure> {
        let page = paths::list(self.view, self.asker, directory, (after, prefix), limit, Some(self.xattr))?;
        self.visited.inodes.extend(page.entries.iter().map(|entry| entry.attr.inode));
        Ok(Some(page))
    }
}

#[cfg(test)]
mod tests;
