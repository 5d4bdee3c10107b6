//! Reads and writes local files, pipes and devices.

use std::fs;
use std::io::{self, Read, Write};
use std::ops::Range;
use std::os::fd::AsFd;
use std::os::unix::fs::FileExt;

use bytes::Bytes;
use futures::future::BoxFuture;
use rustix::buffer::spare_capacity;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::fs::{OFlags, SeekFrom, seek};
use rustix::io::{Errno, pread, read};

use super::direct::Direct;
use super::status::{current_meta_of, meta_of, open_to_read};
use super::{failure, stdout_if};
use crate::error::{Failure, Result};
use crate::transfer::engine::Bridge;
use crate::transfer::pieces::READ_BYTES;
use crate::transfer::queue::LARGE_BYTES;
use crate::transfer::tree::{Access, Fingerprint, Meta, Node, Reader, Writer};

/// How long a read of a pipe waits before it checks for an interrupt.
const POLL: Timespec = Timespec { tv_sec: 0, tv_nsec: 100_000_000 };

pub struct LocalReader {
    file: fs::File,
    node: Node,
    bridge: Bridge,
    is_stream: bool,
    sparse: bool,
}

impl LocalReader {
    pub fn open(node: &Node, bridge: &Bridge) -> Result<LocalReader> {
        let open = || -> io::Result<LocalReader> {
            let file = match node.meta.access {
                Access::Stdin => io::stdin().as_fd().try_clone_to_owned()?,
                Access::Stream => open_to_read(node, OFlags::NONBLOCK)?,
                Access::Followed => open_to_read(node, OFlags::empty())?,
                Access::Direct => open_to_read(node, OFlags::NOFOLLOW)?,
            };
            let is_stream = matches!(node.meta.access, Access::Stdin | Access::Stream);
            let mut reader =
                LocalReader { file: file.into(), node: node.clone(), bridge: bridge.clone(), is_stream, sparse: false };
            if !is_stream {
                let now = Meta { access: node.meta.access, ..meta_of(&reader.file)? };
                reader.sparse = seek(&reader.file, SeekFrom::Hole(0)).is_ok_and(|hole| hole < now.size_bytes);
                reader.node.meta = now;
            }
            Ok(reader)
        };
        open().map_err(|error| failure(&node.path, error))
    }

    /// Reads until the buffer is full, the stream ends, or it pauses after some bytes.
    fn read_stream(&mut self) -> Result<Bytes> {
        let mut buffer = Vec::with_capacity(READ_BYTES as usize);
        while buffer.len() < buffer.capacity() {
            self.bridge.check()?;
            let ready = poll(&mut [PollFd::new(&self.file, PollFlags::IN)], Some(&POLL));
            match ready {
                Ok(0) if !buffer.is_empty() => break,
                Ok(0) | Err(Errno::INTR) => continue,
                Ok(_) => {}
                Err(error) => return Err(failure(&self.node.path, error)),
            }
            match read(&self.file, spare_capacity(&mut buffer)) {
                Ok(0) => {
                    // A terminal reports the end only once.
                    self.node.meta.access = Access::Direct;
                    break;
                }
                Ok(_) | Err(Errno::INTR | Errno::AGAIN) => {}
                Err(error) => return Err(failure(&self.node.path, error)),
            }
        }
        buffer.shrink_to_fit();
        Ok(buffer.into())
    }
}

impl Reader for LocalReader {
    fn meta(&self) -> &Meta {
        &self.node.meta
    }

    fn fingerprint(&self) -> Option<Fingerprint> {
        let Meta { id, size_bytes, mtime, ctime, .. } = self.node.meta;
        let version =
            format!("local {id:?} {size_bytes} {} {} {:?}", mtime.secs, mtime.nanos, (ctime.secs, ctime.nanos));
        (!self.is_stream).then(|| blake3::hash(version.as_bytes()).into())
    }

