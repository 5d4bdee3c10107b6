//! Several sockets on one port, each with its own QUIC endpoint (PROTOCOL.md, section 1, "Several sockets").
//!
//! The kernel chooses the socket by the sender's address. The replies to a connection that the first socket has dialled
//! may therefore reach another one, and so may a peer whose address has changed. That endpoint would answer with a
//! stateless reset, and so give the connection's reset token to any host that repeats a connection ID. Each ID therefore
//! names its socket, and the sockets pass such packets to each other.

use std::io::{self, IoSliceMut};
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use parking_lot::Mutex;
use quinn::udp::RecvMeta;
use quinn_proto::{ConnectionId, ConnectionIdGenerator, HashedConnectionIdGenerator, InvalidCid};
use tokio::sync::mpsc;

/// Packets that may wait for one socket: 4 MiB of the longest. Further ones are dropped, as in a full socket buffer.
const PASSED_MAX: usize = 256;

/// Set in the first byte of a packet with a long header, which has a version and the ID's length before the ID.
const LONG_HEADER: u8 = 0x80;
const LONG_ID_START: usize = 6;

/// The connection IDs of one of a port's sockets.
#[derive(Clone, Copy, Debug)]
pub(crate) struct SocketIds {
    /// Signs the IDs of all these sockets.
    pub key: u64,
    pub socket: usize,
    pub sockets: usize,
}

impl SocketIds {
    fn signer(&self) -> HashedConnectionIdGenerator {
        HashedConnectionIdGenerator::from_key(self.key)
    }

    /// The first byte of an ID is random.
    fn socket_of(&self, id: &[u8]) -> usize {
        usize::from(id[0]) % self.sockets
    }

    /// The socket that has issued the packet's ID. The first packet of a handshake has a random ID, and so has a peer's
    /// stateless reset.
    fn owner(&self, packet: &[u8]) -> Option<usize> {
        let (start, len) = match is_long(packet) {
            true => (LONG_ID_START, usize::from(*packet.get(LONG_ID_START - 1)?)),
            false => (1, self.cid_len()),
        };
        let id = packet.get(start..start + len).filter(|_| len == self.cid_len())?;
        self.validate(&ConnectionId::new(id)).is_ok().then(|| self.socket_of(id))
    }
}

fn is_long(packet: &[u8]) -> bool {
    packet.first().is_some_and(|first| first & LONG_HEADER != 0)
}

impl ConnectionIdGenerator for SocketIds {
    fn generate_cid(&mut self) -> ConnectionId {
        loop {
            let id = self.signer().generate_cid();
            if self.socket_of(&id) == self.socket {
                return id;
            }
        }
    }

    fn validate(&self, id: &ConnectionId) -> Result<(), InvalidCid> {
        self.signer().validate(id)
    }

    fn cid_len(&self) -> usize {
        self.signer().cid_len()
    }

    fn cid_lifetime(&self) -> Option<Duration> {
        None
    }
}

type Packet = (RecvMeta, Vec<u8>);

/// One socket's link to the others on its port.
#[derive(Debug)]
pub(crate) struct SharedPort {
    ids: SocketIds,
    /// To each socket of the port.
    queues: Vec<mpsc::Sender<Packet>>,
    /// Only the endpoint's task locks it.
    passed: Mutex<mpsc::Receiver<Packet>>,
}

impl SharedPort {
    /// One for each socket, in order, or none for a single socket.
    pub fn links(key: u64, sockets: usize) -> Vec<Arc<SharedPort>> {
        if sockets == 1 {
            return Vec::new();
        }
        let (queues, receivers): (Vec<_>, Vec<_>) = (0..sockets).map(|_| mpsc::channel::<Packet>(PASSED_MAX)).unzip();
        let mut links = Vec::new();
        for (socket, passed) in receivers.into_iter().enumerate() {
            let ids = SocketIds { key, socket, sockets };
            links.push(Arc::new(SharedPort { ids, queues: queues.clone(), passed: Mutex::new(passed) }));
        }
        links
    }

