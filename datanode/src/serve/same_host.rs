//! Admission to the Unix socket. Any local process can connect, so a peer must present the ticket that it was issued on
//! its QUIC connection.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use dfs_proto::limits::LOCAL_TICKET_S;
use dfs_proto::msg::data::SameHostAccess;
use dfs_proto::{ErrorKind, WireError};
use dfs_rpc::{Connection, LocalListener, LocalStream, RpcError};
use futures::TryFutureExt;
use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::task::JoinSet;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tracing::{Instrument, debug, info};

const TICKET: Duration = Duration::from_secs(LOCAL_TICKET_S);

/// The most tickets that are valid at one time. A client asks for one before it connects.
const TICKETS_MAX: usize = 1024;

/// The limit for connections that have presented a ticket. Each client on this machine takes one slot, and so does each
/// stream. A client that gets no slot uses QUIC.
const PLACES_MAX: usize = 1024;
/// The limit for connections that have not presented a ticket yet. Any process can open those, so they must not use up
/// `PLACES_MAX`.
const STRANGERS_MAX: usize = 64;
/// The pause after a failed accept, for example until a file descriptor is free again.
const PAUSE: Duration = Duration::from_millis(100);

/// The Unix socket's name, and the tickets issued for it.
pub struct SameHostListener {
    /// The name of the Unix socket.
    pub name: String,
    tickets: Tickets<Connection>,
}

impl SameHostListener {
    /// Chooses a random socket name, so that no other process can have bound it first.
    pub fn new() -> SameHostListener {
        SameHostListener { name: format!("dfs-{:032x}", rand::random::<u128>()), tickets: Tickets::default() }
    }

    /// Issues a ticket for the Unix socket to the authenticated peer of a connection.
    pub fn admit(&self, connection: &Connection, now: Instant) -> Result<SameHostAccess, WireError> {
        Ok(SameHostAccess { name: self.name.clone(), ticket: self.tickets.give(connection.clone(), now)? })
    }
}

/// The issued tickets, each with its owner.
struct Tickets<T>(Mutex<HashMap<[u8; 32], (T, Instant)>>);

impl<T> Tickets<T> {
    fn give(&self, holder: T, now: Instant) -> Result<[u8; 32], WireError> {
        let mut tickets = self.0.lock();
        tickets.retain(|_, (_, given)| now.duration_since(*given) < TICKET);
        if tickets.len() >= TICKETS_MAX {
            return Err(WireError::new(ErrorKind::Unavailable, "too many pending connection tickets"));
        }
        let ticket = rand::random();
        tickets.insert(ticket, (holder, now));
        Ok(ticket)
    }

    /// Returns the ticket's owner. A ticket is valid only once.
    fn redeem(&self, ticket: &[u8; 32], now: Instant) -> Option<T> {
        let (holder, given) = self.0.lock().remove(ticket)?;
        (now.duration_since(given) < TICKET).then_some(holder)
    }
}

impl<T> Default for Tickets<T> {
    fn default() -> Self {
        Tickets(Mutex::default())
    }
}

/// A connection that has not presented a ticket yet. Dropping it frees its slot.
pub struct Stranger {
    _among_strangers: OwnedSemaphorePermit,
    places: Arc<Semaphore>,
}

impl Stranger {
    /// Redeems a ticket. Returns a slot, which is freed on drop, and the connection on which the ticket was issued.
    /// Returns `None` if the ticket is invalid or no slot is free.
    pub fn enter(self, same_host: &SameHostListener, ticket: &[u8; 32]) -> Option<(OwnedSemaphorePermit, Connection)> {
        let Some(connection) = same_host.tickets.redeem(ticket, Instant::now()) else {
            debug!("connection rejected: missing or invalid ticket");
            return None;
        };
        let place = self.places.try_acquire_owned();
        let place = place.inspect_err(|_| debug!("connection rejected: the connection limit is reached")).ok()?;
        Some((place, connection))
    }
}

/// Accepts and serves connections until `stop`. Open connections then get `drain` to finish.
pub async fn keep<F>(
    listener: LocalListener,
    receive: impl Fn(LocalStream, Stranger) -> F,
    stop: CancellationToken,
    drain: Duration,
) where
    F: Future<Output = Result<(), RpcError>> + Send + 'static,
{
    let (places, strangers) = (Arc::new(Semaphore::new(PLACES_MAX)), Arc::new(Semaphore::new(STRANGERS_MAX)));
    let mut guests = JoinSet::new();
    loop {
        let arrived = tokio::select! {
            () = stop.cancelled() => break,
            Some(_) = guests.join_next(), if !guests.is_empty() => continue,
            arrived = listener.accept() => arrived,
        };
        match (arrived, strangers.clone().try_acquire_owned()) {
            (Ok(guest), Ok(among_strangers)) => {
                let received = receive(guest, Stranger { _among_strangers: among_strangers, places: places.clone() });
                let received = received.inspect_err(|error| debug!(%error, "connection closed"));
                guests.spawn(received.in_current_span());
            }
            (Ok(_), Err(_)) => debug!("connection rejected: too many unauthenticated connections"),
            (Err(error), _) => {
                info!(%error, "failed to accept a connection");
                tokio::time::sleep(PAUSE).await;
            }
        }
    }
    drop(listener);
    let _ = tokio::time::timeout(drain, async { while guests.join_next().await.is_some() {} }).await;
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_ticket_is_good_once_and_for_whom_it_was_given() {
        let (tickets, now) = (Tickets::default(), Instant::now());
        let ticket = tickets.give("a client", now).unwrap();
        assert_eq!(tickets.redeem(&[1; 32], now), None);
        assert_eq!(tickets.redeem(&ticket, now), Some("a client"));
        assert_eq!(tickets.redeem(&ticket, now), None);
    }

    #[test]
    fn a_ticket_ends_and_there_are_not_many_at_once() {
        let (tickets, now) = (Tickets::default(), Instant::now());
        let ticket = tickets.give((), now).unwrap();
        assert_eq!(tickets.redeem(&ticket, now + TICKET), None);
        (0..TICKETS_MAX).for_each(|_| assert!(tickets.give((), now).is_ok()));
        assert_eq!(tickets.give((), now).unwrap_err().kind, ErrorKind::Unavailable);
        assert!(tickets.give((), now + TICKET).is_ok());
    }
}
