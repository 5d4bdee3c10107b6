//! Tells the leader whether a mount may have pending changes, so that only the end of such a mount raises a warning. See
//! `namenode/CONSISTENCY.md`, section 6.6.

use std::sync::{Arc, Weak};
use std::time::Duration;

use dfs_proto::SessionId;
use dfs_proto::msg::calls;
use dfs_proto::msg::mounts::MountState;
use dfs_proto::msg::requests::MetaRequest;
use dfs_rpc::Moment;
use parking_lot::Mutex;
use tracing::debug;

use crate::cluster::leader::ATTEMPT;
use crate::deadline::Deadline;
use crate::engine::client::Client;
use crate::error::Result;

const TICK: Duration = Duration::from_millis(500);

/// A mount reports that it is idle this long after its last change. Its next change then costs a round trip.
const QUIET: Duration = Duration::from_secs(3);

/// It repeats the report for a new leader.
const REPEAT: Duration = Duration::from_secs(5);

/// How long a report waits for the leader, unless a change depends on it.
const PATIENCE: Duration = Duration::from_secs(1);

/// How many syncs of the whole mount in a row report at once. Each tick allows one more, so a program that syncs the root
/// directory all the time pays for few round trips.
const PROMPT_REPORTS_MAX: u32 = 8;

#[derive(Default)]
pub(crate) struct Activity {
    state: Mutex<State>,
    /// Held while the client tells the leader that changes are beginning.
    waking: tokio::sync::Mutex<()>,
}

#[derive(Default)]
struct State {
    is_tracked: bool,
    /// A leader may regard the mount as idle, so no change may begin.
    may_seem_idle: bool,
    running: usize,
    /// Of those, the calls that do not wait in `wake`.
    admitted: usize,
    last_change: Option<Moment>,
    /// The session and the time of the last report of idleness since that change.
    reported: Option<(SessionId, Moment)>,
    prompt_reports: u32,
    number: u64,
    term: u64,
    /// Ended sessions whose pending changes this process has taken over.
    unsettled: Vec<SessionId>,
}

impl State {
    fn report(&mut self, session: SessionId, is_idle: bool) -> MountState {
        let since_boot = Moment::now().since(Moment::from_boot(Duration::ZERO));
        self.number = (self.number + 1).max(since_boot.as_nanos() as u64);
        MountState { session, number: self.number, idle_in: is_idle.then_some(self.term) }
    }
}

/// A call that may leave pending changes. The mount is not idle while it lives.
pub struct Change {
    client: Arc<Client>,
    is_admitted: bool,
}

impl Drop for Change {
    fn drop(&mut self) {
        let mut state = self.client.losses.activity.state.lock();
        state.running -= 1;
        state.admitted -= usize::from(self.is_admitted);
        (state.last_change, state.reported) = (Some(Moment::now()), None);
    }
}

pub(crate) fn track(client: &Arc<Client>) {
    let mut state = client.losses.activity.state.lock();
    // The process before this one may have reported the same session as idle.
    (state.is_tracked, state.may_seem_idle) = (true, true);
    client.spawn(keep_reporting(Arc::downgrade(client)));
}

pub(crate) async fn begin_change(client: &Arc<Client>) -> Result<Change> {
    let may_seem_idle = {
        let mut state = client.losses.activity.state.lock();
        state.running += 1;
        state.admitted += usize::from(!state.may_seem_idle);
        state.may_seem_idle
    };
    let mut change = Change { client: client.clone(), is_admitted: !may_seem_idle };
    if may_seem_idle {
        Box::pin(wake(client)).await?;
        change.is_admitted = true;
    }
    Ok(change)
}

async fn wake(client: &Arc<Client>) -> Result<()> {
    let (activity, deadline) = (&client.losses.activity, client.deadline());
    let _waking = deadline.bound("waiting for the leader", activity.waking.lock()).await?;
    while activity.state.lock().may_seem_idle {
        client.call_in_session(|session| activity.state.lock().report(session, false), ATTEMPT, deadline).await?;
        activity.state.lock().may_seem_idle = false;
    }
    activity.state.lock().admitted += 1;
    Ok(())
}

/// Makes new changes wait until the result is dropped.
pub(crate) async fn pause(client: &Client) -> tokio::sync::MutexGuard<'_, ()> {
    let waking = client.losses.activity.waking.lock().await;
    client.losses.activity.state.lock().may_seem_idle = true;
    waking
}

