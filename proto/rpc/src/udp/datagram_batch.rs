//! GSO batches: consecutive datagrams of one connection that leave in one system call.
//!
//! quinn produces ten packets at a time. The kernel sends 64 KiB at hardly more than the cost of ten short packets, and
//! accepts no more than that in one call, even with long packets.

use std::cell::Cell;
use std::net::{IpAddr, SocketAddr};

use quinn::udp::{EcnCodepoint, Transmit};

/// The largest payload of a UDP datagram over IPv4. The same limit applies to a whole batch.
const BYTES_MAX: usize = 65_507;

/// Datagrams to one peer, all of one size but the last, which may be shorter.
#[derive(Debug)]
pub(super) struct DatagramBatch {
    head: Head,
    segment_size: usize,
    segments: usize,
    bytes: Vec<u8>,
}

/// The properties that all datagrams of a batch share.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Head {
    pub destination: SocketAddr,
    pub src_ip: Option<IpAddr>,
    pub ecn: Option<EcnCodepoint>,
}

impl DatagramBatch {
    /// Starts a batch with one datagram, which consists of `parts`.
    pub fn new(head: Head, parts: &[&[u8]]) -> DatagramBatch {
        let mut bytes = SPARE.take();
        parts.iter().for_each(|part| bytes.extend_from_slice(part));
        DatagramBatch { head, segment_size: bytes.len(), segments: 1, bytes }
    }

    pub fn segments(&self) -> usize {
        self.segments
    }

    /// Whether the batch has space for `segments` more datagrams.
    pub fn has_room_for(&self, segments: usize) -> bool {
        self.bytes.len() == self.segments * self.segment_size
            && self.bytes.len() + segments * self.segment_size <= BYTES_MAX
    }

    /// Appends the datagram that consists of `parts`, if it fits this batch and the batch then has at most
    /// `segments_max`.
    pub fn takes(&mut self, head: Head, parts: &[&[u8]], segments_max: usize) -> bool {
        let len: usize = parts.iter().map(|part| part.len()).sum();
        let fits =
            head == self.head && len <= self.segment_size && self.segments < segments_max && self.has_room_for(1);
        if fits {
            parts.iter().for_each(|part| self.bytes.extend_from_slice(part));
            self.segments += 1;
        }
        fits
    }

    /// The whole batch, for one system call.
    pub fn transmit(&self) -> Transmit<'_> {
        let Head { destination, src_ip, ecn } = self.head;
        let segment_size = (self.segments > 1).then_some(self.segment_size);
        Transmit { destination, ecn, contents: &self.bytes, segment_size, src_ip }
    }
}

impl Drop for DatagramBatch {
    fn drop(&mut self) {
        self.bytes.clear();
        // A thread that is exiting needs no spare buffer.
        let _ = SPARE.try_with(|spare| spare.set(std::mem::take(&mut self.bytes)));
    }
}

thread_local! {
    /// The buffer for the next batch. Each thread has one, so that connections need none.
    static SPARE: Cell<Vec<u8>> = const { Cell::new(Vec::new()) };
}

#[cfg(test)]
mod tests {
    use super::*;

    fn to(port: u16) -> Head {
        Head { destination: SocketAddr::from(([127, 0, 0, 1], port)), src_ip: None, ecn: None }
    }

    #[test]
    fn takes_what_follows_until_one_is_shorter() {
        let mut batch = DatagramBatch::new(to(9), &[&[7; 1000], &[7; 200]]);
        assert!(!batch.takes(to(9), &[&[7; 1300]], 64), "a longer one");
        assert!(!batch.takes(to(10), &[&[7; 1200]], 64), "one for another address");
        assert!(batch.takes(to(9), &[&[7; 1200]], 64));
        assert!(batch.takes(to(9), &[&[7; 100]], 64));
        assert!(!batch.takes(to(9), &[&[7; 100]], 64), "behind a shorter one");
        assert_eq!((batch.transmit().contents.len(), batch.transmit().segment_size), (2500, Some(1200)));
    }

    #[test]
    fn is_no_longer_than_the_kernel_takes() {
        let longest = |len, segments_max| {
            let datagram = vec![7; len];
            let mut batch = DatagramBatch::new(to(9), &[&datagram]);
            while batch.takes(to(9), &[&datagram], segments_max) {}
            batch.segments()
        };
        assert_eq!([longest(1472, 64), longest(6500, 64), longest(200, 64), longest(1472, 1)], [44, 10, 64, 1]);
    }
}
