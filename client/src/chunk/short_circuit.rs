//! Short-circuit reads: the client reads the chunk files of datanodes on this machine directly, and verifies every
//! frame. For an open chunk it knows only the frames that existed when it received the file; it reads the rest over the
//! network.
//!
//! One task owns the connection to each datanode. When the connection ends, the client closes that datanode's files so
//! that their disk can be unmounted.

use std::collections::HashMap;
use std::fs::File;
use std::io::{self, IoSliceMut};
use std::os::fd::AsRawFd;
use std::sync::{Arc, LazyLock, Weak};
use std::time::Duration;

use bytes::Bytes;
use dfs_proto::limits::CHUNK_FRAMES_MAX;
use dfs_proto::msg::data::{FRAME_HEADER_LEN, LocalChunk, LocalOpen, LocalUse};
use dfs_proto::msg::meta::{ChunkLocation, ReplicaAt};
use dfs_proto::{Capability, ChunkId, Extent, FrameHeader, NodeId, Role, WireError};
use dfs_rpc::cold::{self, COLD_MIN};
use dfs_rpc::{LocalStream, RpcError, buffers};
use parking_lot::Mutex;
use rustix::buffer::spare_capacity;
use rustix::fs::{Advice, fadvise, fstat};
use rustix::io::{Errno, ReadWriteFlags, pread, preadv2};
use rustix::system::uname;
use tokio::sync::{mpsc, oneshot};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tracing::debug;

use crate::chunk::busy_poll::Patience;
use crate::chunk::read_order::Turn;
use crate::cluster::datanodes::Datanodes;
use crate::deadline::within;

/// The most chunk files that are open at one time.
const FILES_MAX: usize = 256;

/// The most frame headers of all these files together: 40 MiB.
const FRAMES_MAX: usize = 1 << 20;

/// A file that was not read for this long is closed.
const IDLE: Duration = Duration::from_secs(60);

/// The least time between two requests for a chunk that has grown beyond its known frames. Each answer lists all the
/// frames.
const REFRESH: Duration = Duration::from_secs(1);

/// Longer reads go to a separate thread even if the data is in memory, because verifying them takes time.
const CACHED_READ_MAX: u32 = 128 << 10;

/// The deadline for getting a file from a datanode on this machine. Beyond it, the network is faster.
const OPEN_DEADLINE: Duration = Duration::from_millis(500);

/// The client stops using a stream on which the datanode has not answered for this long.
const ANSWER_DEADLINE: Duration = Duration::from_secs(10);

/// The most requests that wait for one datanode.
const ASKS_MAX: usize = 16;

/// How long the client skips a datanode that is on another machine, or does not accept local connections.
const ELSEWHERE: Duration = Duration::from_secs(60);
const SHUT: Duration = Duration::from_secs(5);

#[derive(Default)]
pub(crate) struct Local {
    links: Mutex<HashMap<NodeId, Arc<SameHostLink>>>,
    /// Shared with the tasks that own the streams, which must not keep the whole struct alive.
    files: Arc<Mutex<Files>>,
    patience: Patience,
    /// Bytes read from each datanode's files since the last report to the leader.
    unreported: Mutex<HashMap<NodeId, u64>>,
}

impl Local {
    pub fn count_read(&self, node: NodeId, bytes: u32) {
        *self.unreported.lock().entry(node).or_default() += u64::from(bytes);
    }

    pub fn take_counts(&self) -> Vec<(NodeId, u64)> {
        self.unreported.lock().drain().collect()
    }

    /// Whether a file of the chunk is open here.
    pub fn has(&self, location: &ChunkLocation) -> bool {
        let files = self.files.lock();
        location.replicas.iter().any(|replica| files.open.contains_key(&(location.chunk, replica.node)))
    }
}

/// The local connection to one datanode.
#[derive(Default)]
struct SameHostLink {
    /// Sends requests to the task that owns the stream.
    asks: tokio::sync::Mutex<Option<mpsc::Sender<Ask>>>,
    shut_until: Mutex<Option<Instant>>,
}

