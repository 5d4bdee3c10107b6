//! The session with the namenodes: opened on first use, renewed, and replaced after it expires.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU8, Ordering};
use std::time::Duration;

use dfs_proto::msg::admin::{AdminReply, AdminRequest};
use dfs_proto::msg::requests::{MetaReply, MetaRequest, SessionGrant};
use dfs_proto::settings::Setting;
use dfs_proto::{ErrorKind, RequestId, SessionId};
use dfs_rpc::Moment;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio_util::sync::CancellationToken;
use tracing::{debug, info, warn};

use crate::cluster::leader::{ATTEMPT, Group};
use crate::deadline::Deadline;
use crate::error::{Error, Result, unexpected_answer};

/// The longest description that the namenode accepts, in bytes.
const DESCRIPTION_MAX: usize = 255;

/// More requests than a process makes between saving its session and its end.
const NUMBERS_SKIPPED: u64 = 1 << 20;

/// A session as another process on this machine can continue it.
#[derive(Serialize, Deserialize)]
pub(crate) struct SavedSession {
    pub grant: SessionGrant,
    last_number: u64,
    renewed_since_boot: Duration,
    #[serde(rename = "governed")] // The name in the JSON of a hand-over.
    has_domains: bool,
}

pub(crate) struct Session {
    pub grant: SessionGrant,
    /// Cancelled when the client learns that the session has expired.
    pub expired: CancellationToken,
    numbers: Mutex<Numbers>,
    /// When the client sent the last request that certainly renewed the lease. The lease runs from then by the leader's
    /// clock too, which continues while this machine is suspended.
    renewed: Mutex<Moment>,
    /// The cluster has had a quota or a policy.
    has_domains: AtomicBool,
    default_replication: AtomicU8,
    min_copies: AtomicU8,
    /// A renewal has shown that the settings may differ from the grant.
    may_have_new_settings: AtomicBool,
}

impl Session {
    /// `asked` is when the client requested the session.
    pub fn new(grant: SessionGrant, asked: Moment) -> Session {
        Session {
            grant,
            expired: CancellationToken::new(),
            numbers: Mutex::new(Numbers::default()),
            renewed: Mutex::new(asked),
            has_domains: AtomicBool::new(false),
            default_replication: AtomicU8::new(grant.default_replication),
            min_copies: AtomicU8::new(grant.min_copies),
            may_have_new_settings: AtomicBool::new(false),
        }
    }

    /// Whether the client must ask for allowances before it buffers changes.
    pub fn has_domains(&self) -> bool {
        self.has_domains.load(Ordering::Relaxed)
    }

    pub fn set_has_domains(&self) {
        self.has_domains.store(true, Ordering::Relaxed);
    }

    /// The cluster's default as of the last renewal.
    pub fn default_replication(&self) -> u8 {
        self.default_replication.load(Ordering::Relaxed)
    }

    /// The setting `min-copies` as of the last renewal.
    pub fn min_copies(&self) -> u8 {
        self.min_copies.load(Ordering::Relaxed)
    }

    /// Another process's session, to be closed without its pending changes. Its request numbers exceed all that were
    /// used.
    pub fn of_another(session: SessionId) -> Session {
        let grant = SessionGrant { session, lease_ms: 0, min_copies: 0, default_replication: 0 };
        let numbers = Numbers { last: RequestId::LAST_OWN_NUMBER, outstanding: BTreeSet::new() };
        Session { numbers: Mutex::new(numbers), ..Session::new(grant, Moment::now()) }
    }

    pub fn save(&self) -> SavedSession {
        SavedSession {
            grant: SessionGrant {
                default_replication: self.default_replication(),
                min_copies: self.min_copies(),
                ..self.grant
            },
            last_number: self.numbers.lock().last,
            renewed_since_boot: self.renewed.lock().since(Moment::from_boot(Duration::ZERO)),
            has_domains: self.has_domains(),
        }
    }

    /// Whether no mutation is outstanding.
    pub fn is_idle(&self) -> bool {
        self.numbers.lock().outstanding.is_empty()
    }

    /// Whether the lease is certainly still valid, even if no later renewal has reached the leader.
    pub fn lease_lasts(&self) -> bool {
        !self.lease_left().is_zero()
    }

