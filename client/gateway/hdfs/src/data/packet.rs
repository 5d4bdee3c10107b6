//! Packets, without I/O: two lengths, a header, one checksum for each chunk, and the data.

use std::io;

use bytes::Bytes;
use prost::Message;

use super::invalid;
use crate::checksum::{CHUNK_BYTES, CRC_BYTES, append_sums};
use crate::messages::PacketHeader;

/// As in HDFS. Clients send 64 KiB, except HBase's log.
const PAYLOAD_BYTES_MAX: usize = 16 << 20;
/// The sequence number of a packet that only keeps the connection alive.
pub const HEARTBEAT: i64 = -1;

/// The lengths at the start of a packet.
#[derive(Clone, Copy)]
pub struct Lengths {
    header: usize,
    /// The checksums and the data.
    payload: usize,
}

pub struct Packet {
    pub header: PacketHeader,
    pub sums: Bytes,
    pub data: Bytes,
}

impl Lengths {
    /// The first length counts itself and the payload, but neither the second length nor the header.
    pub fn parse([a, b, c, d, e, f]: [u8; 6]) -> io::Result<Lengths> {
        let payload = (u32::from_be_bytes([a, b, c, d]) as usize).checked_sub(4);
        let payload =
            payload.filter(|len| *len <= PAYLOAD_BYTES_MAX).ok_or_else(|| invalid("invalid packet length"))?;
        Ok(Lengths { header: u16::from_be_bytes([e, f]).into(), payload })
    }

    /// The number of bytes that follow.
    pub fn rest(self) -> usize {
        self.header + self.payload
    }

    /// Splits the bytes that follow, of which there must be `rest`.
    pub fn split(self, mut rest: Bytes) -> io::Result<Packet> {
        let header = PacketHeader::decode(rest.split_to(self.header)).map_err(invalid)?;
        let sums = usize::try_from(header.data_len).ok().and_then(|data| self.payload.checked_sub(data));
        let sums = rest.split_to(sums.ok_or_else(|| invalid("the data is longer than its packet"))?);
        Ok(Packet { header, sums, data: rest })
    }
}

impl Packet {
    /// The data beyond the `received` bytes of the block. After `hflush` a client sends its last partial chunk again.
    pub fn new_data(&self, received: u64) -> Option<Bytes> {
        let repeated = received.checked_sub(u64::try_from(self.header.offset).ok()?)?;
        Some(self.data.slice(repeated.min(self.data.len() as u64) as usize..))
    }
}

/// Everything of a packet that comes before `data`. An empty packet is the last one.
pub fn head(offset: u64, sequence: i64, data: &[u8]) -> Vec<u8> {
    let header = PacketHeader { offset: offset as i64, sequence, last: data.is_empty(), data_len: data.len() as i32 };
    let (header, sums) = (header.encode_to_vec(), data.len().div_ceil(CHUNK_BYTES) * CRC_BYTES);
    let mut head = Vec::with_capacity(6 + header.len() + sums);
    head.extend(((4 + sums + data.len()) as u32).to_be_bytes());
    head.extend((header.len() as u16).to_be_bytes());
    head.extend(header);
    append_sums(data, &mut head);
    head
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checksum::Scheme;

    fn parse(bytes: &[u8]) -> io::Result<Packet> {
        let (lengths, rest) = bytes.split_first_chunk().unwrap();
        let lengths = Lengths::parse(*lengths)?;
        assert_eq!(lengths.rest(), rest.len());
        lengths.split(Bytes::copy_from_slice(rest))
    }

    #[test]
    fn a_packet_is_parsed_as_it_was_sent_and_repeated_bytes_are_skipped() {
        let data: Vec<u8> = (0..700u32).map(|n| n as u8).collect();
        let packet = parse(&[head(512, 3, &data), data.clone()].concat()).unwrap();
        assert_eq!(packet.header, PacketHeader { offset: 512, sequence: 3, last: false, data_len: 700 });
        assert!(Scheme::new(2, 512).unwrap().verify(&packet.data, &packet.sums));
        assert_eq!(packet.new_data(512).unwrap(), data);
        assert_eq!(packet.new_data(612).unwrap(), data[100..]);
        assert!(packet.new_data(5000).unwrap().is_empty());
        assert_eq!(packet.new_data(511), None, "a gap");
    }

    #[test]
    fn impossible_lengths_are_refused() {
        assert!(Lengths::parse([0, 0, 0, 3, 0, 0]).is_err() && Lengths::parse([1, 0, 0, 5, 0, 0]).is_err());
        for data_len in [-1, 1] {
            let header = PacketHeader { data_len, ..PacketHeader::default() }.encode_to_vec();
            assert!(parse(&[vec![0, 0, 0, 4, 0, header.len() as u8], header].concat()).is_err());
        }
    }
}
