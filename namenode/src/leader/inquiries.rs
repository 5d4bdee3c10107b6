//! What clients have reported about their locks, and which sessions are being evicted.

use std::collections::HashMap;
use std::sync::Arc;

use dfs_proto::SessionId;
use dfs_proto::msg::clients::LockReport;
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::Instant;

/// Each table has at most one entry for each session.
#[derive(Default)]
pub struct Inquiries {
    reports: Mutex<HashMap<SessionId, (Arc<LockReport>, Instant)>>,
    /// Whether the client has stored its changes.
    evictions: Mutex<HashMap<SessionId, watch::Sender<bool>>>,
}

impl Inquiries {
    pub fn reported(&self, session: SessionId, report: LockReport, now: Instant) {
        self.reports.lock().insert(session, (Arc::new(report), now));
    }

    /// The session's latest report, and when it arrived.
    pub fn report(&self, session: SessionId) -> Option<(Arc<LockReport>, Instant)> {
        self.reports.lock().get(&session).cloned()
    }

    /// The result turns true when the client has stored its changes, and closes when the session or the term ends.
    pub fn begin_eviction(&self, session: SessionId) -> watch::Receiver<bool> {
        self.evictions.lock().entry(session).or_insert_with(|| watch::channel(false).0).subscribe()
    }

    /// Returns whether the session is being evicted.
    pub fn flushed(&self, session: SessionId) -> bool {
        self.evictions.lock().get(&session).map(|stored| stored.send_replace(true)).is_some()
    }

    pub fn session_ended(&self, session: SessionId) {
        self.reports.lock().remove(&session);
        self.evictions.lock().remove(&session);
    }

    pub fn clear(&self) {
        self.reports.lock().clear();
        self.evictions.lock().clear();
    }
}