/// A request for a chunk's file.
struct Ask {
    chunk: ChunkId,
    /// The offset that the file must reach.
    end: u32,
    capability: Capability,
    answer: oneshot::Sender<Option<Arc<ChunkFile>>>,
}

impl SameHostLink {
    fn is_shut(&self) -> bool {
        self.shut_until.lock().is_some_and(|until| Instant::now() < until)
    }

    fn shut(&self, time: Duration) {
        *self.shut_until.lock() = Some(Instant::now() + time);
    }
}

#[derive(Default)]
struct Files {
    open: HashMap<(ChunkId, NodeId), Held>,
    frames: usize,
}

struct Held {
    file: Arc<ChunkFile>,
    given: Instant,
    used: Instant,
}

/// What is known of the file of a chunk.
enum Known {
    Here(Arc<ChunkFile>),
    /// The file is open but too short, and too recent to be requested again.
    Short,
    No,
}

impl Files {
    /// A file that reaches `end`.
    fn get(&mut self, key: (ChunkId, NodeId), end: u32, now: Instant) -> Known {
        match self.open.get_mut(&key) {
            Some(held) if held.file.end() >= end => {
                held.used = now;
                Known::Here(held.file.clone())
            }
            Some(held) if now.duration_since(held.given) < REFRESH => Known::Short,
            _ => Known::No,
        }
    }

    fn insert(&mut self, key: (ChunkId, NodeId), file: Arc<ChunkFile>, now: Instant) {
        self.remove(key);
        self.frames += file.frames.len();
        self.open.insert(key, Held { file, given: now, used: now });
        while self.open.len() > FILES_MAX || self.frames > FRAMES_MAX {
            let Some((&oldest, _)) = self.open.iter().min_by_key(|(_, held)| held.used) else { return };
            self.remove(oldest);
        }
    }

    fn remove(&mut self, key: (ChunkId, NodeId)) {
        if let Some(held) = self.open.remove(&key) {
            self.frames -= held.file.frames.len();
        }
    }

    fn close_idle(&mut self, now: Instant) {
        self.close(|_, held| now.duration_since(held.used) >= IDLE);
    }

    fn close_of(&mut self, node: NodeId) {
        self.close(|of, _| of == node);
    }

    fn close(&mut self, which: impl Fn(NodeId, &Held) -> bool) {
        let keys: Vec<_> =
            self.open.iter().filter(|((_, node), held)| which(*node, held)).map(|(key, _)| *key).collect();
        keys.into_iter().for_each(|key| self.remove(key));
    }
}

/// A chunk's file, as far as its frames are known.
pub(crate) struct ChunkFile {
    chunk: ChunkId,
    file: File,
    data_start: u64,
    /// Consecutive frames from the start of the chunk.
    frames: Vec<FrameHeader>,
}

impl ChunkFile {
    /// `None` if the frames leave gaps or do not end where the chunk does.
    fn new(chunk: ChunkId, found: &LocalChunk, file: File, frames: Vec<FrameHeader>) -> Option<ChunkFile> {
        let mut end = 0;
        for frame in &frames {
            if frame.offset != end {
                return None;
            }
            end = frame.end();
        }
        (end == found.len).then_some(ChunkFile { chunk, file, data_start: found.data_start, frames })
    }

    fn end(&self) -> u32 {
        self.frames.last().map_or(0, FrameHeader::end)
    }

    /// The frames that overlap a range, if they reach its end.
    fn frames_in(&self, offset: u32, end: u32) -> Option<&[FrameHeader]> {
        let first = self.frames.partition_point(|frame| frame.end() <= offset);
        let behind = self.frames.partition_point(|frame| frame.offset < end);
        self.frames.get(first..behind).filter(|wanted| wanted.last().is_some_and(|last| last.end() >= end))
    }

