//! Memory that processes of one machine have in common. Whoever sends bulk bytes leaves them there once, and each node of
//! a chain reads them, where a socket between any two of them would copy them twice more. PROTOCOL.md, section 4.

use std::fs::File;
use std::io;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::os::unix::fs::FileExt;

use bytes::Bytes;
use dfs_proto::limits::CHUNK_MAX;
use rustix::fs::{MemfdFlags, SealFlags, fcntl_add_seals, fcntl_get_seals, memfd_create};

use crate::buffers;

use crate::error::RpcError;

/// Its length never changes, whoever has it.
const FIXED: SealFlags = SealFlags::SHRINK.union(SealFlags::GROW);

/// What is written at a place takes that of what was written a whole length before. A file in memory that is never
/// mapped: nothing that another process does with it can harm more than the bytes which are read.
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

    /// Takes what a peer has sent, which may be any file. One that is not in memory might keep whoever looks at it, reads
    /// or closes it waiting for ever: not for a thread that others need.
    pub(crate) fn received(file: OwnedFd) -> Result<Ring, RpcError> {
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

    pub(crate) fn file(&self) -> BorrowedFd<'_> {
        self.file.as_fd()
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

#[cfg(test)]
mod tests {
    use std::os::unix::net::UnixStream;

    use super::*;
    use crate::buffers::PAGE;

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

    #[test]
    fn a_peer_may_send_memory_of_a_fixed_size_and_nothing_else() {
        let ring = Ring::new(100).unwrap();
        ring.write(0, b"hello").unwrap();
        let received = Ring::received(ring.file().try_clone_to_owned().unwrap()).unwrap();
        assert_eq!((received.len(), &received.read(0, 5).unwrap()[..]), (100, &b"hello"[..]));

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
