//! Splits QUIC packets that are longer than the network's datagrams into fragments, and reassembles them (PROTOCOL.md,
//! section 1.1). QUIC's cost is per packet, and is hardly higher for a long one.
//!
//! This layer trusts nothing and retransmits nothing. A packet that lacks a fragment is lost, and one with a wrong
//! fragment fails to decrypt. QUIC handles both cases.

use std::collections::VecDeque;
use std::net::SocketAddr;

use quinn::udp::EcnCodepoint;

/// The longest packet. Its eleven fragments fill their datagrams on Ethernet, and four such packets fill a GSO batch.
/// It must stay below 16,384, beyond which quinn panics for a packet with a long header.
pub const PACKET_MAX: u16 = 11 * (1472 - HEADER_LEN as u16);

pub(crate) const HEADER_LEN: usize = 10;

/// The first byte of a fragment. The first byte of a QUIC packet has one of the two highest bits set (RFC 9000, section
/// 17).
const MARK: u8 = 0x1f;

/// The most fragments of one packet, which is enough for the longest packet in the shortest datagrams.
const FRAGMENTS_MAX: usize = 16;

/// The most incomplete packets of all peers together, which take 4 MiB. A packet's fragments are sent together, so this
/// is the number of senders whose fragments may interleave.
const INCOMPLETE_MAX: usize = 256;

/// The description of a packet that each of its fragments carries.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct Cut {
    number: u32,
    /// The packet's length.
    len: u16,
    /// The packet's bytes in each fragment except the last.
    stride: u16,
}

impl Cut {
    fn header(self, index: u8) -> [u8; HEADER_LEN] {
        let [n0, n1, n2, n3] = self.number.to_le_bytes();
        let ([l0, l1], [s0, s1]) = (self.len.to_le_bytes(), self.stride.to_le_bytes());
        [MARK, index, n0, n1, n2, n3, l0, l1, s0, s1]
    }

    /// Also returns the fragment's index and its bytes without padding. Returns `None` if the datagram is not a valid
    /// fragment.
    fn parse(datagram: &[u8]) -> Option<(Cut, usize, &[u8])> {
        let (&[MARK, index, n0, n1, n2, n3, l0, l1, s0, s1], rest) = datagram.split_first_chunk()? else { return None };
        let (len, stride) = (u16::from_le_bytes([l0, l1]), u16::from_le_bytes([s0, s1]));
        let (cut, index) = (Cut { number: u32::from_le_bytes([n0, n1, n2, n3]), len, stride }, usize::from(index));
        if len > PACKET_MAX || stride == 0 || cut.fragments() > FRAGMENTS_MAX || index >= cut.fragments() {
            return None;
        }
        let left = usize::from(len) - index * usize::from(stride);
        Some((cut, index, rest.get(..left.min(stride.into()))?))
    }

    fn fragments(self) -> usize {
        self.len.div_ceil(self.stride).into()
    }
}

pub(super) fn is_fragment(datagram: &[u8]) -> bool {
    datagram.first() == Some(&MARK)
}

/// The datagram size for a route that carries `datagram_max` bytes. It is the size at which the fragments of the
/// longest packet are equal, because only equal datagrams can leave in one call. No unfragmented packet is longer
/// either, except for the 1,200 bytes that every path carries. An MTU probe that arrives in fragments therefore
/// validates all shorter packets too.
pub(crate) fn datagram_len(datagram_max: usize) -> usize {
    let longest = usize::from(PACKET_MAX);
    if datagram_max >= longest {
        return longest;
    }
    HEADER_LEN + longest.div_ceil(longest.div_ceil(datagram_max - HEADER_LEN))
}

/// The parts of one fragment's datagram, in order.
pub(super) struct Fragment<'a> {
    pub header: [u8; HEADER_LEN],
    pub bytes: &'a [u8],
    /// Pads the last fragment to the length of the others, if it is nearly that long.
    pub padding: &'static [u8],
}

/// Splits a packet of at most [`PACKET_MAX`] bytes into datagrams of `datagram_len`. `number` distinguishes it from the
/// sender's other packets.
pub(super) fn cut(packet: &[u8], number: u32, datagram_len: usize) -> impl Iterator<Item = Fragment<'_>> {
    const PADDING: &[u8] = &[0; FRAGMENTS_MAX];
    let stride = datagram_len - HEADER_LEN;
    let cut = Cut { number, len: packet.len() as u16, stride: stride as u16 };
    (0..).zip(packet.chunks(stride)).map(move |(index, bytes)| {
        let padding = PADDING.get(..stride - bytes.len()).unwrap_or_default();
        Fragment { header: cut.header(index), bytes, padding }
    })
}

