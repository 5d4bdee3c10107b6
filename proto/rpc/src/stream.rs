//! The two halves of a stream, over QUIC, a Unix socket or the in-memory network.
//!
//! A stream carries length-prefixed messages, and raw bytes that bypass the codec. A receiver checks a message's length
//! against a limit before it reads the body.

mod delivery;

use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Waker};

use bytes::{BufMut, Bytes, BytesMut};
use dfs_proto::limits::{CONTROL_FRAME_MAX, RAFT_FRAME_MAX};
use dfs_proto::release::{self, Release};
use dfs_proto::{WireError, codec};
use quinn::VarInt;
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::io::AsyncReadExt;

use crate::error::{RpcError, lost};
use crate::trace::{self, TraceId};
use crate::{memory, runs};

/// Set in the length of a request that has a request ID. The ID's eight bytes follow the length and do not count in it.
const HAS_ID: u32 = 1 << 31;

/// Encodes a message for a stream: its length in four little-endian bytes, and then the codec's bytes.
pub fn framed<T: Serialize>(value: &T) -> Result<Bytes, RpcError> {
    framed_with(value, None)
}

fn framed_with<T: Serialize>(value: &T, id: Option<TraceId>) -> Result<Bytes, RpcError> {
    let body = codec::encode(value).map_err(|e| RpcError::Malformed(e.to_string()))?;
    let mut framed = Vec::with_capacity(12 + body.len());
    framed.put_u32_le(body.len() as u32 | id.map_or(0, |_| HAS_ID));
    if let Some(id) = id {
        framed.put_u64_le(id.0);
    }
    framed.extend_from_slice(&body);
    Ok(Bytes::from(framed))
}

/// Both halves of a stream, as its transport has opened them.
pub(crate) struct Halves(Sending, Receiving);

impl Halves {
    pub fn quic((send, recv): (quinn::SendStream, quinn::RecvStream)) -> Halves {
        Halves(Sending::Quic(send), Receiving::Quic(recv))
    }

    pub fn socket((send, recv): (runs::SendStream, runs::RecvStream)) -> Halves {
        Halves(Sending::Socket(send), Receiving::Socket(recv))
    }

    pub fn memory((send, recv): (memory::SendStream, memory::RecvStream)) -> Halves {
        Halves(Sending::Memory(send), Receiving::Memory(recv))
    }

    /// The stream sends only the messages of `release`. Both of its halves hold a clone of `users`.
    pub fn into_stream(self, release: Release, users: Option<&Arc<()>>) -> (SendStream, RecvStream) {
        let Halves(send, recv) = self;
        (SendStream { inner: send, release, _user: users.cloned() }, RecvStream { inner: recv, _user: users.cloned() })
    }
}

/// The sending half. Dropping it without `finish` also ends the stream gracefully.
pub struct SendStream {
    inner: Sending,
    release: Release,
    /// Counts the stream as a user of the connection that has opened it.
    _user: Option<Arc<()>>,
}

enum Sending {
    Quic(quinn::SendStream),
    Socket(runs::SendStream),
    Memory(memory::SendStream),
}

impl SendStream {
    /// Whether the stream uses the same-host transport.
    pub fn is_same_host(&self) -> bool {
        matches!(self.inner, Sending::Socket(_))
    }

    /// Fails with `NotSupported` if the peer runs the previous release and could not decode the message.
    pub fn check<T: Serialize>(&self, value: &T) -> Result<(), WireError> {
        match self.release {
            Release::Current => Ok(()),
            Release::Previous => release::new_variant(value).map_or(Ok(()), |variant| Err(variant.refusal())),
        }
    }

    /// Sends a message, `framed`, if it passes `check`.
    pub async fn send<T: Serialize>(&mut self, value: &T) -> Result<(), RpcError> {
        self.check(value).map_err(RpcError::Refused)?;
        self.send_raw(framed(value)?).await
    }

    /// Sends the first message of a stream, with the current request ID if there is one.
    pub async fn send_request<T: Serialize>(&mut self, value: &T) -> Result<(), RpcError> {
        self.check(value).map_err(RpcError::Refused)?;
        self.send_raw(framed_with(value, trace::current())?).await
    }

    /// Sends bulk bytes as they are, without a copy.
    pub async fn send_raw(&mut self, bytes: Bytes) -> Result<(), RpcError> {
        match &mut self.inner {
            Sending::Quic(stream) => Ok(stream.write_chunk(bytes).await?),
            Sending::Socket(stream) => stream.write(bytes).await,
            Sending::Memory(stream) => stream.write(bytes).await,
        }
    }