    /// Reads and verifies exactly these bytes, and blocks for the disk. A sequential reader passes a `turn`, which ends
    /// when the disk has delivered the bytes; such reads bypass the page cache. The error has the bytes before the
    /// failure, and says what is wrong with the replica.
    pub fn read(&self, offset: u32, len: u32, turn: Option<Turn>) -> Result<Bytes, (Bytes, String)> {
        let end = offset + len;
        let Some(wanted) = self.frames_in(offset, end) else {
            let here = self.end();
            let front = if here > offset { self.read(offset, here - offset, turn) } else { Ok(Bytes::new()) };
            return Err((front.unwrap_or_else(|(front, _)| front), format!("the replica ends before offset {end}")));
        };
        let (place, total) = self.place_of(wanted);
        let read = match turn {
            Some(turn) => self.read_cold(place, total).map(Ok).unwrap_or_else(|| {
                turn.wait();
                let read = buffers::filled(total, |bytes| read_once(&self.file, place, bytes));
                drop(turn);
                read
            }),
            None => read_at(&self.file, place, total).map(Bytes::from),
        };
        let bytes = read.map_err(|e| (Bytes::new(), e.to_string()))?;
        self.verified(wanted, bytes, offset, len)
    }

    /// Reads directly from the disk, which needs a separate descriptor. Only root and the datanode's user can be sure
    /// to get one.
    fn read_cold(&self, place: u64, len: usize) -> Option<Bytes> {
        if len < COLD_MIN as usize {
            return None;
        }
        let own = File::open(format!("/proc/self/fd/{}", self.file.as_raw_fd())).ok()?;
        cold::read(&own, place, len).ok()?
    }

    /// Whether the datanode has deleted and truncated the file meanwhile.
    pub fn is_removed(&self) -> bool {
        fstat(&self.file).is_ok_and(|stat| stat.st_nlink == 0)
    }

    /// As `read`, but succeeds only if the whole range is in the page cache and intact.
    pub fn read_cached(&self, offset: u32, len: u32) -> Option<Bytes> {
        let wanted = self.frames_in(offset, offset + len)?;
        let (place, total) = self.place_of(wanted);
        let mut bytes = vec![0; total];
        let read = preadv2(&self.file, &mut [IoSliceMut::new(&mut bytes)], place, ReadWriteFlags::NOWAIT);
        read.ok().filter(|read| *read == total)?;
        self.verified(wanted, bytes.into(), offset, len).ok()
    }

    /// The position of consecutive frames in the file, and their total length.
    fn place_of(&self, frames: &[FrameHeader]) -> (u64, usize) {
        let (start, end) = (frames[0].offset, frames[frames.len() - 1].end());
        (self.data_start + u64::from(start), (end - start) as usize)
    }

    /// Verifies the bytes of these frames, and cuts the range out of them.
    fn verified(&self, frames: &[FrameHeader], bytes: Bytes, offset: u32, len: u32) -> Result<Bytes, (Bytes, String)> {
        let start = frames[0].offset;
        let skip = (offset - start) as usize;
        for frame in frames {
            let at = (frame.offset - start) as usize;
            if !frame.matches(self.chunk, &bytes[at..at + frame.len as usize]) {
                let front = if at > skip { bytes.slice(skip..at) } else { Bytes::new() };
                return Err((front, format!("checksum mismatch in the frame at offset {}", frame.offset)));
            }
        }
        Ok(bytes.slice(skip..skip + len as usize))
    }
}

/// The flags that keep a read's data out of the page cache.
static DONT_CACHE: LazyLock<ReadWriteFlags> = LazyLock::new(|| dont_cache(uname().release().to_bytes()));

/// `RWF_DONTCACHE`, unless it is unsafe. Linux 6.14, which introduced it, could drop a page that had been written to
/// meanwhile.
fn dont_cache(release: &[u8]) -> ReadWriteFlags {
    if release.starts_with(b"6.14") { ReadWriteFlags::empty() } else { ReadWriteFlags::from_bits_retain(0x80) }
}