/// Reassembled packets of `stride` bytes each and `len` bytes in total, which consumed `taken` bytes of datagrams.
pub(crate) struct Joined {
    pub len: usize,
    pub stride: usize,
    pub taken: usize,
}

/// Reassembles packets of equal length, as long as the datagrams are all their fragments in order. That is the usual
/// case, and it avoids a [`Reassembly`]. `room` must be as long as the datagrams.
pub(crate) fn join<'a>(mut datagrams: impl Iterator<Item = &'a [u8]>, room: &mut [u8]) -> Option<Joined> {
    let (stride, taken) = join_one(&mut datagrams, room)?;
    let mut joined = Joined { len: stride, stride, taken };
    while let Some((len, taken)) = join_one(&mut datagrams, &mut room[joined.len..])
        && len == stride
    {
        joined.len += len;
        joined.taken += taken;
    }
    Some(joined)
}

/// Returns the length of the packet, and the total length of its datagrams.
fn join_one<'a>(datagrams: impl Iterator<Item = &'a [u8]>, room: &mut [u8]) -> Option<(usize, usize)> {
    let (mut first, mut len, mut taken) = (None, 0, 0);
    for (expected, datagram) in datagrams.enumerate() {
        let (cut, index, bytes) = Cut::parse(datagram)?;
        if index != expected || *first.get_or_insert(cut) != cut {
            return None;
        }
        room[len..][..bytes.len()].copy_from_slice(bytes);
        (len, taken) = (len + bytes.len(), taken + datagram.len());
        if len == usize::from(cut.len) {
            return Some((len, taken));
        }
    }
    None
}

/// The packets of which some fragments have arrived at one socket.
#[derive(Default)]
pub(crate) struct Reassembly {
    /// The oldest is first.
    incomplete: VecDeque<Incomplete>,
    /// Holds the last completed packet, and is then reused for the next one.
    spare: Vec<u8>,
}

struct Incomplete {
    from: SocketAddr,
    cut: Cut,
    /// A bit for each fragment.
    missing: u32,
    ecn: Option<EcnCodepoint>,
    bytes: Vec<u8>,
}

impl Reassembly {
    /// Adds a fragment, and returns the packet that it completes, if any. The packet is marked as congested if any of
    /// its fragments was (RFC 3168, section 5.3). An invalid fragment is dropped.
    pub fn add(
        &mut self,
        from: SocketAddr,
        ecn: Option<EcnCodepoint>,
        datagram: &[u8],
    ) -> Option<(&[u8], Option<EcnCodepoint>)> {
        let (cut, index, bytes) = Cut::parse(datagram)?;
        let known = self.incomplete.iter().rposition(|packet| packet.cut == cut && packet.from == from);
        let at = known.unwrap_or_else(|| self.begin(from, cut, ecn));
        let packet = &mut self.incomplete[at];
        packet.bytes[index * usize::from(cut.stride)..][..bytes.len()].copy_from_slice(bytes);
        packet.missing &= !(1 << index);
        if ecn == Some(EcnCodepoint::Ce) {
            packet.ecn = ecn;
        }
        if packet.missing != 0 {
            return None;
        }
        let packet = self.incomplete.remove(at)?;
        self.spare = packet.bytes;
        Some((&self.spare[..cut.len.into()], packet.ecn))
    }

    /// Starts a new incomplete packet, evicting the oldest if necessary, and returns its index.
    fn begin(&mut self, from: SocketAddr, cut: Cut, ecn: Option<EcnCodepoint>) -> usize {
        let given_up = if self.incomplete.len() == INCOMPLETE_MAX { self.incomplete.pop_front() } else { None };
        let mut bytes = given_up.map_or_else(|| std::mem::take(&mut self.spare), |packet| packet.bytes);
        bytes.resize(PACKET_MAX.into(), 0);
        self.incomplete.push_back(Incomplete { from, cut, missing: (1 << cut.fragments()) - 1, ecn, bytes });
        self.incomplete.len() - 1
    }
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;
    use rand::seq::SliceRandom;
    use rand::{RngExt, SeedableRng};

    use super::*;
    use crate::route::DATAGRAM_MIN;

    fn peer(port: u16) -> SocketAddr {
        ([10, 0, 0, 1], port).into()
    }

    fn datagrams(packet: &[u8], number: u32, len: usize) -> Vec<Vec<u8>> {
        cut(packet, number, len).map(|part| [&part.header, part.bytes, part.padding].concat()).collect()
    }

