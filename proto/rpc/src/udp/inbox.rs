//! Converts the kernel's GRO batches of datagrams into whole packets for quinn, in the order of their arrival.

use std::io::{self, IoSliceMut};
use std::ops::Range;

use quinn::udp::RecvMeta;

use super::fragment::{Joined, Reassembly, is_fragment, join};

/// The largest batch that the kernel delivers.
pub(super) const BATCH_BYTES_MAX: usize = 1 << 16;

/// The batches that one system call receives. More would not stay in the processor's cache until they are processed.
const BATCHES: usize = 8;

pub(super) struct Inbox {
    bytes: Vec<u8>,
    batches: [RecvMeta; BATCHES],
    /// The batches that have not been passed on, and the bytes of the first one that have.
    left: Range<usize>,
    taken: usize,
    reassembly: Reassembly,
}

impl Inbox {
    pub fn new() -> Inbox {
        let (bytes, batches) = (vec![0; BATCHES * BATCH_BYTES_MAX], [RecvMeta::default(); BATCHES]);
        Inbox { bytes, batches, left: 0..0, taken: 0, reassembly: Reassembly::default() }
    }

    pub fn is_empty(&self) -> bool {
        self.left.is_empty()
    }

    /// Fills an empty inbox through `receive`, which returns the number of batches.
    pub fn fill(
        &mut self,
        receive: impl FnOnce(&mut [IoSliceMut<'_>], &mut [RecvMeta]) -> io::Result<usize>,
    ) -> io::Result<()> {
        let mut rooms = self.bytes.chunks_mut(BATCH_BYTES_MAX);
        let mut rooms: [_; BATCHES] = std::array::from_fn(|_| IoSliceMut::new(rooms.next().unwrap_or_default()));
        self.left = 0..receive(&mut rooms, &mut self.batches)?;
        Ok(())
    }

    /// Puts the next packet, or several of equal length, into `room`, which has [`BATCH_BYTES_MAX`] bytes. Returns
    /// `None` if the inbox is empty.
    pub fn take(&mut self, room: &mut [u8]) -> Option<RecvMeta> {
        while !self.is_empty() {
            let batch = self.batches[self.left.start];
            let rest = &self.bytes[self.left.start * BATCH_BYTES_MAX..][self.taken..batch.len];
            // The kernel batches datagrams by their sender and length, regardless of their content.
            let datagrams = rest.chunks(batch.stride.max(1));
            let plain = datagrams.clone().take_while(|datagram| !is_fragment(datagram)).map(<[u8]>::len).sum();
            let (taken, packets) = if plain > 0 {
                room[..plain].copy_from_slice(&rest[..plain]);
                (plain, Some(RecvMeta { len: plain, ..batch }))
            } else if let Some(Joined { len, stride, taken }) = join(datagrams, room) {
                (taken, Some(RecvMeta { len, stride, ..batch }))
            } else {
                let fragment = &rest[..rest.len().min(batch.stride)];
                let completed = self.reassembly.add(batch.addr, batch.ecn, fragment).map(|(packet, ecn)| {
                    room[..packet.len()].copy_from_slice(packet);
                    RecvMeta { len: packet.len(), stride: packet.len(), ecn, ..batch }
                });
                (fragment.len(), completed)
            };
            self.taken += taken;
            if self.taken == batch.len {
                (self.left.start, self.taken) = (self.left.start + 1, 0);
            }
            if packets.is_some() {
                return packets;
            }
        }
        None
    }
}

impl std::fmt::Debug for Inbox {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.debug_struct("Inbox").field("left", &self.left).finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::super::fragment::cut;
    use super::*;

    /// The packets that result from these batches of 1472-byte datagrams.
    fn packets(inbox: &mut Inbox, batches: &[&[u8]]) -> Vec<Vec<u8>> {
        let receive = |rooms: &mut [IoSliceMut<'_>], meta: &mut [RecvMeta]| {
            for (at, batch) in batches.iter().enumerate() {
                rooms[at][..batch.len()].copy_from_slice(batch);
                meta[at] = RecvMeta { len: batch.len(), stride: batch.len().min(1472), ..RecvMeta::default() };
            }
            Ok(batches.len())
        };
        inbox.fill(receive).unwrap();
        let (mut room, mut packets) = (vec![0; BATCH_BYTES_MAX], Vec::new());
        while let Some(meta) = inbox.take(&mut room) {
            packets.extend(room[..meta.len].chunks(meta.stride).map(<[u8]>::to_vec));
        }
        packets
    }

    #[test]
    fn of_a_batch_that_lacks_a_datagram_the_other_packets_come() {
        let sent: Vec<_> = (1..).zip([2, 2, 3, 3, 2]).map(|(byte, parts)| vec![byte; parts * 1462]).collect();
        let fragments = (0..).zip(&sent).flat_map(|(number, packet)| cut(packet, number, 1472));
        let wire: Vec<_> = fragments.map(|part| [&part.header, part.bytes].concat()).collect();
        assert!(packets(&mut Inbox::new(), &[&wire.concat()]) == sent);
        // Losing two datagrams in a row can leave the start of one packet and the end of the next.
        for lost in (0..wire.len() - 1).flat_map(|at| [at..at + 1, at..at + 2]) {
            let (mut wire, mut expected) = (wire.clone(), sent.clone());
            wire.drain(lost.clone()).for_each(|fragment| expected.retain(|packet| packet.last() != fragment.last()));
            assert!(packets(&mut Inbox::new(), &[&wire.concat()]) == expected, "{lost:?}");
        }
    }

    #[test]
    fn packets_come_in_their_order_however_the_kernel_has_joined_datagrams() {
        let sent = [vec![0x41; 1472], vec![0x42; 1472], vec![0x43; 3 * 1462], vec![0x44; 1472], vec![0x45; 30]];
        let fragments = cut(&sent[2], 0, 1472).flat_map(|part| [&part.header, part.bytes].concat()).collect();
        let wire = [sent[..2].concat(), fragments, sent[3..].concat()].concat();
        let mut inbox = Inbox::new();
        for datagrams in 0..=6 {
            let (front, back) = wire.split_at(datagrams * 1472);
            assert!(packets(&mut inbox, &[front, &[], back]) == sent, "{datagrams}");
            assert!([packets(&mut inbox, &[front]), packets(&mut inbox, &[back])].concat() == sent, "{datagrams}");
        }
    }
}
