//! The checks behind the fuzz targets `fragments` and `framing`. Each panics if a parser misbehaves on its input.

use std::io::Write;
use std::net::SocketAddr;
use std::os::unix::net::UnixStream;

use dfs_proto::codec;
use dfs_proto::release::Release;

use crate::stream::{Halves, RecvStream};
use crate::udp::fragment::{self, HEADER_LEN, PACKET_MAX, Reassembly};
use crate::{runs, unix};

/// Feeds UDP datagrams from two peers to the reassembly. Each 13 bytes of input are a peer, a payload length and a
/// fragment header. A peer's payloads repeat one byte, so a packet with any other byte has leaked memory.
pub fn fragments(input: &[u8]) {
    let mut reassembly = Reassembly::default();
    let mut datagrams = Vec::new();
    for [peer, low, high, header @ ..] in input.as_chunks::<{ 3 + HEADER_LEN }>().0 {
        let filler = 1 + peer % 2;
        let mut datagram = header.to_vec();
        datagram.resize(HEADER_LEN + usize::from(u16::from_le_bytes([*low, *high]) % (PACKET_MAX + 9)), filler);
        let from = SocketAddr::from(([127, 0, 0, 1], filler.into()));
        if let Some((packet, _)) = reassembly.add(from, None, &datagram) {
            assert!((1..=PACKET_MAX.into()).contains(&packet.len()));
            assert!(packet == vec![filler; packet.len()], "a packet holds only its sender's bytes");
        }
        datagrams.push(datagram);
    }
    let mut buffer = vec![0; datagrams.iter().map(Vec::len).sum()];
    if let Some(joined) = fragment::join(datagrams.iter().map(Vec::as_slice), &mut buffer) {
        assert!(joined.len < joined.taken && joined.taken <= buffer.len() && joined.len % joined.stride == 0);
        assert!(!buffer[..joined.len].contains(&0), "every byte of a joined packet was received");
    }
}

/// An input that fits a socket's buffer, so that one thread can write it all before it reads.
const STREAM_MAX: usize = 32 << 10;

/// Reads the input as a socket stream of messages, each followed by as many raw bytes as it has items. The result must
/// equal that of a simple model.
pub fn framing(input: &[u8]) {
    thread_local! {
        static RUNTIME: tokio::runtime::Runtime =
            tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
    }
    let input = &input[..input.len().min(STREAM_MAX)];
    let (mut sender, receiver) = UnixStream::pair().expect("a socket pair");
    sender.write_all(input).expect("the input fits the socket");
    drop(sender);
    receiver.set_nonblocking(true).expect("a non-blocking socket");
    let received = RUNTIME.with(|runtime| {
        runtime.block_on(async {
            let halves = runs::halves(unix::split(receiver.into()).expect("a registered socket"), None);
            let (_send, recv) = Halves::socket(halves).into_stream(Release::Current, None);
            receive(recv).await
        })
    });
    assert_eq!(received, model(input));
}

/// Each message with its raw bytes, and whether the stream ended cleanly after them.
type Received = (Vec<(Vec<u8>, Vec<u8>)>, bool);

async fn receive(mut stream: RecvStream) -> Received {
    let mut messages = Vec::new();
    loop {
        let message = match stream.recv_optional::<Vec<u8>>().await {
            Ok(Some(message)) => message,
            end => return (messages, end.is_ok()),
        };
        let Ok(raw) = stream.read_whole(message.len()).await else { return (messages, false) };
        messages.push((message, raw.to_vec()));
    }
}

fn model(mut input: &[u8]) -> Received {
    let (mut payload, mut has_end_marker) = (Vec::new(), false);
    while !has_end_marker && let Some((len, rest)) = input.split_first_chunk() {
        let len = u32::from_le_bytes(*len) as usize;
        has_end_marker = len == 0;
        let run;
        (run, input) = rest.split_at(len.min(rest.len()));
        payload.extend_from_slice(run);
    }
    let (mut messages, mut payload) = (Vec::new(), &payload[..]);
    while let Some((message, raw, rest)) = model_message(payload) {
        messages.push((message, raw.to_vec()));
        payload = rest;
    }
    (messages, has_end_marker && payload.is_empty())
}

fn model_message(payload: &[u8]) -> Option<(Vec<u8>, &[u8], &[u8])> {
    let (len, rest) = payload.split_first_chunk()?;
    let (body, rest) = rest.split_at_checked(u32::from_le_bytes(*len) as usize)?;
    let message: Vec<u8> = codec::decode(body).ok()?;
    let (raw, rest) = rest.split_at_checked(message.len())?;
    Some((message, raw, rest))
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn fragments_with_any_header_leak_no_memory(sent in vec((0..2u8, 0..9u8, 0..3u8, 0..9u8, 0..5u8), 0..20)) {
            let input = sent.iter().map(|&(peer, bytes, index, len, stride)| {
                [peer, bytes, 0, 0x1f, index, 0, 0, 0, 0, len, 0, stride, 0]
            });
            fragments(&input.collect::<Vec<_>>().concat());
        }

        #[test]
        fn a_changed_stream_reads_as_the_model_does(run in 1..40usize, at in 0..200usize, byte in 0..20u8) {
            let payload = [&crate::framed(&vec![1u8, 2, 3]).unwrap()[..], b"abc"].concat().repeat(2);
            let runs = payload.chunks(run).chain([&[][..]]);
            let mut input: Vec<u8> = runs.flat_map(|run| [&(run.len() as u32).to_le_bytes()[..], run].concat()).collect();
            prop_assert_eq!(model(&input), (vec![(vec![1, 2, 3], b"abc".to_vec()); 2], true));
            if let Some(changed) = input.get_mut(at) {
                *changed = byte;
            }
            framing(&input);
        }
    }
}
