//! Session leases.
//!
//! The rows say which sessions exist, but only the leader knows when each was last renewed. A new leader therefore
//! gives every session a full lease.

use std::collections::HashMap;
use std::net::IpAddr;
use std::time::Duration;

use dfs_proto::release::Release;
use dfs_proto::{ErrorKind, NodeId, SessionId, WireError};
use parking_lot::Mutex;
use tokio::time::Instant;

/// Datanodes send a heartbeat every second. If the leader hears from no datanode and no session for longer than this, or
/// has no majority, it is probably paused, overloaded or cut off itself. The rest of that time does not count against the
/// leases.
const QUIET_MAX: Duration = Duration::from_secs(2);

#[derive(Default)]
pub struct Sessions(Mutex<Leases>);

#[derive(Default)]
struct Leases {
    lease: Duration,
    /// One entry for each session row.
    sessions: HashMap<SessionId, Lease>,
    /// When the leader last heard from any datanode or session while it had a majority.
    last_contact: Option<Instant>,
}

impl Leases {
    /// The time up to which the leases have run.
    fn counted_until(&self, now: Instant) -> Instant {
        self.last_contact.map_or(now, |last| now.min(last + QUIET_MAX.min(self.lease / 3)))
    }

    fn record_contact(&mut self, now: Instant) {
        let uncounted = now - self.counted_until(now);
        if !uncounted.is_zero() {
            self.sessions.values_mut().for_each(|lease| lease.renewed = now.min(lease.renewed + uncounted));
        }
        self.last_contact = self.last_contact.max(Some(now));
    }
}

struct Lease {
    holder: NodeId,
    renewed: Instant,
    /// This leader has heard from it.
    heard: bool,
    /// Its certificate was revoked, or it waits for the replay of its journal.
    is_cut: bool,
    /// It is being evicted. Its client may rely on the rest of the lease, but cannot renew it.
    is_refused: bool,
    /// Where its last renewal came from.
    address: Option<IpAddr>,
    /// The release that sent it.
    release: Option<Release>,
}

impl Lease {
    fn new(holder: NodeId, renewed: Instant, heard: bool) -> Lease {
        Lease { holder, renewed, heard, is_cut: false, is_refused: false, address: None, release: None }
    }
}

impl Sessions {
    /// Resets the table to the sessions in the rows, and gives each a full lease from now.
    pub fn begin(&self, sessions: impl IntoIterator<Item = (SessionId, NodeId)>, lease: Duration, now: Instant) {
        let sessions = sessions.into_iter().map(|(id, holder)| (id, Lease::new(holder, now, false))).collect();
        *self.0.lock() = Leases { lease, sessions, last_contact: Some(now) };
    }

    /// Gives a full lease to the sessions that have a row but no lease. The client that opened one may have gone before
    /// it got the reply, and the session would otherwise never end.
    pub fn adopt(&self, sessions: impl IntoIterator<Item = (SessionId, NodeId)>, now: Instant) {
        let mut leases = self.0.lock();
        for (session, holder) in sessions {
            leases.sessions.entry(session).or_insert(Lease::new(holder, now, false));
        }
    }

    pub fn opened(&self, session: SessionId, holder: NodeId, now: Instant) {
        self.0.lock().sessions.insert(session, Lease::new(holder, now, true));
    }

    /// Does nothing if the session has ended.
    fn change(&self, session: SessionId, change: impl FnOnce(&mut Lease)) {
        self.0.lock().sessions.entry(session).and_modify(change);
    }

    pub fn heard_from(&self, session: SessionId, address: IpAddr, release: Release) {
        self.change(session, |lease| (lease.address, lease.release) = (Some(address), Some(release)));
    }

    /// `None` until the session has been opened or renewed with this leader.
    pub fn release(&self, session: SessionId) -> Option<Release> {
        self.0.lock().sessions.get(&session)?.release
    }