/// Fills `bytes` from `offset` for a sequential reader, without keeping the data in the page cache. The mount's cache
/// usually has the data afterwards, and a second copy would only displace something else.
fn read_once(file: &File, offset: u64, bytes: &mut [u8]) -> io::Result<()> {
    let (mut filled, mut flags) = (0, *DONT_CACHE);
    while filled < bytes.len() {
        match preadv2(file, &mut [IoSliceMut::new(&mut bytes[filled..])], offset + filled as u64, flags) {
            Ok(0) => return Err(io::ErrorKind::UnexpectedEof.into()),
            Ok(read) => filled += read,
            Err(Errno::INTR) => {}
            // Older kernels and some file systems reject the flag.
            Err(_) if !flags.is_empty() => flags = ReadWriteFlags::empty(),
            Err(error) => return Err(error.into()),
        }
    }
    Ok(())
}

/// Reads exactly `len` bytes into fresh memory, which is not zeroed first.
fn read_at(file: &File, offset: u64, len: usize) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::with_capacity(len);
    while bytes.len() < len {
        let at = offset + bytes.len() as u64;
        match pread(file, spare_capacity(&mut bytes), at) {
            Ok(0) => return Err(io::ErrorKind::UnexpectedEof.into()),
            Ok(_) | Err(Errno::INTR) => {}
            Err(error) => return Err(error.into()),
        }
    }
    // The allocator may have provided more capacity.
    bytes.truncate(len);
    Ok(bytes)
}

impl Local {
    /// The extent's verified bytes, if they are in this machine's page cache. A caller with its own thread also waits
    /// briefly for a fast disk.
    pub fn read_cached(&self, location: &ChunkLocation, extent: &Extent) -> Option<Bytes> {
        if extent.len > CACHED_READ_MAX {
            return None;
        }
        let now = Instant::now();
        let known = |node| match self.files.lock().get((extent.chunk, node), extent.chunk_end(), now) {
            Known::Here(file) => Some(file),
            Known::Short | Known::No => None,
        };
        let (node, file) = location.replicas.iter().find_map(|replica| Some((replica.node, known(replica.node)?)))?;
        let look = || file.read_cached(extent.chunk_offset, extent.len);
        look().or_else(|| self.patience.look_again(look)).inspect(|_| self.count_read(node, extent.len))
    }

    /// The replica's file, if its datanode runs on this machine and it reaches to `end`.
    pub async fn file(
        &self,
        datanodes: &Datanodes,
        replica: &ReplicaAt,
        chunk: ChunkId,
        end: u32,
        capability: &Capability,
    ) -> Option<Arc<ChunkFile>> {
        let key = (chunk, replica.node);
        match self.files.lock().get(key, end, Instant::now()) {
            Known::Here(file) => return Some(file),
            Known::Short => return None,
            Known::No => {}
        }
        let link = self.links.lock().entry(replica.node).or_default().clone();
        if link.is_shut() {
            return None;
        }
        let work = async {
            let asks = {
                let mut kept = link.asks.lock().await;
                match kept.as_ref().filter(|asks| !asks.is_closed()) {
                    Some(asks) => asks.clone(),
                    None if link.is_shut() => return Ok(None),
                    None => {
                        let Some(stream) = enter(datanodes, replica).await? else {
                            link.shut(ELSEWHERE);
                            return Ok(None);
                        };
                        let (asks, asked) = mpsc::channel(ASKS_MAX);
                        let revoked = datanodes.pool.until_revoked(Role::Datanode, replica.node);
                        tokio::spawn(keep(self.files.clone(), replica.node, stream, asked, revoked));
                        kept.insert(asks).clone()
                    }
                }
            };
            let (answer, answered) = oneshot::channel();
            let ended = || RpcError::Closed("the short-circuit connection has closed".into());
            asks.send(Ask { chunk, end, capability: capability.clone(), answer }).await.map_err(|_| ended())?;
            answered.await.map_err(|_| ended())
        };
        match within(OPEN_DEADLINE, work).await {
            Ok(file) => file,
            Err(error) => {
                debug!(node = %datanodes.name(replica.node), %error, "short-circuit read unavailable; using the network");
                link.shut(SHUT);
                None
            }
        }
    }

