//! A mount's token stream to the leader, and its claims. See `namenode/CONSISTENCY.md`, section 16.5.

use std::future::poll_fn;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::task::Poll;
use std::time::Duration;

use dfs_proto::msg::requests::{MetaReply, MetaRequest};
use dfs_proto::msg::tokens::{ALIVE_INTERVAL, CLAIMS_MAX, Claim, FromMount, ToMount, TokenMode};
use dfs_proto::{ErrorKind, InodeId, SessionId, WireError};
use dfs_rpc::{RecvStream, RpcError, SendStream};
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep, timeout};
use tracing::debug;

use super::{KernelFiles, Link, sizes};
use crate::cluster::leader::ATTEMPT;
use crate::deadline::Deadline;
use crate::engine::client::Client;
use crate::engine::rights;
use crate::error::{Error, Result};

/// After this much silence, the mount looks for another leader.
const SILENCE: Duration = ALIVE_INTERVAL.saturating_add(Duration::from_millis(200));
/// The pause before the next stream.
const RETRY: Duration = Duration::from_millis(20);
/// The pause after a refusal.
const REFUSED_RETRY: Duration = Duration::from_secs(2);

/// Makes the client use tokens until it is shut down or dropped. Only the first call has an effect.
pub(crate) fn start(client: &Arc<Client>, kernel: Arc<dyn KernelFiles>) {
    if client.tokens.kernel.set(kernel).is_err() {
        return;
    }
    // An earlier worker has opened them.
    client.files.open_inodes().into_iter().for_each(|inode| client.tokens.doubt_open(inode));
    client.spawn(keep_connected(Arc::downgrade(client)));
}

/// Claims the tokens of open files. The caller holds `OpenFiles::reporting`, so no report of a close crosses the claim.
pub(crate) async fn claim(client: &Client, session: SessionId, inodes: &[InodeId], deadline: Deadline) -> Result<()> {
    if !client.tokens.is_used() {
        return Ok(());
    }
    for page in inodes.chunks(CLAIMS_MAX) {
        let present = page.iter().filter(|inode| inode.snapshot().is_none());
        let claims = present.map(|inode| claim_of(client, session, *inode)).collect();
        let request = MetaRequest::ClaimTokens { session, claims };
        client.group.call(&request, ATTEMPT, deadline).await.map_err(|failed| failed.error)?;
    }
    Ok(())
}

/// The mount keeps only the tokens that this claim covers. A file that the client has forgotten has no buffered writes, and a
/// restricted key could not prove that it was open.
fn claim_of(client: &Client, session: SessionId, inode: InodeId) -> Claim {
    let (writes, grant) = client.files.get(inode).map_or((false, None), |file| {
        let inner = file.inner.lock();
        let writes = inner.is_writable();
        (writes, inner.grant(writes, session))
    });
    let (mode, is_restricted) = (TokenMode::of(writes), client.key.is_restricted());
    let is_accepted = grant.is_some() || !is_restricted;
    client.rights.with(|table| table.claim(inode, is_accepted.then_some(mode)));
    Claim { inode, mode, grant: grant.filter(|_| is_restricted) }
}

async fn keep_connected(weak: Weak<Client>) {
    loop {
        let ended = serve(&weak).await;
        debug!(?ended, "the token stream ended");
        let Some(tokens) = weak.upgrade().map(|client| client.tokens.clone()) else { return };
        let kind = ended.err().map(|error| error.kind);
        tokens.relink(|state| state.link = None);
        let is_refused = kind.is_some_and(|kind| !kind.retryable() && kind != ErrorKind::SessionExpired);
        sleep(if is_refused { REFUSED_RETRY } else { RETRY }).await;
    }
}

