//! Converts the packets of one connection into datagrams that fit the route, and sends those in GSO batches.

use std::cell::Cell;
use std::collections::VecDeque;
use std::io;
use std::time::Instant;

use quinn::udp::Transmit;

use super::datagram_batch::{DatagramBatch, Head};
use super::fragment::{self, Fragment};
use crate::route::DATAGRAM_MIN;

/// quinn yields to other tasks after this many packets.
const UNTIL_A_PAUSE: usize = 20;

/// The socket to which batches are sent.
pub(super) trait Wire {
    /// Fails only if the send buffer is full.
    fn send(&self, batch: &Transmit<'_>) -> io::Result<()>;

    /// The most datagrams in one batch.
    fn segments_max(&self) -> usize;

    /// The largest datagram in a batch with this head.
    fn datagram_max(&self, head: &Head) -> usize;
}

#[derive(Debug, Default)]
pub(super) struct Outbox {
    /// The batches that the socket could not take. No packets are accepted while there are any, so they hold little
    /// more than quinn produces at once.
    delayed: VecDeque<DatagramBatch>,
    /// The batch after those, which may still grow.
    forming: Option<DatagramBatch>,
    /// Determined once, on first use, because the results of QUIC's MTU probes hold for only one fragment size.
    datagram_len: Option<usize>,
    /// The number of the last fragmented packet.
    number: u32,
    /// Until this time, packets that would need fragmentation are dropped.
    uncut_until: Option<Instant>,
}

impl Outbox {
    pub fn new() -> Outbox {
        // The numbers start at random, so that an off-path attacker cannot corrupt packets with forged fragments.
        Outbox { number: rand::random(), ..Outbox::default() }
    }

    pub fn cut_nothing_until(&mut self, until: Instant) {
        self.uncut_until = Some(until);
    }

    /// Accepts all of these packets, and sends the batches that they fill. Accepts none if earlier batches still cannot
    /// be sent.
    pub fn take(&mut self, packets: &Transmit<'_>, wire: &impl Wire) -> io::Result<()> {
        self.send_delayed(wire)?;
        self.uncut_until.take_if(|until| *until <= Instant::now());
        let head = Head { destination: packets.destination, src_ip: packets.src_ip, ecn: packets.ecn };
        for packet in packets.contents.chunks(packets.segment_size.unwrap_or(usize::MAX)) {
            let datagram_len = match packet.len() {
                ..=DATAGRAM_MIN => DATAGRAM_MIN,
                _ => *self.datagram_len.get_or_insert_with(|| fragment::datagram_len(wire.datagram_max(&head))),
            };
            if packet.len() <= datagram_len {
                self.load(head, &[packet], wire);
            } else if self.uncut_until.is_none() {
                self.number = self.number.wrapping_add(1);
                for Fragment { header, bytes, padding } in fragment::cut(packet, self.number, datagram_len) {
                    self.load(head, &[&header, bytes, padding], wire);
                }
            }
        }
        Ok(())
    }

    fn load(&mut self, head: Head, parts: &[&[u8]], wire: &impl Wire) {
        if !self.forming.as_mut().is_some_and(|batch| batch.takes(head, parts, wire.segments_max())) {
            // A batch that cannot be sent stays queued.
            let _ = self.flush(wire);
            self.forming = Some(DatagramBatch::new(head, parts));
        }
    }

    /// Sends all batches. Fails if the socket is full, and then keeps the unsent ones.
    pub fn flush(&mut self, wire: &impl Wire) -> io::Result<()> {
        self.delayed.extend(self.forming.take());
        self.send_delayed(wire)
    }

    fn send_delayed(&mut self, wire: &impl Wire) -> io::Result<()> {
        while let Some(batch) = self.delayed.front() {
            wire.send(&batch.transmit())?;
            self.delayed.pop_front();
        }
        Ok(())
    }

    /// The number of datagrams in the current batch.
    pub fn segments(&self) -> usize {
        self.forming.as_ref().map_or(0, DatagramBatch::segments)
    }

    /// Whether to poll the connection again: it has just added `gathered` datagrams and may have as many more, and the
    /// batch has space for them.
    pub fn wants_more(&self, gathered: usize) -> bool {
        gathered >= UNTIL_A_PAUSE && self.forming.as_ref().is_some_and(|batch| batch.has_room_for(gathered))
    }

    /// Runs `send` with this outbox installed as the current thread's.
    pub fn while_running<T>(&mut self, send: impl FnOnce() -> T) -> T {
        /// Uninstalls the outbox, even if `send` panics.
        struct Running<'a>(&'a mut Outbox);
        impl Drop for Running<'_> {
            fn drop(&mut self) {
                *self.0 = RUNNING.take().unwrap_or_default();
            }
        }
        RUNNING.set(Some(std::mem::take(self)));
        let _running = Running(self);
        send()
    }

    /// Runs `load` with the outbox of the running thread, if it has one.
    pub fn running<T>(load: impl FnOnce(&mut Outbox) -> T) -> Option<T> {
        let mut outbox = RUNNING.take()?;
        let outcome = load(&mut outbox);
        RUNNING.set(Some(outbox));
        Some(outcome)
    }
}