    #[test]
    fn a_fragment_is_as_the_protocol_draws_it() {
        let cut = datagrams(&[7; 2000], 0x0403_0201, 1472);
        assert_eq!(cut[1][..11], [0x1f, 1, 1, 2, 3, 4, 0xd0, 0x07, 0xb6, 0x05, 7]);
        assert_eq!(cut.iter().map(Vec::len).collect::<Vec<_>>(), [1472, 548]);
    }

    #[test]
    fn on_any_route_the_fragments_of_the_longest_packet_fit_and_are_equal() {
        let packet = vec![7; PACKET_MAX.into()];
        for most in DATAGRAM_MIN..packet.len() {
            let len = datagram_len(most);
            let cut = datagrams(&packet, 0, len);
            assert!(len <= most && cut.len() <= FRAGMENTS_MAX, "{most}");
            assert!(cut.iter().all(|datagram| datagram.len() == len), "{most}");
        }
        assert_eq!([1472, 8972, 65_507].map(datagram_len), [1472, 8051, packet.len()]);
    }

    #[test]
    fn congestion_that_one_fragment_has_met_is_the_packets() {
        let (calm, met) = (Some(EcnCodepoint::Ect0), Some(EcnCodepoint::Ce));
        for (marks, expected) in [([calm; 3], calm), ([calm, met, calm], met)] {
            let mut reassembly = Reassembly::default();
            let mut marked = datagrams(&[7; 4000], 0, 1472).into_iter().zip(marks);
            let ecn = marked.find_map(|(datagram, ecn)| Some(reassembly.add(peer(1), ecn, &datagram)?.1));
            assert_eq!(ecn, Some(expected));
        }
    }

    #[test]
    fn packets_that_never_complete_make_room_for_others() {
        let mut reassembly = Reassembly::default();
        let mut add = |number: usize, index: usize| {
            reassembly.add(peer(1), None, &datagrams(&[7; 2000], number as u32, 1472)[index]).is_some()
        };
        assert!((0..=INCOMPLETE_MAX).all(|number| !add(number, 0)));
        assert!(add(1, 1) && add(INCOMPLETE_MAX, 1));
        assert!(!add(0, 1), "it had waited longest");
    }

    proptest! {
        /// Two peers use the same numbers and lengths.
        #[test]
        fn exactly_the_packets_arrive_of_which_nothing_was_lost(
            lens in vec(1..=usize::from(PACKET_MAX), 1..8), most in DATAGRAM_MIN..9000, seed: u64,
        ) {
            let mut dice = rand::rngs::StdRng::seed_from_u64(seed);
            let (mut wire, mut expected) = (Vec::new(), std::collections::BTreeSet::new());
            for (from, (number, &len)) in (0..).zip(&lens).flat_map(|packet| [(peer(1), packet), (peer(2), packet)]) {
                let packet: Vec<u8> = (0..len).map(|_| dice.random()).collect();
                let mut cut = datagrams(&packet, number, datagram_len(most));
                cut.shuffle(&mut dice);
                if dice.random_bool(0.3) {
                    cut.pop();
                } else {
                    expected.insert((from, packet));
                }
                cut.extend(cut.first().cloned());
                wire.extend(cut.into_iter().map(|datagram| (from, datagram)));
            }
            wire.shuffle(&mut dice);
            let mut reassembly = Reassembly::default();
            let arrived = wire.iter().filter_map(|(from, bytes)| Some((*from, reassembly.add(*from, None, bytes)?.0.to_vec())));
            prop_assert!(expected == arrived.collect());
        }

        /// The buffer has held another peer's packet before.
        #[test]
        fn whatever_a_stranger_sends_makes_packets_of_his_own_bytes_only(
            len in prop_oneof![0..200u16, any::<u16>()],
            stride in prop_oneof![0..100u16, any::<u16>()],
            sent in vec((prop_oneof![0..4u8, any::<u8>()], prop_oneof![0..120usize, 0..70_000usize]), 0..60),
        ) {
            let mut reassembly = Reassembly::default();
            for datagram in datagrams(&[7; PACKET_MAX as usize], 0, 1472) {
                reassembly.add(peer(1), None, &datagram);
            }
            for (index, datagram_len) in sent {
                let mut datagram = Cut { number: 0, len, stride }.header(index).to_vec();
                datagram.resize(datagram_len, 9);
                if let Some((packet, _)) = reassembly.add(peer(2), None, &datagram) {
                    prop_assert!(!packet.is_empty() && packet.iter().all(|&byte| byte == 9));
                }
            }
        }
    }
}
