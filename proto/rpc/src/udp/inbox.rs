//! From what the kernel hands over, trains of datagrams, to what quinn wants: whole packets, in the order of their arrival.

use std::io::{self, IoSliceMut};
use std::ops::Range;

use quinn::udp::RecvMeta;

use super::fragment::{Reassembly, is_fragment};

/// The most that the kernel makes one train of.
pub(super) const TRAIN_BYTES_MAX: usize = 1 << 16;

/// Trains taken in by one call. More would not stay in a processor's cache until they are looked at.
const TRAINS: usize = 8;

pub(super) struct Inbox {
    bytes: Vec<u8>,
    trains: [RecvMeta; TRAINS],
    /// Those that have not been handed on, and how many bytes of the first of them have.
    left: Range<usize>,
    taken: usize,
    reassembly: Reassembly,
}

impl Inbox {
    pub fn new() -> Inbox {
        let (bytes, trains) = (vec![0; TRAINS * TRAIN_BYTES_MAX], [RecvMeta::default(); TRAINS]);
        Inbox { bytes, trains, left: 0..0, taken: 0, reassembly: Reassembly::default() }
    }

    pub fn is_empty(&self) -> bool {
        self.left.is_empty()
    }

    /// Has an empty one filled by `receive`, which says with how many trains.
    pub fn fill(
        &mut self,
        receive: impl FnOnce(&mut [IoSliceMut<'_>], &mut [RecvMeta]) -> io::Result<usize>,
    ) -> io::Result<()> {
        let mut rooms = self.bytes.chunks_mut(TRAIN_BYTES_MAX);
        let mut rooms: [_; TRAINS] = std::array::from_fn(|_| IoSliceMut::new(rooms.next().unwrap_or_default()));
        self.left = 0..receive(&mut rooms, &mut self.trains)?;
        Ok(())
    }

    /// Puts the next packet, or several of one length, into `room`, which has [`TRAIN_BYTES_MAX`] bytes. `None`: it is empty now.
    pub fn take(&mut self, room: &mut [u8]) -> Option<RecvMeta> {
        while !self.is_empty() {
            let train = self.trains[self.left.start];
            let rest = &self.bytes[self.left.start * TRAIN_BYTES_MAX..][self.taken..train.len];
            // The kernel joins datagrams by their sender and length, whatever is in them.
            let datagrams = rest.chunks(train.stride.max(1));
            let whole: usize = datagrams.take_while(|datagram| !is_fragment(datagram)).map(<[u8]>::len).sum();
            let next = &rest[..if whole > 0 { whole } else { rest.len().min(train.stride) }];
            self.taken += next.len();
            if self.taken == train.len {
                (self.left.start, self.taken) = (self.left.start + 1, 0);
            }
            if whole > 0 {
                room[..whole].copy_from_slice(next);
                return Some(RecvMeta { len: whole, ..train });
            }
            if let Some((packet, ecn)) = self.reassembly.add(train.addr, train.ecn, next) {
                room[..packet.len()].copy_from_slice(packet);
                return Some(RecvMeta { len: packet.len(), stride: packet.len(), ecn, ..train });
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

    /// The packets that come of these trains of datagrams of 1472 bytes.
    fn packets(inbox: &mut Inbox, trains: &[&[u8]]) -> Vec<Vec<u8>> {
        let receive = |rooms: &mut [IoSliceMut<'_>], meta: &mut [RecvMeta]| {
            for (at, train) in trains.iter().enumerate() {
                rooms[at][..train.len()].copy_from_slice(train);
                meta[at] = RecvMeta { len: train.len(), stride: train.len().min(1472), ..RecvMeta::default() };
            }
            Ok(trains.len())
        };
        inbox.fill(receive).unwrap();
        let (mut room, mut packets) = (vec![0; TRAIN_BYTES_MAX], Vec::new());
        while let Some(meta) = inbox.take(&mut room) {
            packets.extend(room[..meta.len].chunks(meta.stride).map(<[u8]>::to_vec));
        }
        packets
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
