//! The lock tables of the files on which this client's session has a lock, or had one a moment ago.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use dfs_proto::msg::meta::LockClaim;
use dfs_proto::{InodeId, SessionId};
use parking_lot::Mutex;
use tokio::time::Instant;

use super::book::{Book, SavedBook};
use crate::engine::client::Client;
use crate::recorder::Recorder;
use crate::rights::delegations::Kind;

/// A lock table without locks is dropped after this time.
const KEPT: Duration = Duration::from_secs(5);

/// Locked while a lock or the delegation comes or goes.
pub(crate) type SharedBook = Arc<tokio::sync::Mutex<Book>>;

#[derive(Default)]
pub(crate) struct Books {
    books: Mutex<HashMap<InodeId, SharedBook>>,
    pub recorder: Recorder,
    pub reporter: super::report::Reporter,
}

impl Books {
    pub fn restore(&self, inode: InodeId, saved: SavedBook) {
        self.books.lock().insert(inode, self.share(inode, Book::restored(saved, Instant::now())));
    }

    pub(super) fn reclaimed(&self, inode: InodeId, heir: SessionId, held: Vec<LockClaim>) {
        self.books.lock().insert(inode, self.share(inode, Book::holding(heir, held, Instant::now())));
    }

    pub fn has(&self, inode: InodeId) -> bool {
        self.books.lock().contains_key(&inode)
    }

    pub fn of(&self, inode: InodeId, session: SessionId) -> SharedBook {
        self.books.lock().entry(inode).or_insert_with(|| self.share(inode, Book::new(session, Instant::now()))).clone()
    }

    pub(super) fn all(&self) -> Vec<(InodeId, SharedBook)> {
        self.books.lock().iter().map(|(inode, book)| (*inode, book.clone())).collect()
    }

    /// Called every second.
    pub fn close_idle(&self, client: &Client) {
        let Some(since) = Instant::now().checked_sub(KEPT) else { return };
        let mut books = self.books.lock();
        // Read this under the map's lock, so that no lock table in the map belongs to a later session.
        let current = client.sessions.current().map(|session| session.id());
        books.retain(|inode, shared| {
            // A caller gets a reference only under the map's lock.
            let Some(book) = shared.try_lock().ok().filter(|_| Arc::strong_count(shared) == 1) else { return true };
            // The call that asked for the delegation may have been cancelled before it took its lock.
            client.rights.with(|table| table.set_in_use(Kind::Locks, *inode, !book.is_empty()));
            client.rights.has(Kind::Locks, *inode) || Some(book.session()) == current && !book.is_idle(since)
        });
    }

    fn share(&self, inode: InodeId, book: Book) -> SharedBook {
        Arc::new(tokio::sync::Mutex::new(book.recording(inode, &self.recorder)))
    }
}