    /// Sends several pieces in order, without a copy.
    pub async fn send_raw_all(&mut self, pieces: &mut [Bytes]) -> Result<(), RpcError> {
        match &mut self.inner {
            Sending::Quic(stream) => Ok(stream.write_all_chunks(pieces).await?),
            Sending::Socket(stream) => stream.write_all(pieces).await,
            Sending::Memory(stream) => {
                for piece in pieces {
                    stream.write(std::mem::take(piece)).await?;
                }
                Ok(())
            }
        }
    }

    /// Ends the stream gracefully.
    pub fn finish(&mut self) {
        match &mut self.inner {
            // Fails only if the stream is finished or reset already.
            Sending::Quic(stream) => _ = stream.finish(),
            Sending::Socket(stream) => stream.finish(),
            Sending::Memory(stream) => stream.finish(),
        }
    }

    /// Returns when the peer does not want to read any more, or is gone.
    pub async fn abandoned(&mut self) {
        match &mut self.inner {
            // Whatever the result, the peer no longer reads.
            Sending::Quic(stream) => _ = stream.stopped().await,
            Sending::Socket(stream) => stream.stopped().await,
            Sending::Memory(stream) => stream.stopped().await,
        }
    }

    /// Aborts the stream. Data in flight is dropped, and the peer sees an error.
    pub fn reset(&mut self) {
        match &mut self.inner {
            // Fails only if the stream is reset already.
            Sending::Quic(stream) => _ = stream.reset(VarInt::from_u32(1)),
            Sending::Socket(stream) => stream.reset(),
            Sending::Memory(stream) => stream.reset(),
        }
    }
}

impl Drop for RecvStream {
    /// Consumes the end of the stream, which has usually arrived by now. A reader of the last message has not yet seen
    /// that end, so quinn would tell the peer to stop sending. That would cost a needless packet in each direction, and
    /// wake threads.
    fn drop(&mut self) {
        if let Receiving::Quic(stream) = &mut self.inner {
            let mut context = Context::from_waker(Waker::noop());
            _ = pin!(stream.read_chunk(1, true)).poll(&mut context);
        }
    }
}

/// The receiving half. Dropped early, it tells the peer to stop sending.
pub struct RecvStream {
    inner: Receiving,
    /// As in [`SendStream`].
    _user: Option<Arc<()>>,
}

enum Receiving {
    Quic(quinn::RecvStream),
    Socket(runs::RecvStream),
    Memory(memory::RecvStream),
}

impl RecvStream {
    /// Receives a control message of at most `limits::CONTROL_FRAME_MAX` bytes.
    pub async fn recv<T: DeserializeOwned>(&mut self) -> Result<T, RpcError> {
        self.recv_optional().await?.ok_or_else(|| RpcError::Closed("the stream ended before a message arrived".into()))
    }

    /// Receives what `SendStream::send_request` sent.
    pub async fn recv_request<T: DeserializeOwned>(&mut self) -> Result<(T, Option<TraceId>), RpcError> {
        let mut len = [0; 4];
        self.read_exact(&mut len).await?;
        let (len, mut id) = (u32::from_le_bytes(len), None);
        let body_len = (len & !HAS_ID) as usize;
        if len & HAS_ID != 0 && body_len <= CONTROL_FRAME_MAX {
            let mut bytes = [0; 8];
            self.read_exact(&mut bytes).await?;
            id = Some(TraceId(u64::from_le_bytes(bytes)));
        }
        let body = self.body(body_len, CONTROL_FRAME_MAX).await?;
        Ok((codec::decode(&body).map_err(|e| RpcError::Malformed(e.to_string()))?, id))
    }

    /// As `recv`; `None` if the stream ends before the message starts.
    pub async fn recv_optional<T: DeserializeOwned>(&mut self) -> Result<Option<T>, RpcError> {
        match self.frame(CONTROL_FRAME_MAX).await? {
            Some(body) => codec::decode(&body).map(Some).map_err(|e| RpcError::Malformed(e.to_string())),
            None => Ok(None),
        }
    }

    /// Receives a Raft message of at most `limits::RAFT_FRAME_MAX` bytes.
    pub async fn recv_large<T: DeserializeOwned>(&mut self) -> Result<T, RpcError> {
        let body = self.frame(RAFT_FRAME_MAX).await?;
        let body = body.ok_or_else(|| RpcError::Closed("the stream ended before a message arrived".into()))?;
        codec::decode_large(&body).map_err(|e| RpcError::Malformed(e.to_string()))
    }

