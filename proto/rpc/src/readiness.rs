//! Waits for one direction of a socket at a time.
//!
//! If a socket is registered for writing, the kernel signals every datagram that has left, and every read by a peer on
//! the same machine. With short messages, a thread would wake twice as often as there is something to read. Sockets are
//! therefore registered for reading, and for writing only while a task waits to write.
//!
//! tokio registers a socket for both directions, but the end of a pipe for one. The kernel polls both kinds in the same
//! way, so this module treats a socket as a pipe. tokio guarantees that only for pipes (`from_owned_fd_unchecked`), and
//! offers no other way without `unsafe`. The tests here show whether it still works with a new version.

use std::io;
use std::os::fd::AsFd;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use tokio::net::unix::pipe;
use tokio::time::Sleep;

/// A socket that is registered for reading.
pub(crate) type Readable = pipe::Receiver;

/// The socket must not block. Must be called within a tokio runtime.
pub(crate) fn readable(socket: impl AsFd) -> io::Result<Readable> {
    Readable::from_owned_fd_unchecked(socket.as_fd().try_clone_to_owned()?)
}

/// The state of a wait for space in a socket's send buffer.
#[derive(Debug, Default)]
pub(crate) enum Room {
    #[default]
    NotWaitedFor,
    Registered(pipe::Sender),
    /// No descriptor was free for the registration, so a timer stands in.
    Later(Pin<Box<Sleep>>),
}

/// The retry interval for a socket that could not be registered.
const LATER: Duration = Duration::from_millis(1);

impl Room {
    pub fn is_waited_for(&self) -> bool {
        !matches!(self, Room::NotWaitedFor)
    }

    /// Call this after a write to `socket` would have blocked. When it is ready, the socket may accept data again.
    pub fn poll(&mut self, socket: impl AsFd, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        if let Room::NotWaitedFor = self {
            let registered = socket.as_fd().try_clone_to_owned().and_then(pipe::Sender::from_owned_fd_unchecked);
            *self = registered.map_or_else(|_| Room::Later(Box::pin(tokio::time::sleep(LATER))), Room::Registered);
        }
        let outcome = match self {
            Room::NotWaitedFor => Ok(()),
            Room::Registered(waiting) => ready!(waiting.poll_write_ready(context)),
            Room::Later(pause) => {
                ready!(pause.as_mut().poll(context));
                Ok(())
            }
        };
        *self = Room::NotWaitedFor;
        Poll::Ready(outcome)
    }
}

#[cfg(test)]
mod tests {
    use std::future::poll_fn;
    use std::io::{Read, Write};
    use std::os::unix::net::UnixStream;

    use super::*;

    #[tokio::test]
    async fn a_socket_is_waited_for_in_either_direction() {
        let (mut near, mut far) = UnixStream::pair().unwrap();
        near.set_nonblocking(true).unwrap();
        far.set_nonblocking(true).unwrap();
        let arrived = readable(&far).unwrap();
        let soon = Duration::from_millis(20);
        assert!(tokio::time::timeout(soon, arrived.readable()).await.is_err());
        while near.write(&[7; 4096]).is_ok() {}
        arrived.readable().await.unwrap();

        let mut room = Room::default();
        let mut wait = async || poll_fn(|context| room.poll(&near, context)).await;
        assert!(tokio::time::timeout(soon, wait()).await.is_err());
        while far.read(&mut [0; 4096]).is_ok() {}
        wait().await.unwrap();
        assert!(!room.is_waited_for());
    }

    #[tokio::test]
    async fn what_cannot_be_registered_is_tried_again_soon() {
        // Registering a regular file fails, which simulates a lack of file descriptors.
        let (file, mut room) = (tempfile::tempfile().unwrap(), Room::default());
        assert!(room.poll(&file, &mut Context::from_waker(std::task::Waker::noop())).is_pending());
        poll_fn(|context| room.poll(&file, context)).await.unwrap();
        assert!(!room.is_waited_for());
    }
}