    /// The known addresses of the oldest sessions.
    pub fn addresses(&self, limit: usize) -> Vec<(SessionId, IpAddr)> {
        let mut known: Vec<_> =
            self.0.lock().sessions.iter().filter_map(|(session, lease)| Some((*session, lease.address?))).collect();
        known.sort_unstable();
        known.truncate(limit);
        known
    }

    pub fn closed(&self, session: SessionId) {
        self.0.lock().sessions.remove(&session);
    }

    /// Renews the lease. Every request of a session does this, not only `Renew`.
    ///
    /// # Errors
    /// `SessionExpired` if the session has ended or its lease has expired, even if the command that ends it is not
    /// committed yet. `Forbidden` if the session belongs to another certificate.
    pub fn renew(&self, session: SessionId, holder: NodeId, now: Instant) -> Result<(), WireError> {
        let mut leases = self.0.lock();
        let (counted, expires_after) = (leases.counted_until(now), leases.lease);
        match leases.sessions.get_mut(&session) {
            Some(lease) if lease.holder != holder => {
                Err(WireError::new(ErrorKind::Forbidden, format!("session {session} belongs to another client")))
            }
            Some(lease)
                if !lease.is_cut
                    && !lease.is_refused
                    && counted.saturating_duration_since(lease.renewed) <= expires_after =>
            {
                (lease.renewed, lease.heard) = (now, true);
                Ok(())
            }
            _ => Err(WireError::new(ErrorKind::SessionExpired, format!("session {session} has ended"))),
        }
    }

    /// Makes the leases of the refused keys' sessions expire now.
    pub fn cut_short(&self, is_refused: impl Fn(NodeId) -> bool) {
        for lease in self.0.lock().sessions.values_mut().filter(|lease| is_refused(lease.holder)) {
            lease.is_cut = true;
        }
    }

    pub fn refuse(&self, session: SessionId) {
        self.change(session, |lease| lease.is_refused = true);
    }

    /// The client of a refused session gives up the rest of its lease.
    pub fn released(&self, session: SessionId, holder: NodeId) {
        self.change(session, |lease| lease.is_cut |= lease.is_refused && lease.holder == holder);
    }

    pub fn end_lease(&self, session: SessionId) {
        self.change(session, |lease| lease.is_cut = true);
    }

    /// How long a session has been silent, as far as this leader knows.
    pub fn silence(&self, session: SessionId, now: Instant) -> Duration {
        let leases = self.0.lock();
        leases.sessions.get(&session).map_or(Duration::ZERO, |lease| now.saturating_duration_since(lease.renewed))
    }

    /// At most `limit` sessions whose lease has expired. They stay listed until `closed`, so that a failed proposal is
    /// repeated.
    pub fn expired(&self, limit: usize, now: Instant) -> Vec<SessionId> {
        let leases = self.0.lock();
        let now = leases.counted_until(now);
        let out = |lease: &Lease| lease.is_cut || now.saturating_duration_since(lease.renewed) > leases.lease;
        leases.sessions.iter().filter(|(_, lease)| out(lease)).map(|(session, _)| *session).take(limit).collect()
    }

    /// The sessions that have been silent for more than half a lease, or that this leader has never heard from. A
    /// running client renews every third of the lease, so the open files of these sessions are probably abandoned.
    pub fn silent(&self, now: Instant) -> Vec<SessionId> {
        let leases = self.0.lock();
        let silent = |lease: &Lease| !lease.heard || now.saturating_duration_since(lease.renewed) > leases.lease / 2;
        leases.sessions.iter().filter(|(_, lease)| silent(lease)).map(|(session, _)| *session).collect()
    }

