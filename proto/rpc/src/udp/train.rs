//! Packet trains: datagrams of one connection that follow each other leave in one call. quinn hands out ten at a time, and
//! the kernel takes more than four times as many for hardly more than it wants for ten.

use std::cell::Cell;
use std::net::{IpAddr, SocketAddr};

use quinn::udp::{EcnCodepoint, Transmit};

/// The most that a UDP datagram over IPv4 has room for, which goes for all that is handed to the kernel at once.
const BYTES_MAX: usize = 65_507;

/// What quinn hands out at once. Fewer are all that a connection may send, and nothing is gained by waiting for others.
const MANY: usize = 10;

/// After so many quinn pauses, so that others have a turn.
const UNTIL_A_PAUSE: usize = 2 * MANY;

/// Datagrams to one peer, all of one size but the last, which may be shorter.
#[derive(Debug, Default)]
pub(crate) struct Train {
    bytes: Vec<u8>,
    head: Option<Head>,
}

/// What all datagrams of a train have in common.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Head {
    destination: SocketAddr,
    src_ip: Option<IpAddr>,
    ecn: Option<EcnCodepoint>,
    segment_size: usize,
}

impl Train {
    /// How many datagrams have been taken.
    pub fn segments(&self) -> usize {
        self.head.map_or(0, |head| self.bytes.len().div_ceil(head.segment_size))
    }

    /// Whether a connection of whose datagrams `gathered` were just taken may have more of them, and they may have room.
    pub fn wants_more(&self, gathered: usize) -> bool {
        gathered >= UNTIL_A_PAUSE && self.head.is_some_and(|head| self.has_room_for(gathered * head.segment_size))
    }

    fn has_room_for(&self, len: usize) -> bool {
        self.bytes.len() + len <= BYTES_MAX
    }

    /// Takes `transmit` if it can follow what was taken, with at most `segments_max` datagrams in all; or, as the first one, if
    /// it holds many and another like it would have room.
    pub fn takes(&mut self, transmit: &Transmit<'_>, segments_max: usize) -> bool {
        let len = transmit.contents.len();
        let segment_size = match (self.head, transmit.segment_size) {
            (_, Some(size)) => size,
            (Some(head), None) if len <= head.segment_size => head.segment_size,
            (_, None) => return false,
        };
        let head = Head { destination: transmit.destination, src_ip: transmit.src_ip, ecn: transmit.ecn, segment_size };
        let fits = match self.head {
            None => len >= MANY * segment_size && self.has_room_for(2 * len),
            Some(first) => first == head && self.bytes.len().is_multiple_of(segment_size),
        };
        let segments = (self.bytes.len() + len).div_ceil(segment_size);
        if !fits || segments > segments_max || !self.has_room_for(len) {
            return false;
        }
        if self.head.replace(head).is_none() {
            self.bytes = SPARE.take();
        }
        self.bytes.extend_from_slice(transmit.contents);
        true
    }

    /// All that has been taken, to be sent in one call.
    pub fn transmit(&self) -> Option<Transmit<'_>> {
        let Head { destination, src_ip, ecn, segment_size } = self.head?;
        Some(Transmit { destination, ecn, contents: &self.bytes, segment_size: Some(segment_size), src_ip })
    }

    pub fn clear(&mut self) {
        self.head = None;
        self.bytes.clear();
        SPARE.set(std::mem::take(&mut self.bytes));
    }

    /// Runs `send`, with this train as that of the running thread.
    pub fn while_running<T>(&mut self, send: impl FnOnce() -> T) -> T {
        /// Takes it back, also if `send` panics.
        struct Running<'a>(&'a mut Train);
        impl Drop for Running<'_> {
            fn drop(&mut self) {
                *self.0 = RUNNING.take().unwrap_or_default();
            }
        }
        RUNNING.set(Some(std::mem::take(self)));
        let _running = Running(self);
        send()
    }

    /// Runs `load` with the train of the running thread, if it has one.
    pub fn running<T>(load: impl FnOnce(&mut Train) -> T) -> Option<T> {
        let mut train = RUNNING.take()?;
        let outcome = load(&mut train);
        RUNNING.set(Some(train));
        Some(outcome)
    }
}

