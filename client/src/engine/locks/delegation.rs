//! Lock delegations: the client grants the locks of a frequently locked file locally, until another session requests
//! one. `namenode/CONSISTENCY.md`, section 3, shows why applications cannot observe this.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use dfs_proto::msg::meta::{LockClaim, LockOwner, LockRange, Op};
use dfs_proto::{Caller, ErrorKind, InodeId, SessionId};
use parking_lot::Mutex;
use tokio::sync::{OwnedMutexGuard, Semaphore};
use tokio::time::Instant;
use tracing::{debug, warn};

use super::book::{Book, SavedBook};
use crate::boxed::Boxed;
use crate::cluster::session::Session;
use crate::deadline::Deadline;
use crate::engine::client::Client;
use crate::error::{Error, Result};
use crate::recorder::Recorder;
use crate::turn::TURN_POLL;

/// Delegations at one time.
const DELEGATIONS_MAX: usize = 1024;

/// What is not used for so long is given back: if this machine dies, others wait for its lease.
const IDLE: Duration = Duration::from_secs(5);

/// Between two attempts to give a delegation back.
const PAUSE: Duration = Duration::from_millis(100);

/// What is known of locks: there is a book of every file on which this client's session has one, or had a moment ago.
pub(crate) struct Books {
    books: Mutex<HashMap<InodeId, Entry>>,
    room: Arc<Semaphore>,
    pub recorder: Recorder,
}

struct Entry {
    /// Held locked while a lock comes or goes.
    book: Arc<tokio::sync::Mutex<Book>>,
    /// A task waits for the book to give the delegation back.
    recalled: bool,
}

impl Default for Books {
    fn default() -> Books {
        Books {
            books: Mutex::default(),
            room: Arc::new(Semaphore::new(DELEGATIONS_MAX)),
            recorder: Recorder::default(),
        }
    }
}

impl Books {
    pub fn restore(&self, inode: InodeId, saved: SavedBook) {
        let book =
            Arc::new(tokio::sync::Mutex::new(Book::restored(saved, Instant::now()).recording(inode, &self.recorder)));
        self.books.lock().insert(inode, Entry { book, recalled: false });
    }

    pub fn has(&self, inode: InodeId) -> bool {
        self.books.lock().contains_key(&inode)
    }

    pub(crate) fn of(&self, inode: InodeId, session: SessionId) -> Arc<tokio::sync::Mutex<Book>> {
        let new = || Entry {
            book: Arc::new(tokio::sync::Mutex::new(
                Book::new(session, Instant::now()).recording(inode, &self.recorder),
            )),
            recalled: false,
        };
        self.books.lock().entry(inode).or_insert_with(new).book.clone()
    }

    /// Whether this client gives the file's locks, and is not about to give that up.
    pub(crate) fn decide(&self, inode: InodeId) -> bool {
        let books = self.books.lock();
        books.get(&inode).is_some_and(|entry| entry.book.try_lock().is_ok_and(|book| book.decides()))
    }
}

impl Client {
    /// Asks for a file's delegation. Goes on until there is an answer, also when nobody waits for it any more: nobody else would
    /// know that there is a delegation to be returned.
    pub(crate) async fn take_delegation(
        self: &Arc<Self>,
        session: Arc<Session>,
        inode: InodeId,
        mut book: OwnedMutexGuard<Book>,
    ) -> Result<OwnedMutexGuard<Book>> {
        let Ok(room) = self.locks.room.clone().try_acquire_owned() else {
            book.not_delegated();
            return Ok(book);
        };
        book.request_delegation();
        // Without the stream nobody can ask for it back.
        self.watch.life(session.id());
        let client = self.clone();
        let asked = tokio::spawn(async move {
            let op = Op::Lock { inode, claim: LockClaim::DELEGATION };
            let asked = async { client.mutate_in(&session, &Caller::ROOT, op, Deadline::NEVER).await };
            match client.stopped.run_until_cancelled(asked).await {
                Some(Ok(_)) => {
                    debug!(%inode, "received the lock delegation");
                    book.delegated(room);
                }
                Some(Err(failed)) if failed.error.kind == ErrorKind::WouldBlock => book.not_delegated(),
                // There may be one, or the session has ended.
                _ => client.hand_over(inode, &mut book).await,
            }
            book
        });
        let book = self.deadline().bound("acquiring the file's lock delegation", asked).await?;
        book.map_err(|error| Error::new(ErrorKind::Internal, error.to_string()))
    }

    /// Gives the delegation back, with what programs have locked by now. Goes on when nobody waits for it any more: the
    /// cluster must not keep what was unlocked here afterwards.
    pub(crate) async fn return_delegation(
        self: &Arc<Self>,
        inode: InodeId,
        mut book: OwnedMutexGuard<Book>,
    ) -> Result<OwnedMutexGuard<Book>> {
        if !book.decides() {
            return Ok(book);
        }
        let client = self.clone();
        let given_back = tokio::spawn(async move {
            client.hand_over(inode, &mut book).await;
            book
        });
        let book = self.deadline().bound("returning the file's lock delegation", given_back).await?;
        book.map_err(|error| Error::new(ErrorKind::Internal, error.to_string()))
    }

