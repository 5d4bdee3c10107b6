//! Ends sessions whose lease has run out.

mod replay;

use std::sync::Arc;
use std::time::Duration;

use dfs_console::CutOff;
use dfs_meta::Command;
use dfs_meta::state::rows;
use dfs_proto::SessionId;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tracing::info;

use super::driver::rest;
use crate::console::clients::describe_mount;
use crate::namenode::Namenode;
use crate::server::{losses, opens};
use replay::Progress;

const TICK: Duration = Duration::from_millis(500);
/// The most sessions that one command ends. Each may have many open chunks to seal.
const SESSIONS_MAX: usize = 64;

/// The number of ticks between two scans of the session rows.
const ADOPT_EVERY: u32 = 20;

pub async fn run(namenode: Arc<Namenode>, shutdown: CancellationToken) {
    let mut tick: u32 = 0;
    while rest(crate::ticks::aligned(TICK), None, &shutdown).await {
        tick = tick.wrapping_add(1);
        namenode.notice_pause();
        if namenode.leading().is_err() {
            continue;
        }
        if tick.is_multiple_of(ADOPT_EVERY)
            && let Ok(sessions) = namenode.read(rows::sessions)
        {
            let sessions = sessions.into_iter().map(|(session, row)| (session, row.holder));
            namenode.sessions.adopt(sessions, Instant::now());
            // One may have been opened while its key was revoked. If the read fails, a later tick repeats it.
            let _ = namenode.end_sessions_of_refused_keys();
        }
        expire(&namenode).await;
        namenode.term.tokens.tick();
        settle(&namenode).await;
    }
}

/// Decides the holders of the unlinked inodes that are still undecided.
async fn settle(namenode: &Arc<Namenode>) {
    loop {
        match opens::settle(namenode).await {
            Ok(true) => {}
            Ok(false) => return,
            Err(error) => return super::log_retry("cannot release unlinked inodes", &error),
        }
    }
}

async fn expire(namenode: &Namenode) {
    let (mut sessions, mut overdue) = (Vec::new(), 0);
    for session in namenode.sessions.expired(usize::MAX, Instant::now()) {
        let mount = describe_mount(namenode, session);
        match replay::advance(namenode, session).await {
            Ok(Progress::NoJournal) => sessions.push(session),
            Ok(Progress::Collecting { is_overdue }) => overdue += u64::from(is_overdue),
            Ok(Progress::Ended) => expired(namenode, session, mount),
            Err(error) => super::log_retry("cannot replay the journal of a session", &error),
        }
    }
    namenode.term.repair_state.job_is_stuck("sessions", [(super::journals::UNREADABLE, overdue)]);
    sessions.truncate(SESSIONS_MAX);
    if sessions.is_empty() {
        return;
    }
    // Before the rows go, so that a flush finds each mount in one of the two places.
    if let Err(error) = losses::record_ends(namenode, &sessions).await {
        return super::log_retry("cannot expire sessions", &error);
    }
    for session in &sessions {
        if let Err(error) = opens::release_before_end(namenode, *session, &Default::default()).await {
            return super::log_retry("cannot expire sessions", &error);
        }
    }
    let mounts: Vec<_> = sessions.iter().map(|session| describe_mount(namenode, *session)).collect();
    match namenode.propose(Command::ExpireSessions { sessions: sessions.clone() }).await {
        Ok(_) => sessions.into_iter().zip(mounts).for_each(|(session, mount)| expired(namenode, session, mount)),
        Err(error) => super::log_retry("cannot expire sessions", &error),
    }
}

fn expired(namenode: &Namenode, session: SessionId, mount: Option<CutOff>) {
    // A session that has just started a journal is still there.
    if matches!(namenode.read(|view| rows::session(view, session)), Ok(None)) {
        info!(target: "audit", %session, "session expired");
        namenode.session_ended(session);
        namenode.cut_offs.add(mount);
    }
}
