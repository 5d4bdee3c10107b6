//! Reserves space at the leader before the client buffers a write. `close` may return before the upload only if the
//! file's data has a reservation. See `namenode/CONSISTENCY.md`, section 6.5.

use std::sync::Arc;
use std::time::Duration;

use dfs_proto::ErrorKind;
use dfs_proto::msg::requests::{MetaReply, MetaRequest};
use dfs_proto::msg::write_behind::{RESERVATION_MAX, RESERVATION_VALID_MS, SpaceReply, SpaceRequest};
use dfs_rpc::Moment;
use parking_lot::Mutex;
use tracing::debug;

use crate::boxed::Boxed;
use crate::deadline::Deadline;
use crate::engine::client::Client;
use crate::error::{Error, Result, unexpected_answer};
use crate::inode::state::FileState;

/// The smallest reservation: enough for a second of small files.
const WANTED_MIN: u64 = 16 << 20;

const VALID: Duration = Duration::from_millis(RESERVATION_VALID_MS);

/// How long a write waits for the leader before it goes on without a reservation.
const ASK: Duration = Duration::from_secs(1);

/// How long a write without a reservation waits for the upload of data that has one.
const DRAIN: Duration = Duration::from_secs(3);
const DRAIN_POLL: Duration = Duration::from_millis(5);

/// The pauses before the next request: after a refusal, and after no answer.
const REFUSED_PAUSE: Duration = Duration::from_millis(250);
const SILENT_PAUSE: Duration = Duration::from_secs(2);

#[derive(Default)]
pub(crate) struct Reservation {
    balance: Mutex<Balance>,
    /// Held during a request, because each one replaces the one before.
    asking: tokio::sync::Mutex<()>,
}

#[derive(Default)]
struct Balance {
    left_bytes: u64,
    /// Taken since the last request was sent.
    taken_bytes: u64,
    valid_until: Option<Moment>,
    last_write: Option<Moment>,
    /// Until this moment the client sends no request, and writes beyond the balance have no reservation.
    paused_until: Option<Moment>,
    /// The leader may have a reservation for the session.
    is_registered: bool,
}

impl Balance {
    /// Whether the bytes count as reserved; `None` if the leader must be asked.
    fn take(&mut self, len: u64, now: Moment) -> Option<bool> {
        self.last_write = Some(now);
        if self.left_bytes >= len && self.valid_until.is_some_and(|until| now < until) {
            self.left_bytes -= len;
            self.taken_bytes += len;
            return Some(true);
        }
        self.paused_until.is_some_and(|until| now < until).then_some(false)
    }

    fn is_active(&self, now: Moment) -> bool {
        self.last_write.is_some_and(|last| now.since(last) < VALID)
    }

    /// How much to ask for: twice the recent use, and nothing after an idle time.
    fn begin_request(&mut self, now: Moment) -> u64 {
        let wanted = (2 * std::mem::take(&mut self.taken_bytes)).clamp(WANTED_MIN, RESERVATION_MAX);
        if self.is_active(now) { wanted } else { 0 }
    }

    /// Writes during the request count against the new grant.
    fn granted(&mut self, bytes: u64, asked: Moment) {
        self.left_bytes = bytes.saturating_sub(self.taken_bytes);
        self.valid_until = Some(asked + VALID);
    }
}

impl Reservation {
    /// The session has ended.
    pub fn clear(&self) {
        *self.balance.lock() = Balance::default();
    }

    fn take(&self, len: usize) -> Option<bool> {
        self.balance.lock().take(len as u64, Moment::now())
    }

    fn pause(&self, time: Duration) {
        self.balance.lock().paused_until = Some(Moment::now() + time);
    }
}

impl Client {
    /// Whether `close` need not wait for these bytes, as far as space is concerned. Fails if the cluster is full.
    pub(super) async fn reserve_space(
        self: &Arc<Self>,
        file: &FileState,
        len: usize,
        deadline: Deadline,
    ) -> Result<bool> {
        if !self.delegated.is_wanted() {
            self.declaration.record_write();
            return Ok(true);
        }
        match self.writes.reservation.take(len) {
            Some(is_reserved) => Ok(is_reserved),
            None => Box::pin(self.ask_for_space(file, len, deadline)).await,
        }
    }

