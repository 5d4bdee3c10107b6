//! Receives the items of an append stream (PROTOCOL.md, section 4), as far as its window has space for them.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use dfs_proto::limits::{ITEM_BYTES_MAX, ITEM_FRAMES_MAX};
use dfs_proto::msg::data::{FRAME_HEADER_LEN, append_item};
use dfs_proto::{ErrorKind, FrameHeader, WireError};
use dfs_rpc::buffers::Buffer;
use dfs_rpc::{RecvStream, RpcError};
use tokio::time::{Instant, timeout};

use super::window::{Room, Window};
use super::within;

/// A writer that is idle for this long must seal the chunk and open another. This equals the lifetime of a capability.
const IDLE_DEADLINE: Duration = Duration::from_secs(600);

/// The deadline for each part of an item, once the item has begun.
const ITEM_DEADLINE: Duration = Duration::from_secs(30);

/// If an item takes longer than this to arrive, its frames are passed on one at a time, so that a writer on a slow link
/// sees progress.
const GATHER: Duration = Duration::from_millis(250);

/// One item on its way through this node.
#[derive(Clone)]
pub enum Item {
    Frames(Arc<Frames>),
    Sync,
}

/// One or more contiguous frames, not yet verified.
pub struct Frames {
    pub headers: Vec<FrameHeader>,
    pub bytes: Bytes,
    pub arrived: Instant,
    _room: Room,
}

impl Frames {
    /// The chunk offset at which the frames end.
    pub fn end(&self) -> u32 {
        self.headers.last().map_or(0, FrameHeader::end)
    }

    pub fn iter(&self) -> impl Iterator<Item = (FrameHeader, Bytes)> {
        let mut rest = self.bytes.clone();
        self.headers.iter().map(move |header| (*header, rest.split_to(header.len as usize)))
    }

    #[cfg(test)]
    pub fn of_zeros(offset: u32, len: u32) -> Frames {
        let (headers, bytes) = (vec![FrameHeader { offset, len, digest: [0; 32] }], vec![0; len as usize].into());
        let _room = Room::default();
        Frames { headers, bytes, arrived: Instant::now(), _room }
    }
}

pub struct Intake {
    recv: RecvStream,
    window: Window,
    /// The headers of a slow item's remaining frames.
    announced: std::vec::IntoIter<FrameHeader>,
}

impl Intake {
    pub fn new(recv: RecvStream, window: Window) -> Intake {
        Intake { recv, window, announced: Vec::new().into_iter() }
    }

    /// The next item, or the next part of a slow one. Returns `None` at the end of the stream. This method is not
    /// cancellation-safe.
    pub async fn next(&mut self) -> Result<Option<Item>, WireError> {
        let headers = match self.announced.next() {
            Some(header) => vec![header],
            None => match self.kind().await? {
                None => return Ok(None),
                Some(append_item::SYNC) => return Ok(Some(Item::Sync)),
                Some(append_item::FRAMES) => in_time(self.headers()).await?,
                Some(other) => {
                    return Err(WireError::new(
                        ErrorKind::Malformed,
                        format!("unknown item type in the append stream: {other}"),
                    ));
                }
            },
        };
        let _room = self.window.take(headers.len() as u32, len_of(&headers)).await;
        let (bytes, headers) = in_time(self.sent(headers)).await?;
        Ok(Some(Item::Frames(Arc::new(Frames { headers, bytes, arrived: Instant::now(), _room }))))
    }

    async fn kind(&mut self) -> Result<Option<u8>, WireError> {
        let mut kind = [0];
        let more = timeout(IDLE_DEADLINE, self.recv.read_exact_or_end(&mut kind)).await;
        let more = more.map_err(|_| WireError::new(ErrorKind::Timeout, "the writer was idle for too long"))?;
        Ok(more.map_err(|error| error.to_wire())?.then_some(kind[0]))
    }

    async fn headers(&mut self) -> Result<Vec<FrameHeader>, RpcError> {
        let mut number = [0; 4];
        self.recv.read_exact(&mut number).await?;
        let number = u32::from_le_bytes(number);
        if !(1..=ITEM_FRAMES_MAX).contains(&number) {
            return Err(malformed("invalid number of frames in one item"));
        }
        let mut headers = vec![0; number as usize * FRAME_HEADER_LEN];
        self.recv.read_exact(&mut headers).await?;
        let headers: Option<Vec<FrameHeader>> =
            headers.as_chunks::<FRAME_HEADER_LEN>().0.iter().map(FrameHeader::from_bytes).collect();
        let headers = headers.ok_or_else(|| malformed("invalid frame header"))?;
        if headers.windows(2).any(|pair| pair[0].end() != pair[1].offset) || len_of(&headers) > ITEM_BYTES_MAX {
            return Err(malformed("the frames of an item are not contiguous or are too large"));
        }
        Ok(headers)
    }

    /// Receives the bytes of these frames, or of a prefix of them, into a buffer that is aligned for direct writes.
    async fn sent(&mut self, mut headers: Vec<FrameHeader>) -> Result<(Bytes, Vec<FrameHeader>), RpcError> {
        let (mut buffer, began) = (Buffer::with_capacity(len_of(&headers) as usize), Instant::now());
        for here in 0..headers.len() {
            if here > 0 && began.elapsed() > GATHER {
                self.announced = headers.split_off(here).into_iter();
                break;
            }
            self.recv.read_exact(buffer.grow(headers[here].len as usize)).await?;
        }
        Ok((buffer.freeze(), headers))
    }
}

fn len_of(headers: &[FrameHeader]) -> u32 {
    headers.iter().map(|header| header.len).sum()
}

fn malformed(what: &str) -> RpcError {
    RpcError::Malformed(what.into())
}

async fn in_time<T>(work: impl Future<Output = Result<T, RpcError>>) -> Result<T, WireError> {
    within(ITEM_DEADLINE, work).await.map_err(|error| error.to_wire())
}