    async fn frame(&mut self, limit: usize) -> Result<Option<Vec<u8>>, RpcError> {
        let mut len = [0; 4];
        if !self.read_exact_or_end(&mut len).await? {
            return Ok(None);
        }
        self.body(u32::from_le_bytes(len) as usize, limit).await.map(Some)
    }

    async fn body(&mut self, len: usize, limit: usize) -> Result<Vec<u8>, RpcError> {
        if len > limit {
            self.stop();
            return Err(RpcError::Malformed(format!("the message is {len} bytes long; the limit is {limit}")));
        }
        // The buffer grows with the received bytes, and not with the announced length.
        let mut body = Vec::with_capacity(len.min(64 << 10));
        while body.len() < len {
            match self.read_chunk(len - body.len()).await? {
                Some(bytes) => body.extend_from_slice(&bytes),
                None => return Err(RpcError::Closed("the stream ended in the middle of a message".into())),
            }
        }
        Ok(body)
    }

    /// Fills `buf` with raw bytes.
    pub async fn read_exact(&mut self, buf: &mut [u8]) -> Result<(), RpcError> {
        match self.read_exact_or_end(buf).await? {
            true => Ok(()),
            false => Err(RpcError::Closed("the stream ended unexpectedly".into())),
        }
    }

    /// Fills `buf`, or returns `false` if the stream ends before its first byte.
    pub async fn read_exact_or_end(&mut self, buf: &mut [u8]) -> Result<bool, RpcError> {
        let mut filled = 0;
        while filled < buf.len() {
            match self.read_slice(&mut buf[filled..]).await? {
                0 if filled == 0 => return Ok(false),
                0 => return Err(RpcError::Closed("the stream ended unexpectedly".into())),
                read => filled += read,
            }
        }
        Ok(true)
    }

    /// Copies the next received bytes to the start of `buf`, and returns their number, or 0 at the end.
    async fn read_slice(&mut self, buf: &mut [u8]) -> Result<usize, RpcError> {
        match &mut self.inner {
            // This takes all received bytes at once, whereas a quinn chunk holds only one datagram's data.
            Receiving::Quic(stream) => Ok(stream.read(buf).await.map_err(lost)?.unwrap_or(0)),
            Receiving::Socket(stream) => stream.read_slice(buf).await,
            Receiving::Memory(stream) => {
                let bytes = stream.read(buf.len()).await?.unwrap_or_default();
                buf[..bytes.len()].copy_from_slice(&bytes);
                Ok(bytes.len())
            }
        }
    }

    /// The next received bytes, at most `max`, without a copy. Returns `None` at the end.
    pub async fn read_chunk(&mut self, max: usize) -> Result<Option<Bytes>, RpcError> {
        match &mut self.inner {
            Receiving::Quic(stream) => Ok(stream.read_chunk(max, true).await.map_err(lost)?.map(|chunk| chunk.bytes)),
            Receiving::Socket(stream) => stream.read(max).await,
            Receiving::Memory(stream) => stream.read(max).await,
        }
    }

    /// The next `len` bytes as one slice, which may be part of a larger allocation. Use it for data that is passed on,
    /// and not for data that is kept.
    pub async fn read_whole(&mut self, len: usize) -> Result<Bytes, RpcError> {
        if let Receiving::Socket(stream) = &mut self.inner
            && let Some(bytes) = stream.read_shared(len).await?
        {
            return Ok(bytes);
        }
        let mut bytes = BytesMut::with_capacity(len);
        while bytes.len() < len {
            let missing = len - bytes.len();
            let read = match &mut self.inner {
                Receiving::Quic(stream) => stream.read_buf(&mut (&mut bytes).limit(missing)).await.map_err(lost)?,
                Receiving::Socket(stream) => stream.read_into(&mut bytes, missing).await?,
                Receiving::Memory(stream) => {
                    let piece = stream.read(missing).await?.unwrap_or_default();
                    bytes.extend_from_slice(&piece);
                    piece.len()
                }
            };
            if read == 0 {
                return Err(RpcError::Closed("the stream ended unexpectedly".into()));
            }
        }
        Ok(bytes.freeze())
    }

    /// Tells the peer to stop sending.
    pub fn stop(&mut self) {
        match &mut self.inner {
            // Fails only if the stream is over already.
            Receiving::Quic(stream) => _ = stream.stop(VarInt::from_u32(1)),
            Receiving::Socket(stream) => stream.stop(),
            Receiving::Memory(stream) => stream.stop(),
        }
    }
}
