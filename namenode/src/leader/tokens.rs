//! Connects the table of tokens to the streams of the mounts. `CONSISTENCY.md`, section 16.

mod table;

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::time::Duration;

use dfs_proto::msg::tokens::{Claim, FromMount, ToMount, Token, TokenMode};
use dfs_proto::{InodeId, SessionId};
use parking_lot::Mutex;
use tokio::sync::{mpsc, oneshot};
use tokio::time::Instant;

pub use table::Purpose;
use table::{Request, Table};

#[derive(Clone, Default)]
pub struct Tokens(Arc<Mutex<State>>);

/// A request that is ordered with the tokens on a file, until this is dropped.
pub struct Access {
    tokens: Tokens,
    inode: InodeId,
    number: u64,
    /// `State::terms` at the start. The numbers of a new table begin again.
    term: u64,
}

impl Drop for Access {
    fn drop(&mut self) {
        self.tokens.change(|state, now| {
            if state.terms == self.term {
                state.waiting.remove(&self.number);
                state.table.end_access(self.inode, self.number, now);
            }
        });
    }
}

#[derive(Default)]
struct State {
    table: Table,
    /// The sessions that have had a stream in this term.
    mounts: HashMap<SessionId, Stream>,
    /// The accesses that are not admitted yet. Each has a request that waits for it.
    waiting: HashMap<u64, oneshot::Sender<()>>,
    last_number: u64,
    /// How often the table was replaced.
    terms: u64,
}

struct Stream {
    number: u64,
    /// The recalls in it are bounded by the session's open files, and a stream that stalls is closed.
    sender: mpsc::UnboundedSender<ToMount>,
    /// The requests that wait for `Noted`.
    notices: HashMap<u64, oneshot::Sender<()>>,
}

impl State {
    /// Sends a message that the mount answers with `Noted`. The receiver fails if the mount has no stream, or if that ends.
    fn notify(&mut self, session: SessionId, message: impl FnOnce(u64) -> ToMount) -> oneshot::Receiver<()> {
        let (noted, receiver) = oneshot::channel();
        self.last_number += 1;
        if let Some(stream) = self.mounts.get_mut(&session) {
            stream.notices.retain(|_, noted| !noted.is_closed());
            stream.notices.insert(self.last_number, noted);
            self.table.outbox.push((session, message(self.last_number)));
        }
        receiver
    }
}

impl Tokens {
    /// Forgets all tokens, and ends all streams.
    pub fn clear(&self) {
        self.change(|state, _| {
            *state = State { last_number: state.last_number, terms: state.terms + 1, ..State::default() }
        });
    }

    /// Ends all streams, because this process stops. The tokens stay.
    pub fn break_streams(&self) {
        self.0.lock().mounts.values_mut().for_each(|stream| stream.sender = mpsc::unbounded_channel().0);
    }

    pub fn await_claims(&self, mounts: BTreeMap<SessionId, TokenMode>, first_new: InodeId, lease: Duration) {
        self.change(|state, now| {
            (state.table, state.terms) = (Table::awaiting(mounts, first_new, lease, now), state.terms + 1);
            state.waiting.clear();
        });
    }

    pub fn is_mount(&self, session: SessionId) -> bool {
        self.0.lock().mounts.contains_key(&session)
    }

    /// As `is_mount`, and also true of a mount that has yet to connect to this leader.
    pub fn uses_tokens(&self, session: SessionId) -> bool {
        let state = self.0.lock();
        state.mounts.contains_key(&session) || state.table.is_absent(session)
    }

    /// Replaces the session's stream. Returns the number of the new one, and its messages.
    pub fn connect(&self, session: SessionId) -> (u64, mpsc::UnboundedReceiver<ToMount>) {
        let (sender, receiver) = mpsc::unbounded_channel();
        self.change(|state, _| {
            state.last_number += 1;
            state.mounts.insert(session, Stream { number: state.last_number, sender, notices: HashMap::new() });
            state.table.connected(session);
            (state.last_number, receiver)
        })
    }

    pub fn receive(&self, session: SessionId, stream: u64, is_restricted: bool, message: FromMount) {
        self.change(|State { table, mounts, .. }, now| {
            let Some(stream) = mounts.get_mut(&session).filter(|current| current.number == stream) else { return };
            match message {
                FromMount::Ready => table.ready(session, now),
                FromMount::Acquire { inode, number, token } => {
                    table.acquire(inode, Request { session, number, token }, is_restricted, now);
                }
                FromMount::Released { inode, number } => table.released(session, inode, number, now),
                FromMount::Noted { number } => drop(stream.notices.remove(&number).map(|noted| noted.send(()))),
            }
        });
    }

    /// Returns whether the open comes with a token.
    pub fn open(&self, session: SessionId, inode: InodeId, mode: TokenMode) -> bool {
        self.change(|state, now| state.mounts.contains_key(&session) && state.table.open(session, inode, mode, now))
    }

