//! Streams between processes on one machine, over Unix sockets. Unlike QUIC, they can carry file descriptors.
//!
//! The socket does not authenticate its peer, so the caller must check a ticket.

use std::future::poll_fn;
use std::io::{self, ErrorKind, IoSlice, IoSliceMut};
use std::mem::MaybeUninit;
use std::os::fd::{AsFd, OwnedFd};
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net;

use dfs_proto::codec;
use dfs_proto::limits::CONTROL_FRAME_MAX;
use rustix::net::sockopt::{set_socket_send_buffer_size, set_socket_send_buffer_size_force};
use rustix::net::{
    AddressFamily, RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, ReturnFlags, SendAncillaryBuffer,
    SendAncillaryMessage, SendFlags, SocketAddrUnix, SocketFlags, SocketType, recvmsg, sendmsg, socket_with,
};
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::UnixListener;

use crate::endpoint::Connection;
use crate::error::{RpcError, lost};
use crate::runs;
use crate::stream::{Halves, RecvStream, SendStream, framed};
use crate::unix;

/// The socket's buffer size. With the kernel's default, the writer and the reader would alternate five times per MiB.
const SOCKET_BUFFER: usize = 1 << 20;

/// Accepts connections from this machine, or more precisely from this network namespace.
pub struct LocalListener {
    inner: UnixListener,
}

/// A connection within this machine. The peer is anonymous until it presents a ticket.
pub struct LocalStream {
    read: unix::ReadHalf,
    write: unix::WriteHalf,
}

impl LocalListener {
    /// Listens under a name of the abstract namespace. Must be called within a tokio runtime.
    pub fn bind(name: &str) -> Result<LocalListener, RpcError> {
        let bind = || {
            let listener = net::UnixListener::bind_addr(&net::SocketAddr::from_abstract_name(name)?)?;
            listener.set_nonblocking(true)?;
            UnixListener::from_std(listener)
        };
        let failed = |e: std::io::Error| RpcError::Io { what: format!("Unix socket {name}"), reason: e.to_string() };
        Ok(LocalListener { inner: bind().map_err(failed)? })
    }

    pub async fn accept(&self) -> Result<LocalStream, RpcError> {
        let (socket, _) = self.inner.accept().await.map_err(lost)?;
        LocalStream::new(socket.into_std().map_err(lost)?.into())
    }
}

impl LocalStream {
    /// The socket must not block.
    fn new(socket: OwnedFd) -> Result<LocalStream, RpcError> {
        let (read, write) = unix::split(socket).map_err(lost)?;
        Ok(LocalStream { read, write })
    }

    /// Connects to a listener of this name. Must be called within a tokio runtime.
    pub fn connect(name: &str) -> Result<LocalStream, RpcError> {
        let connect = || -> io::Result<OwnedFd> {
            let flags = SocketFlags::CLOEXEC | SocketFlags::NONBLOCK;
            let socket = socket_with(AddressFamily::UNIX, SocketType::STREAM, flags, None)?;
            // If the listener's backlog is full, this fails at once, and the caller can use the network instead.
            rustix::net::connect(&socket, &SocketAddrUnix::new_abstract_name(name.as_bytes())?)?;
            Ok(socket)
        };
        LocalStream::new(connect().map_err(lost)?)
    }

    /// Sends a message, framed as in `SendStream::send`.
    pub async fn send<T: Serialize>(&mut self, value: &T) -> Result<(), RpcError> {
        self.send_raw(&framed(value)?).await
    }

    pub async fn send_raw(&mut self, bytes: &[u8]) -> Result<(), RpcError> {
        self.write.write_all(bytes).await.map_err(lost)
    }

    /// Sends one byte, which carries the file.
    pub async fn send_file(&mut self, file: impl AsFd) -> Result<(), RpcError> {
        let files = [file.as_fd()];
        let send = |socket: &net::UnixStream| {
            let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
            let mut ancillary = SendAncillaryBuffer::new(&mut space);
            ancillary.push(SendAncillaryMessage::ScmRights(&files));
            Ok(sendmsg(socket, &[IoSlice::new(&[0])], &mut ancillary, SendFlags::NOSIGNAL)?)
        };
        poll_fn(|context| self.write.poll_with(context, send)).await.map_err(lost).map(drop)
    }

    /// Receives a message of at most `limits::CONTROL_FRAME_MAX` bytes.
    pub async fn recv<T: DeserializeOwned>(&mut self) -> Result<T, RpcError> {
        self.recv_at_most(CONTROL_FRAME_MAX).await
    }

    /// Receives a message of at most `max` bytes.
    pub async fn recv_at_most<T: DeserializeOwned>(&mut self, max: usize) -> Result<T, RpcError> {
        let mut len = [0; 4];
        self.read_exact(&mut len).await?;
        let len = u32::from_le_bytes(len) as usize;
        if len > max {
            return Err(RpcError::Malformed(format!("the message is {len} bytes long; the limit is {max}")));
        }
        let mut body = vec![0; len];
        self.read_exact(&mut body).await?;
        codec::decode(&body).map_err(|e| RpcError::Malformed(e.to_string()))
    }

    pub async fn read_exact(&mut self, buf: &mut [u8]) -> Result<(), RpcError> {
        self.read.read_exact(buf).await.map_err(lost).map(drop)
    }

