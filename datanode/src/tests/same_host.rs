//! Peers on the datanode's own machine: admission to the Unix socket, local streams and chunk files.

use std::os::unix::fs::FileExt;

use dfs_proto::WireError;
use dfs_proto::msg::data::{
    DataRequest, FRAME_HEADER_LEN, LocalChunk, LocalHello, LocalOpen, LocalUse, ReadReply, SameHostAccess,
};
use dfs_rpc::{LocalStream, RecvStream, SendStream};

use super::*;

/// Gets a ticket from a datanode, and connects to its Unix socket.
async fn enter(rig: &Rig, node: u64, wants: LocalUse) -> (SameHostAccess, LocalStream) {
    let (mut send, mut recv) = rig.stream(node).await;
    send.send(&DataRequest::Local).await.unwrap();
    send.finish();
    let access = recv.recv::<Result<SameHostAccess, WireError>>().await.unwrap().unwrap();
    let mut stream = LocalStream::connect(&access.name).unwrap();
    stream.send(&LocalHello { ticket: access.ticket, wants }).await.unwrap();
    (access, stream)
}

/// Opens a local stream that the datanode has accepted.
async fn enter_stream(rig: &Rig, node: u64) -> (SendStream, RecvStream) {
    let (send, recv) = rig.connection(node).await.open_bulk().await.unwrap();
    assert!(send.is_same_host(), "it goes by the network");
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

#[tokio::test(flavor = "multi_thread")]
async fn a_stream_within_the_machine_ends_with_the_connection_beside_it() {
    let rig = Rig::start(1).await;
    let connection = rig.connection(1).await;
    let (mut send, mut recv) = connection.open_bulk().await.unwrap();
    assert!(send.is_same_host());
    let (chain, capability) = (Vec::new(), rig.capability(CHUNK, Access::Append));
    send.send(&DataRequest::Append { chunk: CHUNK, epoch: FIRST, capability, chain, prompt: 1 }).await.unwrap();
    assert_eq!(recv.recv::<AppendEvent>().await.unwrap(), AppendEvent::Ready);
    // Both ends notice when the connection closes, and the datanode's failure event may arrive first.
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
    // Once while the chunk is open, and once when it is sealed.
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
async fn nobody_comes_in_by_the_same_host_listener_without_a_ticket_of_his_own() {
    let rig = Rig::start(1).await;
    let (access, mut first) = enter(&rig, 1, LocalUse::Files).await;
    // The reply proves that the ticket has been redeemed.
    first.send(&LocalOpen { chunk: CHUNK, capability: rig.capability(CHUNK, Access::Read) }).await.unwrap();
    let refused = first.recv::<Result<LocalChunk, WireError>>().await.unwrap().unwrap_err();
    assert_eq!(refused.kind, ErrorKind::BadReplica, "a chunk that is not here");
    for ticket in [access.ticket, [9; 32]] {
        for wants in [LocalUse::Files, LocalUse::Stream] {
            let mut stream = LocalStream::connect(&access.name).unwrap();
            stream.send(&LocalHello { ticket, wants }).await.unwrap();
            assert!(stream.recv::<Result<(), WireError>>().await.is_err());
        }
    }
    let mut stream = LocalStream::connect(&access.name).unwrap();
    stream.send_raw(&[0xff; 64]).await.unwrap();
    assert!(stream.recv::<Result<LocalChunk, WireError>>().await.is_err());
    rig.stop().await;
}