thread_local! {
    /// quinn does not tell a socket which connection is sending. Each connection has its own task, however, and a task
    /// stays on its thread during a poll.
    static RUNNING: Cell<Option<Outbox>> = const { Cell::new(None) };
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;
    use std::net::SocketAddr;

    use super::*;
    use fragment::{PACKET_MAX, Reassembly};

    const LONG: usize = PACKET_MAX as usize;

    /// An Ethernet socket with space for a given number of batches.
    struct Ethernet {
        room: Cell<usize>,
        segments_max: usize,
        batches: RefCell<Vec<Vec<Vec<u8>>>>,
    }

    impl Ethernet {
        fn new(room: usize, segments_max: usize) -> Ethernet {
            Ethernet { room: Cell::new(room), segments_max, batches: RefCell::default() }
        }

        fn lengths(&self) -> Vec<usize> {
            self.batches.borrow().iter().map(Vec::len).collect()
        }

        fn reassembled(&self) -> Vec<u8> {
            let mut reassembly = Reassembly::default();
            let datagrams = self.batches.borrow().concat();
            datagrams
                .iter()
                .filter_map(|bytes| Some(reassembly.add(peer(), None, bytes)?.0.to_vec()))
                .flatten()
                .collect()
        }
    }

    impl Wire for Ethernet {
        fn send(&self, batch: &Transmit<'_>) -> io::Result<()> {
            self.room.set(self.room.get().checked_sub(1).ok_or(io::ErrorKind::WouldBlock)?);
            let len = batch.segment_size.unwrap_or(batch.contents.len());
            assert!(len <= 1472);
            self.batches.borrow_mut().push(batch.contents.chunks(len).map(<[u8]>::to_vec).collect());
            Ok(())
        }

        fn segments_max(&self) -> usize {
            self.segments_max
        }

        fn datagram_max(&self, _: &Head) -> usize {
            1472
        }
    }

    fn peer() -> SocketAddr {
        ([10, 0, 0, 1], 9).into()
    }

    fn packets(contents: &[u8], len: usize) -> Transmit<'_> {
        Transmit { destination: peer(), ecn: None, contents, segment_size: Some(len), src_ip: None }
    }

    fn counted(len: usize) -> Vec<u8> {
        (0..len).map(|at| (at % 251) as u8).collect()
    }

    #[test]
    fn long_packets_leave_in_batches_as_long_as_the_kernel_takes() {
        let bytes = counted(9 * LONG + 2000);
        for (segments_max, lengths) in [(64, vec![44, 44, 13]), (1, vec![1; 101])] {
            let (mut outbox, wire) = (Outbox::new(), Ethernet::new(usize::MAX, segments_max));
            outbox.take(&packets(&bytes, LONG), &wire).unwrap();
            outbox.flush(&wire).unwrap();
            assert_eq!(wire.lengths(), lengths);
            assert!(wire.reassembled() == bytes);
        }
    }

    #[test]
    fn packets_that_fit_leave_as_they_are() {
        let (mut outbox, wire, bytes) = (Outbox::new(), Ethernet::new(1, 64), counted(3000));
        outbox.take(&packets(&bytes, 1472), &wire).unwrap();
        outbox.flush(&wire).unwrap();
        assert!(wire.batches.borrow()[0].concat() == bytes);
    }

    #[test]
    fn while_nothing_is_cut_only_packets_leave_that_fit() {
        let (mut outbox, wire, bytes) = (Outbox::new(), Ethernet::new(2, 64), counted(LONG + 1472));
        for seconds in [3600, 0] {
            outbox.cut_nothing_until(Instant::now() + std::time::Duration::from_secs(seconds));
            outbox.take(&packets(&bytes, LONG), &wire).unwrap();
            outbox.flush(&wire).unwrap();
        }
        assert_eq!(wire.lengths(), [1, 12]);
    }

    #[test]
    fn what_finds_no_room_leaves_later_in_order_and_once() {
        let (mut outbox, wire, bytes) = (Outbox::new(), Ethernet::new(1, 64), counted(20 * LONG));
        let (first, second) = bytes.split_at(10 * LONG);
        outbox.take(&packets(first, LONG), &wire).unwrap();
        assert!(outbox.take(&packets(second, LONG), &wire).is_err() && outbox.flush(&wire).is_err());
        wire.room.set(usize::MAX);
        outbox.take(&packets(second, LONG), &wire).unwrap();
        outbox.flush(&wire).unwrap();
        assert!(wire.reassembled() == bytes);
    }

    #[test]
    fn more_is_wanted_where_quinn_has_paused() {
        let (mut outbox, wire) = (Outbox::new(), Ethernet::new(0, 64));
        let mut take = || {
            (0..2).for_each(|_| outbox.take(&packets(&[7; 14_520], 1452), &wire).unwrap());
            (outbox.segments(), outbox.wants_more(19), outbox.wants_more(20))
        };
        assert_eq!([take(), take()], [(20, false, true), (40, false, false)]);
    }

    #[test]
    fn belongs_to_who_runs() {
        assert!(Outbox::running(|_| ()).is_none());
        let (mut outbox, wire) = (Outbox::new(), Ethernet::new(0, 64));
        outbox.while_running(|| Outbox::running(|outbox| outbox.take(&packets(&[7; 12_000], 1200), &wire).unwrap()));
        assert!(Outbox::running(|_| ()).is_none() && outbox.segments() == 10);
        let panics = std::panic::AssertUnwindSafe(|| outbox.while_running(|| panic!("on purpose")));
        assert!(std::panic::catch_unwind(panics).is_err());
        assert!(Outbox::running(|_| ()).is_none() && outbox.segments() == 10);
    }
}