    /// For how long it lasts if it is not renewed.
    pub fn lease_left(&self) -> Duration {
        self.lease_left_at(Moment::now())
    }

    fn lease_left_at(&self, now: Moment) -> Duration {
        Duration::from_millis(self.grant.lease_ms).saturating_sub(now.since(*self.renewed.lock()))
    }

    pub fn id(&self) -> SessionId {
        self.grant.session
    }

    /// A number for one mutation; it counts as outstanding until the ticket is dropped.
    pub fn begin(self: &Arc<Self>) -> Ticket {
        Ticket { number: self.numbers.lock().begin(), session: self.clone() }
    }
}

/// One outstanding mutation.
pub(crate) struct Ticket {
    session: Arc<Session>,
    number: u64,
}

impl Ticket {
    pub fn id(&self) -> RequestId {
        RequestId { session: self.session.id(), number: self.number }
    }

    /// Every mutation of the session below this number has ended.
    pub fn acked_below(&self) -> u64 {
        self.session.numbers.lock().lowest_outstanding()
    }
}

impl Drop for Ticket {
    fn drop(&mut self) {
        self.session.numbers.lock().end(self.number);
    }
}

#[derive(Default)]
struct Numbers {
    last: u64,
    outstanding: BTreeSet<u64>,
}

impl Numbers {
    fn begin(&mut self) -> u64 {
        self.last += 1;
        self.outstanding.insert(self.last);
        self.last
    }

    fn end(&mut self, number: u64) {
        self.outstanding.remove(&number);
    }

    fn lowest_outstanding(&self) -> u64 {
        self.outstanding.first().copied().unwrap_or(self.last + 1)
    }
}

/// The leader's answer to a renewal.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Renewed {
    Done,
    /// The leader is new, and asks for the list of open files.
    Announce,
}

pub(crate) struct Sessions {
    group: Arc<Group>,
    description: String,
    current: Mutex<Option<Arc<Session>>>,
    /// Held while a session is being opened, so that only one is.
    opening: tokio::sync::Mutex<()>,
}

impl Sessions {
    pub fn new(group: Arc<Group>, description: &str) -> Sessions {
        Sessions {
            group,
            description: description[..description.floor_char_boundary(DESCRIPTION_MAX)].to_owned(),
            current: Mutex::new(None),
            opening: tokio::sync::Mutex::new(()),
        }
    }

    pub fn current(&self) -> Option<Arc<Session>> {
        self.current.lock().clone()
    }

    /// The current session, if it has this ID.
    pub fn get(&self, id: SessionId) -> Option<Arc<Session>> {
        self.current().filter(|current| current.id() == id)
    }

    /// Returns the session, and opens one if there is none. The flag is `true` if this call has opened it.
    pub async fn ensure(&self, deadline: Deadline) -> Result<(Arc<Session>, bool)> {
        if let Some(session) = self.current() {
            return Ok((session, false));
        }
        let _opening = deadline.bound("opening a session", self.opening.lock()).await?;
        if let Some(session) = self.current() {
            return Ok((session, false));
        }
        let request = MetaRequest::OpenSession { description: self.description.clone() };
        let asked = Moment::now();
        match self.group.call(&request, ATTEMPT, deadline).await? {
            reply @ (MetaReply::Session(grant) | MetaReply::SessionWithDomains(grant)) => {
                info!(session = %grant.session, lease_ms = grant.lease_ms, "session opened");
                let session = Arc::new(Session::new(grant, asked));
                if matches!(reply, MetaReply::SessionWithDomains(_)) {
                    session.set_has_domains();
                }
                *self.current.lock() = Some(session.clone());
                Ok((session, true))
            }
            _ => Err(unexpected_answer("OpenSession")),
        }
    }

    /// Continues the session of a process that has ended.
    pub fn adopt(&self, saved: &SavedSession) {
        let session = Session::new(saved.grant, Moment::from_boot(saved.renewed_since_boot));
        session.numbers.lock().last = saved.last_number + NUMBERS_SKIPPED;
        session.has_domains.store(saved.has_domains, Ordering::Relaxed);
        *self.current.lock() = Some(Arc::new(session));
    }

    /// Takes the session out, to be closed.
    pub fn take(&self) -> Option<Arc<Session>> {
        self.current.lock().take()
    }

