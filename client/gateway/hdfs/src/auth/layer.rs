//! The two halves of a connection, with the protection that a handshake has put on them.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use bytes::{Buf, Bytes};
use futures::stream::{BoxStream, StreamExt, try_unfold};
use tokio::io::{AsyncBufRead, AsyncBufReadExt, AsyncRead, AsyncReadExt, AsyncWriteExt, BufReader, ReadBuf};
use tokio::net::TcpStream;
use tokio::net::tcp::OwnedWriteHalf;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::exception::Result;
use crate::server::{REQUEST_DEADLINE, STREAM_DEADLINE, within};

/// Enough for a typical packet. Larger messages are charged to the budget.
const MESSAGE_BYTES_FREE: u32 = 128 << 10;
const BUDGET_BYTES: usize = 64 << 20;

/// Turns plain bytes into protected ones, or the reverse.
pub type Transform = Box<dyn FnMut(Vec<u8>) -> Result<Vec<u8>> + Send>;
pub type Reader = Box<dyn AsyncBufRead + Send + Unpin>;

pub struct Writer {
    socket: OwnedWriteHalf,
    seal: Option<Transform>,
}

pub fn split(stream: TcpStream) -> (Reader, Writer) {
    let (reader, socket) = stream.into_split();
    (Box::new(BufReader::new(reader)), Writer { socket, seal: None })
}

impl Writer {
    pub fn protect(&mut self, seal: Transform) {
        self.seal = Some(seal);
    }

    pub async fn send(&mut self, mut bytes: impl Buf) -> io::Result<()> {
        let Some(seal) = &mut self.seal else { return self.socket.write_all_buf(&mut bytes).await };
        let sealed = seal(bytes.copy_to_bytes(bytes.remaining()).into())?;
        self.socket.write_all(&sealed).await
    }

    pub async fn close(&mut self) {
        _ = self.socket.shutdown().await;
    }
}

/// The memory for the large messages of all connections, which must arrive whole before they can be verified.
#[derive(Clone)]
pub struct Budget(Arc<Semaphore>);

impl Default for Budget {
    fn default() -> Budget {
        Budget(Arc::new(Semaphore::new(BUDGET_BYTES)))
    }
}

/// How the protected bytes are divided.
pub enum Framing {
    /// Each message has its length in four bytes in front.
    Messages {
        bytes_max: u32,
        budget: Budget,
    },
    Stream,
}

/// Makes the reader pass its bytes through `open`.
pub fn protect(reader: &mut Reader, framing: Framing, open: Transform) {
    let reader_below = std::mem::replace(reader, Box::new(tokio::io::empty()));
    let pieces = try_unfold(Source { reader: reader_below, framing, open }, Source::next).boxed();
    *reader = Box::new(Opened { pieces, piece: Piece::default() });
}

#[derive(Default)]
struct Piece {
    bytes: Bytes,
    _charge: Option<OwnedSemaphorePermit>,
}

struct Source {
    reader: Reader,
    framing: Framing,
    open: Transform,
}

impl Source {
    async fn next(mut self) -> io::Result<Option<(Piece, Source)>> {
        let mut len = self.reader.fill_buf().await?.len() as u32;
        if len == 0 {
            return Ok(None);
        }
        let mut charge = None;
        if let Framing::Messages { bytes_max, budget } = &self.framing {
            len = read_len(&mut self.reader, *bytes_max).await?;
            if len > MESSAGE_BYTES_FREE {
                charge = Some(budget.0.clone().acquire_many_owned(len).await.map_err(io::Error::other)?);
            }
        }
        let mut sealed = vec![0; len as usize];
        let deadline = if charge.is_some() { REQUEST_DEADLINE } else { STREAM_DEADLINE };
        within(deadline, self.reader.read_exact(&mut sealed)).await?;
        Ok(Some((Piece { bytes: (self.open)(sealed)?.into(), _charge: charge }, self)))
    }
}

pub async fn read_len(reader: &mut Reader, bytes_max: u32) -> io::Result<u32> {
    match reader.read_u32().await? {
        len if len <= bytes_max => Ok(len),
        len => Err(io::Error::other(format!("a SASL message of {len} bytes exceeds the limit of {bytes_max}"))),
    }
}

/// Releases a piece as soon as it has been read, so that an idle connection holds none.
struct Opened {
    pieces: BoxStream<'static, io::Result<Piece>>,
    piece: Piece,
}

impl AsyncBufRead for Opened {
    fn poll_fill_buf(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<&[u8]>> {
        let this = self.get_mut();
        while this.piece.bytes.is_empty() {
            let Some(piece) = ready!(this.pieces.poll_next_unpin(context)) else { break };
            this.piece = piece?;
            Pin::new(&mut *this).consume(0);
        }
        Poll::Ready(Ok(&this.piece.bytes))
    }

    fn consume(mut self: Pin<&mut Self>, len: usize) {
        self.piece.bytes.advance(len);
        if self.piece.bytes.is_empty() {
            self.piece = Piece::default();
        }
    }
}

impl AsyncRead for Opened {
    fn poll_read(mut self: Pin<&mut Self>, context: &mut Context<'_>, out: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let available = ready!(self.as_mut().poll_fill_buf(context))?;
        let len = available.len().min(out.remaining());
        out.put_slice(&available[..len]);
        self.consume(len);
        Poll::Ready(Ok(()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn messages_form_one_stream_and_a_large_one_is_charged_until_it_is_read() {
        let (large, budget) = (MESSAGE_BYTES_FREE + 1, Budget::default());
        let wire = [2, 0, large, large + 1].map(|len| [len.to_be_bytes().to_vec(), vec![7; len as usize]].concat());
        let mut reader: Reader = Box::new(io::Cursor::new(wire.concat()));
        protect(&mut reader, Framing::Messages { bytes_max: large, budget: budget.clone() }, Box::new(Ok));
        assert_eq!(reader.read_u32().await.unwrap(), 0x0707_0707);
        assert_eq!(budget.0.available_permits(), BUDGET_BYTES - large as usize);
        reader.read_exact(&mut vec![0; large as usize - 2]).await.unwrap();
        assert_eq!(budget.0.available_permits(), BUDGET_BYTES);
        assert!(reader.read_u8().await.unwrap_err().to_string().contains("exceeds the limit"));
    }
}
