//! Lets a mount's calls run under tokens. The table of rights has the tokens, `stream` speaks to the leader, and `release` gives
//! them up. See `namenode/CONSISTENCY.md`, section 16.

pub(crate) mod release;
pub(crate) mod sizes;
pub(crate) mod stale;
pub(crate) mod stream;

use std::collections::HashMap;
use std::ops::Range;
use std::sync::{Arc, OnceLock};

use dfs_proto::msg::tokens::{FromMount, Token};
use dfs_proto::{Attr, Caller, InodeId};
use dfs_rpc::Moment;
use futures::future::BoxFuture;
use parking_lot::Mutex;
use tokio::sync::{mpsc, oneshot};
use tokio::time::Instant;
use tokio_util::task::task_tracker::TaskTrackerToken;

use crate::engine::client::Client;
use crate::engine::rights::Rights;
use crate::error::Result;
use crate::inode::state::FileState;
use crate::rights::Table;
use crate::rights::tokens::{EVERYTHING, OPEN_MAX, Pin, Use};
pub(crate) use release::{forget_session, look_after};

/// What a mount's kernel caches of open files.
pub trait KernelFiles: Send + Sync {
    /// Makes the kernel write back and drop the pages of a range.
    fn drop_pages(&self, inode: InodeId, range: Range<u64>) -> BoxFuture<'static, ()>;

    /// Gives the kernel the current size of a file, if a program has it open for reading.
    fn refresh_size(&self, inode: InodeId) -> BoxFuture<'static, ()>;
}

pub(crate) struct Tokens {
    rights: Arc<Rights>,
    /// Lock order: this, then the table of rights.
    state: Mutex<State>,
    /// Set if the client uses tokens.
    kernel: OnceLock<Arc<dyn KernelFiles>>,
    stale: stale::Marks,
}

#[derive(Default)]
struct State {
    link: Option<Link>,
    last_stream: u64,
    /// A call whose sender is dropped starts again.
    waiting: HashMap<InodeId, Vec<Waiting>>,
}

/// The stream to the leader.
struct Link {
    number: u64,
    leader: usize,
    /// The queue has at most one request for each open file, and the answers to the leader's messages.
    sender: mpsc::UnboundedSender<FromMount>,
    /// The leader has all claims.
    is_ready: bool,
}

struct Waiting {
    token: Token,
    file: Option<Arc<FileState>>,
    sender: oneshot::Sender<Pinned>,
}

/// While it lives, the mount keeps the token that a call needs.
#[derive(Default)]
#[must_use]
pub struct Pinned {
    _call: Option<TaskTrackerToken>,
    shared: Option<(Arc<Rights>, InodeId)>,
    unrefreshed: Option<u64>,
}

impl Pinned {
    /// Counts as a running call. A release that begins after the token is checked therefore waits for it.
    fn running(file: Option<&Arc<FileState>>) -> Pinned {
        Pinned { _call: file.map(|file| file.calls.lock().token()), shared: None, unrefreshed: None }
    }
}

impl Drop for Pinned {
    fn drop(&mut self) {
        if let Some((rights, inode)) = &self.shared {
            rights.with(|table| table.unpin(*inode, Instant::now()));
        }
    }
}

/// The stream at the start of an open.
#[derive(Clone, Copy)]
pub(crate) struct BeforeOpen(Option<u64>, Moment);

impl Tokens {
    pub fn new(rights: Arc<Rights>) -> Tokens {
        Tokens { rights, state: Mutex::default(), kernel: OnceLock::new(), stale: stale::Marks::default() }
    }

    pub fn is_used(&self) -> bool {
        self.kernel.get().is_some()
    }

    /// The kernel's pages have data that the client has lost.
    pub fn drop_pages_soon(&self, inode: InodeId) {
        if let Some(kernel) = self.kernel.get() {
            tokio::spawn(kernel.drop_pages(inode, 0..u64::MAX));
        }
    }

    pub fn before_open(&self, leader: usize) -> BeforeOpen {
        BeforeOpen(self.stream_to(leader), Moment::now())
    }

    /// Call it when the file has its handle, so that a later stream claims it.
    pub fn opened(&self, inode: InodeId, before: BeforeOpen, leader: usize) {
        if !self.covers(before, leader) {
            self.doubt_open(inode);
        }
    }

    /// Whether the client needs no token for an open that has just been answered, or can tell what the open gave it.
    pub fn covers(&self, BeforeOpen(stream, began): BeforeOpen, leader: usize) -> bool {
        !self.is_used()
            || (stream.is_some() && stream == self.stream_to(leader) && Moment::now().since(began) <= OPEN_MAX)
    }

    /// The open of this file may have come without a token.
    pub fn doubt_open(&self, inode: InodeId) {
        if self.is_used() && inode.snapshot().is_none() {
            self.rights.with(|table| table.share(inode, Instant::now()));
        }
    }

    /// The leader ends the tokens of closed files. Returns those that were shared.
    pub fn closed(&self, inodes: &[InodeId]) -> Vec<InodeId> {
        let (mut state, mut shared) = (self.state.lock(), inodes.to_vec());
        self.rights.with(|table| {
            shared.retain(|inode| table.is_shared(*inode));
            shared.iter().for_each(|inode| table.tokens_ended(*inode));
        });
        shared.iter().for_each(|inode| drop(state.waiting.remove(inode)));
        shared
    }

    fn stream_to(&self, leader: usize) -> Option<u64> {
        let state = self.state.lock();
        state.link.as_ref().filter(|link| link.is_ready && link.leader == leader).map(|link| link.number)
    }