    /// Forgets the session. Returns `false` if another task has already done so.
    pub fn forget(&self, session: SessionId) -> bool {
        let Some(current) = self.current.lock().take_if(|current| current.id() == session) else { return false };
        warn!(%session, "session expired");
        current.expired.cancel();
        true
    }

    /// Reads `min-copies`, for which the reply to a renewal has no field. Returns whether it has risen. After a failure the
    /// session keeps its value until the next renewal.
    pub async fn refresh_min_copies(&self, session: &Session, deadline: Deadline) -> bool {
        if !session.may_have_new_settings.swap(false, Ordering::Relaxed) {
            return false;
        }
        let reply = self.group.call(&AdminRequest::Settings, ATTEMPT, deadline).await;
        let Ok(AdminReply::Settings(settings)) = reply else { return false };
        let value = settings.iter().find(|(setting, _)| *setting == Setting::MinCopies);
        let value = value.and_then(|(_, value)| u8::try_from(*value).ok());
        value.is_some_and(|value| session.min_copies.swap(value, Ordering::Relaxed) < value)
    }

    /// Renews the lease once. Fails only if the session has ended.
    pub async fn renew(&self, session: &Session) -> Result<Renewed> {
        let lease = Duration::from_millis(session.grant.lease_ms);
        let request = MetaRequest::Renew { session: session.id() };
        let sent = Moment::now();
        match self.group.call(&request, ATTEMPT, Deadline::after(lease / 3)).await {
            Err(failed) if failed.error.kind == ErrorKind::SessionExpired => Err(failed.error),
            Err(failed) => {
                debug!(error = %failed.error, "failed to renew the session's lease");
                Ok(Renewed::Done)
            }
            Ok(reply) => {
                *session.renewed.lock() = sent;
                if let MetaReply::Renewed { has_domains, default_replication, .. } = reply {
                    session.has_domains.fetch_or(has_domains, Ordering::Relaxed);
                    session.may_have_new_settings.store(true, Ordering::Relaxed);
                    session.default_replication.store(default_replication, Ordering::Relaxed);
                }
                let announce = matches!(reply, MetaReply::Announce | MetaReply::Renewed { announce: true, .. });
                Ok(if announce { Renewed::Announce } else { Renewed::Done })
            }
        }
    }
}

/// The error for an open file whose unstored data was lost with its session.
pub(crate) fn session_lost() -> Error {
    Error::new(ErrorKind::SessionExpired, "written data was lost because the session expired before it was stored")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn replies_are_kept_until_the_oldest_outstanding_request_is_answered() {
        let mut numbers = Numbers::default();
        assert_eq!(numbers.lowest_outstanding(), 1);
        let (a, b, c) = (numbers.begin(), numbers.begin(), numbers.begin());
        assert_eq!((a, b, c), (1, 2, 3));
        numbers.end(b);
        assert_eq!(numbers.lowest_outstanding(), 1);
        numbers.end(a);
        assert_eq!(numbers.lowest_outstanding(), 3);
        numbers.end(c);
        assert_eq!(numbers.lowest_outstanding(), 4);
    }

    #[test]
    fn a_ticket_that_is_dropped_is_no_longer_outstanding() {
        let grant = SessionGrant { session: SessionId(5), lease_ms: 1, min_copies: 2, default_replication: 3 };
        let session = Arc::new(Session::new(grant, Moment::now()));
        let first = session.begin();
        let second = session.begin();
        assert_eq!(second.id(), RequestId { session: SessionId(5), number: 2 });
        assert_eq!(second.acked_below(), 1);
        drop(first);
        assert_eq!(second.acked_below(), 2);
    }

    #[test]
    fn a_lease_ends_by_the_clock_that_goes_on_while_the_machine_is_suspended() {
        let grant = SessionGrant { session: SessionId(5), lease_ms: 15_000, min_copies: 2, default_replication: 3 };
        let asked = Moment::from_boot(Duration::from_secs(100));
        let session = Session::new(grant, asked);
        let left = |seconds| session.lease_left_at(asked + Duration::from_secs(seconds));
        assert_eq!([left(0), left(14), left(15), left(3600)].map(|left| left.as_secs()), [15, 1, 0, 0]);
    }
}
