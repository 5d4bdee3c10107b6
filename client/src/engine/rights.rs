//! Drives the table of rights: takes the leader's recalls, and returns every right by the same steps. See
//! `namenode/CONSISTENCY.md`, section 19.

use std::sync::Arc;
use std::time::Duration;

use dfs_proto::msg::tokens::Token;
use dfs_proto::{ErrorKind, InodeId, SessionId};
use futures::future::join_all;
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, sleep_until};
use tracing::{debug, warn};

use crate::cluster::session::Session;
use crate::engine::client::Client;
use crate::engine::delegated::returning::DirectoryReturn;
use crate::engine::locks::delegation::{self as locks, LockReturn};
use crate::engine::tokens::release::Release;
use crate::engine::write::delegation::SizeReturn;
use crate::error::Result;
use crate::rights::delegations::Kind;
use crate::rights::{Cause, Return, Right, Table};
use crate::turn::Turn;

/// The pause between two attempts to return a right.
const RETRY: Duration = Duration::from_millis(100);

/// No lock but that of the kernel's cached attributes is taken while this one is held.
#[derive(Default)]
pub(crate) struct Rights {
    state: Mutex<State>,
    /// The table has had an event.
    changed: Notify,
}

#[derive(Default)]
struct State {
    table: Table,
    has_timer: bool,
}

/// How one kind of right is returned. The driver runs the steps in this order, after the holder's turn has ended.
pub(crate) trait Steps: Sized + Send + Sync {
    /// Waits for the calls that still use the right.
    fn drain(client: &Arc<Client>, order: &Return) -> impl Future<Output = Self> + Send;

    fn drop_kernel_cache(&self, _client: &Arc<Client>) -> impl Future<Output = ()> + Send {
        async {}
    }

    /// Commits what the next holder has to find. The driver repeats this and `send` after an error.
    fn store(&self, client: &Arc<Client>, session: &Arc<Session>) -> impl Future<Output = Result<()>> + Send;

    /// Tells the leader.
    fn send(&self, client: &Arc<Client>, session: &Arc<Session>) -> impl Future<Output = Result<()>> + Send;

    /// Clears the client's own state. The value is dropped after the table has forgotten the right.
    fn finish(&mut self, _client: &Arc<Client>) {}
}

/// A request for a delegation. If it is dropped without an answer, the client returns what it may have been granted.
pub(crate) struct Asking {
    client: Arc<Client>,
    kind: Kind,
    inode: InodeId,
    is_answered: bool,
}

impl Asking {
    /// `None` if the client must not ask now.
    pub fn begin(client: &Arc<Client>, session: SessionId, kind: Kind, inode: InodeId) -> Option<Asking> {
        // Recalls arrive on this stream.
        client.cache.cache_stream(session);
        let may_ask = client.rights.with(|table| table.ask(kind, inode, session, Instant::now()));
        may_ask.then(|| Asking { client: client.clone(), kind, inode, is_answered: false })
    }

    pub fn granted(mut self, turn: Option<Turn>) {
        self.is_answered = true;
        change(&self.client, |table, now| table.granted(self.kind, self.inode, turn, now));
    }

    pub fn refused(mut self) {
        self.is_answered = true;
        change(&self.client, |table, _| table.refused(self.kind, self.inode));
    }
}

impl Drop for Asking {
    fn drop(&mut self) {
        // Without a runtime the process is ending, and the session with it.
        if !self.is_answered && tokio::runtime::Handle::try_current().is_ok() {
            change(&self.client, |table, now| table.unanswered(self.kind, self.inode, now));
        }
    }
}

impl Rights {
    pub fn has(&self, kind: Kind, inode: InodeId) -> bool {
        self.with(|table| table.has(kind, inode))
    }

    pub fn inodes(&self, kind: Kind) -> Vec<InodeId> {
        self.with(|table| table.inodes(kind).collect())
    }
    /// For questions, and for events that begin no return.
    pub fn with<T>(&self, visit: impl FnOnce(&mut Table) -> T) -> T {
        visit(&mut self.state.lock().table)
    }
}

/// The leader recalls a token on this stream, and waits for an answer with this number.
pub(crate) fn recall_token(client: &Arc<Client>, inode: InodeId, wanted: Token, stream: u64, number: u64) {
    change(client, |table, now| {
        table.contend(inode, now);
        table.release(inode, wanted, Cause::TokenRecall { stream, number }, now);
    });
}

