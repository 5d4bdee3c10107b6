//! The read and write halves of a Unix socket.
//!
//! The socket is registered for writing only while a task waits to write, which avoids needless wake-ups
//! (`readiness.rs`).

use std::io::{self, ErrorKind, IoSlice, Write};
use std::net::Shutdown;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::os::unix::net;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use tokio::io::AsyncWrite;
use tokio::task::coop;

use crate::readiness::{Readable, Room, readable};

pub(crate) type ReadHalf = Readable;

/// Dropping it ends the stream that the peer reads.
pub(crate) struct WriteHalf {
    socket: net::UnixStream,
    room: Room,
}

/// The socket must not block. Must be called within a tokio runtime.
pub(crate) fn split(socket: OwnedFd) -> io::Result<(ReadHalf, WriteHalf)> {
    Ok((readable(&socket)?, WriteHalf { socket: socket.into(), room: Room::default() }))
}

impl WriteHalf {
    /// Writes as much as fits into the socket's buffer, without waiting.
    pub fn try_write(&self, bytes: &[u8]) -> io::Result<usize> {
        (&self.socket).write(bytes)
    }

    /// Runs `work`, which writes to the socket, as soon as the socket has space.
    pub fn poll_with<T>(
        &mut self,
        context: &mut Context<'_>,
        mut work: impl FnMut(&net::UnixStream) -> io::Result<T>,
    ) -> Poll<io::Result<T>> {
        let turn = ready!(coop::poll_proceed(context));
        loop {
            match work(&self.socket) {
                Err(error) if error.kind() == ErrorKind::WouldBlock => ready!(self.room.poll(&self.socket, context))?,
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                done => {
                    turn.made_progress();
                    self.room = Room::default();
                    return Poll::Ready(done);
                }
            }
        }
    }
}

impl AsyncWrite for WriteHalf {
    fn poll_write(mut self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.poll_with(context, |mut socket| socket.write(bytes))
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        pieces: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.poll_with(context, |mut socket| socket.write_vectored(pieces))
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(self.socket.shutdown(Shutdown::Write))
    }
}

impl AsFd for WriteHalf {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.socket.as_fd()
    }
}

impl Drop for WriteHalf {
    fn drop(&mut self) {
        // The read half can continue. This fails only if the peer is gone.
        _ = self.socket.shutdown(Shutdown::Write);
    }
}
