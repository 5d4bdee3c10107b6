//! Serves the token streams of mounts, and gives tokens to their opens. `CONSISTENCY.md`, section 16.

use std::time::Duration;

use dfs_meta::machine::scope::claims::allowed_claim;
use dfs_meta::state::rows;
use dfs_proto::msg::keys::is_restricted;
use dfs_proto::msg::meta::{Answer, FileCommit};
use dfs_proto::msg::requests::MetaReply;
use dfs_proto::msg::tokens::{ALIVE_INTERVAL, CLAIMS_MAX, Claim, ToMount, Token, TokenMode};
use dfs_proto::{Attr, ErrorKind, Extent, FileKind, Grant, InodeId, NodeId, SessionId, WireError};
use dfs_rpc::{Moment, RecvStream, RpcError, SendStream, ticks};
use futures::future::try_join_all;
use tokio::time::timeout;
use tracing::debug;

use super::{SEND_DEADLINE, at_most};
use crate::namenode::Namenode;

/// How long a request waits for a mount's `Noted`. Shorter than the attempt of a client, which then sends it again.
const NOTED_WAIT: Duration = Duration::from_secs(2);

/// Up to this many idle streams get `Alive` together, so that the leader wakes once for them. The batches are `BATCH_GAP`
/// apart, so that thousands of mounts cause no burst.
const ALIVE_BATCH: u64 = 32;
const BATCH_GAP: Duration = Duration::from_millis(10);

/// How long the stream with this number stays silent from now on.
fn until_alive(stream: u64) -> Duration {
    let offset = BATCH_GAP * (stream / ALIVE_BATCH) as u32;
    ticks::aligned(Moment::now().since(Moment::from_boot(Duration::ZERO)) + offset, ALIVE_INTERVAL)
}

/// Runs the stream of an admitted request until either side ends it.
pub async fn stream(namenode: &Namenode, key: NodeId, session: SessionId, mut send: SendStream, mut recv: RecvStream) {
    let tokens = &namenode.term.tokens;
    let (number, mut messages) = tokens.connect(session);
    let sending = async {
        send.send(&Ok::<_, WireError>(MetaReply::Done)).await?;
        while let Some(message) = timeout(until_alive(number), messages.recv()).await.unwrap_or(Some(ToMount::Alive)) {
            if let ToMount::Granted { inode, token, .. } = message
                && token.mode == TokenMode::Write
            {
                end_caching(namenode, session, inode).await;
            }
            namenode.leading().map_err(RpcError::Refused)?;
            // A leader that is cut off from the others stays silent, so that its mounts look for the next one.
            if message != ToMount::Alive || !namenode.lease(Moment::now()).is_zero() {
                let sent = timeout(SEND_DEADLINE, send.send(&message)).await;
                sent.unwrap_or(Err(RpcError::Timeout(SEND_DEADLINE.as_millis())))?;
            }
        }
        Ok::<_, RpcError>(())
    };
    let receiving = async {
        while let Some(message) = recv.recv_optional().await? {
            tokens.receive(session, number, is_restricted(key), message);
        }
        Ok(())
    };
    let ended = tokio::select! {
        ended = sending => ended,
        ended = receiving => ended,
    };
    debug!(%session, ?ended, "token stream ended");
    send.reset();
}

pub fn claim(namenode: &Namenode, key: NodeId, session: SessionId, claims: Vec<Claim>) -> Result<(), WireError> {
    at_most(claims.len(), CLAIMS_MAX, "claims")?;
    let allowed: Vec<_> = namenode.read(|view| {
        claims.into_iter().filter_map(|claim| allowed_claim(view, key, session, claim).transpose()).collect()
    })?;
    namenode.term.tokens.claim(session, &allowed);
    Ok(())
}

