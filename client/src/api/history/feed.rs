//! Reads the change feed.

pub mod cursor;
mod interleave;
pub(super) mod records;
pub mod tree;

use std::collections::VecDeque;
use std::time::Duration;

use dfs_proto::msg::history::{Change, ChangeAction, Cursor, HistoryReply, HistoryRequest};
use dfs_proto::{Caller, InodeId};

use crate::api::dfs::Dfs;
use crate::error::{Result, unexpected_answer};

/// The pause of a reader that has reached the end.
const POLL: Duration = Duration::from_millis(200);

const FEATURE: &str = "the cursor of `Dfs::changes`";

/// The changes below one directory, in the order of their commits. After an error or a cancelled call, the next call
/// continues at the same event.
pub struct Changes {
    dfs: Dfs,
    caller: Caller,
    directory: InodeId,
    cursor: Cursor,
    page: Page,
}

struct Page {
    changes: VecDeque<Change>,
    next: Cursor,
    is_end: bool,
}

impl Dfs {
    /// Opens the change feed of a directory at a cursor, or at its present end.
    ///
    /// # Errors
    /// `Stale` if the cursor has expired, `NotSupported` while the setting `change-feed-hours` is off, and `AccessDenied`
    /// if the directory is gone or the caller may not list it. `InvalidArgument` if a junction lies below it.
    pub async fn changes(&self, caller: &Caller, directory: InodeId, cursor: Option<Cursor>) -> Result<Changes> {
        let mut page = fetch(self, caller, directory, cursor).await?;
        Box::pin(self.require_one_group(caller, directory, FEATURE)).await?;
        page.is_end = false;
        Ok(Changes { dfs: self.clone(), caller: caller.clone(), directory, cursor: cursor.unwrap_or(page.next), page })
    }
}

impl Changes {
    /// The position after the events returned so far. It also advances past the changes of other directories, so the
    /// reader of an idle directory must keep storing it.
    pub fn cursor(&self) -> Cursor {
        self.cursor
    }

    /// Returns the next event, or `None` at the present end of the feed. A later call can return more.
    ///
    /// # Errors
    /// Those of [`Dfs::changes`].
    pub async fn try_next(&mut self) -> Result<Option<Change>> {
        loop {
            let change = self.page.changes.pop_front();
            self.cursor = change.as_ref().map_or(self.page.next, |change| change.cursor);
            if change.is_some() || std::mem::take(&mut self.page.is_end) {
                return Ok(change);
            }
            self.page = fetch(&self.dfs, &self.caller, self.directory, Some(self.cursor)).await?;
        }
    }

    /// Waits for the next event.
    ///
    /// # Errors
    /// Those of [`Dfs::changes`].
    pub async fn next(&mut self) -> Result<Change> {
        loop {
            match self.try_next().await? {
                Some(change) => return Ok(change),
                None => tokio::time::sleep(POLL).await,
            }
        }
    }
}

async fn fetch(dfs: &Dfs, caller: &Caller, directory: InodeId, cursor: Option<Cursor>) -> Result<Page> {
    let page = read_page(dfs.at(directory).await?, caller, directory, cursor).await?;
    // A junction can be created in the tree, or move in with a directory, at any time.
    if page.changes.iter().any(|change| {
        dfs.may_be_stub(change.inode) || matches!(change.action, ChangeAction::Rescan | ChangeAction::Exchanged)
    }) {
        Box::pin(dfs.require_one_group(caller, directory, FEATURE)).await?;
    }
    Ok(page)
}

/// `dfs` is the directory's group.
async fn read_page(dfs: &Dfs, caller: &Caller, directory: InodeId, cursor: Option<Cursor>) -> Result<Page> {
    let reply = dfs.client.history(caller, HistoryRequest::Changes { directory, cursor }).await?;
    let HistoryReply::Changes { list, next, is_end } = reply else { return Err(unexpected_answer("Changes")) };
    Ok(Page { changes: list.into(), next, is_end })
}
