//! Who is on the datanode's own machine: its door, streams that do not leave the machine, rings and chunk files.

use std::os::unix::fs::FileExt;
use std::sync::Arc;

use dfs_proto::WireError;
use dfs_proto::msg::data::{
    DataRequest, FRAME_HEADER_LEN, LocalChunk, LocalDoor, LocalHello, LocalOpen, LocalUse, ReadReply,
};
use dfs_rpc::{LocalStream, RecvStream, Ring, SendStream};

use super::*;

/// Asks a node for the way in, and goes it.
async fn enter(rig: &Rig, node: u64, wants: LocalUse) -> (LocalDoor, LocalStream) {
    let (mut send, mut recv) = rig.stream(node).await;
    send.send(&DataRequest::Local).await.unwrap();
    send.finish();
    let door = recv.recv::<Result<LocalDoor, WireError>>().await.unwrap().unwrap();
    let mut stream = LocalStream::connect(&door.name).unwrap();
    stream.send(&LocalHello { ticket: door.ticket, wants }).await.unwrap();
    (door, stream)
}

/// A stream within the machine, granted.
async fn enter_stream(rig: &Rig, node: u64) -> (SendStream, RecvStream) {
    let (send, recv) = rig.connection(node).await.open_bulk().await.unwrap();
    assert!(send.is_near(), "it goes by the network");
    (send, recv)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stream_within_the_machine_is_one_of_the_data_plane() {
    let rig = Rig::start(2).await;
    let frames = frames(CHUNK, &[1000, FRAME_MAX, 7]);
    let len = frames.last().unwrap().0.end();
    let append = |access| DataRequest::Append {
        chunk: CHUNK,
        epoch: FIRST,
        capability: rig.capability(CHUNK, access),
        chain: rig.replicas(&[2]),
        prompt: 2,
    };
    let (mut send, mut recv) = enter_stream(&rig, 1).await;
    send.send(&append(Access::Read)).await.unwrap();
    let refused = recv.recv::<AppendEvent>().await.unwrap();
    assert!(matches!(refused, AppendEvent::Failed { error, .. } if error.kind == ErrorKind::Forbidden));

    let (mut send, mut recv) = enter_stream(&rig, 1).await;
    send.send(&append(Access::Append)).await.unwrap();
    assert_eq!(recv.recv::<AppendEvent>().await.unwrap(), AppendEvent::Ready);
    for (header, bytes) in &frames {
        let head = append_item::announce(append_item::FRAMES, &[*header]);
        send.send_raw_all(&mut [head.into(), bytes.clone()]).await.unwrap();
    }
    send.send_raw(Bytes::from_static(&[append_item::SYNC])).await.unwrap();
    send.finish();
    let mut last = None;
    while let Some(event) = recv.recv_optional::<AppendEvent>().await.unwrap() {
        last = Some(event);
    }
    assert_eq!(last, Some(AppendEvent::Ack { written: len, synced: len }), "and then the end, in order");

    for node in [1, 2] {
        let (mut send, mut recv) = enter_stream(&rig, node).await;
        let capability = rig.capability(CHUNK, Access::Read);
        send.send(&DataRequest::Read { chunk: CHUNK, epoch: FIRST, offset: 0, len, capability }).await.unwrap();
        send.finish();
        assert_eq!(recv.recv::<Result<ReadReply, WireError>>().await.unwrap().unwrap().len, len);
        for (header, bytes) in &frames {
            let mut head = [0; FRAME_HEADER_LEN];
            recv.read_exact(&mut head).await.unwrap();
            assert_eq!(FrameHeader::from_bytes(&head), Some(*header));
            assert_eq!(recv.read_whole(bytes.len()).await.unwrap(), *bytes);
        }
        assert!(!recv.read_exact_or_end(&mut [0]).await.unwrap());
    }
    rig.stop().await;
}

/// An append stream within the machine with a ring of so many bytes, open.
async fn append_by_ring(rig: &Rig, chunk: ChunkId, nodes: &[u64], ring: u32) -> (SendStream, RecvStream) {
    let ring = Arc::new(Ring::new(ring).unwrap());
    let (mut send, mut recv) = rig.connection(nodes[0]).await.open_bulk_with(Some(&ring)).await.unwrap();
    let (chain, capability) = (rig.replicas(&nodes[1..]), rig.capability(chunk, Access::Append));
    let prompt = nodes.len() as u8;
    send.send(&DataRequest::Append { chunk, epoch: FIRST, capability, chain, prompt }).await.unwrap();
    assert_eq!(recv.recv::<AppendEvent>().await.unwrap(), AppendEvent::Ready);
    (send, recv)
}

#[tokio::test(flavor = "multi_thread")]
async fn what_is_left_in_a_ring_goes_down_a_chain_like_what_is_sent() {
    let rig = Rig::start(2).await;
    // Four times what the ring has room for, with sizes that go beyond its end.
    let lens: Vec<u32> = (0..64).flat_map(|n| [16 << 10, 5000 + n]).collect();
    let frames = frames(CHUNK, &lens);
    let len = frames.last().unwrap().0.end();
    let (mut send, mut recv) = append_by_ring(&rig, CHUNK, &[1, 2], 300 << 10).await;
    for (number, part) in frames.chunks(9).enumerate() {
        if number % 4 == 3 {
            // Both ways may take turns.
            for (header, bytes) in part {
                let head = append_item::announce(append_item::FRAMES, &[*header]).into();
                send.send_raw_all(&mut [head, bytes.clone()]).await.unwrap();
            }
        } else {
            let ring = send.ring().unwrap();
            part.iter().for_each(|(header, bytes)| ring.write(header.offset, bytes).unwrap());
            let headers: Vec<_> = part.iter().map(|(header, _)| *header).collect();
            send.send_raw(append_item::announce(append_item::RING, &headers).into()).await.unwrap();
        }
        let end = part.last().unwrap().0.end();
        while !matches!(recv.recv().await.unwrap(), AppendEvent::Ack { written, .. } if written == end) {}
    }
    for node in [1, 2] {
        assert_eq!(rig.read(node, CHUNK, FIRST, 0, len).await.unwrap(), frames);
    }
    rig.stop().await;
}

/// Each node takes a copy of its own out of the ring, so that what the second has acknowledged says nothing of the
/// first's. Which of them meets the wrong byte is chance: hence the many chunks.
#[tokio::test(flavor = "multi_thread")]
async fn no_node_keeps_a_wrong_frame_of_a_ring_that_changes_while_they_read_it() {
    let (rig, len) = (Rig::start(2).await, 48 * FRAME_MAX);
    for chunk in (100..148).map(ChunkId) {
        let frames = frames(chunk, &[FRAME_MAX; 48]);
        let (mut send, mut recv) = append_by_ring(&rig, chunk, &[1, 2], len).await;
        let (ring, right) = (send.ring().unwrap().clone(), frames[0].1[0]);
        frames.iter().for_each(|(header, bytes)| ring.write(header.offset, bytes).unwrap());
        let (flickers, wanted) = tokio::sync::oneshot::channel::<()>();
        let flickering = tokio::task::spawn_blocking(move || {
            for byte in [!right, right].into_iter().cycle().take_while(|_| !flickers.is_closed()) {
                ring.write(0, &[byte]).unwrap();
                std::thread::yield_now();
            }
        });
        let headers: Vec<_> = frames.iter().map(|(header, _)| *header).collect();
        let items = headers.chunks(16).flat_map(|headers| append_item::announce(append_item::RING, headers));
        send.send_raw(items.collect()).await.unwrap();
        let is_stored = loop {
            match within(recv.recv()).await.unwrap() {
                AppendEvent::Ack { written, .. } if written < len => {}
                AppendEvent::Ack { .. } => break true,
                AppendEvent::Failed { error, .. } if error.kind == ErrorKind::Malformed => break false,
                other => panic!("{other:?}"),
            }
        };
        drop(wanted);
        flickering.await.unwrap();
        for node in [1, 2] {
            match rig.read(node, chunk, FIRST, 0, FRAME_MAX).await {
                Ok(kept) => assert!(frames.starts_with(&kept), "node {node} has kept a wrong frame"),
                Err(nothing) => assert_eq!((nothing.kind(), is_stored), (ErrorKind::BadReplica, false)),
            }
        }
    }
    rig.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_ring_that_does_not_hold_what_is_announced_ends_the_stream() {
    let rig = Rig::start(1).await;
    // What is in a new ring.
    let frame = |offset, len| FrameHeader::new(ChunkId(100), offset, &vec![0; len]);
    let announced = |headers: &[FrameHeader]| append_item::announce(append_item::RING, headers);
    let number = |number: u32| [&[append_item::RING][..], &number.to_le_bytes()].concat();
    let (mut send, mut recv) = append_by_ring(&rig, ChunkId(100), &[1], 4096).await;
    send.send_raw(announced(&[frame(0, 4000), frame(4000, 96)]).into()).await.unwrap();
    assert_eq!(recv.recv::<AppendEvent>().await.unwrap(), AppendEvent::Ack { written: 4096, synced: 0 });
    let bad = [
        announced(&[FrameHeader { digest: [0; 32], ..frame(0, 100) }]),
        announced(&[frame(0, 100), frame(101, 100)]),
        announced(&[frame(0, 4000), frame(4000, 97)]),
        number(0),
        number(u32::MAX),
    ];
    for item in bad {
        // A digest holds for one chunk, and that has one stream in its life on each node.
        let rig = Rig::start(1).await;
        let (mut send, mut recv) = append_by_ring(&rig, ChunkId(100), &[1], 4096).await;
        send.send_raw(item.into()).await.unwrap();
        let failed = recv.recv().await.unwrap();
        assert!(matches!(failed, AppendEvent::Failed { .. }), "{failed:?}");
        rig.stop().await;
    }
    // And on a stream without one.
    let mut stream = rig.append(CHUNK, &[1]).await;
    assert_eq!(stream.event().await, AppendEvent::Ready);
    stream.send_raw(announced(&[frame(0, 100)]).into()).await;
    assert_eq!(stream.until_failed().await.1.kind, ErrorKind::Malformed);
    rig.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stream_within_the_machine_ends_with_the_connection_beside_it() {
    let rig = Rig::start(1).await;
    let connection = rig.connection(1).await;
    let (mut send, mut recv) = connection.open_bulk().await.unwrap();
    assert!(send.is_near());
    let (chain, capability) = (Vec::new(), rig.capability(CHUNK, Access::Append));
    send.send(&DataRequest::Append { chunk: CHUNK, epoch: FIRST, capability, chain, prompt: 1 }).await.unwrap();
    assert_eq!(recv.recv::<AppendEvent>().await.unwrap(), AppendEvent::Ready);
    // Both ends hear of it, and the word of the other one may be here first.
    let waiting = tokio::spawn(async move {
        loop {
            match recv.recv_optional::<AppendEvent>().await {
                Ok(Some(AppendEvent::Failed { error, .. })) => assert_eq!(error.kind, ErrorKind::Unavailable),
                ended => return ended,
            }
        }
    });
    connection.close();
    let ended = tokio::time::timeout(Duration::from_secs(10), waiting).await.expect("it waits for ever").unwrap();
    assert!(matches!(ended, Ok(None) | Err(_)), "{ended:?}");
    rig.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_stops_tells_the_writers_within_the_machine_why() {
    let mut rig = Rig::start(1).await;
    let (mut send, mut recv) = enter_stream(&rig, 1).await;
    let (chain, capability) = (Vec::new(), rig.capability(CHUNK, Access::Append));
    send.send(&DataRequest::Append { chunk: CHUNK, epoch: FIRST, capability, chain, prompt: 1 }).await.unwrap();
    assert_eq!(recv.recv::<AppendEvent>().await.unwrap(), AppendEvent::Ready);
    let heard = tokio::spawn(async move { recv.recv::<AppendEvent>().await });
    rig.stop_node(1).await;
    let event = heard.await.unwrap();
    assert!(
        matches!(&event, Ok(AppendEvent::Failed { error, .. }) if error.kind == ErrorKind::Unavailable),
        "{event:?}"
    );
    rig.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_client_on_this_machine_gets_the_file_of_a_chunk_with_the_same_capability() {
    let rig = Rig::start(1).await;
    let frames = frames(CHUNK, &[1000, 65_536, 7]);
    rig.write_chunk(CHUNK, &[1], &frames).await;
    let (_, mut local) = enter(&rig, 1, LocalUse::Files).await;
    // While it is open, then sealed.
    for _ in 0..2 {
        let forged = LocalOpen { chunk: CHUNK, capability: rig.capability(ChunkId(78), Access::Read) };
        local.send(&forged).await.unwrap();
        let refused = local.recv::<Result<LocalChunk, WireError>>().await.unwrap().unwrap_err();
        assert_eq!(refused.kind, ErrorKind::Forbidden);

        local.send(&LocalOpen { chunk: CHUNK, capability: rig.capability(CHUNK, Access::Read) }).await.unwrap();
        let found = local.recv::<Result<LocalChunk, WireError>>().await.unwrap().unwrap();
        assert_eq!((found.len, found.frames), (66_543, 3));
        let file = std::fs::File::from(local.recv_file().await.unwrap());
        for (header, bytes) in &frames {
            let mut head = [0; FRAME_HEADER_LEN];
            local.read_exact(&mut head).await.unwrap();
            assert_eq!(FrameHeader::from_bytes(&head), Some(*header));
            let mut read = vec![0; bytes.len()];
            file.read_exact_at(&mut read, found.data_start + u64::from(header.offset)).unwrap();
            assert_eq!(read, bytes[..]);
        }
        assert!(file.write_at(&[0], found.data_start).is_err(), "it can be written");

        rig.order_all(&[1], Order::Seal { chunk: CHUNK, epoch: SECOND, len: 66_543 });
        rig.heard(1, |heartbeat| heartbeat.digests[77] != 0).await;
    }
    rig.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn nobody_comes_in_by_the_local_door_without_a_ticket_of_his_own() {
    let rig = Rig::start(1).await;
    let (door, mut first) = enter(&rig, 1, LocalUse::Files).await;
    // Once it is answered, its ticket has been taken.
    first.send(&LocalOpen { chunk: CHUNK, capability: rig.capability(CHUNK, Access::Read) }).await.unwrap();
    let refused = first.recv::<Result<LocalChunk, WireError>>().await.unwrap().unwrap_err();
    assert_eq!(refused.kind, ErrorKind::BadReplica, "a chunk that is not here");
    for ticket in [door.ticket, [9; 32]] {
        for wants in [LocalUse::Files, LocalUse::Stream] {
            let mut stream = LocalStream::connect(&door.name).unwrap();
            stream.send(&LocalHello { ticket, wants }).await.unwrap();
            assert!(stream.recv::<Result<(), WireError>>().await.is_err());
        }
    }
    let mut stream = LocalStream::connect(&door.name).unwrap();
    stream.send_raw(&[0xff; 64]).await.unwrap();
    assert!(stream.recv::<Result<LocalChunk, WireError>>().await.is_err());
    rig.stop().await;
}