    /// Records that requests reach this leader while a majority confirms it.
    pub fn record_contact(&self, now: Instant) {
        self.0.lock().record_contact(now);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LEASE: Duration = Duration::from_secs(15);

    fn kind(result: Result<(), WireError>) -> Option<ErrorKind> {
        result.err().map(|error| error.kind)
    }

    fn heartbeats(sessions: &Sessions, from: Instant, time: Duration) {
        (0..=time.as_secs()).for_each(|second| sessions.record_contact(from + Duration::from_secs(second)));
    }

    #[test]
    fn a_lease_that_ran_out_stays_out_and_a_renewed_one_goes_on() {
        let (sessions, start) = (Sessions::default(), Instant::now());
        sessions.begin([(SessionId(1), NodeId(7)), (SessionId(2), NodeId(8))], LEASE, start);
        heartbeats(&sessions, start, LEASE);
        assert_eq!(kind(sessions.renew(SessionId(1), NodeId(7), start + LEASE)), None);
        let later = start + LEASE + Duration::from_millis(1);
        assert_eq!(sessions.expired(10, later), [SessionId(2)]);
        assert_eq!(kind(sessions.renew(SessionId(2), NodeId(8), later)), Some(ErrorKind::SessionExpired));
        assert_eq!(kind(sessions.renew(SessionId(1), NodeId(8), later)), Some(ErrorKind::Forbidden));
        assert_eq!(kind(sessions.renew(SessionId(3), NodeId(8), later)), Some(ErrorKind::SessionExpired));
        sessions.adopt([(SessionId(2), NodeId(8)), (SessionId(3), NodeId(8))], later);
        assert_eq!(sessions.expired(10, later), [SessionId(2)]);
        assert_eq!(kind(sessions.renew(SessionId(3), NodeId(8), later)), None);
    }

    #[test]
    fn a_session_is_silent_until_this_leader_has_heard_from_it_and_after_half_a_lease_without_a_word() {
        let (sessions, start) = (Sessions::default(), Instant::now());
        sessions.begin([(SessionId(1), NodeId(7)), (SessionId(2), NodeId(8))], LEASE, start);
        sessions.opened(SessionId(3), NodeId(9), start);
        sessions.renew(SessionId(1), NodeId(7), start).unwrap();
        assert_eq!(sessions.silent(start), [SessionId(2)]);
        assert_eq!(sessions.silent(start + LEASE / 2), [SessionId(2)]);
        assert_eq!(sessions.silent(start + LEASE * 2 / 3).len(), 3);
        sessions.closed(SessionId(2));
        assert_eq!(sessions.silent(start), []);
    }

    #[test]
    fn the_renewals_of_one_session_do_not_make_the_leases_of_others_run() {
        let (sessions, start) = (Sessions::default(), Instant::now());
        sessions.begin([(SessionId(1), NodeId(7)), (SessionId(2), NodeId(8))], LEASE, start);
        for second in 0..60 {
            sessions.renew(SessionId(1), NodeId(7), start + Duration::from_secs(second)).unwrap();
        }
        sessions.record_contact(start + 4 * LEASE);
        assert_eq!(sessions.expired(10, start + 4 * LEASE), []);
    }

    #[test]
    fn a_new_leader_and_a_pause_of_the_leader_cost_no_session() {
        let (sessions, start) = (Sessions::default(), Instant::now());
        sessions.begin([(SessionId(1), NodeId(7))], LEASE, start);
        let pause = Duration::from_secs(60);
        assert!(sessions.expired(10, start + pause).is_empty());
        heartbeats(&sessions, start + pause, LEASE - QUIET_MAX);
        assert!(sessions.expired(10, start + pause + LEASE - QUIET_MAX).is_empty());
        assert_eq!(sessions.expired(10, start + pause + LEASE), [SessionId(1)]);
        sessions.begin([(SessionId(1), NodeId(7))], LEASE, start + 3 * pause);
        heartbeats(&sessions, start + 3 * pause, LEASE);
        assert_eq!(kind(sessions.renew(SessionId(1), NodeId(7), start + 3 * pause + LEASE)), None);
    }
}