thread_local! {
    /// quinn's sockets are not told on whose behalf they send. But each connection is driven by a task of its own, and a
    /// task does not leave its thread while it runs.
    static RUNNING: Cell<Option<Train>> = const { Cell::new(None) };

    /// Memory for the next train, so that it is a thread's and not a connection's.
    static SPARE: Cell<Vec<u8>> = const { Cell::new(Vec::new()) };
}

#[cfg(test)]
mod tests {
    use super::*;

    fn transmit(contents: &[u8], segment_size: Option<usize>) -> Transmit<'_> {
        let destination = SocketAddr::from(([127, 0, 0, 1], 9));
        Transmit { destination, ecn: None, contents, segment_size, src_ip: None }
    }

    #[test]
    fn takes_what_follows_many_until_one_is_shorter() {
        let (mut train, bytes) = (Train::default(), [7; 12_000]);
        assert!(!train.takes(&transmit(&bytes[..1200], None), 64), "a single one need not wait");
        assert!(!train.takes(&transmit(&bytes[..3600], Some(1200)), 64), "nor do a few");
        assert!(train.takes(&transmit(&bytes, Some(1200)), 64));
        assert!(!train.takes(&transmit(&bytes, Some(1000)), 64), "of another size");
        assert!(!train.takes(&transmit(&bytes[..1300], None), 64), "a longer one");
        let elsewhere = Transmit { destination: SocketAddr::from(([127, 0, 0, 2], 9)), ..transmit(&bytes, Some(1200)) };
        assert!(!train.takes(&elsewhere, 64));
        assert!(train.takes(&transmit(&bytes[..2400], Some(1200)), 64));
        assert!(train.takes(&transmit(&bytes[..100], None), 64));
        assert!(!train.takes(&transmit(&bytes[..100], None), 64), "behind a shorter one");
        let whole = train.transmit().unwrap();
        assert_eq!((whole.contents.len(), whole.segment_size), (14_500, Some(1200)));
        train.clear();
        assert!(train.transmit().is_none());
    }

    #[test]
    fn is_no_longer_than_the_kernel_takes() {
        let (mut train, bytes) = (Train::default(), [7; 14_520]);
        assert_eq!((0..9).filter(|_| train.takes(&transmit(&bytes, Some(1452)), 64)).count(), 4);
        assert_eq!(train.segments(), 40);
        train.clear();
        assert!(!train.takes(&transmit(&bytes, Some(1452)), 1), "the kernel takes one at a time");
        assert_eq!((0..9).filter(|_| train.takes(&transmit(&bytes[..2000], Some(200)), 64)).count(), 6);
        train.clear();
        assert!(!train.takes(&transmit(&[7; 65_000], Some(6500)), 64), "another one would have no room");
    }

    #[test]
    fn more_is_wanted_where_quinn_has_paused() {
        let (mut train, bytes) = (Train::default(), [7; 14_520]);
        let mut take = || {
            let taken = (0..2).all(|_| train.takes(&transmit(&bytes, Some(1452)), 64));
            (taken, train.segments(), train.wants_more(19), train.wants_more(20))
        };
        assert_eq!([take(), take()], [(true, 20, false, true), (true, 40, false, false)]);
    }

    #[test]
    fn belongs_to_who_runs() {
        assert!(Train::running(|_| ()).is_none());
        let (mut train, bytes) = (Train::default(), [7; 12_000]);
        let taken = train.while_running(|| Train::running(|train| train.takes(&transmit(&bytes, Some(1200)), 64)));
        assert_eq!((taken, train.segments()), (Some(true), 10));
        assert!(Train::running(|_| ()).is_none());
        let panics = std::panic::AssertUnwindSafe(|| train.while_running(|| panic!("on purpose")));
        assert!(std::panic::catch_unwind(panics).is_err());
        assert!(Train::running(|_| ()).is_none() && train.segments() == 10);
    }
}
