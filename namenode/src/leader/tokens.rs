//! Connects the table of tokens to the streams of the mounts. `CONSISTENCY.md`, section 16.

mod table;

use std::collections::{BTreeMap, HashMap};
use std::time::Duration;

use dfs_proto::internal::tokens::{Claim, FromMount, ToMount, TokenMode};
use dfs_proto::{InodeId, SessionId};
use parking_lot::Mutex;
use tokio::sync::{mpsc, oneshot};
use tokio::time::Instant;

use table::{Request, Table};

#[derive(Default)]
pub struct Tokens(Mutex<State>);

#[derive(Default)]
struct State {
    table: Table,
    /// The sessions that have had a stream in this term.
    mounts: HashMap<SessionId, Stream>,
    last_number: u64,
}

struct Stream {
    number: u64,
    /// The recalls in it are bounded by the session's open files, and a stream that stalls is closed.
    sender: mpsc::UnboundedSender<ToMount>,
    /// The opens that wait for `Noted`.
    opens: HashMap<u64, oneshot::Sender<()>>,
}

impl Tokens {
    /// Forgets all tokens, and ends all streams.
    pub fn clear(&self) {
        self.change(|state, _| *state = State { last_number: state.last_number, ..State::default() });
    }

    /// Ends all streams, because this process stops. The tokens stay.
    pub fn break_streams(&self) {
        self.0.lock().mounts.values_mut().for_each(|stream| stream.sender = mpsc::unbounded_channel().0);
    }

    pub fn await_claims(&self, mounts: BTreeMap<SessionId, TokenMode>, first_new: InodeId, lease: Duration) {
        self.change(|state, now| state.table = Table::awaiting(mounts, first_new, lease, now));
    }

    pub fn is_mount(&self, session: SessionId) -> bool {
        self.0.lock().mounts.contains_key(&session)
    }

    /// Replaces the session's stream. Returns the number of the new one, and its messages.
    pub fn connect(&self, session: SessionId) -> (u64, mpsc::UnboundedReceiver<ToMount>) {
        let (sender, receiver) = mpsc::unbounded_channel();
        self.change(|state, _| {
            state.last_number += 1;
            state.mounts.insert(session, Stream { number: state.last_number, sender, opens: HashMap::new() });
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
                FromMount::Noted { number } => drop(stream.opens.remove(&number).map(|open| open.send(()))),
            }
        });
    }

    /// Returns whether the open comes with a token.
    pub fn open(&self, session: SessionId, inode: InodeId, mode: TokenMode) -> bool {
        self.change(|state, now| state.mounts.contains_key(&session) && state.table.open(session, inode, mode, now))
    }

    /// Tells a mount that an open comes without a token. The receiver gets its acknowledgement.
    pub fn tell_shared(&self, session: SessionId, inode: InodeId) -> oneshot::Receiver<()> {
        let (noted, receiver) = oneshot::channel();
        self.change(|state, _| {
            state.last_number += 1;
            if let Some(stream) = state.mounts.get_mut(&session) {
                stream.opens.retain(|_, open| !open.is_closed());
                stream.opens.insert(state.last_number, noted);
                state.table.outbox.push((session, ToMount::Shared { inode, number: state.last_number }));
            }
        });
        receiver
    }

    pub fn claim(&self, session: SessionId, claims: &[Claim]) {
        self.change(|state, now| claims.iter().for_each(|claim| state.table.claim(session, claim, now)));
    }

    /// A session has changed the content of these files. Unless it uses tokens, the mounts' caches are outdated.
    pub fn changed(&self, session: SessionId, inodes: &[InodeId]) {
        if !inodes.is_empty() && !self.is_mount(session) {
            self.change(|state, now| inodes.iter().for_each(|inode| state.table.recall_all(*inode, now)));
        }
    }

    pub fn closed(&self, session: SessionId, inodes: &[InodeId]) {
        self.change(|state, now| inodes.iter().for_each(|inode| state.table.closed(session, *inode, now)));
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
        result
    }
}