/// Runs one stream. It holds the client only briefly, so that the client can be dropped.
async fn serve(weak: &Weak<Client>) -> Result<()> {
    let client = upgrade(weak)?;
    let (group, session) = (client.group.clone(), client.session(Deadline::after(ATTEMPT)).await?.id());
    find_leader(&client, session).await?;
    let (leader, mut send, mut recv) =
        Deadline::after(ATTEMPT).bound("opening the token stream", open(&client, session)).await??;
    let ((sender, mut outgoing), heard) = (mpsc::unbounded_channel(), AtomicBool::new(false));
    let stream = client.tokens.relink(|state| {
        state.last_stream += 1;
        state.link = Some(Link { number: state.last_stream, leader, sender: sender.clone(), is_ready: false });
        state.last_stream
    });
    drop(client);
    let sending = async {
        while let Some(message) = outgoing.recv().await {
            send.send(&message).await?;
        }
        Ok(())
    };
    let receiving = async {
        while let Some(message) = recv.recv_optional().await? {
            heard.store(true, Ordering::Relaxed);
            let client = upgrade(weak)?;
            if client.sessions.get(session).is_none() {
                break;
            }
            receive(&client, stream, message);
        }
        Ok(())
    };
    let watching = async {
        claim_all(&*upgrade(weak)?, session).await?;
        let _ = sender.send(FromMount::Ready);
        loop {
            // This needs no waker, because it is polled after `receiving`. A task that wakes itself also wakes another thread.
            let message =
                poll_fn(|_| if heard.swap(false, Ordering::Relaxed) { Poll::Ready(()) } else { Poll::Pending });
            if timeout(SILENCE, message).await.is_err() {
                find_leader(&upgrade(weak)?, session).await?;
            }
        }
    };
    tokio::select! {
        biased;
        ended = sending => ended,
        ended = receiving => ended,
        ended = watching => ended,
        _ = group.other_leader(leader) => Ok(()),
    }
}

fn upgrade(weak: &Weak<Client>) -> Result<Arc<Client>> {
    weak.upgrade().ok_or_else(|| Error::new(ErrorKind::Unavailable, "the client has been shut down"))
}

async fn find_leader(client: &Arc<Client>, session: SessionId) -> Result<()> {
    let request = MetaRequest::ClaimTokens { session, claims: Vec::new() };
    let found = client.group.call(&request, ATTEMPT, Deadline::after(ATTEMPT)).await;
    if found.as_ref().is_err_and(|failed| failed.error.kind == ErrorKind::SessionExpired) {
        client.session_expired(session);
    }
    Ok(found.map(drop)?)
}

async fn open(client: &Client, session: SessionId) -> std::result::Result<(usize, SendStream, RecvStream), RpcError> {
    let (leader, connection) = client.group.leader_connection().await?;
    let (mut send, mut recv) = connection.open().await?;
    send.send(&MetaRequest::TokenStream { session }).await?;
    recv.recv::<std::result::Result<MetaReply, WireError>>().await?.map_err(RpcError::Refused)?;
    Ok((leader, send, recv))
}

/// The leader records the opens that it answers from now on. This covers the earlier ones.
async fn claim_all(client: &Client, session: SessionId) -> Result<()> {
    let _alone = client.open_files.reporting.lock().await;
    // In the order in which a file passes through them. A closed file keeps its tokens until the leader is told.
    let mut inodes = [
        client.open_files.unsettled(),
        client.ahead.inodes(),
        client.cached_opens.inodes(),
        client.files.open_inodes(),
        client.open_files.unsettled(),
    ]
    .concat();
    inodes.sort_unstable();
    inodes.dedup();
    claim(client, session, &inodes, Deadline::after(client.options.op_deadline)).await
}

fn receive(client: &Arc<Client>, stream: u64, message: ToMount) {
    match message {
        ToMount::Alive => {}
        ToMount::Ready => client.tokens.relink(|state| state.link.iter_mut().for_each(|link| link.is_ready = true)),
        ToMount::Granted { inode, number, token } => client.tokens.granted(inode, number, token),
        ToMount::Recall { inode, number, wanted } => rights::recall_token(client, inode, wanted, stream, number),
        ToMount::Shared { inode, number } => {
            client.rights.with(|table| table.contend(inode, Instant::now()));
            client.tokens.answer(stream, FromMount::Noted { number });
        }
        ToMount::Extended { inode, number } => sizes::extended(client, inode, stream, number),
    }
}