/// The leader recalls delegations. It names only the inodes, whatever kinds of delegation the session has on them.
/// `lock_waiters` says how many requests wait for their locks, or is 0.
pub(crate) fn recall_delegations(client: &Arc<Client>, session: SessionId, inodes: Vec<InodeId>, lock_waiters: u32) {
    let (in_tree, now) = (client.delegated.delegated_among(&inodes), Instant::now());
    // A repeated recall can arrive after the return. Any other unknown inode may be part of a grant whose reply was lost.
    let was_locked: Vec<_> = inodes.iter().map(|inode| client.locks.has(*inode)).collect();
    client.rights.with(|table| {
        let mut directories = Vec::new();
        for (inode, was_locked) in inodes.into_iter().zip(was_locked) {
            table.share_turn(Kind::Locks, inode, lock_waiters);
            [Kind::Locks, Kind::Size].into_iter().for_each(|kind| table.recall(kind, inode, now));
            let is_known = was_locked || table.has(Kind::Size, inode);
            if in_tree.contains(&inode) || !is_known {
                directories.push(inode);
            }
        }
        table.return_directories(session, &directories, Cause::Recall, now);
    });
    advance(client);
}

/// Begins to return a delegation, if the client has it.
pub(crate) fn give_up(client: &Arc<Client>, kind: Kind, inode: InodeId) -> Option<u64> {
    change(client, |table, now| {
        table.give_up(kind, inode, now);
        table.number(kind, inode)
    })
}

/// As `give_up`, and waits for the end of the return, which goes on if the caller stops waiting.
pub(crate) async fn give_back(client: &Arc<Client>, kind: Kind, inode: InodeId) {
    let Some(number) = give_up(client, kind, inode) else { return };
    loop {
        let changed = client.rights.changed.notified();
        if client.rights.with(|table| table.number(kind, inode)) != Some(number) {
            return;
        }
        changed.await;
    }
}

pub(crate) async fn give_back_all(client: &Arc<Client>, kind: Kind) {
    join_all(client.rights.inodes(kind).into_iter().map(|inode| give_back(client, kind, inode))).await;
}

/// Called every second.
pub(crate) fn look_after(client: &Arc<Client>) {
    let has_delegations = change(client, |table, now| {
        table.give_up_idle(now);
        table.has_delegations()
    });
    if let Some(session) = client.sessions.current().filter(|_| has_delegations) {
        // The stream for recalls may have ended.
        client.cache.cache_stream(session.id());
    }
}

/// Starts the returns whose turns have ended.
pub(crate) fn advance(client: &Arc<Client>) {
    locks::prolong_turns(client);
    change(client, |_, _| ());
}

/// Reports an event to the table, and starts the returns that are due afterwards.
pub(crate) fn change<T>(client: &Arc<Client>, event: impl FnOnce(&mut Table, Instant) -> T) -> T {
    let (state, now) = (&mut *client.rights.state.lock(), Instant::now());
    let result = event(&mut state.table, now);
    dispatch(client, state, now);
    client.rights.changed.notify_waiters();
    result
}

fn dispatch(client: &Arc<Client>, state: &mut State, now: Instant) {
    state.table.advance(now);
    for order in state.table.returns.drain(..) {
        let session = order.session.or_else(|| client.sessions.current().map(|session| session.id()));
        let client = client.clone();
        match order.right {
            Right::Bytes(_) => tokio::spawn(carry_out::<Release>(client, session, order)),
            Right::Delegation(Kind::Locks) => tokio::spawn(carry_out::<LockReturn>(client, session, order)),
            Right::Delegation(Kind::Size) => tokio::spawn(carry_out::<SizeReturn>(client, session, order)),
            Right::Delegation(Kind::Directory) => tokio::spawn(carry_out::<DirectoryReturn>(client, session, order)),
        };
    }
    if let Some(time) = state.table.next_timeout(now).filter(|_| !state.has_timer) {
        state.has_timer = true;
        tokio::spawn(wake_at(client.clone(), time));
    }
}

async fn wake_at(client: Arc<Client>, time: Instant) {
    sleep_until(time).await;
    client.rights.state.lock().has_timer = false;
    advance(&client);
}

/// Goes on until the leader has the right back, or `session` has ended and the right with it.
async fn carry_out<S: Steps>(client: Arc<Client>, session: Option<SessionId>, order: Return) {
    let mut steps = S::drain(&client, &order).await;
    let returning = async {
        steps.drop_kernel_cache(&client).await;
        while let Some(session) = client.sessions.current().filter(|current| Some(current.id()) == session) {
            let attempt = async {
                steps.store(&client, &session).await?;
                steps.send(&client, &session).await
            };
            match attempt.await {
                Err(error) if error.kind != ErrorKind::SessionExpired => {
                    warn!(right = ?order.right, inode = %order.inodes[0], %error, "failed to return a right; will retry");
                }
                _ => break,
            }
            sleep(RETRY).await;
        }
    };
    client.stopped.run_until_cancelled(returning).await;
    debug!(right = ?order.right, inodes = ?order.inodes, cause = ?order.cause, "returned a right");
    steps.finish(&client);
    change(&client, |table, _| table.returned(order.right, &order.inodes));
}
