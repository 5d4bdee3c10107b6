//! The tokens of a mount: which files are shared, and which calls may run. `stream` speaks to the leader, and `release`
//! answers recalls. See `namenode/CONSISTENCY.md`, section 16.

mod release;
pub(crate) mod stream;

use std::collections::HashMap;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use dfs_proto::internal::tokens::{FromMount, Token, TokenMode};
use dfs_proto::{Attr, Caller, InodeId};
use dfs_rpc::Moment;
use parking_lot::Mutex;
use tokio::sync::{mpsc, oneshot};
use tokio::time::Instant;
use tokio_util::task::task_tracker::TaskTrackerToken;

use crate::engine::client::Client;
use crate::error::Result;
use crate::inode::state::FileState;
use crate::inode::tokens::{Held, Use};
pub use release::DropPages;
pub(crate) use release::{forget_session, look_after};

/// An open that takes longer may have outlived the record that its file is shared.
const OPEN_MAX: Duration = Duration::from_secs(5);
const EVERYTHING: Token = Token::whole(TokenMode::Write);

#[derive(Default)]
pub(crate) struct Tokens {
    /// Lock order: this, then a file's `calls` or the kernel's cache.
    state: Mutex<State>,
    /// Set if the client uses tokens.
    drop_pages: OnceLock<DropPages>,
}

#[derive(Default)]
struct State {
    link: Link,
    /// Any other open file has the token that came with its open.
    shared: HashMap<InodeId, SharedFile>,
    last_number: u64,
}

#[derive(Default)]
enum Link {
    /// The client is not a mount.
    #[default]
    Unused,
    Down,
    /// The queue has at most one request for each open file, and the answers to the leader's messages.
    Up {
        number: u64,
        leader: usize,
        sender: mpsc::UnboundedSender<FromMount>,
    },
}

struct SharedFile {
    held: Held,
    /// The number of the request in flight, and when it was sent.
    asked: Option<(u64, Instant)>,
    /// A call whose sender is dropped starts again.
    waiting: Vec<Waiting>,
    /// Held during a release.
    releasing: Arc<tokio::sync::Mutex<()>>,
    used: Moment,
}

struct Waiting {
    token: Token,
    file: Arc<FileState>,
    sender: oneshot::Sender<Pinned>,
}

/// While it lives, the mount keeps the token that a call needs.
#[derive(Default)]
#[must_use]
pub struct Pinned {
    _call: Option<TaskTrackerToken>,
    shared: Option<(Arc<Tokens>, InodeId)>,
    unrefreshed: Option<u64>,
}

impl Drop for Pinned {
    fn drop(&mut self) {
        if let Some((tokens, inode)) = &self.shared {
            tokens.with_held(*inode, |held| held.unpin(Instant::now()));
        }
    }
}

/// The stream at the start of an open.
#[derive(Clone, Copy)]
pub(crate) struct BeforeOpen(Option<u64>, Moment);

impl State {
    fn share(&mut self, inode: InodeId) -> &mut SharedFile {
        let used = Moment::now();
        let new =
            || SharedFile { held: Held::default(), asked: None, waiting: Vec::new(), releasing: Arc::default(), used };
        self.shared.entry(inode).and_modify(|file| file.used = used).or_insert_with(new)
    }

    fn set_link(&mut self, link: Link) {
        self.link = link;
        self.shared.values_mut().for_each(SharedFile::cancel_request);
        if matches!(self.link, Link::Unused) {
            self.shared.clear();
        }
    }

    fn stream_to(&self, current: usize) -> Option<u64> {
        match self.link {
            Link::Up { number, leader, .. } if leader == current => Some(number),
            _ => None,
        }
    }
}

impl SharedFile {
    fn cancel_request(&mut self) {
        self.asked = None;
        self.waiting.clear();
    }

    fn pin(&mut self, tokens: &Arc<Tokens>, file: &FileState, token: Token) -> Pinned {
        self.held.pin(token);
        let shared = Some((tokens.clone(), file.inode));
        Pinned { _call: Some(file.calls.lock().token()), shared, unrefreshed: self.held.unrefreshed }
    }
}

impl Tokens {
    pub fn is_used(&self) -> bool {
        !matches!(self.state.lock().link, Link::Unused)
    }

    pub fn is_shared(&self, inode: InodeId) -> bool {
        self.state.lock().shared.contains_key(&inode)
    }

    /// The kernel's pages have data that the client has lost.
    pub fn drop_pages_soon(&self, inode: InodeId) {
        if let Some(drop_pages) = self.drop_pages.get() {
            tokio::spawn(drop_pages(inode, 0..u64::MAX));
        }
    }

    pub fn is_contended(&self, inode: InodeId) -> bool {
        self.with_held(inode, |held| held.is_contended) == Some(true)
    }

    /// Whether no other mount can have buffered a write to the file.
    pub fn may_read_all(&self, inode: InodeId) -> bool {
        self.with_held(inode, |held| held.includes(Token::whole(TokenMode::Read))).unwrap_or(true)
    }

    /// Runs `lend` unless another mount may change the size. No recall begins meanwhile. A late invalidation of cached
    /// attributes would make the kernel ignore the reply with the new size.
    pub fn while_sized(&self, attr: &Attr, lend: impl FnOnce() -> Duration) -> Duration {
        let state = self.state.lock();
        let is_sized =
            |file: &SharedFile| !file.held.is_contended && file.held.includes(Use::Size.token(attr.size_bytes));
        if state.shared.get(&attr.inode).is_none_or(is_sized) { lend() } else { Duration::ZERO }
    }