    /// Closes a file that must not be read again, because it was replaced or is damaged.
    pub fn close_file(&self, chunk: ChunkId, node: NodeId) {
        self.files.lock().remove((chunk, node));
    }

    /// Starts a task that closes idle files until `stopped` is cancelled.
    pub fn start_closing_idle(&self, stopped: CancellationToken) {
        tokio::spawn(stopped.run_until_cancelled_owned(close_idle_files(Arc::downgrade(&self.files))));
    }
}

async fn close_idle_files(files: Weak<Mutex<Files>>) {
    loop {
        tokio::time::sleep(IDLE / 2).await;
        let Some(files) = files.upgrade() else { return };
        files.lock().close_idle(Instant::now());
    }
}

/// A connection to a datanode of this machine; `None` if it is elsewhere.
async fn enter(datanodes: &Datanodes, replica: &ReplicaAt) -> Result<Option<LocalStream>, RpcError> {
    let connection = datanodes.connect(replica).await?;
    if !connection.is_local() {
        return Ok(None);
    }
    connection.enter(LocalUse::Files).await.map(Some)
}

/// Requests files from a datanode one at a time, until the stream ends, the datanode is revoked or the client is
/// dropped.
async fn keep(
    files: Arc<Mutex<Files>>,
    node: NodeId,
    mut stream: LocalStream,
    mut asked: mpsc::Receiver<Ask>,
    revoked: impl Future<Output = ()>,
) {
    let mut revoked = std::pin::pin!(revoked);
    loop {
        let ask = tokio::select! {
            () = stream.ended() => break,
            () = &mut revoked => break,
            ask = asked.recv() => ask,
        };
        let Some(Ask { chunk, end, capability, answer }) = ask else { break };
        let key = (chunk, node);
        // An earlier request may have fetched the file.
        let known = files.lock().get(key, end, Instant::now());
        let file = match known {
            Known::Here(file) => Some(file),
            Known::Short => None,
            Known::No => match within(ANSWER_DEADLINE, open(&mut stream, chunk, &capability)).await {
                Ok(opened) => {
                    let opened = opened.map(Arc::new);
                    if let Some(file) = &opened {
                        files.lock().insert(key, file.clone(), Instant::now());
                    }
                    opened.filter(|file| file.end() >= end)
                }
                Err(error) => {
                    debug!(%node, %error, "the short-circuit connection failed");
                    break;
                }
            },
        };
        // The caller may have stopped waiting.
        let _ = answer.send(file);
    }
    // Do this before `asked` is dropped, after which another stream can replace this one.
    files.lock().close_of(node);
}

/// Requests a chunk's file. `None` if the datanode refuses it.
async fn open(
    stream: &mut LocalStream,
    chunk: ChunkId,
    capability: &Capability,
) -> Result<Option<ChunkFile>, RpcError> {
    stream.send(&LocalOpen { chunk, capability: capability.clone() }).await?;
    let found = match stream.recv::<Result<LocalChunk, WireError>>().await? {
        Ok(found) => found,
        Err(refusal) => {
            debug!(%chunk, error = refusal.message, "the datanode declined a short-circuit read");
            return Ok(None);
        }
    };
    if found.frames > CHUNK_FRAMES_MAX {
        return Err(RpcError::Malformed(format!("the chunk has too many frames: {}", found.frames)));
    }
    let file = File::from(stream.recv_file().await?);
    // This makes the kernel read twice as far ahead. It is only a hint, which some file systems reject.
    _ = fadvise(&file, 0, None, Advice::Sequential);
    let mut bytes = vec![0; found.frames as usize * FRAME_HEADER_LEN];
    stream.read_exact(&mut bytes).await?;
    let headers = bytes.as_chunks::<FRAME_HEADER_LEN>().0.iter().map(FrameHeader::from_bytes);
    let frames: Option<Vec<FrameHeader>> = headers.collect();
    let sound = frames.and_then(|frames| ChunkFile::new(chunk, &found, file, frames));
    sound.map(Some).ok_or_else(|| RpcError::Malformed("the frame headers do not cover the chunk".into()))
}

#[cfg(test)]
mod tests;