    async fn ask_for_space(self: &Arc<Self>, file: &FileState, len: usize, deadline: Deadline) -> Result<bool> {
        let (reservation, replication) = (&self.writes.reservation, file.inner.lock().attr.replication);
        let _asking = deadline.bound("reserving space", reservation.asking.lock()).await?;
        loop {
            if let Some(is_reserved) = reservation.take(len) {
                return Ok(is_reserved);
            }
            let reply = match self.request_space(replication, true).await {
                Ok(reply) => reply,
                Err(error) => {
                    debug!(%error, "failed to reserve space");
                    reservation.pause(SILENT_PAUSE);
                    return Ok(false);
                }
            };
            if reply != SpaceReply::Full {
                self.writes.chunk_pool.has_space();
            }
            if reservation.take(len) == Some(true) {
                return Ok(true);
            }
            self.release_space(replication).await;
            if reply != SpaceReply::Full {
                reservation.pause(REFUSED_PAUSE);
                return Ok(false);
            }
            if !self.writes.chunk_pool.may_get_space() || deadline.passed() {
                return Err(Error::new(ErrorKind::NoSpace, "the cluster has no free space"));
            }
            tokio::time::sleep(deadline.cap(REFUSED_PAUSE)).await;
        }
    }

    /// Uploads the data that has a reservation, so that data without one cannot take its space, and ends the reservation.
    async fn release_space(self: &Arc<Self>, replication: u8) {
        if !self.writes.reservation.balance.lock().is_registered {
            return;
        }
        self.writes.reservation.balance.lock().left_bytes = 0;
        self.start_writeback_of_all();
        let deadline = Deadline::after(DRAIN);
        while self.unsent_bytes().0 > 0 && !deadline.passed() {
            tokio::time::sleep(DRAIN_POLL).await;
        }
        // After a failure the reservation ends with a later renewal.
        let _ = self.request_space(replication, false).await;
    }

    /// Called periodically. A new leader learns of the reservation this way.
    pub(super) async fn renew_space(self: Arc<Self>) {
        let Ok(_asking) = self.writes.reservation.asking.try_lock() else { return };
        let is_registered = self.writes.reservation.balance.lock().is_registered;
        let Some(session) = self.sessions.current().filter(|_| is_registered) else { return };
        if let Ok(SpaceReply::Full | SpaceReply::Granted(0)) =
            self.request_space(session.default_replication(), true).await
        {
            self.start_writeback_of_all();
        }
    }

    fn request_space(self: &Arc<Self>, replication: u8, wants_more: bool) -> Boxed<'_, Result<SpaceReply>> {
        Box::pin(async move {
            let no_session = || Error::new(ErrorKind::SessionExpired, "the client has no session");
            let (session, balance) =
                (self.sessions.current().ok_or_else(no_session)?, &self.writes.reservation.balance);
            let asked = Moment::now();
            let wanted_bytes = if wants_more { balance.lock().begin_request(asked) } else { 0 };
            let unused_bytes = balance.lock().left_bytes;
            let (held_bytes, unreserved_bytes) = self.unsent_bytes();
            let request = SpaceRequest { held_bytes, unreserved_bytes, unused_bytes, wanted_bytes, replication };
            let message = MetaRequest::ReserveSpace { session: session.id(), request };
            let MetaReply::Space(reply) = self.group.call(&message, ASK, Deadline::after(ASK)).await? else {
                return Err(unexpected_answer("ReserveSpace"));
            };
            let bytes = if let SpaceReply::Granted(bytes) = reply { bytes } else { 0 };
            let must_close = {
                let (mut balance, is_registered) = (balance.lock(), held_bytes + bytes > 0);
                balance.granted(bytes, asked);
                std::mem::replace(&mut balance.is_registered, is_registered)
                    && !is_registered
                    && balance.is_active(asked)
            };
            if must_close {
                // The leader allocated these chunks for reserved data only.
                self.give_back(self.writes.chunk_pool.take_all());
                for writer in self.writes.open_writers() {
                    tokio::spawn(async move { writer.close().await });
                }
            }
            Ok(reply)
        })
    }

    /// The bytes that the datanodes do not have yet: those with a reservation, and those without one.
    fn unsent_bytes(&self) -> (u64, u64) {
        self.writes.dirty_files().iter().fold((0, 0), |(held, unreserved), file| {
            let inner = file.inner.lock();
            let unsent = inner.writes.bytes() - inner.writes.acked_bytes();
            if inner.is_reserved() { (held + unsent, unreserved) } else { (held, unreserved + unsent) }
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_grant_ends_when_it_is_used_up_or_old() {
        let (mut balance, start) = (Balance::default(), Moment::from_boot(Duration::ZERO));
        assert_eq!(balance.take(1, start), None);
        assert_eq!(balance.begin_request(start), WANTED_MIN);
        balance.granted(WANTED_MIN, start);
        assert_eq!(balance.take(1, start + VALID), None);
        assert_eq!(balance.take(WANTED_MIN - 10, start), Some(true));
        assert_eq!(balance.take(11, start), None);
        assert_eq!(balance.begin_request(start), 2 * (WANTED_MIN - 10));
        assert_eq!(balance.take(10, start), Some(true));
        balance.granted(15, start);
        assert_eq!((balance.take(6, start), balance.take(5, start)), (None, Some(true)));
        assert_eq!(balance.begin_request(start + VALID), 0);
    }
}
