//! tokio's I/O traits for an open file.

use std::io::{self, SeekFrom};
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::{Buf, Bytes};
use dfs_proto::ErrorKind;
use futures::FutureExt;
use futures::future::BoxFuture;
use tokio::io::{AsyncBufRead, AsyncRead, AsyncSeek, AsyncWrite, ReadBuf};

use crate::api::file::File;
use crate::error::{Error, Result};

/// The smallest read that a stream makes, so that small reads do not each cost a round trip.
const READ_MIN: usize = 64 << 10;

/// The most bytes that one call reads or writes.
const STEP_MAX: usize = 1 << 20;

/// An open file with a position. It implements [`AsyncRead`], [`AsyncBufRead`], [`AsyncWrite`] and [`AsyncSeek`].
///
/// **After writing, call `shutdown`.** It runs [`File::flush`]: the data is then durable and visible to other clients,
/// and any write error is reported. As with a local file, `flush` only waits until the client has buffered the data.
/// A write can return before its outcome is known; the next call then reports its error.
///
/// The stream buffers up to 1 MiB of what it reads. Writing or seeking discards that buffer; a write through another
/// handle does not.
///
/// If the file was opened with [`OpenMode::APPEND`](crate::OpenMode::APPEND), each write of up to 1 MiB is one atomic
/// append with its own commit.
pub struct FileStream {
    file: File,
    position: u64,
    /// The bytes at `position` that have been read but not consumed.
    buffer: Bytes,
    /// A read at `position`.
    reading: Option<BoxFuture<'static, Result<Bytes>>>,
    /// A write or flush that every other operation waits for. It returns the new position.
    writing: Option<BoxFuture<'static, Result<u64>>>,
    /// `writing` is the flush of `poll_shutdown`.
    flushing: bool,
    seeking: Option<SeekFrom>,
}

impl File {
    /// Wraps the handle in a stream that starts at offset 0.
    pub fn into_stream(self) -> FileStream {
        let buffer = Bytes::new();
        FileStream { file: self, position: 0, buffer, reading: None, writing: None, flushing: false, seeking: None }
    }
}

impl FileStream {
    /// The underlying handle, for example for [`File::sync`]. Flush the stream first if it has been written to.
    pub fn file(&self) -> &File {
        &self.file
    }

    fn poll_written(&mut self, cx: &mut Context<'_>) -> Poll<Result<()>> {
        if let Some(writing) = &mut self.writing {
            let outcome = ready!(writing.poll_unpin(cx));
            (self.writing, self.flushing) = (None, false);
            self.position = outcome?;
        }
        Poll::Ready(Ok(()))
    }

    /// Fills the buffer if it is empty. It stays empty only at the end of the file.
    fn poll_fill(&mut self, cx: &mut Context<'_>, wanted: usize) -> Poll<Result<()>> {
        ready!(self.poll_written(cx))?;
        if self.buffer.is_empty() {
            let reading = self.reading.get_or_insert_with(|| {
                let (file, offset) = (self.file.clone(), self.position);
                async move { file.read_front(offset, wanted.clamp(READ_MIN, STEP_MAX)).await }.boxed()
            });
            let outcome = ready!(reading.poll_unpin(cx));
            self.reading = None;
            self.buffer = outcome?;
        }
        Poll::Ready(Ok(()))
    }

    fn discard_reads(&mut self) {
        (self.buffer, self.reading) = (Bytes::new(), None);
    }
}

/// Writes at `offset`, or appends, and returns the offset after the bytes.
async fn write(file: File, offset: u64, bytes: Bytes) -> Result<u64> {
    let len = bytes.len() as u64;
    if file.mode().append {
        return Ok(file.append(bytes).await? + len);
    }
    file.write(offset, bytes).await?;
    Ok(offset + len)
}

impl AsyncRead for FileStream {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        if buf.remaining() > 0 {
            ready!(self.poll_fill(cx, buf.remaining()))?;
            let len = self.buffer.len().min(buf.remaining());
            buf.put_slice(&self.buffer[..len]);
            self.consume(len);
        }
        Poll::Ready(Ok(()))
    }
}

impl AsyncBufRead for FileStream {
    fn poll_fill_buf(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<&[u8]>> {
        let this = self.get_mut();
        ready!(this.poll_fill(cx, STEP_MAX))?;
        Poll::Ready(Ok(&this.buffer[..]))
    }

    fn consume(mut self: Pin<&mut Self>, len: usize) {
        let len = len.min(self.buffer.len());
        self.buffer.advance(len);
        self.position += len as u64;
    }
}

impl AsyncWrite for FileStream {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        ready!(self.poll_written(cx))?;
        self.discard_reads();
        let len = buf.len().min(STEP_MAX);
        let mut writing = write(self.file.clone(), self.position, Bytes::copy_from_slice(&buf[..len])).boxed();
        match writing.poll_unpin(cx) {
            Poll::Ready(outcome) => self.position = outcome?,
            // The write has begun, so `Pending` would be wrong: it tells the caller that no byte was taken. A task
            // finishes the write even if the caller never polls again.
            Poll::Pending => {
                let failed = |error| Err(Error::new(ErrorKind::Internal, format!("the write task failed: {error}")));
                self.writing = Some(tokio::spawn(writing).map(move |joined| joined.unwrap_or_else(failed)).boxed());
            }
        }
        Poll::Ready(Ok(len))
    }

    /// Does not commit: `tokio::io::copy` flushes whenever its source is not ready, which can be after every 8 KiB.
    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.poll_written(cx).map_err(io::Error::from)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        if !self.flushing {
            ready!(self.poll_written(cx))?;
            let (file, position) = (self.file.clone(), self.position);
            self.writing = Some(async move { file.flush().await.map(|()| position) }.boxed());
            self.flushing = true;
        }
        self.poll_flush(cx)
    }
}

impl AsyncSeek for FileStream {
    fn start_seek(mut self: Pin<&mut Self>, to: SeekFrom) -> io::Result<()> {
        self.seeking = Some(to);
        Ok(())
    }

    fn poll_complete(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<u64>> {
        let written = ready!(self.poll_written(cx));
        let to = self.seeking.take();
        written?;
        let target = match to {
            None => return Poll::Ready(Ok(self.position)),
            Some(SeekFrom::Start(offset)) => Some(offset),
            Some(SeekFrom::Current(by)) => self.position.checked_add_signed(by),
            Some(SeekFrom::End(by)) => self.file.attr().size_bytes.checked_add_signed(by),
        };
        let invalid = || Error::new(ErrorKind::InvalidArgument, "cannot seek to a negative or overflowing offset");
        self.position = target.ok_or_else(invalid)?;
        self.discard_reads();
        Poll::Ready(Ok(self.position))
    }
}
