//! Reads and writes local files, pipes and devices.

use std::fs;
use std::io::{self, Read, Write};
use std::ops::Range;
use std::os::fd::AsFd;
use std::os::unix::fs::{FileExt, MetadataExt, OpenOptionsExt};

use bytes::Bytes;
use futures::future::BoxFuture;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::fs::{SeekFrom, seek};
use rustix::io::Errno;

use super::{failure, meta_of, reach, stdout_if};
use crate::error::{Failure, Result};
use crate::transfer::engine::Bridge;
use crate::transfer::pieces::READ_BYTES;
use crate::transfer::tree::{Access, Fingerprint, Meta, Node, Reader, Writer};

/// How long a read of a pipe waits before it checks for an interrupt.
const POLL: Timespec = Timespec { tv_sec: 0, tv_nsec: 100_000_000 };

pub struct LocalReader {
    file: fs::File,
    node: Node,
    bridge: Bridge,
    /// The status change time of a regular file; `None` for a stream.
    ctime: Option<(i64, i64)>,
    sparse: bool,
}

impl LocalReader {
    pub fn open(node: &Node, bridge: &Bridge) -> Result<LocalReader> {
        let open = || -> io::Result<LocalReader> {
            let with = |flags: i32| {
                reach(&node.path, |path| {
                    fs::OpenOptions::new().read(true).custom_flags(flags | libc::O_NOCTTY).open(path)
                })
            };
            let file = match node.meta.access {
                Access::Stdin => io::stdin().as_fd().try_clone_to_owned()?.into(),
                Access::Stream => with(libc::O_NONBLOCK)?,
                Access::Followed => with(0)?,
                Access::Direct => with(libc::O_NOFOLLOW)?,
            };
            let mut reader =
                LocalReader { file, node: node.clone(), bridge: bridge.clone(), ctime: None, sparse: false };
            if matches!(node.meta.access, Access::Direct | Access::Followed) {
                let now = reader.file.metadata()?;
                reader.node.meta = Meta { access: node.meta.access, ..meta_of(&now) };
                reader.ctime = Some((now.ctime(), now.ctime_nsec()));
                reader.sparse = seek(&reader.file, SeekFrom::Hole(0)).is_ok_and(|hole| hole < now.size());
            }
            Ok(reader)
        };
        open().map_err(|error| failure(&node.path, error))
    }

    /// Reads until the buffer is full, the stream ends, or it pauses after some bytes.
    fn read_stream(&mut self) -> Result<Bytes> {
        let (mut buffer, mut len) = (vec![0; READ_BYTES as usize], 0);
        while len < buffer.len() {
            self.bridge.check()?;
            let ready = poll(&mut [PollFd::new(&self.file, PollFlags::IN)], Some(&POLL));
            match ready {
                Ok(0) if len > 0 => break,
                Ok(0) | Err(Errno::INTR) => continue,
                Ok(_) => {}
                Err(error) => return Err(failure(&self.node.path, error)),
            }
            match self.file.read(&mut buffer[len..]) {
                Ok(0) => {
                    // A terminal reports the end only once.
                    self.node.meta.access = Access::Direct;
                    break;
                }
                Ok(more) => len += more,
                Err(error) if matches!(error.kind(), io::ErrorKind::Interrupted | io::ErrorKind::WouldBlock) => {}
                Err(error) => return Err(failure(&self.node.path, error)),
            }
        }
        buffer.truncate(len);
        buffer.shrink_to_fit();
        Ok(buffer.into())
    }
}

impl Reader for LocalReader {
    fn meta(&self) -> &Meta {
        &self.node.meta
    }

    fn fingerprint(&self) -> Option<Fingerprint> {
        let Meta { id, size_bytes, mtime, .. } = self.node.meta;
        let ctime = self.ctime?;
        let version = format!("local {id:?} {size_bytes} {} {} {ctime:?}", mtime.secs, mtime.nanos);
        Some(blake3::hash(version.as_bytes()).into())
    }

    fn was_truncated(&self, end: u64) -> bool {
        let size = self.node.meta.size_bytes;
        // The lost end of a sparse file looks like a hole. Files in /sys end early without a change.
        let Some(ctime) = self.ctime.filter(|_| end < size || self.sparse) else { return false };
        let Ok(now) = self.file.metadata() else { return end < size };
        now.size() < size || end < size && (now.ctime(), now.ctime_nsec()) != ctime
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
        if self.ctime.is_none() {
            let ended = self.node.meta.access == Access::Direct;
            return if ended { Ok(Bytes::new()) } else { self.read_stream() };
        }
        let expected = self.node.meta.size_bytes.checked_sub(range.start);
        let len = expected.map_or(READ_BYTES, |left| if left == 0 { 4096 } else { left });
        let mut buffer = vec![0; len.min(READ_BYTES).min(range.end - range.start) as usize];
        loop {
            match self.file.read_at(&mut buffer, range.start) {
                Ok(len) => {
                    buffer.truncate(len);
                    buffer.shrink_to_fit();
                    return Ok(buffer.into());
                }
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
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
}

impl LocalWriter {
    pub fn new(file: fs::File, node: Node, is_stream: bool) -> LocalWriter {
        LocalWriter { file, node, streamed: is_stream.then_some(0) }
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
            return self.file.write_all_at(&bytes, offset).map_err(|error| self.failure(error));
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
