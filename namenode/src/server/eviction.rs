//! Ends one session at an administrator's request. `CONSISTENCY.md`, section 6.7.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use dfs_meta::Command;
use dfs_meta::machine::history::mounts::{Buffering, buffering};
use dfs_meta::state::rows;
use dfs_proto::msg::clients::{AT_RISK_MAX, Eviction, Inquiry, PendingChanges};
use dfs_proto::msg::mounts::MountState;
use dfs_proto::{ErrorKind, InodeId, SessionId, WireError};
use tokio::time::{Instant, sleep, timeout};
use tracing::info;

use crate::namenode::Namenode;

/// How long the client gets to store its changes, as for a snapshot.
const FLUSH: Duration = Duration::from_secs(10);
/// How long the reply waits for the end of the session: two default leases.
const END: Duration = Duration::from_secs(30);
const POLL: Duration = Duration::from_millis(100);

pub async fn evict(namenode: &Arc<Namenode>, session: SessionId) -> Result<Eviction, WireError> {
    let term = namenode.leading()?;
    let row = namenode.read(|view| rows::session(view, session))?;
    let row = row.ok_or_else(|| WireError::new(ErrorKind::NotFound, format!("there is no session {session}")))?;
    let mut is_stored = namenode.term.inquiries.begin_eviction(session);
    namenode.propose(Command::Forfeit(session)).await?;
    let (buffers, locked) =
        namenode.read_long(move |view| Ok((buffering(view, session)?, rows::locked_inodes(view, session)?))).await?;
    // The session of a silent client may expire during the wait, after which this can no longer be read.
    let mut at_risk = buffered(namenode, session).await?;
    let can_ask = buffers != Buffering::Unknown || namenode.cache_registry.is_open(session);
    let (until, mut was_asked, mut is_idle) = (Instant::now() + FLUSH, false, false);
    while can_ask && Instant::now() < until && is_stored.has_changed().is_ok() && !*is_stored.borrow() {
        is_idle = namenode.term.losses.is_idle(session);
        // After an election the client needs a moment to open its stream.
        was_asked = was_asked || namenode.cache_registry.inquire(session, Inquiry::Evict);
        sleep(POLL).await;
    }
    namenode.sessions.refuse(session);
    if is_stored.has_changed().is_ok() {
        is_idle = namenode.term.losses.is_idle(session);
        at_risk.extend(buffered(namenode, session).await?);
    }
    // The worker for sessions ends it.
    let _ = timeout(END, async { while is_stored.changed().await.is_ok() {} }).await;
    let has_ended = namenode.read(|view| rows::session(view, session))?.is_none();
    if !has_ended && namenode.leading()? != term {
        return Err(WireError::new(ErrorKind::Unavailable, "the leader has changed"));
    }
    let changes = match *is_stored.borrow() {
        true => PendingChanges::Stored,
        false if is_idle || buffers == Buffering::Never => PendingChanges::Absent,
        false if can_ask => PendingChanges::Unconfirmed,
        false => PendingChanges::NotAsked,
    };
    if matches!(changes, PendingChanges::Stored | PendingChanges::Absent) {
        at_risk.clear();
    }
    info!(target: "audit", %session, client = row.description, ?changes, "session evicted");
    let at_risk = at_risk.into_iter().take(AT_RISK_MAX).collect();
    Ok(Eviction { description: row.description, changes, locked_files: locked.len() as u64, at_risk, has_ended })
}

pub fn flushed(namenode: &Namenode, session: SessionId) -> Result<(), WireError> {
    let term = namenode.leading()?;
    if !namenode.term.inquiries.flushed(session) {
        return Err(WireError::new(ErrorKind::NotFound, format!("session {session} is not being evicted")));
    }
    // Its end then raises no warning about lost changes.
    namenode.term.losses.note(MountState { session, number: u64::MAX, idle_in: Some(term) }, term);
    namenode.sessions.refuse(session);
    Ok(())
}

/// The files and directories whose changes the session may buffer.
async fn buffered(namenode: &Arc<Namenode>, session: SessionId) -> Result<BTreeSet<InodeId>, WireError> {
    let written = namenode.term.tokens.written_by(session);
    let found = namenode.read_long(move |view| {
        let files = rows::journals(view)?.into_iter().filter(|(_, row)| row.session == session);
        Ok(files.map(|(inode, _)| inode).chain(rows::session_delegations(view, session)?).chain(written).collect())
    });
    found.await
}
