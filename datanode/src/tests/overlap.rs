//! Two writes of one stream in flight.

use std::time::Duration;

use bytes::Bytes;
use dfs_proto::limits::FRAME_MAX;
use dfs_proto::msg::data::{AppendEvent, append_item};
use dfs_proto::{ChunkId, Epoch, FrameHeader};
use parking_lot::{Condvar, Mutex};

use super::rig::{Rig, frames};

/// The first write to this chunk lasts until another one is in flight.
const DELAYED: ChunkId = ChunkId(0xde1a);

/// Its writes in flight, and the most that there were.
static WRITES: Mutex<(u32, u32)> = Mutex::new((0, 0));
static CHANGED: Condvar = Condvar::new();

pub fn delay_write(chunk: ChunkId) {
    if chunk == DELAYED {
        let mut writes = WRITES.lock();
        *writes = (writes.0 + 1, writes.1.max(writes.0 + 1));
        CHANGED.notify_all();
        CHANGED.wait_while_for(&mut writes, |(_, most)| *most < 2, Duration::from_secs(10));
        writes.0 -= 1;
    }
}

/// Items of 1 MiB.
fn items(frames: &[(FrameHeader, Bytes)]) -> Bytes {
    let item = |frames: &[(FrameHeader, Bytes)]| {
        let (headers, bytes): (Vec<_>, Vec<_>) = frames.iter().cloned().unzip();
        [append_item::announce(append_item::FRAMES, &headers), bytes.concat()].concat()
    };
    frames.chunks(16).map(item).collect::<Vec<_>>().concat().into()
}

#[tokio::test(flavor = "multi_thread")]
async fn two_writes_of_a_stream_overlap_on_a_delayed_disk() {
    let (rig, all) = (Rig::start(1).await, frames(DELAYED, &[FRAME_MAX; 128]));
    let mut stream = rig.append(DELAYED, &[1]).await;
    assert_eq!(stream.event().await, AppendEvent::Ready);
    stream.send_raw(items(&all)).await;
    stream.send_sync().await;
    stream.until_synced(8 << 20).await;
    stream.finish().await;
    assert_eq!(*WRITES.lock(), (0, 2));
    assert!(rig.read(1, DELAYED, Epoch::FIRST, 0, 8 << 20).await.unwrap() == all);
    rig.stop().await;
}