    /// Tells a mount that an open comes without a token. The receiver gets its acknowledgement.
    pub fn report_shared(&self, session: SessionId, inode: InodeId) -> oneshot::Receiver<()> {
        self.change(|state, _| {
            state.table.told(session, inode);
            state.notify(session, |number| ToMount::Shared { inode, number })
        })
    }

    /// Tells the other mounts that may have a file open that `writer` has extended it. The receivers get their acknowledgements.
    pub fn report_extended(&self, writer: SessionId, inode: InodeId) -> Vec<oneshot::Receiver<()>> {
        self.change(|state, now| {
            let others = state.table.to_notify_of_size(writer, inode, now);
            others.into_iter().map(|other| state.notify(other, |number| ToMount::Extended { inode, number })).collect()
        })
    }

    pub fn claim(&self, session: SessionId, claims: &[Claim]) {
        self.change(|state, now| claims.iter().for_each(|claim| state.table.claim(session, claim, now)));
    }

    /// A mount is about to commit these ranges of files. Returns false if some are outdated pages of a file that `may_refuse`.
    pub fn begin_commit(
        &self,
        session: SessionId,
        files: &[(InodeId, Vec<Token>)],
        may_refuse: impl Fn(InodeId) -> bool,
    ) -> bool {
        self.change(|State { table, .. }, now| {
            if files.iter().any(|(inode, ranges)| table.is_outdated(session, *inode, ranges) && may_refuse(*inode)) {
                return false;
            }
            files.iter().for_each(|(inode, ranges)| table.outdate(session, *inode, ranges, now));
            true
        })
    }

    /// A mount has committed these ranges of files.
    pub fn committed(&self, session: SessionId, files: &[(InodeId, Vec<Token>)]) {
        for (inode, ranges) in files {
            self.change(|state, now| state.table.committed(session, *inode, ranges, now));
        }
    }

    /// The receiver gets a value when the request may go ahead, and an error if the term ends first.
    pub fn access(&self, session: SessionId, inode: InodeId, purpose: Purpose) -> (Access, oneshot::Receiver<()>) {
        let (sender, admitted) = oneshot::channel();
        self.change(|state, now| {
            let number = state.table.begin_access(session, inode, purpose, now);
            state.waiting.insert(number, sender);
            (Access { tokens: self.clone(), inode, number, term: state.terms }, admitted)
        })
    }

    /// The files among these to which another mount may have buffered writes that a query of the session would miss.
    pub fn written_by_others(&self, session: SessionId, mut inodes: Vec<InodeId>) -> Vec<InodeId> {
        let (state, now) = (self.0.lock(), Instant::now());
        inodes.retain(|inode| state.table.is_written_by_others(session, *inode, now));
        inodes
    }

    /// Another session that has not answered the recall of a token on one of these files.
    pub fn recalled_holder(&self, session: SessionId, inodes: &[InodeId]) -> Option<SessionId> {
        let state = self.0.lock();
        inodes.iter().find_map(|inode| state.table.recalled_holder(session, *inode))
    }

    /// While this stays the same, no mount has given up a write token.
    pub fn releases(&self) -> u64 {
        self.0.lock().table.releases()
    }

    /// Those of the `caching_sessions` that would keep using their cached attributes of a file that `writer` may write.
    pub fn unaware(&self, writer: SessionId, inode: InodeId, mut caching_sessions: Vec<SessionId>) -> Vec<SessionId> {
        let table = &self.0.lock().table;
        caching_sessions.retain(|caching_session| {
            *caching_session != writer && table.may_write(writer, inode) && !table.is_told(*caching_session, inode)
        });
        caching_sessions
    }

    pub fn closed(&self, session: SessionId, inodes: &[InodeId]) {
        self.change(|state, now| inodes.iter().for_each(|inode| state.table.closed(session, *inode, now)));
    }

    /// The files on which the session has a write token.
    pub fn written_by(&self, session: SessionId) -> Vec<InodeId> {
        self.change(|state, _| state.table.written_by(session))
    }

    pub fn session_ended(&self, session: SessionId) {
        self.change(|state, now| {
            state.mounts.remove(&session);
            state.table.ended(session, now);
        });
    }

    pub fn tick(&self) {
        self.change(|state, now| state.table.tick(now));
    }

    fn change<T>(&self, change: impl FnOnce(&mut State, Instant) -> T) -> T {
        let state = &mut *self.0.lock();
        let result = change(state, Instant::now());
        for (session, message) in state.table.outbox.drain(..) {
            // A mount without a stream gets its recalls on the next one.
            let _ = state.mounts.get(&session).map(|stream| stream.sender.send(message));
        }
        for number in state.table.admitted.drain(..) {
            let _ = state.waiting.remove(&number).map(|request| request.send(()));
        }
        result
    }
}
