//! Drives the table of rights: takes the leader's recalls, and returns every right by the same steps. See
//! `namenode/CONSISTENCY.md`, section 17.

use std::sync::Arc;
use std::time::Duration;

use dfs_proto::internal::tokens::Token;
use dfs_proto::{ErrorKind, InodeId, SessionId};
use parking_lot::Mutex;
use tokio::time::{Instant, sleep, sleep_until};
use tracing::{debug, warn};

use crate::cluster::session::Session;
use crate::engine::client::Client;
use crate::engine::tokens::release::Release;
use crate::error::Result;
use crate::rights::{Cause, Return, Right, Table};

/// The pause between two attempts to return a right.
const RETRY: Duration = Duration::from_millis(100);

/// No lock but that of the kernel's cached attributes is taken while this one is held.
#[derive(Default)]
pub(crate) struct Rights {
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    table: Table,
    has_timer: bool,
}

/// What the leader wants back.
pub(crate) enum Recall {
    Token { inode: InodeId, wanted: Token, stream: u64, number: u64 },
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
}

impl Rights {
    /// For questions, and for events that begin no return.
    pub fn with<T>(&self, visit: impl FnOnce(&mut Table) -> T) -> T {
        visit(&mut self.state.lock().table)
    }
}

/// The one entry point of the leader's recalls.
pub(crate) fn recall(client: &Arc<Client>, recall: Recall) {
    match recall {
        Recall::Token { inode, wanted, stream, number } => change(client, |table, now| {
            table.contend(inode, now);
            table.release(inode, wanted, Cause::TokenRecall { stream, number }, now);
        }),
    }
}

/// Reports an event to the table, and starts the returns that are due afterwards.
pub(crate) fn change<T>(client: &Arc<Client>, event: impl FnOnce(&mut Table, Instant) -> T) -> T {
    let (state, now) = (&mut *client.rights.state.lock(), Instant::now());
    let result = event(&mut state.table, now);
    dispatch(client, state, now);
    result
}

fn dispatch(client: &Arc<Client>, state: &mut State, now: Instant) {
    state.table.advance(now);
    for order in state.table.returns.drain(..) {
        let (client, session) = (client.clone(), client.sessions.current().map(|session| session.id()));
        match order.right {
            Right::Bytes(_) => tokio::spawn(carry_out::<Release>(client, session, order)),
        };
    }
    if let Some(time) = state.table.next_timeout(now).filter(|_| !state.has_timer) {
        state.has_timer = true;
        tokio::spawn(wake_at(client.clone(), time));
    }
}

async fn wake_at(client: Arc<Client>, time: Instant) {
    sleep_until(time).await;
    let state = &mut *client.rights.state.lock();
    state.has_timer = false;
    dispatch(&client, state, Instant::now());
}

/// Goes on until the leader has the right back, or `session` has ended and the right with it.
async fn carry_out<S: Steps>(client: Arc<Client>, session: Option<SessionId>, order: Return) {
    let steps = S::drain(&client, &order).await;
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
    change(&client, |table, _| table.returned(order.right, &order.inodes));
}