    /// Passes on the foreign packets in the first `filled` buffers, and fills the other buffers with packets that were
    /// passed to this socket. Returns the number of buffers in use.
    pub fn exchange(
        &self,
        context: &mut Context<'_>,
        buffers: &mut [IoSliceMut<'_>],
        meta: &mut [RecvMeta],
        mut filled: usize,
    ) -> Poll<io::Result<usize>> {
        for (buffer, meta) in buffers.iter_mut().zip(&mut meta[..filled]) {
            meta.len = self.keep_own(buffer, *meta);
        }
        let mut passed = self.passed.lock();
        while filled < buffers.len()
            && let Poll::Ready(Some((header, bytes))) = passed.poll_recv(context)
        {
            buffers[filled][..bytes.len()].copy_from_slice(&bytes);
            meta[filled] = header;
            filled += 1;
        }
        if filled == 0 { Poll::Pending } else { Poll::Ready(Ok(filled)) }
    }

    /// Moves this socket's packets to the front of the buffer, and returns their length.
    fn keep_own(&self, buffer: &mut [u8], meta: RecvMeta) -> usize {
        let mut kept = 0;
        for start in (0..meta.len).step_by(meta.stride.max(1)) {
            let len = meta.stride.min(meta.len - start);
            let packet = &buffer[start..start + len];
            let pass = |socket: usize| {
                let _ = self.queues[socket].try_send((RecvMeta { len, stride: len, ..meta }, packet.to_vec()));
            };
            match self.ids.owner(packet) {
                Some(owner) if owner != self.ids.socket => {
                    pass(owner);
                    continue;
                }
                // It may be the stateless reset of a connection that the first socket has dialled.
                None if self.ids.socket != 0 && !is_long(packet) => pass(0),
                _ => {}
            }
            if kept < start {
                buffer.copy_within(start..start + len, kept);
            }
            kept += len;
        }
        kept
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const STRIDE: usize = 20;

    /// The packets that a socket gives to its endpoint after these have arrived in one buffer.
    fn received(link: &SharedPort, arrived: &[Vec<u8>]) -> Vec<Vec<u8>> {
        let (bytes, mut memory, mut meta) = (arrived.concat(), [[0u8; 200]; 4], [RecvMeta::default(); 4]);
        memory[0][..bytes.len()].copy_from_slice(&bytes);
        meta[0] = RecvMeta { len: bytes.len(), stride: STRIDE, ..RecvMeta::default() };
        let mut buffers = memory.each_mut().map(|buffer| IoSliceMut::new(buffer));
        let mut context = Context::from_waker(std::task::Waker::noop());
        let polled = link.exchange(&mut context, &mut buffers, &mut meta, usize::from(!arrived.is_empty()));
        let Poll::Ready(Ok(filled)) = polled else { return Vec::new() };
        let mut packets = Vec::new();
        for (buffer, meta) in buffers.iter().zip(&meta[..filled]) {
            packets.extend(buffer[..meta.len].chunks(meta.stride).map(<[u8]>::to_vec));
        }
        packets
    }

    #[test]
    fn only_packets_of_another_sockets_connections_are_passed_on() {
        let links = SharedPort::links(7, 3);
        let packet = |first: u8, socket: usize| {
            let mut bytes = if is_long(&[first]) { vec![first, 0, 0, 0, 1, 8] } else { vec![first] };
            bytes.extend_from_slice(&SocketIds { key: 7, socket, sockets: 3 }.generate_cid());
            bytes.resize(STRIDE, first);
            bytes
        };
        let (own, second, third, reply) = (packet(0x40, 0), packet(0x41, 1), packet(0x42, 2), packet(0xc0, 1));
        let (mut reset, mut initial, truncated) = (packet(0x43, 1), packet(0xc1, 1), vec![0x40, 1]);
        reset[8] ^= 1;
        initial[5] = 12;
        let arrived = [&second, &own, &third, &reply, &initial, &reset, &truncated].map(Vec::clone);
        assert_eq!(received(&links[0], &arrived), [own, initial.clone(), reset.clone(), truncated]);
        assert_eq!(received(&links[1], &[]), [second, reply]);
        assert_eq!(received(&links[2], &[initial.clone(), reset.clone()]), [initial, reset.clone(), third]);
        assert_eq!(received(&links[0], &[]), [reset]);
        assert!(received(&links[0], &[]).is_empty());
    }
}