    fn has_changed(&self) -> Result<bool> {
        if self.is_stream {
            return Ok(false);
        }
        let old = &self.node.meta;
        // A small file is read right after the open, which has refreshed the cache of a network file system.
        let now = if old.size_bytes < LARGE_BYTES { meta_of(&self.file) } else { current_meta_of(&self.file) };
        let now = now.map_err(|error| failure(&self.node.path, error))?;
        // A writer can set the modification time back. Gaining or losing a name changes only the status change time.
        Ok((now.size_bytes, now.mtime) != (old.size_bytes, old.mtime)
            || now.ctime != old.ctime && now.nlink == old.nlink)
    }

    fn data_from(&mut self, offset: u64) -> Result<Option<Range<u64>>> {
        if !self.sparse {
            // The size does not limit the read: files in /proc report 0.
            return Ok(Some(offset..u64::MAX));
        }
        let range = seek(&self.file, SeekFrom::Data(offset))
            .and_then(|start| Ok(start..seek(&self.file, SeekFrom::Hole(start))?));
        match range {
            Ok(range) => Ok(Some(range)),
            Err(Errno::NXIO) => Ok(None),
            Err(error) => Err(failure(&self.node.path, error)),
        }
    }

    fn read(&mut self, range: Range<u64>) -> Result<Bytes> {
        if self.is_stream {
            let ended = self.node.meta.access == Access::Direct;
            return if ended { Ok(Bytes::new()) } else { self.read_stream() };
        }
        let expected = self.node.meta.size_bytes.checked_sub(range.start);
        let len = expected.map_or(READ_BYTES, |left| if left == 0 { 4096 } else { left });
        let len = len.min(READ_BYTES).min(range.end - range.start) as usize;
        let mut buffer = Vec::with_capacity(len);
        loop {
            match pread(&self.file, spare_capacity(&mut buffer), range.start) {
                Ok(_) => {
                    buffer.truncate(len);
                    buffer.shrink_to_fit();
                    return Ok(buffer.into());
                }
                Err(Errno::INTR) => {}
                Err(error) => return Err(failure(&self.node.path, error)),
            }
        }
    }
}

pub struct LocalWriter {
    file: fs::File,
    node: Node,
    /// How much has been written, if this is a stream. A stream gets zeros for holes.
    streamed: Option<u64>,
    direct: Direct,
}

impl LocalWriter {
    pub fn new(file: fs::File, node: Node, is_stream: bool) -> LocalWriter {
        LocalWriter { file, node, streamed: is_stream.then_some(0), direct: Direct::default() }
    }

    fn failure(&self, error: io::Error) -> Failure {
        match stdout_if(self.node.meta.id) {
            Some(_) => Failure::stdout(&error),
            None => failure(&self.node.path, error),
        }
    }
}

impl Writer for LocalWriter {
    fn node(&self) -> &Node {
        &self.node
    }

    fn resume_offset(&mut self, _: &mut dyn Reader) -> Result<u64> {
        // Writes are in order, so everything before the end is complete.
        Ok(self.node.meta.size_bytes)
    }

    fn write(&mut self, offset: u64, bytes: Bytes) -> Result {
        if self.streamed.is_none() {
            let is_written = self.direct.write(&self.file, offset, &bytes).map_err(|error| self.failure(error))?;
            let written = if is_written { Ok(()) } else { self.file.write_all_at(&bytes, offset) };
            return written.map_err(|error| self.failure(error));
        }
        self.extend(offset)?;
        self.streamed = Some(offset + bytes.len() as u64);
        self.file.write_all(&bytes).map_err(|error| self.failure(error))
    }

    fn extend(&mut self, size_bytes: u64) -> Result {
        let extended = match self.streamed {
            Some(at) => io::copy(&mut io::repeat(0).take(size_bytes.saturating_sub(at)), &mut self.file).map(drop),
            None => self.file.set_len(size_bytes),
        };
        extended.map_err(|error| self.failure(error))
    }

    fn flush(&self) -> BoxFuture<'static, Result> {
        // Network file systems report write errors on close. Closing a duplicate keeps the lock.
        let closed = self.file.try_clone().and_then(|duplicate| Ok(nix::unistd::close(duplicate)?));
        Box::pin(std::future::ready(closed.map_err(|error| self.failure(error))))
    }
}