    /// The time that the client spends on getting a delegation does not count against its turn.
    pub fn restart_turn(&self, inode: InodeId) {
        self.with_held(inode, |held| held.restart_turn(Instant::now()));
    }

    pub fn before_open(&self, leader: usize) -> BeforeOpen {
        BeforeOpen(self.state.lock().stream_to(leader), Moment::now())
    }

    /// Call it when the file has its handle, so that a later stream claims it.
    pub fn opened(&self, inode: InodeId, BeforeOpen(stream, began): BeforeOpen, leader: usize) {
        if stream.is_none() || stream != self.state.lock().stream_to(leader) || Moment::now().since(began) > OPEN_MAX {
            self.doubt_open(inode);
        }
    }

    /// The open of this file may have come without a token.
    pub fn doubt_open(&self, inode: InodeId) {
        let mut state = self.state.lock();
        if !matches!(state.link, Link::Unused) && inode.snapshot().is_none() {
            state.share(inode);
        }
    }

    /// The leader ends the tokens of closed files.
    pub fn closed(&self, inodes: &[InodeId]) {
        let mut state = self.state.lock();
        for inode in inodes {
            if let Some(file) = state.shared.get_mut(inode) {
                file.held.yield_to(EVERYTHING);
                file.cancel_request();
            }
        }
    }

    fn with_held<T>(&self, inode: InodeId, visit: impl FnOnce(&mut Held) -> T) -> Option<T> {
        self.state.lock().shared.get_mut(&inode).map(|file| visit(&mut file.held))
    }

    /// Pins the token, or requests it.
    fn try_pin(self: &Arc<Self>, file: &Arc<FileState>, token: Token) -> Attempt {
        let State { link, shared, last_number } = &mut *self.state.lock();
        let Some(shared) = shared.get_mut(&file.inode) else { return Attempt::Pinned(pin_unshared(file)) };
        if shared.held.includes(token) {
            return Attempt::Pinned(shared.pin(self, file, token));
        }
        if let (None, Link::Up { sender, .. }) = (shared.asked, link) {
            *last_number += 1;
            shared.asked = Some((*last_number, Instant::now()));
            // The end of the stream restarts the call.
            let _ = sender.send(FromMount::Acquire { inode: file.inode, number: *last_number, token });
        }
        let (sender, receiver) = oneshot::channel();
        shared.waiting.retain(|call| !call.sender.is_closed());
        shared.waiting.push(Waiting { token, file: file.clone(), sender });
        Attempt::Requested(receiver)
    }

    /// Pins the token for the waiting calls at once, so that they run even if the next message recalls it.
    fn granted(self: &Arc<Self>, inode: InodeId, number: u64, token: Token) {
        let (mut state, mut pins) = (self.state.lock(), Vec::new());
        let Some(file) = state.shared.get_mut(&inode) else { return };
        let Some((_, since)) = file.asked.take_if(|(asked, _)| *asked == number) else { return };
        file.held.grant(number, token, since.elapsed(), Instant::now());
        for call in std::mem::take(&mut file.waiting) {
            if file.held.includes(call.token) {
                pins.push((call.sender, file.pin(self, &call.file, call.token)));
            }
        }
        // Dropping the pin of a call that has timed out takes the lock.
        drop(state);
        pins.into_iter().for_each(|(sender, pinned)| drop(sender.send(pinned)));
    }
}

enum Attempt {
    Pinned(Pinned),
    Requested(oneshot::Receiver<Pinned>),
}

fn pin_unshared(file: &FileState) -> Pinned {
    Pinned { _call: Some(file.calls.lock().token()), shared: None, unrefreshed: None }
}

/// Waits until the mount has the token for a call, and knows what other mounts have written under theirs.
pub(crate) async fn pin(client: &Arc<Client>, inode: InodeId, call: Use) -> Result<Pinned> {
    let Some(file) = client.files.get(inode) else { return Ok(Pinned::default()) };
    // Before the check: a release either finds this call, or has marked the file as shared.
    let unshared = pin_unshared(&file);
    if !client.tokens.is_shared(inode) || client.private.holds(inode) {
        return Ok(unshared);
    }
    drop(unshared);
    let what = "waiting for another mount to release the file";
    Box::pin(client.deadline().bound(what, pin_shared(client, &file, call))).await?
}

async fn pin_shared(client: &Arc<Client>, file: &Arc<FileState>, call: Use) -> Result<Pinned> {
    let needed = || call.token(file.inner.lock().size());
    while file.inner.lock().handles > 0 {
        // A revoked key gets its error here, instead of waiting for a stream.
        if client.sessions.current().is_none() {
            client.session(client.deadline()).await?;
        }
        let token = needed();
        let pinned = match client.tokens.try_pin(file, token) {
            Attempt::Pinned(pinned) => pinned,
            Attempt::Requested(receiver) => match receiver.await {
                Ok(pinned) => pinned,
                Err(_) => continue,
            },
        };
        if let Some(number) = pinned.unrefreshed {
            // The call itself reports a file that is gone.
            if let Err(error) = client.getattr(&Caller::ROOT, file.inode).await
                && error.kind.retryable()
            {
                return Err(error);
            }
            client.tokens.with_held(file.inode, |held| held.unrefreshed.take_if(|last| *last == number));
        }
        // Otherwise the file has become shorter.
        if token.includes(needed()) {
            return Ok(pinned);
        }
    }
    Ok(Pinned::default())
}
