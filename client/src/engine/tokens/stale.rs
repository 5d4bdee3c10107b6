//! Tracks the pages that the kernel may still have although their token is gone. The kernel writes a page of a mapping back
//! whole, so storing such a page could undo another mount's write. See `namenode/CONSISTENCY.md`, section 16.4.

use std::collections::HashMap;
use std::ops::Range;
use std::sync::{Arc, Weak};

use dfs_proto::{Caller, ErrorKind, InodeId};
use parking_lot::Mutex;

use crate::engine::client::Client;
use crate::error::{Error, Result};

/// The pages count as stale until this is dropped.
#[must_use]
pub struct StalePages(#[expect(dead_code, reason = "the mark lasts as long as this reference")] Arc<Mark>);

struct Mark {
    inode: InodeId,
    range: Range<u64>,
    /// `Inner::foreign_changes` when the token ended.
    foreign_changes: u64,
}

#[derive(Default)]
pub(super) struct Marks {
    all: Mutex<Vec<Weak<Mark>>>,
    /// The marks of an expired session, until the releases of their files take them over.
    lost: Mutex<HashMap<InodeId, StalePages>>,
}

impl Marks {
    pub fn take_lost(&self, inode: InodeId) -> Option<StalePages> {
        self.lost.lock().remove(&inode)
    }
}

pub(crate) fn mark(client: &Client, inode: InodeId, range: Range<u64>) -> StalePages {
    let foreign_changes = client.files.get(inode).map_or(0, |file| file.inner.lock().foreign_changes);
    let mark = Arc::new(Mark { inode, range, foreign_changes });
    let mut all = client.tokens.stale.all.lock();
    if all.len() == all.capacity() {
        all.retain(|mark| mark.strong_count() > 0);
    }
    all.push(Arc::downgrade(&mark));
    StalePages(mark)
}

pub(super) fn mark_lost(client: &Client, inode: InodeId) {
    let pages = mark(client, inode, 0..u64::MAX);
    client.tokens.stale.lost.lock().entry(inode).or_insert(pages);
}

/// Fails if the pages may lack a change that another client has made.
pub(crate) async fn require_fresh(client: &Arc<Client>, inode: InodeId, pages: Range<u64>) -> Result<()> {
    let overlaps =
        |mark: &Arc<Mark>| mark.inode == inode && mark.range.start < pages.end && pages.start < mark.range.end;
    let oldest = {
        let mut all = client.tokens.stale.all.lock();
        all.retain(|mark| mark.strong_count() > 0);
        all.iter().filter_map(Weak::upgrade).filter(overlaps).map(|mark| mark.foreign_changes).min()
    };
    let Some(oldest) = oldest else { return Ok(()) };
    Box::pin(client.getattr(&Caller::ROOT, inode)).await?;
    match client.files.get(inode).is_some_and(|file| file.inner.lock().foreign_changes > oldest) {
        true => Err(Error::new(ErrorKind::Stale, "another client has changed the file since its pages were mapped")),
        false => Ok(()),
    }
}
