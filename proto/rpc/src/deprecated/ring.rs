//! A ring buffer in shared memory, and the methods that pass it to a process of the same machine.

use std::fs::File;
use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::fs::FileExt;
use std::sync::Arc;

use bytes::Bytes;
use dfs_proto::WireError;
use dfs_proto::limits::CHUNK_MAX;
use dfs_proto::msg::data::LocalUse;
use rustix::fs::{MemfdFlags, SealFlags, fcntl_add_seals, fcntl_get_seals, memfd_create};
use tokio::sync::Semaphore;

use crate::buffers;
use crate::endpoint::Connection;
use crate::error::RpcError;
use crate::local::LocalStream;
use crate::near::ENTER_DEADLINE;
use crate::stream::{RecvStream, SendStream};

pub(crate) type SharedRing = Arc<Ring>;

/// Neither process can change the length.
const FIXED: SealFlags = SealFlags::SHRINK.union(SealFlags::GROW);

/// A file in memory whose offsets wrap around. It is never mapped, so the other process can change only its content.
#[deprecated(note = "dfs does not use shared memory; send the data on the stream")]
#[derive(Debug)]
pub struct Ring {
    file: File,
    /// In bytes, at most `limits::CHUNK_MAX`.
    len: u32,
}

impl Ring {
    /// Makes a ring of `len` bytes. They take memory once they are written.
    pub fn new(len: u32) -> io::Result<Ring> {
        let file = File::from(memfd_create("dfs-ring", MemfdFlags::CLOEXEC | MemfdFlags::ALLOW_SEALING)?);
        file.set_len(u64::from(len))?;
        fcntl_add_seals(&file, FIXED | SealFlags::SEAL)?;
        Ok(Ring { file, len })
    }

    /// Checks a file that a peer has sent. This can block, because the file may be on any file system.
    fn received(file: OwnedFd) -> Result<Ring, RpcError> {
        // Files on disks have no seals, and are not even asked.
        let is_fixed = fcntl_get_seals(&file).is_ok_and(|seals| seals.contains(FIXED));
        let file = File::from(file);
        let len = if is_fixed { file.metadata().map_or(0, |about| about.len()) } else { 0 };
        match u32::try_from(len) {
            Ok(len @ 1..=CHUNK_MAX) => Ok(Ring { file, len }),
            _ => Err(RpcError::Malformed(
                "the file descriptor is not a sealed shared-memory buffer of a valid size".into(),
            )),
        }
    }

    /// In bytes; never 0.
    #[expect(clippy::len_without_is_empty, reason = "a ring has no end")]
    pub fn len(&self) -> u32 {
        self.len
    }

    /// Writes from place `at` on, modulo the length.
    pub fn write(&self, at: u32, mut bytes: &[u8]) -> io::Result<()> {
        let mut place = at % self.len;
        while !bytes.is_empty() {
            let (now, later) = bytes.split_at(bytes.len().min((self.len - place) as usize));
            self.file.write_all_at(now, u64::from(place))?;
            (place, bytes) = (0, later);
        }
        Ok(())
    }

    /// Reads `len` bytes from place `at` on, modulo the length, into one piece of memory that begins at a page.
    pub fn read(&self, at: u32, len: usize) -> io::Result<Bytes> {
        buffers::filled(len, |mut bytes| {
            let mut place = at % self.len;
            while !bytes.is_empty() {
                let (now, later) = bytes.split_at_mut(bytes.len().min((self.len - place) as usize));
                self.file.read_exact_at(now, u64::from(place))?;
                (place, bytes) = (0, later);
            }
            Ok(())
        })
    }
}

impl LocalStream {
    /// Shares a ring buffer with the peer.
    #[deprecated(note = "dfs does not use shared memory; send the data on the stream")]
    pub async fn send_ring(&mut self, ring: &Arc<Ring>) -> Result<(), RpcError> {
        self.send_file(&ring.file).await?;
        self.ring = Some(ring.clone());
        Ok(())
    }