/// Whether a change is running that `pause` does not hold up.
pub(crate) fn is_changing(client: &Client) -> bool {
    client.losses.activity.state.lock().admitted > 0
}

async fn keep_reporting(client: Weak<Client>) {
    let Some(ticks) = client.upgrade().map(|client| client.ticks) else { return };
    loop {
        tokio::time::sleep_until(ticks.next_round(TICK)).await;
        let Some(client) = client.upgrade() else { return };
        settle(&client).await;
        let (now, session) = (Moment::now(), client.sessions.current().map(|session| session.id()));
        let is_due = {
            let mut state = client.losses.activity.state.lock();
            state.prompt_reports = state.prompt_reports.saturating_sub(1);
            state.last_change.is_none_or(|last| now.since(last) >= QUIET)
                && state.reported.is_none_or(|(known, at)| Some(known) != session || now.since(at) >= REPEAT)
        };
        if is_due {
            report_idle(&client).await;
        }
    }
}

/// Does not wait for the mount to be quiet.
pub(crate) async fn report_promptly(client: &Arc<Client>) {
    {
        let mut state = client.losses.activity.state.lock();
        if !state.is_tracked || state.reported.is_some() || state.prompt_reports >= PROMPT_REPORTS_MAX {
            return;
        }
        state.prompt_reports += 1;
    }
    report_idle(client).await;
}

async fn report_idle(client: &Arc<Client>) {
    let activity = &client.losses.activity;
    // The first answer of a leader only tells its term.
    for _ in 0..2 {
        let Some(session) = client.sessions.current().map(|session| session.id()) else { return };
        let settled_at = {
            let state = activity.state.lock();
            (state.running == 0).then_some(state.last_change)
        };
        if settled_at.is_none() || has_pending(client) {
            return;
        }
        let request = {
            let mut state = activity.state.lock();
            if state.running > 0 || Some(state.last_change) != settled_at {
                return;
            }
            (state.may_seem_idle, state.reported) = (true, Some((session, Moment::now())));
            state.report(session, true)
        };
        match client.group.call(&request, PATIENCE, Deadline::after(PATIENCE)).await {
            Ok(term) if std::mem::replace(&mut activity.state.lock().term, term) != term => {}
            Ok(_) => return,
            Err(failed) => return debug!(error = %failed.error, "failed to report that the mount is idle"),
        }
    }
}

/// Whether the end of this process would lose an acknowledged change, or the knowledge of a loss.
pub(crate) fn has_pending(client: &Client) -> bool {
    if !client.losses.activity.state.lock().is_tracked {
        return false;
    }
    let _dropping = client.losses.dropping.lock();
    client.delegated.has_unsent_changes()
        || client.writes.dirty_files().iter().any(|file| !file.inner.lock().writes.is_empty())
        || has_unreported(client)
}

fn has_unreported(client: &Client) -> bool {
    let _dropping = client.losses.dropping.lock();
    let is_replaying = *client.losses.replays.borrow() > 0;
    client.record_dropped_steps();
    let tally = client.losses.tally.lock();
    is_replaying || tally.failures.count() > tally.confirmed.max(tally.acknowledged)
}

impl Activity {
    /// This process stores or reports the pending changes of a session that has ended.
    pub fn take_over(&self, session: SessionId) {
        let mut state = self.state.lock();
        if state.is_tracked {
            state.unsettled.push(session);
        }
    }
}

/// Ends the warning about the sessions of `take_over`, once the leader knows what was lost of them.
pub(crate) async fn settle(client: &Arc<Client>) {
    let sessions = client.losses.activity.state.lock().unsettled.clone();
    if !sessions.is_empty() && has_unreported(client) {
        client.report_losses().await;
    }
    for session in sessions {
        if has_unreported(client) {
            return;
        }
        let settled =
            client.group.call(&MetaRequest::SettleMount { session }, PATIENCE, Deadline::after(PATIENCE)).await;
        if settled.is_err_and(|failed| failed.error.kind.retryable()) {
            return;
        }
        client.losses.activity.state.lock().unsettled.retain(|other| *other != session);
    }
}

pub(crate) async fn count_unsettled(client: &Client) -> Result<u32> {
    Ok(client.group.call(&calls::UnsettledMounts, ATTEMPT, client.deadline()).await?)
}