    pub(super) fn hand_over<'a>(self: &'a Arc<Self>, inode: InodeId, book: &'a mut Book) -> Boxed<'a, ()> {
        Box::pin(async move {
            let handed_over = async {
                while let Some(session) = self.sessions.current().filter(|current| current.id() == book.session()) {
                    match self.try_to_hand_over(&session, inode, book).await {
                        Ok(()) => break,
                        Err(error) if error.kind == ErrorKind::SessionExpired => break,
                        Err(error) => warn!(%inode, %error, "failed to return the lock delegation; will retry"),
                    }
                    tokio::time::sleep(PAUSE).await;
                }
            };
            self.stopped.run_until_cancelled(handed_over).await;
            book.not_delegated();
            debug!(%inode, "returned the lock delegation");
        })
    }

    async fn try_to_hand_over(self: &Arc<Self>, session: &Arc<Session>, inode: InodeId, book: &Book) -> Result<()> {
        // Whoever gets a lock next has to find what was written before it was given up here. Bytes that are lost for good
        // whoever wrote them is told of.
        if let Some(file) = self.files.get(inode)
            && let Err(error) = self.flush(&file, Deadline::after(self.options.op_deadline)).await
            && error.kind.retryable()
        {
            return Err(error);
        }
        let held = book.held().map(|claim| Op::Lock { inode, claim });
        let last = Op::Unlock { inode, owner: LockOwner::DELEGATION, range: LockRange::ALL };
        for op in held.chain([last]) {
            match self.mutate_in(session, &Caller::ROOT, op, Deadline::NEVER).await {
                // Nobody can name the file any more, and its locks are gone.
                Err(failed) if failed.error.kind == ErrorKind::Stale => {}
                done => drop(done?),
            }
        }
        Ok(())
    }

    /// Returns all lock delegations, and lists the locks that the session then has.
    pub(crate) async fn save_locks(self: &Arc<Self>) -> Result<Vec<(InodeId, SavedBook)>> {
        let books: Vec<_> = self.locks.books.lock().iter().map(|(inode, entry)| (*inode, entry.book.clone())).collect();
        let saved = books.into_iter().map(|(inode, book)| async move {
            let book = self.return_delegation(inode, book.lock_owned().await).await?;
            Ok::<_, Error>((inode, book.save()))
        });
        futures::future::try_join_all(saved).await
    }

    /// Another session wants a lock on these files.
    pub(crate) fn return_soon(self: &Arc<Self>, inodes: &[InodeId]) {
        for inode in inodes.iter().copied() {
            let book = {
                let mut books = self.locks.books.lock();
                // Asked for again and again until it is done.
                let entry = books.get_mut(&inode).filter(|entry| !entry.recalled);
                entry.map(|entry| {
                    entry.recalled = true;
                    entry.book.clone()
                })
            };
            let Some(book) = book else { continue };
            let client = self.clone();
            tokio::spawn(async move {
                let book = after_turn(&client, inode, book).await;
                if let Err(error) = client.return_delegation(inode, book).await {
                    debug!(%inode, %error, "failed to return the lock delegation; will retry");
                }
                if let Some(entry) = client.locks.books.lock().get_mut(&inode) {
                    entry.recalled = false;
                }
            });
        }
    }

    /// Forgets the books that nobody uses, and gives back what delegations they have.
    pub(crate) fn close_idle_books(self: &Arc<Self>) {
        let Some(since) = Instant::now().checked_sub(IDLE) else { return };
        let (mut idle, mut any) = (Vec::new(), false);
        let mut books = self.locks.books.lock();
        // Read under the lock of the table: no book in it is of a later session.
        let current = self.sessions.current().map(|session| session.id());
        books.retain(|inode, entry| {
            // Only under the lock of the table does anybody get hold of it.
            let unused = !entry.recalled && Arc::strong_count(&entry.book) == 1;
            let Some(book) = entry.book.try_lock().ok().filter(|_| unused) else { return true };
            if Some(book.session()) != current {
                return false;
            }
            any |= book.decides();
            if book.is_idle(since) && book.decides() {
                idle.push(*inode);
            }
            book.decides() || !book.is_idle(since)
        });
        drop(books);
        if let Some(session) = current.filter(|_| any) {
            // It may have ended, with nobody here who asks anything.
            self.watch.life(session);
        }
        self.return_soon(&idle);
    }
}

/// Waits until the delegation is due, or a request for a lock has returned it.
async fn after_turn(client: &Client, inode: InodeId, shared: Arc<tokio::sync::Mutex<Book>>) -> OwnedMutexGuard<Book> {
    loop {
        let mut book = shared.clone().lock_owned().await;
        let is_storing = client.files.get(inode).is_some_and(|file| !file.inner.lock().commit_marks.is_empty());
        book.recall(is_storing || client.holding.is_opening(inode), Instant::now());
        if !book.decides() || book.is_due(Instant::now()) {
            return book;
        }
        drop(book);
        tokio::time::sleep(TURN_POLL).await;
    }
}
