//! Reads of many ranges in one request.

use dfs_proto::frame_slice::FrameSlice;
use dfs_proto::limits::{FRAME_MAX, READ_RANGES_MAX};
use dfs_proto::msg::data::{ChunkRanges, DataRequest, FRAME_HEADER_LEN, ReadReply};
use dfs_proto::{Access, Capability, ChunkId, Epoch, ErrorKind, FrameHeader, Timestamp, WireError};

use super::rig::{CLIENT, Rig, frames, within};

const CHUNKS: [ChunkId; 2] = [ChunkId(77), ChunkId(78)];
const LENS: [u32; 4] = [FRAME_MAX, 100, FRAME_MAX, 4096];

/// The verified bytes of the response, and the refusal that ended it.
async fn read(rig: &Rig, chunks: Vec<ChunkRanges>) -> (Vec<u8>, Option<ErrorKind>) {
    let (mut send, mut recv) = rig.stream(1).await;
    send.send(&DataRequest::ReadRanges(chunks.clone())).await.unwrap();
    let (mut found, mut head) = (Vec::new(), [0; FRAME_HEADER_LEN]);
    for ChunkRanges { chunk, ranges, .. } in chunks {
        if let Err(error) = within(recv.recv::<Result<ReadReply, WireError>>()).await.unwrap() {
            return (found, Some(error.kind));
        }
        for (mut at, len) in ranges {
            let end = at + len;
            while at < end {
                if !within(recv.read_exact_or_end(&mut head)).await.unwrap() {
                    return (found, None);
                }
                let header = FrameHeader::from_bytes(&head).unwrap();
                let slice = FrameSlice::new(chunk, &header, at, end).unwrap();
                let mut encoded = vec![0; slice.encoded_len()];
                within(recv.read_exact(&mut encoded)).await.unwrap();
                found.extend_from_slice(slice.verify(&encoded).unwrap());
                at = header.end();
            }
        }
    }
    assert!(!within(recv.read_exact_or_end(&mut head)).await.unwrap(), "the response goes on");
    (found, None)
}

#[tokio::test(flavor = "multi_thread")]
async fn one_request_reads_ranges_of_several_chunks_and_ends_at_the_first_that_fails() {
    let rig = Rig::start(1).await;
    let mut contents = Vec::new();
    for chunk in CHUNKS {
        let frames = frames(chunk, &LENS);
        rig.write_chunk(chunk, &[1], &frames).await;
        contents.push(frames.iter().flat_map(|(_, bytes)| bytes.to_vec()).collect::<Vec<u8>>());
    }
    let of = |chunk, ranges: &[(u32, u32)]| ChunkRanges {
        chunk,
        capability: rig.capability(chunk, Access::Read),
        ranges: ranges.to_vec(),
    };
    let len: u32 = LENS.iter().sum();
    let ranges = [(8192, 4096), (20_000, 1), (60_000, 20_000), (0, len), (0, len), (len - 1, 1), (5, 10)];
    let parts = |content: &Vec<u8>| ranges.map(|(at, len)| content[at as usize..][..len as usize].to_vec()).concat();
    let expected: Vec<u8> = contents.iter().flat_map(parts).collect();
    assert!(read(&rig, CHUNKS.map(|chunk| of(chunk, &ranges)).to_vec()).await == (expected, None));

    let (first, front) = (of(CHUNKS[0], &[(0, 10)]), contents[0][..10].to_vec());
    let short = vec![of(CHUNKS[0], &[(0, 10), (len, 10), (20, 10)]), first.clone()];
    assert_eq!(read(&rig, short).await, (front.clone(), None));
    let missing = vec![first.clone(), of(ChunkId(79), &[(0, 10)])];
    assert_eq!(read(&rig, missing).await, (front.clone(), Some(ErrorKind::BadReplica)));
    let wrong_capability = vec![first.clone(), ChunkRanges { chunk: CHUNKS[1], ..first }];
    assert_eq!(read(&rig, wrong_capability).await, (front, Some(ErrorKind::Forbidden)));
    for invalid in [&[][..], &[(0, 0)], &[(u32::MAX, 2)], &[(0, 1); READ_RANGES_MAX + 1]] {
        assert_eq!(read(&rig, vec![of(CHUNKS[0], invalid)]).await, (Vec::new(), Some(ErrorKind::InvalidArgument)));
    }
    rig.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_read_on_a_kept_stream_is_checked_and_a_refusal_ends_the_stream() {
    let (rig, chunk) = (Rig::start(1).await, CHUNKS[0]);
    let frames = frames(chunk, &LENS);
    rig.write_chunk(chunk, &[1], &frames).await;
    let read = |offset, capability| DataRequest::Read { chunk, epoch: Epoch::FIRST, offset, len: 1, capability };
    let keeping = |request| DataRequest::KeepOpen { read: Box::new(request) };
    let expired = Capability::sign(&rig.key(), chunk, Access::Read, CLIENT, Timestamp::default());
    for (refused, kind) in [
        (read(0, expired), ErrorKind::CapabilityExpired),
        (read(0, rig.capability(CHUNKS[1], Access::Read)), ErrorKind::Forbidden),
        (DataRequest::Local, ErrorKind::InvalidArgument),
    ] {
        let (mut send, mut recv) = rig.stream(1).await;
        for (header, bytes) in &frames {
            send.send(&keeping(read(header.offset, rig.capability(chunk, Access::Read)))).await.unwrap();
            within(recv.recv::<Result<ReadReply, WireError>>()).await.unwrap().unwrap();
            let record = within(recv.read_whole(FRAME_HEADER_LEN + bytes.len())).await.unwrap();
            assert!(record == [&header.to_bytes()[..], bytes].concat());
        }
        send.send(&keeping(refused)).await.unwrap();
        assert_eq!(within(recv.recv::<Result<ReadReply, WireError>>()).await.unwrap().unwrap_err().kind, kind);
        assert!(!within(recv.read_exact_or_end(&mut [0])).await.unwrap());
    }
    rig.stop().await;
}