    /// Receives what `send_ring` sent.
    #[deprecated(note = "dfs does not use shared memory; send the data on the stream")]
    pub async fn recv_ring(&mut self) -> Result<(), RpcError> {
        // Limits the threads that peers can block.
        static CHECKS: Semaphore = Semaphore::const_new(16);
        let permit = CHECKS
            .try_acquire()
            .map_err(|_| RpcError::Malformed("too many shared-memory buffers are being set up".into()))?;
        let files = self.recv_files().await?;
        let received = tokio::task::spawn_blocking(move || {
            let _permit = permit;
            Ring::received(files.only()?)
        });
        let received =
            received.await.map_err(|e| RpcError::Io { what: "shared-memory buffer".into(), reason: e.to_string() })?;
        self.ring = Some(Arc::new(received?));
        Ok(())
    }
}

impl Connection {
    /// As `open_bulk`, but first offers the ring buffer to a peer on this machine. `SendStream::ring` tells whether the
    /// peer accepted it; datanodes refuse it.
    #[deprecated(note = "dfs does not use shared memory; call `open_bulk`")]
    pub async fn open_bulk_with(&self, ring: Option<&Arc<Ring>>) -> Result<(SendStream, RecvStream), RpcError> {
        if let Some(ring) = ring.filter(|_| self.is_local())
            && let Ok(Ok(stream)) = tokio::time::timeout(ENTER_DEADLINE, self.offer_ring(ring)).await
        {
            let (send, recv) = stream.into_halves_beside(self);
            return Ok((send.limited_to(self.release()), recv));
        }
        self.open_bulk().await
    }

    async fn offer_ring(&self, ring: &Arc<Ring>) -> Result<LocalStream, RpcError> {
        let mut stream = self.enter(LocalUse::RingStream).await?;
        stream.send_ring(ring).await?;
        stream.recv::<Result<(), WireError>>().await?.map_err(RpcError::Refused)?;
        Ok(stream)
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::net::UnixStream;

    use super::*;
    use crate::buffers::PAGE;
    use crate::local::LocalListener;

    #[test]
    fn what_goes_beyond_the_end_goes_on_at_the_start() {
        let ring = Ring::new(3 * PAGE as u32).unwrap();
        let bytes: Vec<u8> = (0..2 * PAGE + 5).map(|n| (n * n / 7) as u8).collect();
        for at in [0, PAGE as u32, 7 * PAGE as u32 + 3] {
            ring.write(at, &bytes).unwrap();
            let read = ring.read(at, bytes.len()).unwrap();
            assert!(read == bytes, "from {at} on");
            assert_eq!(read.as_ptr().align_offset(PAGE), 0);
        }
    }

    #[tokio::test]
    async fn the_peer_reads_what_the_sender_writes() {
        let name = format!("dfs-test-ring-{}", std::process::id());
        let listener = LocalListener::bind(&name).unwrap();
        let (mut sender, ring) = (LocalStream::connect(&name).unwrap(), Arc::new(Ring::new(100).unwrap()));
        let mut receiver = listener.accept().await.unwrap();
        sender.send_ring(&ring).await.unwrap();
        receiver.recv_ring().await.unwrap();
        ring.write(0, b"hello").unwrap();
        let received = receiver.ring.unwrap();
        assert_eq!((received.len(), &received.read(0, 5).unwrap()[..]), (100, &b"hello"[..]));
    }

    #[test]
    fn only_memory_of_a_fixed_size_is_accepted() {
        let sealed = |len, seals| {
            let file = File::from(memfd_create("test", MemfdFlags::CLOEXEC | MemfdFlags::ALLOW_SEALING).unwrap());
            file.set_len(len).unwrap();
            fcntl_add_seals(&file, seals).unwrap();
            OwnedFd::from(file)
        };
        let (socket, _other_end) = UnixStream::pair().unwrap();
        let others = [
            socket.into(),
            tempfile::tempfile().unwrap().into(),
            sealed(100, SealFlags::SHRINK),
            sealed(0, FIXED),
            sealed(u64::from(CHUNK_MAX) + 1, FIXED),
        ];
        for other in others {
            assert!(matches!(Ring::received(other), Err(RpcError::Malformed(_))));
        }
    }
}