    /// Waits until the peer has disconnected, or sends unexpected data. Cancelling the wait loses nothing while the
    /// peer is connected and silent.
    pub async fn ended(&mut self) {
        // After any result, whether data, the end or an error, the stream is unusable.
        let _ = self.read.read_u8().await;
    }

    /// Converts this into a stream like those of a connection. The stream keeps `connection` alive and fails when that
    /// ends, which detects a silent peer.
    pub fn into_halves_beside(self, connection: &Connection) -> (SendStream, RecvStream) {
        // A process that may not exceed the system's limit gets that limit. A smaller buffer is only slower.
        if set_socket_send_buffer_size_force(&self.write, SOCKET_BUFFER).is_err() {
            _ = set_socket_send_buffer_size(&self.write, SOCKET_BUFFER);
        }
        Halves::socket(runs::halves((self.read, self.write), Some(connection.clone())))
            .into_stream(connection.release(), None)
    }

    /// Receives the byte that carries a file. Do not call it for an untrusted peer on a shared thread: a file system that
    /// the peer controls can block the close of a descriptor.
    pub async fn recv_file(&mut self) -> Result<OwnedFd, RpcError> {
        let receive = || {
            let mut byte = [0];
            let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
            let mut ancillary = RecvAncillaryBuffer::new(&mut space);
            let flags = RecvFlags::CMSG_CLOEXEC;
            let received = recvmsg(&self.read, &mut [IoSliceMut::new(&mut byte)], &mut ancillary, flags)?;
            let mut files = Vec::new();
            for message in ancillary.drain() {
                if let RecvAncillaryMessage::ScmRights(more) = message {
                    files.extend(more);
                }
            }
            Ok((received.bytes, received.flags, files))
        };
        let (len, flags, files) = loop {
            self.read.readable().await.map_err(lost)?;
            match self.read.try_io(receive) {
                Err(error) if error.kind() == ErrorKind::WouldBlock => {}
                received => break received.map_err(lost)?,
            }
        };
        if len == 0 {
            return Err(RpcError::Closed("the stream ended before the file descriptor arrived".into()));
        }
        // The kernel drops descriptors if none is free, or if the peer has sent too many.
        if flags.contains(ReturnFlags::CTRUNC) {
            return Err(RpcError::Malformed("expected one file descriptor, but some could not be received".into()));
        }
        let [file] = <[OwnedFd; 1]>::try_from(files)
            .map_err(|files| RpcError::Malformed(format!("expected one file descriptor, received {}", files.len())))?;
        Ok(file)
    }
}

#[cfg(test)]
mod tests {
    use std::fs::File;
    use std::io::Read;

    use super::*;

    /// Two ends of a connection.
    async fn pair(name: &str) -> (LocalStream, LocalStream) {
        let name = format!("dfs-test-{name}-{}", std::process::id());
        let listener = LocalListener::bind(&name).unwrap();
        let near = LocalStream::connect(&name).unwrap();
        (near, listener.accept().await.unwrap())
    }

    #[tokio::test]
    async fn a_file_arrives_between_messages() {
        let (mut near, mut far) = pair("file").await;
        let home = tempfile::tempdir().unwrap();
        std::fs::write(home.path().join("file"), "content").unwrap();
        near.send(&7u32).await.unwrap();
        near.send_file(File::open(home.path().join("file")).unwrap()).await.unwrap();
        near.send(&8u32).await.unwrap();
        assert_eq!(far.recv::<u32>().await.unwrap(), 7);
        let mut content = String::new();
        File::from(far.recv_file().await.unwrap()).read_to_string(&mut content).unwrap();
        assert_eq!(content, "content");
        assert_eq!(far.recv::<u32>().await.unwrap(), 8);
    }

    #[tokio::test]
    async fn a_missing_file_and_a_huge_message_are_errors() {
        let (mut near, mut far) = pair("bad").await;
        near.send_raw(&[0]).await.unwrap();
        assert!(matches!(far.recv_file().await, Err(RpcError::Malformed(_))));
        near.send_raw(&u32::MAX.to_le_bytes()).await.unwrap();
        assert!(matches!(far.recv::<u32>().await, Err(RpcError::Malformed(_))));
        drop(near);
        assert!(matches!(far.recv_file().await, Err(RpcError::Closed(_))));
    }

    #[tokio::test]
    async fn the_end_of_the_peer_is_noticed_and_its_silence_is_not_the_end() {
        let (mut near, far) = pair("end").await;
        let silence = std::time::Duration::from_millis(20);
        assert!(tokio::time::timeout(silence, near.ended()).await.is_err());
        drop(far);
        near.ended().await;
    }

    #[tokio::test]
    async fn nobody_listens() {
        assert!(LocalStream::connect("dfs-test-nobody").is_err());
    }

    #[tokio::test]
    async fn a_listener_that_accepts_nobody_is_not_waited_for() {
        let name = format!("dfs-test-busy-{}", std::process::id());
        let listener = socket_with(AddressFamily::UNIX, SocketType::STREAM, SocketFlags::CLOEXEC, None).unwrap();
        rustix::net::bind(&listener, &SocketAddrUnix::new_abstract_name(name.as_bytes()).unwrap()).unwrap();
        rustix::net::listen(&listener, 1).unwrap();
        let mut waiting = Vec::new();
        while let Ok(stream) = LocalStream::connect(&name) {
            waiting.push(stream);
            assert!(waiting.len() < 10);
        }
        assert!(!waiting.is_empty());
    }
}