    /// Changes the stream, and makes the waiting calls start again.
    fn relink<T>(&self, change: impl FnOnce(&mut State) -> T) -> T {
        let state = &mut *self.state.lock();
        self.rights.with(Table::stream_changed);
        state.waiting.clear();
        change(state)
    }

    /// Does nothing if that stream has ended. The leader then repeats its message on the next one.
    fn answer(&self, stream: u64, message: FromMount) {
        if let Some(link) = self.state.lock().link.as_ref().filter(|link| link.number == stream) {
            let _ = link.sender.send(message);
        }
    }

    /// `None` if the mount lacks the token.
    fn try_pin(&self, inode: InodeId, file: Option<&Arc<FileState>>, token: Token) -> Option<Pinned> {
        let mut pinned = Pinned::running(file);
        match self.rights.with(|table| table.pin(inode, token)) {
            Pin::Missing => return None,
            Pin::Unshared => {}
            Pin::Pinned { unrefreshed } => {
                (pinned.shared, pinned.unrefreshed) = (Some((self.rights.clone(), inode)), unrefreshed)
            }
        }
        Some(pinned)
    }

    /// Pins the token, or requests it. `None` if the call has to start again.
    async fn acquire(&self, inode: InodeId, file: Option<&Arc<FileState>>, token: Token) -> Option<Pinned> {
        let receiver = {
            let State { link, waiting, .. } = &mut *self.state.lock();
            if let Some(pinned) = self.try_pin(inode, file, token) {
                return Some(pinned);
            }
            if let Some(link) = link.as_ref().filter(|link| link.is_ready)
                && let Some(number) = self.rights.with(|table| table.ask_for_token(inode, Instant::now()))
            {
                // The end of the stream restarts the call.
                let _ = link.sender.send(FromMount::Acquire { inode, number, token });
            }
            let ((sender, receiver), calls) = (oneshot::channel(), waiting.entry(inode).or_default());
            calls.retain(|call| !call.sender.is_closed());
            calls.push(Waiting { token, file: file.cloned(), sender });
            receiver
        };
        receiver.await.ok()
    }

    /// Pins the token for the waiting calls at once, so that they run even if the next message recalls it.
    fn granted(&self, inode: InodeId, number: u64, token: Token) {
        let mut state = self.state.lock();
        if self.rights.with(|table| table.token_granted(inode, number, token, Instant::now())) {
            for call in state.waiting.remove(&inode).unwrap_or_default() {
                let _ = self.try_pin(inode, call.file.as_ref(), call.token).map(|pinned| call.sender.send(pinned));
            }
        }
    }
}

/// Waits until the mount has the token for a call on an open file, and knows what other mounts have written under theirs.
pub(crate) async fn pin(client: &Arc<Client>, inode: InodeId, call: Use) -> Result<Pinned> {
    let Some(file) = client.files.get(inode) else { return Ok(Pinned::default()) };
    if !client.lease_lasts() && inode.snapshot().is_none() {
        // The leader may have given the token to another mount.
        Box::pin(client.await_lease(client.deadline())).await?;
    }
    let unshared = Pinned::running(Some(&file));
    if !needs_tokens(client, inode) {
        return Ok(unshared);
    }
    drop(unshared);
    pin_shared(client, inode, Some(&file), call).await
}

/// Pins the write token on the whole file, if that needs no request. A client that takes no tokens always has it.
pub(crate) fn pin_if_alone(client: &Client, file: &Arc<FileState>) -> Option<Pinned> {
    match client.delegated.holds(file.inode) {
        true => Some(Pinned::running(Some(file))),
        false => client.tokens.try_pin(file.inode, Some(file), EVERYTHING),
    }
}

/// The attributes with every write that has returned on any mount. The leader sees to that only for a session that has no token on
/// the file, so a mount that may have one takes the rest.
pub(crate) async fn stat(client: &Arc<Client>, caller: &Caller, inode: InodeId) -> Result<Attr> {
    let may_have_token = || needs_tokens(client, inode) && client.is_open_at_leader(inode);
    if !may_have_token() {
        let attr = client.getattr(caller, inode).await?;
        if !may_have_token() {
            return Ok(attr);
        }
    }
    // This keeps the client from reporting the file as closed, which would end the token.
    let _opening = Box::pin(client.deadline().bound("reporting closed files", client.opening(inode))).await?;
    let _pinned = pin_shared(client, inode, None, Use::READ_ALL).await?;
    client.getattr(caller, inode).await
}

fn needs_tokens(client: &Client, inode: InodeId) -> bool {
    client.rights.with(|table| table.is_shared(inode)) && !client.delegated.holds(inode)
}

async fn pin_shared(client: &Arc<Client>, inode: InodeId, file: Option<&Arc<FileState>>, call: Use) -> Result<Pinned> {
    let needed = || call.token(file.map_or(0, |file| file.inner.lock().size()));
    let pinning = async {
        while file.is_none_or(|file| file.inner.lock().handles > 0) {
            // A revoked key gets its error here, instead of waiting for a stream.
            if client.sessions.current().is_none() {
                client.session(client.deadline()).await?;
            }
            let token = needed();
            let Some(pinned) = client.tokens.acquire(inode, file, token).await else { continue };
            if let Some(number) = pinned.unrefreshed {
                // The call itself reports a file that is gone.
                if let Err(error) = client.getattr(&Caller::ROOT, inode).await
                    && error.kind.retryable()
                {
                    return Err(error);
                }
                client.rights.with(|table| table.refreshed(inode, number));
            }
            // Otherwise the file has become shorter.
            if token.includes(needed()) {
                return Ok(pinned);
            }
        }
        Ok(Pinned::default())
    };
    Box::pin(client.deadline().bound("waiting for the leader, or for another mount to release the file", pinning))
        .await?
}