/// Returns when the other mounts that have the file open have given its size to their kernels.
pub async fn announce_size(namenode: &Namenode, writer: SessionId, inode: InodeId) -> Result<(), WireError> {
    namenode.leading()?;
    match timeout(NOTED_WAIT, try_join_all(namenode.term.tokens.report_extended(writer, inode))).await {
        Ok(Ok(_)) => Ok(()),
        _ => Err(WireError::new(ErrorKind::Timeout, "another mount has the file open, and is not responding")),
    }
}

/// Gives tokens to the opens in an answer. A prefetched file that gets none is left out.
pub async fn admit_answer(namenode: &Namenode, answer: &mut Answer) -> Result<(), WireError> {
    if let Answer::OpenedAhead { others, .. } = answer {
        others.retain(|other| is_covered(namenode, &other.attr, &other.grant));
    }
    match answer {
        Answer::Opened(opened) | Answer::OpenedAhead { opened, .. } => {
            admit(namenode, &opened.attr, &opened.grant).await
        }
        _ => Ok(()),
    }
}

/// Returns when the open has a token, or its mount knows that it has none.
pub async fn admit(namenode: &Namenode, attr: &Attr, grant: &Grant) -> Result<(), WireError> {
    if grant.write {
        super::migration::pause::admit_writer(namenode, grant.session, attr.inode).await?;
    }
    if is_covered(namenode, attr, grant) {
        if grant.write {
            end_caching(namenode, grant.session, attr.inode).await;
        }
        return Ok(());
    }
    match timeout(NOTED_WAIT, namenode.term.tokens.report_shared(grant.session, attr.inode)).await {
        Ok(Ok(())) => Ok(()),
        _ => Err(WireError::new(ErrorKind::Timeout, "the mount has not answered on its token stream")),
    }
}

/// Takes the token of an open. Returns whether the client can use `attr` without further requests.
fn is_covered(namenode: &Namenode, attr: &Attr, grant: &Grant) -> bool {
    let (tokens, inode) = (&namenode.term.tokens, attr.inode);
    if attr.kind != FileKind::File || inode.snapshot().is_some() || !tokens.is_mount(grant.session) {
        return true;
    }
    // A writer may have committed and closed the file since `attr` was read.
    tokens.open(grant.session, inode, TokenMode::of(grant.write))
        && matches!(namenode.read(|view| rows::inode(view, inode)), Ok(Some(row)) if row.version == attr.version)
}

/// Called between the grant of a write token and its use. Other sessions then stop answering `stat` from their caches.
async fn end_caching(namenode: &Namenode, writer: SessionId, inode: InodeId) {
    let caching_sessions = namenode.term.tokens.unaware(writer, inode, namenode.cache_registry.caching_sessions(inode));
    if !caching_sessions.is_empty() {
        namenode.cache_registry.invalidate(inode, &caching_sessions);
    }
    namenode.cache_registry.settled(&[inode]).await;
}

/// The ranges that commits write. The extents of an append have no offsets yet, and a mount makes none without a token.
pub fn written_ranges(commits: &[FileCommit]) -> Vec<(InodeId, Vec<Token>)> {
    let range = |extent: &Extent| {
        let end = extent.file_offset.saturating_add(extent.len.into());
        Token { mode: TokenMode::Write, start: extent.file_offset, end }
    };
    let positioned = commits.iter().filter(|commit| !commit.append);
    positioned.map(|commit| (commit.inode, commit.extents.iter().map(range).collect())).collect()
}

/// Refuses a mount's commit of mapped pages that would undo what another mount has stored in them.
pub fn admit_commit(namenode: &Namenode, session: SessionId, files: &[(InodeId, Vec<Token>)]) -> Result<(), WireError> {
    // The mount has already reported the data in its journal as synced.
    let has_journal = |inode| matches!(namenode.read(|view| rows::journal(view, inode)), Ok(Some(journal)) if journal.session == session);
    if files.is_empty() || namenode.term.tokens.begin_commit(session, files, |inode| !has_journal(inode)) {
        return Ok(());
    }
    Err(WireError::new(ErrorKind::Stale, "another mount has changed the same page of a shared mapping"))
}
